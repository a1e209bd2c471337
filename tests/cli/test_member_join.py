"""How far a new member is: from what is known of it, and with a real one."""

from typing import Any

import click
import pytest
from structlog.testing import capture_logs

from raftkv._runtime.clock import ManualClock
from raftkv.pb import rpc
from raftkv.server.replica.snapshots import SnapshotProgress
from raftkv_cli.commands.member_join import JoinProgress, join_progress
from raftkv_cli.inspection.facts import ClusterFacts, MemberFacts
from raftkv_cli.inspection.scrape import Scrape
from tests.cli.interactive_process import RAFTKV, CommandLine, Conversation
from tests.conftest import StartCluster
from tests.harness.preloaded import run_raftkv
from tests.harness.raftkv import RaftkvCluster


def facts(
    *, applied: int = 0, started: bool = True, received: int = 0, about: int = 0, votes: bool = True, learner: bool = False
) -> ClusterFacts:
    old = MemberFacts(name="a", member=rpc.Member(ID=1), status=rpc.StatusResponse(raftAppliedIndex=100))
    page = f"raftkv_snapshot_received_bytes {received}\nraftkv_snapshot_about_bytes {about}\nraftkv_is_voter {votes:d}\n"
    status = rpc.StatusResponse(raftAppliedIndex=applied, isLearner=learner) if started else None
    new = MemberFacts(name="b", member=rpc.Member(ID=2), status=status, metrics=Scrape.parse(page))
    return ClusterFacts(members=[old, new], now_s=0.0)


@pytest.mark.parametrize(
    ("cluster", "expected"),
    [
        (facts(started=False), JoinProgress("waiting for the member to be started", 0, 1)),
        (facts(received=30, about=90), JoinProgress("receiving a snapshot (bytes)", 30, 90)),
        (facts(applied=60), JoinProgress("catching up (entries)", 60, 100)),
        (facts(applied=100, votes=False), JoinProgress("waiting for its vote", 0, 1)),
        (facts(applied=100), JoinProgress("joined", 100, 100, joined=True)),
        (ClusterFacts(members=[], now_s=0.0), JoinProgress("waiting for a member to respond", 0, 1)),
    ],
    ids=lambda value: value.phase if isinstance(value, JoinProgress) else "",
)
def test_each_phase_of_joining_is_recognized(cluster: ClusterFacts, expected: JoinProgress) -> None:
    assert join_progress(cluster, 2, 100) == expected


def test_learner_has_joined_without_a_vote() -> None:
    assert join_progress(facts(applied=100, votes=False, learner=True), 2, 100).joined


def test_waiting_for_a_removed_member_fails() -> None:
    with pytest.raises(click.ClickException, match="removed"):
        join_progress(facts(), 3, 100)


def test_progress_of_a_snapshot_is_printed_every_few_seconds() -> None:
    clock = ManualClock()
    with capture_logs() as logs:
        transfer = SnapshotProgress("receiving snapshot", "snapshot installed", 7, about_bytes=1000, now=clock.now)
        for _ in range(12):
            clock.advance(1.0)
            transfer.advance(100)
        assert transfer.finish() == 12.0
    assert [(line["event"], line.get("percent")) for line in logs] == [
        ("receiving snapshot", 50),
        ("receiving snapshot", 99),
        ("snapshot installed", None),
    ]


def test_member_add_can_wait_until_the_member_has_joined(start_cluster: StartCluster) -> None:
    cluster: Any = start_cluster(RaftkvCluster)
    for number in range(20):
        cluster.nodes[0].caller.ask(rpc.PutRequest(key=b"k%d" % number, value=b"v" * 1000))
    node = cluster._node(2, cluster.directory)
    arguments = ("member", "add", node.name, f"--peer-urls={node.peer_url}", "--learner", "--wait")
    with CommandLine(RAFTKV, cluster.endpoints[:1], *arguments) as waiting:
        waiting.read_until(b"added to cluster")
        cluster.nodes = [*cluster.nodes, node]
        command = [argument for argument in cluster._command(node) if not argument.startswith("--initial-cluster-state")]
        node.process = cluster.process_type(node.name, [*command, "--initial-cluster-state=existing"], log=node.log)
        node.start()
        code, _, printed = waiting.end()
    assert code == 0, printed
    assert b"has joined: it has applied index" in printed
    cluster.wait_until(lambda: "snapshot sent" in cluster.nodes[0].log.read_text(), "the leader has the member's response")
    log = node.log.read_text()
    assert "receiving snapshot" in log
    assert "snapshot installed" in log


@pytest.mark.slow
def test_promote_fails_or_waits_until_the_learner_is_in_sync(start_cluster: StartCluster) -> None:
    cluster: Any = start_cluster(RaftkvCluster)
    node = cluster._node(2, cluster.directory)
    added = cluster.nodes[0].caller.ask(rpc.MemberAddRequest(peerURLs=[node.peer_url], isLearner=True))
    promote = ("member", "promote", f"{added.member.ID:x}", f"--endpoints={cluster.endpoints[0]}")
    refused = run_raftkv(*promote)
    assert refused.returncode == 1
    assert refused.stderr == b"Error: etcdserver: can only promote a learner member which is in sync with leader\n"
    late = run_raftkv(*promote, "--wait", "--wait-timeout=100ms")
    assert late.returncode == 1
    assert b"not in sync within 0.1 s: waiting for the member to be started" in late.stderr
    with Conversation([*RAFTKV, *promote, "--wait"]) as waiting:
        cluster.nodes = [*cluster.nodes, node]
        command = [argument for argument in cluster._command(node) if not argument.startswith("--initial-cluster-state")]
        node.process = cluster.process_type(node.name, [*command, "--initial-cluster-state=existing"], log=node.log)
        node.start()
        code, printed, _ = waiting.end()
    assert code == 0
    assert b"promoted in cluster" in printed
