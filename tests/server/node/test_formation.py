"""Nodes without data form a cluster, however far apart they start, and never vote under an id whose data is lost."""

import os
import re
import shlex
import shutil
import subprocess
import sysconfig
import urllib.error
import urllib.request
from collections.abc import Iterator
from http import HTTPStatus

import pytest

from raftkv.embed.process import Process
from raftkv.pb import rpc
from raftkv_chaos.rigs.calls import Failure
from raftkv_chaos.rigs.server_cluster import ServerNode
from tests.harness.raftkv import RaftkvCluster

EXIT_S = 20.0
KEYS = 20


class Formed(RaftkvCluster):
    """Three nodes that start one after the other, each when the previous one waits for others."""

    def start(self) -> None:
        first, second, third = self.nodes
        first.start()
        self.wait_until(lambda: "waiting for a majority" in first.process.log_tail(), "the first one waits", watched=first)
        second.start()
        self.wait_ready([first, second])
        for number in range(KEYS):
            first.caller.ask(rpc.PutRequest(key=b"key%d" % number, value=b"v"))
        third.start()
        self.wait_ready()
        self.wait_until(lambda: all(member.clientURLs for member in self.members()), "all are known to clients")

    def members(self) -> list[rpc.Member]:
        return list(self.nodes[0].caller.ask(rpc.MemberListRequest(linearizable=True)).members)

    def restart(self, node: ServerNode, state: str) -> None:
        """Starts a node with another --initial-cluster-state."""
        command = [argument for argument in self._command(node) if not argument.startswith("--initial-cluster-state")]
        node.process = Process(node.name, [*command, f"--initial-cluster-state={state}"], log=node.log)
        node.start()

    def start_as_printed(self, node: ServerNode, printed: str) -> None:
        """Starts a node with the variables that `raftkv member add` prints, and flags for nothing but its own addresses."""
        variables = dict(shlex.split(line)[0].split("=", 1) for line in printed.splitlines() if line.startswith("ETCD_"))
        command = [argument for argument in self._command(node) if not re.match("--(name|initial-.*)=", argument)]
        node.process = Process(node.name, command, log=node.log, environment=variables)
        node.start()

    def wait_until_it_votes(self, node: ServerNode) -> None:
        """Returns when a new member has all keys and counts in the quorum: then another one may be lost."""
        self.wait_until(lambda: has_all(node), f"{node.name} has all keys", watched=node)
        self.wait_until(lambda: votes(node), f"{node.name} votes", watched=node)

    def lose(self, node: ServerNode) -> None:
        """Deletes the data of a node."""
        node.kill()
        shutil.rmtree(node.data)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Formed]:
    with Formed(tmp_path_factory.mktemp("formed"), size=3) as running:
        yield running


def votes(node: ServerNode) -> bool:
    try:
        return urllib.request.urlopen(f"{node.client_url}/readyz", timeout=5).status == HTTPStatus.OK
    except urllib.error.HTTPError as error:
        error.close()
        return False
    except OSError:
        return False


def has_all(node: ServerNode) -> bool:
    response = node.caller.call(rpc.RangeRequest(key=b"key", range_end=b"kez", count_only=True, serializable=True))
    return not isinstance(response, Failure) and response.count == KEYS


def test_a_first_member_that_starts_late_joins(cluster: Formed) -> None:
    cluster.wait_until(lambda: has_all(cluster.nodes[2]), "the late member has all keys")


def test_a_member_without_its_data_prints_the_commands_that_replace_it(cluster: Formed) -> None:
    lost = cluster.nodes[2]
    cluster.lose(lost)
    lost.start()
    assert lost.process.wait_for_end(EXIT_S) == 2
    (line,) = [line for line in lost.process.log_tail().splitlines() if line.startswith("Error: ")]
    (command,) = re.findall(r"run `(.*?)`", line)
    path = f"{sysconfig.get_path('scripts')}{os.pathsep}{os.environ['PATH']}"
    done = subprocess.run(["sh", "-c", command], env={**os.environ, "PATH": path}, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    cluster.start_as_printed(lost, done.stdout)
    cluster.wait_until_it_votes(lost)


def test_with_state_auto_a_member_without_its_data_replaces_itself(cluster: Formed) -> None:
    lost = cluster.nodes[1]
    before = {member.ID for member in cluster.members()}
    cluster.lose(lost)
    cluster.restart(lost, "auto")
    cluster.wait_until_it_votes(lost)
    assert len({member.ID for member in cluster.members()} - before) == 1
    assert len(cluster.members()) == 3


def test_a_member_without_its_data_does_not_vote_when_all_start_at_once(cluster: Formed) -> None:
    first, *others = cluster.nodes
    for node in cluster.nodes:
        node.kill()
    shutil.rmtree(first.data)
    first.start()
    cluster.wait_until(lambda: "waiting for a majority" in first.process.log_tail(), "it waits", watched=first)
    for node in others:
        node.start()
    assert first.process.wait_for_end(EXIT_S) == 2
    assert "has run before" in first.process.log_tail()
    cluster.wait_ready(others)
    cluster.wait_until(lambda: all(map(has_all, others)), "the others have all keys")
    cluster.restart(first, "auto")  # the other tests share the cluster, and may run later
    cluster.wait_until_it_votes(first)


def test_a_node_that_waits_for_others_stops_on_sigterm(tmp_path_factory: pytest.TempPathFactory) -> None:
    cluster = Formed(tmp_path_factory.mktemp("alone"), size=3)
    alone = cluster.nodes[0]
    alone.start()
    cluster.wait_until(lambda: "waiting for a majority" in alone.process.log_tail(), "it waits", watched=alone)
    assert alone.process.terminate() == 0
    cluster.stop()
