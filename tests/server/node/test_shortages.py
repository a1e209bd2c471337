"""Real members get no threads, descriptors or space for longer than the period of each of their periodic tasks."""

import sys
import time
import urllib.request
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from raftkv._runtime.clock import SystemClock
from raftkv.client import BlockingClient
from raftkv.errors import RaftKVError
from tests.campaigns import campaign
from tests.harness.raftkv import RaftkvCluster
from tests.server.node.short_server import LIMITS

SHORTAGE_S = 2.5
EVERY_SECOND = {
    "corrupt-check-time": "1s",
    "compact-hash-check-time": "1s",
    "auto-compaction-mode": "periodic",
    "auto-compaction-retention": "1s",
}
CAUSES = {"descriptors": "Too many open files", "space": "File too large"}
"""With these, a write to the database may fail, so that its data is in doubt."""


class ShortCluster(RaftkvCluster):
    def _command(self, node):
        command = super()._command(node)
        script = Path(__file__).with_name("short_server.py")
        node.log.with_suffix(".short").mkdir(parents=True, exist_ok=True)
        return [sys.executable, str(script), str(node.log.with_suffix(".short")), *command[command.index("serve") :]]


@contextmanager
def without(name, cluster, node):
    request = node.log.with_suffix(".short") / name
    request.touch()
    try:
        cluster.wait_until(lambda: any(request.parent.glob(f"{name}.*")), "the shortage begins")
        if request.with_suffix(".ignored").exists():
            pytest.skip("this machine lacks a limit of threads that applies to this user")
        yield
    finally:
        request.unlink()


@pytest.mark.parametrize("name", LIMITS)
@pytest.mark.parametrize("writes", campaign([True], [True, False]))
def test_a_member_serves_on_or_stops_with_the_cause(name, writes, start_cluster):
    cluster = start_cluster(ShortCluster, size=campaign(1, 3), options=EVERY_SECOND)
    node = cluster.leader()
    with BlockingClient(node.endpoint, timeout=2) as client:
        client.put("key", "before", timeout=30)
        with without(name, cluster, node):
            clock = SystemClock()
            end = clock.now() + SHORTAGE_S
            while clock.now() < end and node.process.running:
                with suppress(RaftKVError):
                    if writes:
                        client.put("key", "during", lease=client.lease_grant(1).ID)
                time.sleep(0.2)
        with suppress(RaftKVError):
            client.put("key", "after", timeout=10)
            assert node.log.read_text().count("warning") < 6, "each trouble is logged once"
            return
    assert name in CAUSES, node.log.read_text()
    assert node.process.wait_for_end(30) == 1
    assert CAUSES[name] in node.log.read_text()
    assert "Traceback" not in node.log.read_text()


def test_a_member_without_threads_serves_users_and_metrics_and_notices_a_deleted_file(start_cluster):
    cluster = start_cluster(ShortCluster)
    (node,) = cluster.nodes
    with BlockingClient(node.endpoint, timeout=30) as client, without("threads", cluster, node):
        client.user_add("user", "password")
        with urllib.request.urlopen(f"http://{node.endpoint}/metrics", timeout=30) as page:
            assert page.status == 200
        (node.data / "CURRENT").unlink()
        assert node.process.wait_for_end(30) == 1
    assert "CURRENT was deleted" in node.log.read_text()
