"""`raftkv locks` and the dashboard find the same locks, elections, semaphores and queues."""

import json
from base64 import b64decode
from urllib.request import ProxyHandler, build_opener

import pytest

from raftkv.client import BlockingClient
from raftkv_cli.commands import locks
from raftkv_cli.main import run
from tests.harness.raftkv import RaftkvCluster


@pytest.fixture(scope="module")
def endpoint(tmp_path_factory):
    with RaftkvCluster(tmp_path_factory.mktemp("cluster")) as cluster, BlockingClient(cluster.endpoints, timeout=30) as client:
        client.put("jobs/items/plain", "no item of a queue")
        for name, count in (("jobs/idle", 2), ("mail", 3)):
            for _ in range(count):
                client.queue(name).put("work")
        waiter = client.lease_grant(600).ID
        with (
            client.lock("list", ttl=600),
            client.election("jobs/scheduler", ttl=600).campaign("host-a"),
            client.semaphore("gpus", 2, ttl=600),
            client.queue("mail", ttl=600).take(),
        ):
            client.put(f"list/{waiter:x}", "", lease=waiter)
            client.put(f"void/line/{waiter:x}", "", lease=waiter)
            yield cluster.endpoints[0]


def test_command_lists_each_kind(endpoint, capsys, monkeypatch):
    monkeypatch.setattr(locks, "PAGE_KEYS", 3)
    assert run(["--endpoints", endpoint, "locks"]) == 0
    assert capsys.readouterr().out.splitlines() == [
        "NAME            KIND       HOLDERS  WAITING  ITEMS  DEAD  LEADER",
        "gpus            semaphore  1        0        -      -     -",
        "jobs/idle       queue      0        0        2      0     -",
        "jobs/scheduler  election   1        0        -      -     host-a",
        "list            lock       1        1        -      -     -",
        "mail            queue      1        0        3      0     -",
        "void            queue      0        1        0      0     -",
    ]


def test_prefix_limits_the_list(endpoint, capsys):
    assert run(["--endpoints", endpoint, "locks", "jobs/", "-w", "json"]) == 0
    assert [row["name"] for row in json.loads(capsys.readouterr().out)] == ["jobs/idle", "jobs/scheduler"]


def test_dashboard_shows_queues_without_waiting_workers(endpoint):
    with build_opener(ProxyHandler({})).open(f"http://{endpoint}/ui/api/locks") as response:
        rows = json.load(response)["locks"]
    assert [(b64decode(row["name"]), row["kind"], row.get("items"), row.get("claims")) for row in rows] == [
        (b"gpus/", "semaphore", None, None),
        (b"jobs/idle/", "queue", 2, 0),
        (b"jobs/scheduler/", "election", None, None),
        (b"list/", "lock", None, None),
        (b"mail/", "queue", 3, 1),
        (b"void/", "queue", 0, 0),
    ]
