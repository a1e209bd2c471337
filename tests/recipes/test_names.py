"""Recipes ignore all other keys that users store under their names, but a lock and a read-write lock cannot share one."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import aclosing
from itertools import product

import pytest

from raftkv.errors import NameConflictError, NotAcquiredError
from raftkv.pb import rpc
from raftkv.recipes.barrier import DoubleBarrier
from raftkv.recipes.election import Election
from raftkv.recipes.lock import Lock, ReadWriteLock
from raftkv.recipes.party import Party
from raftkv.recipes.queue import Queue
from raftkv.recipes.requests import put
from raftkv.recipes.semaphore import Semaphore
from raftkv.recipes.sessions import Sessions
from tests.recipes.memory_cluster import MemoryCluster, client, kv_of, settle, simulate

PREFIXES = ("job/", "job/read/", "job/write/", "job/line/", "job/held/", "job/in/", "job/items/", "job/claims/")


def fill(cluster: MemoryCluster, count: int = 40) -> list[bytes]:
    """Puts data, registrations of workers and locks of other names below `job/`."""
    lease = cluster.grant(10_000)
    for prefix in PREFIXES:
        for number in range(count):
            key = prefix.encode() + b"%d" % number
            cluster.txn(rpc.TxnRequest(success=[put(key, b"data"), put(key + b"/%x" % lease, b"", lease)]))
        cluster.txn(rpc.TxnRequest(success=[put(prefix.encode() + b"worker", b"10.0.0.3", lease)]))
    return cluster.keys()


async def lock(sessions: Sessions) -> None:
    async with Lock(sessions, "job", blocking=False):
        pass


async def elect(sessions: Sessions) -> None:
    election = Election(sessions, "job")
    assert await election.leader() is None
    async with election.campaign("me", blocking=False):
        leader = await election.leader()
        assert leader is not None
        assert leader.value == b"me"


async def read_and_write(sessions: Sessions) -> None:
    for side in (ReadWriteLock(sessions, "job").read, ReadWriteLock(sessions, "job").write):
        async with side(blocking=False):
            pass


async def count(sessions: Sessions) -> None:
    async with Semaphore(sessions, "job", 1, blocking=False):
        pass


async def meet(sessions: Sessions) -> None:
    for _ in range(2):
        async with DoubleBarrier(sessions, "job", 1):
            pass


async def work(sessions: Sessions) -> None:
    queue = Queue(sessions, "job")
    assert await queue.size() == 0
    await queue.put("17")
    assert await queue.size() == 1
    assert await queue.get() == b"17"


async def join(sessions: Sessions) -> None:
    party = Party(sessions, "job")
    async with party.join("me"):
        assert [member.data for member in await party.members()] == [b"me"]


@pytest.mark.parametrize("use", [lock, elect, read_and_write, count, meet, work, join])
def test_other_keys_under_the_name_of_a_recipe_are_ignored(use: Callable[[Sessions], Awaitable[None]]) -> None:
    async def scenario(cluster: MemoryCluster) -> None:
        foreign = fill(cluster)
        async with client(cluster) as sessions:
            async with asyncio.timeout(5):
                await use(sessions)
            assert cluster.keys() == foreign

    simulate(scenario)


def test_a_lock_does_not_wait_for_locks_below_its_name() -> None:
    async def scenario(cluster: MemoryCluster) -> None:
        async with client(cluster) as one, client(cluster) as other, Lock(one, "job/8"), Lock(other, "job", blocking=False):
            with pytest.raises(NotAcquiredError):
                await Lock(other, "job/8", blocking=False).acquire()

    simulate(scenario)


def test_keys_of_etcds_clients_count_as_waiters() -> None:
    async def scenario(cluster: MemoryCluster) -> None:
        fill(cluster)
        lease = cluster.grant(10_000)
        theirs = b"job/%x" % lease
        cluster.txn(rpc.TxnRequest(success=[put(theirs, b"", lease)]))
        fill(cluster, 41)
        notified: list[bytes] = []
        async with client(cluster) as sessions:
            waiting = Lock(sessions, "job")
            waiting.waiting_for = notified.append
            with pytest.raises(NotAcquiredError):
                await waiting.acquire(blocking=False)
            acquiring = asyncio.get_running_loop().create_task(waiting.acquire())
            await settle()
            assert notified == [theirs]
            assert not acquiring.done()
            cluster.delete(theirs)
            await (await acquiring).release()

    simulate(scenario)


def test_members_of_a_party_take_no_part_in_locks_and_elections() -> None:
    async def scenario(cluster: MemoryCluster) -> None:
        async with client(cluster) as one, client(cluster) as other, Party(one, "job").join("me"):
            await lock(other)
            await elect(other)

    simulate(scenario)


def test_observers_see_only_leaders() -> None:
    async def scenario(cluster: MemoryCluster) -> None:
        async with client(cluster) as one, client(cluster) as other, aclosing(Election(other, "job").observe()) as leaders:
            for value in ("first", "second"):
                observing = asyncio.get_running_loop().create_task(anext(leaders))
                await settle()
                fill(cluster, 2)
                await settle()
                async with Election(one, "job").campaign(value):
                    assert (await observing).value == value.encode()

    simulate(scenario)


def test_a_party_reports_only_its_members() -> None:
    async def scenario(cluster: MemoryCluster) -> None:
        async with client(cluster) as sessions, aclosing(Party(sessions, "job").watch()) as changes:
            assert await anext(changes) == []
            following = asyncio.get_running_loop().create_task(anext(changes))
            await settle()
            fill(cluster, 2)
            await settle()
            assert not following.done()
            async with Party(sessions, "job").join("me"):
                assert [member.data for member in await following] == [b"me"]

    simulate(scenario)


def test_waiting_for_is_called_with_the_key_of_the_holder() -> None:
    async def scenario(cluster: MemoryCluster) -> None:
        notified: list[bytes] = []
        async with client(cluster) as one, client(cluster) as other:
            for make in (lambda sessions: Lock(sessions, "l"), lambda sessions: Semaphore(sessions, "s", 1)):
                free, taken = make(one), make(other)
                free.waiting_for = taken.waiting_for = notified.append
                held = await free.acquire()
                assert notified == []
                with pytest.raises(TimeoutError):
                    await taken.acquire(timeout=3)
                assert notified == [held.key]
                notified.clear()
                await held.release()

    simulate(scenario)


# --- a lock and a read-write lock with one name

EXCLUSIVE = {
    "lock": lambda sessions, name="job": Lock(sessions, name),
    "election": lambda sessions, name="job": Election(sessions, name).campaign("me"),
}
SHARED = {
    "reader": lambda sessions, name="job": ReadWriteLock(sessions, name).read(),
    "writer": lambda sessions, name="job": ReadWriteLock(sessions, name).write(),
}
KINDS = EXCLUSIVE | SHARED
CONFLICTS = [*product(EXCLUSIVE, SHARED), *product(SHARED, EXCLUSIVE)]


def fill_directory(cluster: MemoryCluster, directory: bytes) -> None:
    for number in range(2000):
        cluster.txn(rpc.TxnRequest(success=[put(b"%s%d" % (directory, number), b"data")]))


@pytest.mark.parametrize("blocking", [True, False])
@pytest.mark.parametrize("has_data", [False, True])
@pytest.mark.parametrize(("first", "later"), CONFLICTS)
def test_the_later_kind_is_rejected_until_the_name_is_free(first: str, later: str, *, has_data: bool, blocking: bool) -> None:
    async def scenario(cluster: MemoryCluster) -> None:
        if has_data:
            fill(cluster)
            fill_directory(cluster, b"job/1/")
        async with client(cluster) as one, client(cluster) as other:
            async with KINDS[first](one) as held:
                keys = cluster.keys()
                with pytest.raises(NameConflictError, match="read-write lock") as raised:
                    await KINDS[later](other).acquire(blocking)
                assert "lock or election" in str(raised.value)
                assert cluster.keys() == keys
                held.check()
            await KINDS[later](other).acquire(blocking)

    simulate(scenario)


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("has_data", [False, True])
def test_of_two_kinds_that_arrive_together_only_the_later_fails(seed: int, *, has_data: bool) -> None:
    async def scenario(cluster: MemoryCluster) -> None:
        if has_data:
            fill(cluster)
        revision = cluster.store.revision
        async with client(cluster) as one, client(cluster) as other:
            both = KINDS["lock"](one).acquire(), KINDS["writer"](other).acquire()
            outcomes = await asyncio.gather(*both, return_exceptions=True)
            (held,) = [each for each in outcomes if not isinstance(each, NameConflictError)]
            assert held.token == revision + 1

    simulate(scenario, seed=seed)


@pytest.mark.parametrize(("first", "later"), CONFLICTS)
def test_a_conflict_is_found_by_the_request_that_adds_the_key(first: str, later: str) -> None:
    async def scenario(cluster: MemoryCluster) -> None:
        async with client(cluster) as one, client(cluster) as other:
            await KINDS[first](one).acquire()
            assert kv_of(one).calls == 1
            with pytest.raises(NameConflictError):
                await KINDS[later](other).acquire()
            assert kv_of(other).calls == 2, "the second request deletes the key"

    simulate(scenario)


@pytest.mark.parametrize(("directory", "requests"), [(b"job/shards/", 1), (b"job/0", 1), (b"job/chunks/", 2)])
def test_a_read_write_lock_does_not_read_through_a_directory_of_data(directory: bytes, requests: int) -> None:
    async def scenario(cluster: MemoryCluster) -> None:
        fill_directory(cluster, directory)
        async with client(cluster) as sessions:
            await KINDS["reader"](sessions).acquire()
            assert kv_of(sessions).calls == requests

    simulate(scenario)


@pytest.mark.parametrize(("first", "later"), CONFLICTS)
def test_a_conflict_is_found_after_a_lost_response(first: str, later: str) -> None:
    async def scenario(cluster: MemoryCluster) -> None:
        async with client(cluster) as one, client(cluster) as other, KINDS[first](one):
            kv_of(other).lose_answers = 1
            with pytest.raises(NameConflictError):
                await KINDS[later](other).acquire()

    simulate(scenario)


@pytest.mark.parametrize("below", ["job/write", "job/read", "job/7"])
@pytest.mark.parametrize("kind", ["lock", "writer"])
@pytest.mark.parametrize("order", [1, -1])
def test_one_kind_may_have_a_name_below_its_own(kind: str, below: str, order: int) -> None:
    async def scenario(cluster: MemoryCluster) -> None:
        async with client(cluster) as sessions:
            for name in ("job", below)[::order]:
                await KINDS[kind](sessions, name).acquire(blocking=False)

    simulate(scenario)


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("order", [1, -1])
def test_semaphores_and_parties_may_share_the_name(kind: str, order: int) -> None:
    async def scenario(cluster: MemoryCluster) -> None:
        async with client(cluster) as sessions:
            for recipe in (KINDS[kind](sessions), Semaphore(sessions, "job", 1), Party(sessions, "job").join("me"))[::order]:
                await recipe.acquire(blocking=False)

    simulate(scenario)


def test_a_reader_is_rejected_by_a_lock_of_etcds_clients_and_waits_for_an_unmarked_writer() -> None:
    async def scenario(cluster: MemoryCluster) -> None:
        lease = cluster.grant(10_000)
        async with client(cluster) as sessions:
            for key, error in ((b"job/%x" % lease, NameConflictError), (b"job/write/%x" % lease, NotAcquiredError)):
                cluster.txn(rpc.TxnRequest(success=[put(key, b"", lease)]))
                with pytest.raises(error):
                    await KINDS["reader"](sessions).acquire(blocking=False)
                cluster.delete(key)

    simulate(scenario)
