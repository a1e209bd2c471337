"""`raftkv client list`."""

import json
from http.client import HTTPConnection

from raftkv.client import BlockingClient, Client
from tests.cli.commands import raftkv
from tests.harness.raftkv import RaftkvCluster


def listed(nodes, *options):
    return json.loads(raftkv(nodes, *options, "client", "list", "-w", "json"))["clients"]


async def test_it_lists_the_connections_of_all_members_to_root(start_cluster):
    cluster = start_cluster(RaftkvCluster, size=3, options={"bcrypt-cost": "4"})
    first, second, third = cluster.nodes
    with BlockingClient(first.endpoint, timeout=30) as setup:
        for name in ("root", "app\x1b"):
            setup.user_add(name, "pw")
            setup.role_add(name)
            setup.user_grant_role(name, name)
        setup.role_grant_permission("app\x1b", "read", "key")
        setup.auth_enable()
    root = ("--user", "root:pw")
    web = HTTPConnection(third.endpoint, timeout=30)
    for _ in range(2):
        web.request("GET", "/version")
        web.getresponse().read()
    async with Client(second.endpoint, user="app\x1b", password="pw", timeout=30) as app:
        kept, ended = [(await app.lease_grant(60)).ID for _ in range(2)]
        for lease in (kept, ended):
            await app.lease_keep_alive(lease)
        await app.lease_revoke(ended)
        async with app.watch("key"), app.watch("key"):
            async with app.watch("key"):
                pass
            await app.get("key")
            clients = listed([first], *root)
            assert "app\\x1b" in raftkv([first], *root, "client", "list")
        assert "permission denied" in raftkv([first], "--user", "app\x1b:pw", "client", "list", code=1)
    (own,) = [one for one in clients if one["user"] == "app\x1b"]
    assert (own["member"], own["protocol"], own["watches"]) == (second.name, "grpc", 2)
    assert (own["leases"], own["lease_ids"]) == (1, [f"{kept:x}"])
    assert own["requests"] > 5
    assert own["age_seconds"] > 0
    (page,) = [one for one in clients if one["address"] == "{}:{}".format(*web.sock.getsockname())]
    assert (page["member"], page["protocol"], page["user"], page["requests"]) == (third.name, "http", "", 2)
    web.close()
    cluster.wait_until(lambda: "app\x1b" not in {one["user"] for one in listed([first], *root)}, "the connection is removed")


def test_it_names_a_member_that_does_not_answer(start_cluster):
    cluster = start_cluster(RaftkvCluster, size=3)
    leader = cluster.leader()
    silent = next(node for node in cluster.nodes if node is not leader)
    silent.pause()
    printed = raftkv([leader], "--command-timeout", "30s", "client", "list", code=1)
    silent.resume()
    assert f"member {silent.name} did not answer" in printed
    assert f"\n{leader.name} " in printed
