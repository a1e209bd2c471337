"""The holder of a lock and the waiting clients: in Python, on the command line and on the dashboard."""

import json
import os
import socket
from base64 import urlsafe_b64encode
from datetime import UTC, datetime, timedelta
from urllib.request import urlopen

import pytest

from raftkv.client import BlockingClient
from raftkv.client.owners import FIND, REPORT
from raftkv.errors import PermissionDeniedError
from raftkv.pb.owners import FindOwnersRequest, KeyOwner, KeyOwners
from raftkv_chaos.rigs.etcd import EtcdCluster
from tests.cli.interactive_process import RAFTKV, CommandLine
from tests.harness.preloaded import run_raftkv
from tests.harness.raftkv import RaftkvCluster


def described(cluster, lock, count):
    cluster.wait_until(lambda: sum(each.since is not None for each in lock.contenders()) == count)
    return lock.contenders()


def test_holder_and_waiters_are_shown_with_their_processes_also_by_the_next_leader(start_cluster):
    cluster, began = start_cluster(RaftkvCluster, size=3), datetime.now(UTC)
    with (
        BlockingClient(cluster.endpoints, timeout=30) as client,
        client.lock("x", ttl=6),
        CommandLine(RAFTKV, cluster.endpoints, "lock", "x", "--ttl=6") as command,
    ):
        holder, waiter = described(cluster, client.lock("x"), 2)
        assert (holder.holds, holder.host, holder.pid) == (True, socket.gethostname(), os.getpid())
        assert (waiter.holds, waiter.pid) == (False, command._process.pid)
        assert began < holder.since < datetime.now(UTC)
        assert {each.key: each.value for each in client.range("", prefix=True).kvs} == {holder.key: b"", waiter.key: b""}

        shown = run_raftkv("--endpoints", cluster.endpoints[0], "lock", "x", "--status", "-w", "json").stdout
        assert [(row["state"], row["pid"]) for row in json.loads(shown)] == [("holds", holder.pid), ("waits", waiter.pid)]

        def on_dashboard():
            with urlopen(f"{cluster.nodes[0].client_url}/ui/api/lock?name={urlsafe_b64encode(b'x/').decode()}") as page:
                return [entry["process"]["pid"] for entry in json.load(page)["lock"]["entries"] if entry["age"] is not None]

        cluster.wait_until(lambda: on_dashboard() == [holder.pid, waiter.pid])
        cluster.leader().process.terminate()
        again = described(cluster, client.lock("x"), 2)
        assert [each.pid for each in again] == [holder.pid, waiter.pid]
        assert abs(again[0].since - holder.since) < timedelta(seconds=1.5)


def test_readers_and_places_of_a_semaphore_hold_together(cluster, client, name):
    with cluster.client() as other:
        for make in (lambda each: each.read_write_lock(name).read(), lambda each: each.semaphore(name, 2)):
            with make(client), make(other):
                assert [each.holds for each in described(cluster, make(client), 2)] == [True, True]


def test_etcd_gives_the_order_without_processes(start_cluster):
    with BlockingClient(start_cluster(EtcdCluster).endpoints, timeout=30) as client, client.election("x").campaign("me"):
        assert [(each.value, each.holds, each.host) for each in client.election("x").contenders()] == [(b"me", True, None)]


def test_owners_need_the_permissions_of_their_keys(start_cluster):
    cluster = start_cluster(RaftkvCluster, options={"bcrypt-cost": "4"})
    with BlockingClient(cluster.endpoints, timeout=30) as root:
        for user in ("root", "app"):
            root.user_add(user, "secret")
            root.role_add(user)
            root.user_grant_role(user, user)
        root.role_grant_permission("app", "readwrite", "own/", prefix=True)
        root.role_grant_permission("app", "read", "seen/", prefix=True)
        root.auth_enable()
    with BlockingClient(cluster.endpoints, timeout=30, user="app", password="secret") as app, app.lock("own"):
        assert described(cluster, app.lock("own"), 1)[0].pid == os.getpid()
        with pytest.raises(PermissionDeniedError):
            app.call(REPORT, KeyOwners(owners=[KeyOwner(key=b"seen/1")]))
        with pytest.raises(PermissionDeniedError):
            app.call(FIND, FindOwnersRequest(keys=[b"other/1"]))
