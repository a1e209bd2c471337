"""Members of a cluster of real processes join, are replaced and are rejected; no acknowledged write is lost."""

import threading
from collections.abc import Iterator, Sequence
from pathlib import Path

import pytest
from google.protobuf.message import Message

from raftkv.pb import rpc
from raftkv_chaos.rigs.calls import Failure
from raftkv_chaos.rigs.server_cluster import ServerNode
from tests.harness.preloaded import PreloadedProcess
from tests.harness.raftkv import RaftkvCluster

EXIT_S = 30.0
MORE_THAN_THE_LOG_KEEPS = 400


class Growing(RaftkvCluster):
    """A cluster to which nodes are added while it runs."""

    def start(self) -> None:
        super().start()
        self.started = {node.name for node in self.nodes}

    def join(self, number: int, *, learner: bool = False) -> ServerNode:
        """Adds a member and starts it, and waits until it serves."""
        node = self._node(number, self.directory)
        self.ask(rpc.MemberAddRequest(peerURLs=[node.peer_url], isLearner=learner))
        members = [other for other in self.nodes if other.name in self.names()]
        self.nodes = [*members, node]
        command = [argument for argument in self._command(node) if not argument.startswith("--initial-cluster-state")]
        node.process = PreloadedProcess(node.name, [*command, "--initial-cluster-state=existing"], log=node.log)
        node.start()
        self.started.add(node.name)
        self.wait_until(lambda: self._has_all(node), f"{node.name} has caught up", watched=node)
        self.wait_until(lambda: node.name in self.names(), f"{node.name} has published its name", watched=node)
        return node

    def remove(self, node: ServerNode) -> None:
        (member,) = [member.ID for member in self.members() if member.name == node.name]
        self.ask(rpc.MemberRemoveRequest(ID=member))

    def members(self) -> Sequence[rpc.Member]:
        response = self.ask(rpc.MemberListRequest(linearizable=True))
        assert isinstance(response, rpc.MemberListResponse)
        return response.members

    def names(self) -> set[str]:
        return {member.name for member in self.members()}

    def ask(self, request: Message) -> Message:
        """Sends the request to the first node that responds."""
        response: Message | Failure | None = None
        for _ in range(20):
            for node in (node for node in self.nodes if node.process.running):
                response = node.caller.call(request, timeout_s=10.0)
                if isinstance(response, Message):
                    return response
        raise AssertionError(response)

    def _has_all(self, node: ServerNode) -> bool:
        mine, theirs = node.status(), self.leader().status()
        return mine is not None and theirs is not None and mine.raftAppliedIndex >= theirs.raftAppliedIndex - 50


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Growing]:
    options = {"snapshot-count": "200", "snapshot-catchup-entries": "100"}
    with Growing(tmp_path, size=3, options=options) as running:
        yield running


class Writer(threading.Thread):
    """Writes numbered keys until it is stopped, and records the acknowledged ones. Slower after the first ones."""

    def __init__(self, cluster: Growing) -> None:
        super().__init__(daemon=True)
        self._cluster = cluster
        self.written: set[bytes] = set()
        self.stopped = threading.Event()

    def run(self) -> None:
        count = 0
        while not self.stopped.wait(0.01 if len(self.written) > MORE_THAN_THE_LOG_KEEPS else 0):
            nodes = [node for node in self._cluster.nodes if node.name in self._cluster.started and node.process.running]
            key = b"key%d" % count
            count += 1
            response = nodes[count % len(nodes)].caller.call(
                rpc.PutRequest(key=key, value=b"v" * 100), timeout_s=3.0, wait=False
            )
            if not isinstance(response, Failure):
                self.written.add(key)


def test_members_are_added_and_removed_under_load_without_losing_writes(cluster: Growing) -> None:
    writer = Writer(cluster)
    writer.start()
    cluster.wait_until(
        lambda: len(writer.written) > MORE_THAN_THE_LOG_KEEPS, "there is something to catch up with", timeout_s=60.0
    )
    cluster.join(4)
    learner = cluster.join(5, learner=True)
    (member,) = [member.ID for member in cluster.members() if member.isLearner]
    cluster.ask(rpc.MemberPromoteRequest(ID=member))
    dead = cluster.leader()
    dead.kill()
    cluster.remove(dead)
    dead.start()
    assert dead.process.wait_for_end(EXIT_S) == 1
    assert "was permanently removed from the cluster" in dead.process.log_tail()
    leaving = next(node for node in cluster.nodes if node not in {dead, learner})
    cluster.remove(leaving)
    assert leaving.process.wait_for_end(EXIT_S) == 1
    assert "was permanently removed from the cluster" in leaving.process.log_tail()
    writer.stopped.set()
    writer.join()
    assert len(cluster.members()) == 3
    response = learner.caller.ask(rpc.RangeRequest(key=b"key", range_end=b"kez", keys_only=True))
    assert writer.written <= {kv.key for kv in response.kvs}


def test_force_new_cluster_continues_with_the_last_member(cluster: Growing) -> None:
    survivor, *lost = cluster.nodes
    lost[0].kill()  # otherwise the other two are a quorum, and the survivor can respond before its own disk has a write
    cluster.wait_ready([survivor, lost[1]])
    for number in range(20):
        survivor.caller.ask(rpc.PutRequest(key=b"key%d" % number, value=b"v"))
    survivor.kill()
    lost[1].kill()
    alone = PreloadedProcess("alone", [*survivor.process.command, "--force-new-cluster"], log=survivor.log)
    survivor.process = alone
    survivor.start()
    cluster.wait_ready([survivor])
    assert [member.name for member in survivor.caller.ask(rpc.MemberListRequest()).members] == [survivor.name]
    assert survivor.caller.ask(rpc.RangeRequest(key=b"key", range_end=b"kez", count_only=True)).count == 20
    survivor.caller.ask(rpc.PutRequest(key=b"more", value=b"v"))
    lost[0].start()
    assert lost[0].process.wait_for_end(EXIT_S) == 1
    assert "was permanently removed from the cluster" in lost[0].process.log_tail()


def test_a_joining_node_must_have_been_added_and_not_have_run(cluster: Growing) -> None:
    stranger = cluster._node(9, cluster.directory)
    others = cluster.nodes
    cluster.nodes = [*others, stranger]
    command = [argument for argument in cluster._command(stranger) if not argument.startswith("--initial-cluster-state")]
    stranger.process = PreloadedProcess("stranger", [*command, "--initial-cluster-state=existing"], log=stranger.log)
    stranger.start()
    assert stranger.process.wait_for_end(EXIT_S) == 2
    assert "`raftkv member add` must come before" in stranger.process.log_tail()
    cluster.nodes = others
