"""The steps of the runbooks for the worst moments, typed on a cluster of real processes."""

import doctest
import re
from pathlib import Path

import pytest

from raftkv.pb import rpc
from raftkv.pb.command import Command
from raftkv.server.raft.messages import Entry, EntryKind
from raftkv.server.state.machine import StateMachine, read_snapshot_metadata
from raftkv.server.state.mvcc.sliced_work import finish
from raftkv.server.storage.engine import Batch
from raftkv.server.storage.memory import MemoryEngine
from raftkv.server.storage.overlay import Overlay
from raftkv.server.storage.snapshot_file import snapshot_file_blobs
from raftkv_chaos.rigs.server_cluster import ServerCluster, ServerNode
from raftkv_cli.main import run
from tests.cli.commands import blocks_of, commands
from tests.harness.raftkv import RaftkvCluster

pytestmark = pytest.mark.slow


def here(command: list[str], nodes: dict[str, ServerNode], directory: Path) -> list[str]:
    """The command with the addresses and files of this test. The page has member `a` at 10.0.0.1, `b` at 10.0.0.2, and so on."""
    name = command[command.index("--name") + 1] if "--name" in command else ""
    known = {"backup.snapshot": str(directory / "backup"), "/var/lib/raftkv": str(directory / f"data of {name}")}
    for number, node in enumerate(nodes.values(), start=1):
        known |= {f"10.0.0.{number}:2379": node.endpoint, f"10.0.0.{number}:2380": node.peer_url.removeprefix("http://")}
    pattern = "|".join(map(re.escape, known))
    return [re.sub(pattern, lambda found: known[found[0]], word) for word in command]


def check_printed(shown: str, printed: str, nodes: dict[str, ServerNode], directory: Path) -> None:
    """Each line that a page shows was printed, with other ids and addresses. `...` matches anything."""
    lines = here(re.sub(r"\b[0-9a-f]{16}\b", "...", shown).splitlines(), nodes, directory)
    assert lines
    matches = doctest.OutputChecker().check_output
    for line in filter(None, lines):
        assert any(matches(line, each, doctest.ELLIPSIS) for each in printed.splitlines()), f"{line}\n{printed}"


def start(node: ServerNode, command: list[str]) -> None:
    node.process = RaftkvCluster.process_type(node.name, [*RaftkvCluster.program, *command[2:]], log=node.log)
    node.start()


def follow(cluster: ServerCluster, command: list[str]) -> None:
    """Types a command that ends."""
    nodes = dict(zip("abc", cluster.nodes, strict=True))
    assert run(here(command, nodes, cluster.directory)[1:]) == 0, command


def save_backup(file: Path) -> None:
    """What `raftkv snapshot save` gets from a node with one key."""
    engine = MemoryEngine()
    overlay = Overlay(engine)
    machine = StateMachine(overlay)
    finish(machine.apply(Entry(1, 1, EntryKind.NORMAL, Command(put=rpc.PutRequest(key=b"k", value=b"v")).SerializeToString())))
    machine.record_progress()
    engine.write(Batch(rows=overlay.seal()), sync=True)
    view = engine.view()
    file.write_bytes(b"".join(blob.data for blob in snapshot_file_blobs(view, read_snapshot_metadata(view))))


def test_backup_is_restored_to_three_members(tmp_path: Path) -> None:
    save_backup(tmp_path / "backup")
    new = RaftkvCluster(tmp_path, size=3)
    status, restore, serve, health = commands("backups", "Restore a backup")
    try:
        follow(new, status)
        for number, name in enumerate("abc", 1):
            own = {"a": name, "http://10.0.0.1:2380": f"http://10.0.0.{number}:2380"}
            follow(new, [own.get(word, word) for word in restore])
        for name, node in zip("abc", new.nodes, strict=True):
            own = [word.replace("10.0.0.1:23", f"10.0.0.{'_abc'.index(name)}:23") for word in serve]
            own[own.index("--initial-cluster") + 1] = serve[serve.index("--initial-cluster") + 1]
            own[own.index("--name") + 1] = name
            start(node, here(own, dict(zip("abc", new.nodes, strict=True)), new.directory))
        new.wait_ready()
        follow(new, health)
        for node in new.nodes:
            assert node.caller.ask(rpc.RangeRequest(key=b"k")).kvs[0].value == b"v"
        assert {member.name for member in new.nodes[0].caller.ask(rpc.MemberListRequest()).members} == {"a", "b", "c"}
    finally:
        new.stop()


def test_the_last_member_continues_after_the_loss_of_the_quorum(tmp_path: Path) -> None:
    status, serve, health = commands("quorum-loss", "Disaster recovery after quorum loss")
    cluster = RaftkvCluster(tmp_path, size=3)
    nodes = dict(zip("abc", cluster.nodes, strict=True))
    for name, node in nodes.items():
        usual = [word for word in serve if word != "--force-new-cluster"]
        usual[usual.index("--name") + 1] = name
        place = usual.index("--initial-cluster")
        own = [word.replace("10.0.0.2:", f"10.0.0.{'_abc'.index(name)}:") for word in usual[:place]] + usual[place:]
        node.process = cluster.process_type(name, [*cluster.program, *here(own, nodes, tmp_path)[2:]], log=node.log)
    with cluster:
        nodes["a"].kill()
        cluster.wait_ready([nodes["b"], nodes["c"]])
        nodes["b"].caller.ask(rpc.PutRequest(key=b"k", value=b"v"))  # only now every quorum includes b
        follow(cluster, status)
        nodes["b"].kill()
        nodes["c"].kill()
        start(nodes["b"], here(serve, nodes, tmp_path))
        cluster.wait_ready([nodes["b"]])
        follow(cluster, health)
        nodes["b"].kill()
        start(nodes["b"], [word for word in here(serve, nodes, tmp_path) if word != "--force-new-cluster"])
        cluster.wait_ready([nodes["b"]])
        assert nodes["b"].caller.ask(rpc.RangeRequest(key=b"k")).kvs[0].value == b"v"
        assert [member.name for member in nodes["b"].caller.ask(rpc.MemberListRequest()).members] == ["b"]


def test_a_dead_member_is_replaced_by_one_at_another_address(tmp_path, capfd):
    before, listing, remove, add, serve, after = commands("replace-member", "Replace the machine")
    with RaftkvCluster(tmp_path, size=3) as cluster:
        a, b, c = cluster.nodes
        d = cluster._node(4, tmp_path)
        nodes = {"a": a, "b": b, "c": c, "d": d}

        def type_in(command):
            return run(here(command, nodes, tmp_path)[1:])

        a.caller.ask(rpc.PutRequest(key=b"k", value=b"v"))
        dead = c.caller.ask(rpc.StatusRequest()).header.member_id
        c.kill()
        assert (type_in(before), type_in(listing)) == (1, 0)
        remove[remove.index("remove") + 1] = f"{dead:x}"
        for command in (remove, add):  # refused while a member has not responded for a second
            cluster.wait_until(lambda command=command: type_in(command) == 0, " ".join(command))
        start(d, [word.replace("a=", f"{a.name}=").replace("b=", f"{b.name}=") for word in here(serve, nodes, tmp_path)])
        cluster.nodes = [a, b, c, d]
        cluster.wait_ready([d])
        cluster.wait_until(lambda: type_in(after) == 0, "all three are healthy")
        assert d.caller.ask(rpc.RangeRequest(key=b"k")).kvs[0].value == b"v"
        assert {member.name for member in d.caller.ask(rpc.MemberListRequest()).members} == {a.name, b.name, "d"}
        shown = "".join(blocks_of("replace-member", "Replace the machine", "text"))
        check_printed(shown.replace(", c,", f", {c.name},"), "".join(capfd.readouterr()), nodes, tmp_path)


def test_troubleshooting_quotes_what_a_cluster_without_one_or_two_members_prints(tmp_path, capfd):
    headings = ("What is wrong with the cluster", '"no endpoint is reachable"', '"context deadline exceeded"')
    shown = "".join(text for heading in headings for text in blocks_of("troubleshooting", heading, "text"))
    with RaftkvCluster(tmp_path, size=3) as cluster:
        a, b, c = cluster.nodes
        c.kill()
        cluster.wait_ready([a, b])
        assert run(["doctor", f"--endpoints={a.endpoint}"]) == run(["get", "k", f"--endpoints={c.endpoint}"]) == 1
        b.kill()
        options = [f"--endpoints={a.endpoint}", "--command-timeout=1s"]
        assert run(["put", "k", "v", *options]) == run(["doctor", *options]) == 1
        check_printed(shown.replace(": c:", f": {c.name}:"), "".join(capfd.readouterr()), {"a": a, "b": b, "c": c}, tmp_path)
