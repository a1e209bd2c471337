"""SIGUSR1 writes the stacks of a member, wherever it hangs, and always in the main thread."""

import os
import re
import signal
import sys
from pathlib import Path

import pytest

from raftkv._net import dns
from raftkv.server.node.removal import INSTANCE
from tests.harness.raftkv import RaftkvCluster
from tests.server.node.hanging_server import BEGUN
from tests.server.node.signal_masks import takers

SCRIPT = Path(__file__).with_name("hanging_server.py")


def hanging(start_cluster, hang):
    class HangingCluster(RaftkvCluster):
        def _command(self, node):
            command = super()._command(node)
            return [sys.executable, str(SCRIPT), hang, *command[command.index("serve") :]]

    cluster = start_cluster(HangingCluster)
    (node,) = cluster.nodes
    node.process.send_signal(signal.SIGHUP)
    cluster.wait_until(lambda: BEGUN in node.log.read_bytes(), "the member hangs")
    return cluster, node


def wait_for_stacks(cluster, function, count):
    (node,) = cluster.nodes
    cluster.wait_until(lambda: node.log.read_text().count(" in <module>\n") == count, "the last stack is written")
    assert node.log.read_text().count(f" in {function}\n") == count


@pytest.mark.parametrize("hang", ["spinning", "waiting", "holding_the_gil", "holding_the_gil_in_a_thread"])
def test_each_signal_shows_where_a_member_hangs(start_cluster, hang):
    cluster, node = hanging(start_cluster, hang)
    for count in (1, 2):
        node.process.send_signal(signal.SIGUSR1)
        wait_for_stacks(cluster, hang.removesuffix("_in_a_thread"), count)
    node.kill()


def test_the_loop_is_interrupted_while_its_stack_is_read(start_cluster):
    cluster, node = hanging(start_cluster, "spinning")
    tasks = Path(f"/proc/{node.process.pid}/task").iterdir()
    lasting = [int(task.name) for task in tasks if task.name != str(node.process.pid)][:3]  # in the order of their start
    for count, thread in enumerate(lasting, 1):
        os.kill(thread, signal.SIGUSR1)  # for the whole process, but preferably for this thread
        wait_for_stacks(cluster, "spinning", count)
    interrupted = re.findall(r"Current thread .*\n.* in (\w+)", node.log.read_text())
    assert interrupted == ["spinning"] * 3
    node.kill()


def test_only_the_main_thread_takes_the_signal(start_cluster):
    cluster = start_cluster(RaftkvCluster, options={"instance-id": "first"})
    (node,) = cluster.nodes
    cluster.wait_until((node.data / INSTANCE).exists, "the instance is recorded")
    cluster.wait_until(lambda: takers(node) == [node.process.pid], "all other threads block the signal")


def test_the_threads_of_hanging_lookups_do_not_take_the_signal(start_cluster):
    cluster, node = hanging(start_cluster, "looking_up_names")
    cluster.wait_until(lambda: node.log.read_bytes().count(BEGUN) > dns.RESERVED_THREADS, "further threads run")
    cluster.wait_until(lambda: takers(node) == [node.process.pid], "all other threads block the signal")
    node.kill()
