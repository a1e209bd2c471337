"""A cluster of real processes grows from one node to five and shrinks back, by the commands of docs/operations/members.md."""

import re
import shlex
from pathlib import Path

import pytest

from raftkv.pb import rpc
from raftkv_chaos.rigs.server_cluster import ServerNode
from raftkv_cli.main import run
from tests.harness.raftkv import RaftkvCluster
from tests.project.docs.pages import blocks, page_named

pytestmark = pytest.mark.slow

EXIT_S = 60.0
GROW, SHRINK = (block.text for block in blocks(page_named("members")) if re.match("raftkv member (add b|remove)", block.text))
ADD, SERVE = (shlex.split(line) for line in GROW.replace("\\\n", " ").splitlines() if not line.startswith("#"))
REMOVE = shlex.split(SHRINK)


class Reader:
    """Types the page's commands, with the addresses and names of the nodes here."""

    def __init__(self, capture: pytest.CaptureFixture[bytes], first: ServerNode) -> None:
        self._capture = capture
        self.known = {"10.0.0.1:2379": first.endpoint, "a=http://10.0.0.1:2380": f"{first.name}={first.peer_url}"}

    def type(self, command: list[str]) -> str:
        """Runs a command of raftkv in this process; returns what it prints."""
        self._capture.readouterr()
        while run(self.here(command)[1:]):
            error_text = self._capture.readouterr().err
            assert b"unhealthy cluster" in error_text, error_text  # a member has not responded for a second: try again
        return self._capture.readouterr().out.decode()

    def here(self, command: list[str]) -> list[str]:
        pattern = "|".join(rf"\b{re.escape(text)}(?!\w)" for text in sorted(self.known, key=len, reverse=True))
        return [re.sub(pattern, lambda found: self.known[found[0]], word) for word in command]


def grow(cluster: RaftkvCluster, reader: Reader, number: int) -> None:
    """Adds a member, writes before it has started, starts it, and waits until it is listed as started and serves."""
    node = cluster._node(number, cluster.directory)
    reader.known |= {"b": node.name, "http://10.0.0.2:2380": node.peer_url, "http://10.0.0.2:2379": node.client_url}
    (members,) = re.findall(r'ETCD_INITIAL_CLUSTER="(.*)"', reader.type(ADD))
    cluster.nodes[0].caller.ask(rpc.PutRequest(key=b"before %d" % number, value=b"v"))
    serve = [word.replace("/var/lib/raftkv", str(node.data)) for word in reader.here(SERVE)]
    place = serve.index("--initial-cluster") + 1
    if number == 2:
        assert set(serve[place].split(",")) == set(members.split(","))
    serve[place] = members
    node.process = cluster.process_type(node.name, [*cluster.program, *serve[2:]], log=node.log)
    node.start()
    cluster.nodes = [*cluster.nodes, node]
    cluster.wait_ready([node])
    started = f", started, {node.name},"
    cluster.wait_until(lambda: started in reader.type(["raftkv", "member", "list", ADD[-1]]), "it has started", watched=node)


def shrink(cluster: RaftkvCluster, reader: Reader) -> None:
    """Removes the first node, by way of the last one."""
    leaving, *staying = cluster.nodes
    member = leaving.caller.ask(rpc.StatusRequest()).header.member_id
    reader.known |= {"10.0.0.1:2379": staying[-1].endpoint, "8e9e05c52164694d": f"{member:x}"}
    reader.type(REMOVE)
    assert leaving.process.wait_for_end(EXIT_S) == 1
    assert "was permanently removed from the cluster" in leaving.process.log_tail()
    leaving.caller.close()
    cluster.nodes = staying


def test_a_cluster_grows_from_one_node_to_five_and_shrinks_back(
    tmp_path: Path, capfdbinary: pytest.CaptureFixture[bytes]
) -> None:
    with RaftkvCluster(tmp_path) as cluster:
        reader = Reader(capfdbinary, cluster.nodes[0])
        for number in range(2, 6):
            grow(cluster, reader, number)
        while len(cluster.nodes) > 1:
            shrink(cluster, reader)
            cluster.nodes[0].caller.ask(rpc.PutRequest(key=b"with %d" % len(cluster.nodes), value=b"v"))
        (last,) = cluster.nodes
        keys = [kv.key for kv in last.caller.ask(rpc.RangeRequest(key=b"\0", range_end=b"\0")).kvs]
        assert keys == [*(b"before %d" % number for number in range(2, 6)), *(b"with %d" % left for left in range(1, 5))]
