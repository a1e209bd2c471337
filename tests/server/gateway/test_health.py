"""The health checks of a node, with a fake replica."""

import json
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import pytest

from raftkv.errors import RequestTimeoutError
from raftkv.pb.rpc import CORRUPT, NOSPACE
from raftkv.server.gateway.health import HealthPages
from raftkv.server.metrics.health import HealthCounts
from raftkv.server.reply import Reply
from tests.server.gateway.running import Running, StartGateway

OK = '{"health":"true","reason":""}'


class FakeReplica:
    """A replica whose state the test sets."""

    def __init__(self) -> None:
        self.machine = SimpleNamespace(alarms=set(), cluster_version="")
        self.leader = 1
        self.is_learner = False
        self.is_voter = True
        self.has_quorum = True

    def read_local(self, work: Callable[[], Any]) -> Reply[Any]:
        reply: Reply[Any] = Reply()
        reply.set_result(work())
        return reply

    def read(self, work: Callable[[], Any]) -> Reply[Any]:
        reply: Reply[Any] = Reply()
        if self.has_quorum:
            reply.set_result(work())
        else:
            reply.set_exception(RequestTimeoutError())
        return reply


@pytest.fixture
def replica() -> FakeReplica:
    return FakeReplica()


@pytest.fixture
async def node(start_gateway: StartGateway, replica: Any) -> Running:
    return await start_gateway(pages=dict(HealthPages(replica, HealthCounts()).pages()))


def unhealthy(reason: str) -> tuple[int, str]:
    return 503, f'{{"health":"false","reason":"{reason}"}}\n'


async def test_a_node_that_serves_reads_is_healthy(node: Running) -> None:
    for path in ("/health", "/health?serializable=true", "/health?exclude=NOSPACE"):
        assert await node.get(path) == (200, OK)


async def test_a_node_with_an_alarm_is_unhealthy_unless_it_is_excluded(node: Running, replica: FakeReplica) -> None:
    replica.machine.alarms = {(1, NOSPACE)}
    assert await node.get("/health") == unhealthy("ALARM NOSPACE")
    assert await node.get("/health?serializable=true") == unhealthy("ALARM NOSPACE")
    assert await node.get("/health?exclude=CORRUPT&exclude=NOSPACE") == (200, OK)
    replica.machine.alarms = {(1, NOSPACE), (2, CORRUPT)}
    assert await node.get("/health?exclude=NOSPACE") == unhealthy("ALARM CORRUPT")


async def test_a_node_without_a_leader_is_healthy_only_for_serializable_reads(node: Running, replica: FakeReplica) -> None:
    replica.leader = 0
    assert await node.get("/health") == unhealthy("RAFT NO LEADER")
    assert await node.get("/health?serializable=true") == (200, OK)


async def test_a_node_without_a_quorum_reports_the_failed_read(node: Running, replica: FakeReplica) -> None:
    replica.has_quorum = False
    assert await node.get("/health") == unhealthy("RANGE ERROR:etcdserver: request timed out")
    assert await node.get("/livez") == (200, "ok\n")
    status, text = await node.get("/readyz")
    assert status == 503
    assert "[-]linearizable_read failed: etcdserver: request timed out\n" in text
    assert "[+]serializable_read ok\n" in text
    assert await node.get("/readyz?exclude=linearizable_read") == (200, "ok\n")
    assert (await node.get("/readyz/linearizable_read")).status == 503
    assert await node.get("/readyz/serializable_read") == (200, "ok\n")


async def test_verbose_lists_every_check(node: Running) -> None:
    assert await node.get("/livez?verbose") == (200, "[+]serializable_read ok\nok\n")
    checks = ("data_corruption", "linearizable_read", "non_learner", "serializable_read")
    assert await node.get("/readyz?verbose") == (200, "".join(f"[+]{check} ok\n" for check in checks) + "ok\n")


async def test_a_node_with_corrupt_data_is_live_and_not_ready(node: Running, replica: FakeReplica) -> None:
    replica.machine.alarms = {(1, CORRUPT)}
    assert (await node.get("/livez")).status == 200
    status, text = await node.get("/readyz/data_corruption")
    assert (status, text.strip()) == (503, "[-]data_corruption failed: alarm activated: CORRUPT")


async def test_a_learner_is_not_ready(node: Running, replica: FakeReplica) -> None:
    replica.is_learner = True
    assert (await node.get("/readyz/non_learner")).status == 503


async def test_a_new_member_is_ready_when_it_is_a_voter(node: Running, replica: FakeReplica) -> None:
    replica.is_voter = False
    status, text = await node.get("/readyz")
    assert status == 503
    assert "[-]non_learner failed: still receives the log and does not vote yet\n" in text


async def test_other_http_methods_and_unknown_checks_are_rejected(node: Running) -> None:
    for path in ("/health", "/livez", "/readyz/non_learner", "/version"):
        assert (await node.get(path, "POST")).status == 405
        assert (await node.get(path, "HEAD")).status == 405
    assert (await node.get("/readyz/other")).status == 404


async def test_version_returns_that_of_the_api(node: Running, replica: FakeReplica) -> None:
    assert json.loads((await node.get("/version")).body) == {
        "etcdserver": "3.6.14",
        "etcdcluster": "3.6.0",
        "storage": "3.6.0",
    }
    replica.machine.cluster_version = "3.5.0"
    assert json.loads((await node.get("/version")).body)["etcdcluster"] == "3.5.0"
