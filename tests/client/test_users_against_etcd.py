"""Recipes and long-lived objects on etcd 3.5.1, as a user whose tokens expire after seconds."""

import asyncio
import subprocess
import sys
from contextlib import suppress
from inspect import iscoroutinefunction, signature

import pytest

from raftkv.client import BlockingClient, Client, Put
from raftkv.errors import PermissionDeniedError
from raftkv_chaos.rigs.etcd import EtcdCluster
from tests.campaigns import campaign
from tests.client import test_lease, test_recipes, test_watch
from tests.client.targets import at_raftkv, calls
from tests.recipes.memory_cluster import spawn

pytestmark = pytest.mark.slow

FIXTURES = {"client", "blocking", "endpoint", "prefix"}
REPEATED = [
    test
    for module in (test_recipes, test_watch, test_lease)
    for name, test in vars(module).items()
    if name.startswith("test_") and FIXTURES.issuperset(signature(test).parameters) and "etcdctl" not in name
    if at_raftkv.mark not in getattr(test, "pytestmark", ())
]


@pytest.fixture(scope="module")
def etcd(tmp_path_factory):
    """With signed tokens, because each use prolongs a simple one."""
    folder = tmp_path_factory.mktemp("etcd")
    subprocess.run(["openssl", "ecparam", "-genkey", "-name", "prime256v1", "-noout", "-out", folder / "key"], check=True)
    tokens = f"jwt,priv-key={folder / 'key'},sign-method=ES256,ttl=2s"
    with EtcdCluster(folder, options={"unsafe-no-fsync": "true", "bcrypt-cost": "4", "auth-token": tokens}) as cluster:
        with BlockingClient(cluster.endpoints, timeout=30) as root:
            for name in ("root", "app"):
                root.user_add(name, "secret")
                root.role_add(name)
                root.user_grant_role(name, name)
            root.role_grant_permission("app", "readwrite", "test_", prefix=True)
            root.auth_enable()
        yield cluster


@pytest.fixture
def endpoint(etcd, monkeypatch):
    """Each client of the test logs in."""
    create = Client.__init__

    def create_as_user(*arguments, **options):
        create(*arguments, **(options | {"user": "app", "password": "secret"}))

    monkeypatch.setattr(Client, "__init__", create_as_user)
    return etcd.endpoints[0]


async def outlast_token(etcd, client):
    logins = calls(etcd, "Authenticate")

    async def has_logged_in():
        await client.get("test_")
        return calls(etcd, "Authenticate") > logins

    await etcd.wait_until_async(has_logged_in)


@pytest.mark.sampled(20)
@pytest.mark.parametrize("test", REPEATED)
async def test_it_also_passes_beside_a_watch_whose_token_has_expired(test, etcd, client, endpoint, prefix):
    with BlockingClient(endpoint, timeout=20) as blocking, blocking.watch("test_idle"):
        async with client.watch("test_idle"):
            await outlast_token(etcd, client)
            given = {"client": client, "blocking": blocking, "endpoint": endpoint, "prefix": prefix}
            arguments = [given[name] for name in signature(test).parameters]
            await (test(*arguments) if iscoroutinefunction(test) else asyncio.to_thread(test, *arguments))


async def test_long_lived_objects_begin_and_continue_after_the_token_has_expired(etcd, client, prefix):
    party = client.party(prefix + "p")
    async with client.tree_cache(prefix) as cache:
        held = await client.lock(prefix + "l").acquire()
        await outlast_token(etcd, client)
        waiting = spawn(client.lock(prefix + "l").acquire())
        async with client.live_config(prefix) as config, party.observer() as servers, party.register("me"):
            async with client.elector(prefix + "e") as elector:
                await etcd.wait_until_async(lambda: elector.is_leader and servers.members)
            await client.delete(held.key)
            await (await waiting).release()
            await cache.wait_for((await client.put(prefix + "a", "1")).header.revision)
            await etcd.wait_until_async(lambda: held.lost.is_set() and config.connected and config.get("a") == "1")
            await etcd.wait_until_async(lambda: not (cache.stale or servers.stale))


async def test_a_true_denial_is_raised_without_a_login(etcd, client, prefix):
    clock = asyncio.get_running_loop().time
    async with client.watch(prefix):
        began, logins = clock(), calls(etcd, "Authenticate")
        for _ in range(20):
            with pytest.raises(PermissionDeniedError):
                await client.watch("forbidden").open()
        assert calls(etcd, "Authenticate") - logins <= 1 + clock() - began  # a token lasts for more than a second


async def test_cancelled_reads_of_recipes_do_not_crash_etcd(start_cluster):
    cluster = start_cluster(EtcdCluster, options={"unsafe-no-fsync": "true"})
    async with Client(cluster.endpoints, timeout=20) as client:
        for first in range(0, 5000, 100):
            await client.txn([], [Put(f"q/claims/{first + number}", "") for number in range(100)])
        async with client.tree_cache("q/") as cache:
            for attempt in range(campaign(20, 300)):
                written = await client.put("other", "")
                with suppress(TimeoutError):
                    await cache.wait_for(written.header.revision, timeout=0.021 + attempt % 20 / 1000)
                with suppress(TimeoutError):
                    await asyncio.wait_for(client.queue("q").get(), 0.001 + attempt % 20 / 1000)
            await cache.wait_for(written.header.revision, timeout=20)


def test_a_user_that_may_only_read_cannot_purge_a_queue(etcd):
    with BlockingClient(etcd.endpoints, user="root", password="secret", timeout=30) as root:
        root.user_add("reader", "secret")
        root.role_add("reader")
        root.user_grant_role("reader", "reader")
        root.role_grant_permission("reader", "read", "mail/", prefix=True)
    with BlockingClient(etcd.endpoints, user="root", password="secret", timeout=30) as root:  # with a newer token
        root.queue("mail").put("x")
        command = [sys.executable, "-m", "raftkv_cli", "queue", "purge", "mail", "--yes", "--user=reader:secret"]
        done = subprocess.run([*command, "--endpoints", etcd.endpoints[0]], capture_output=True, text=True, check=False)
        assert (done.returncode, root.queue("mail").qsize()) == (1, 1)
        assert "permission denied" in done.stderr
