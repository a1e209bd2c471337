"""Following a party: the work for one change does not depend on the number of members."""

import asyncio
from contextlib import aclosing
from operator import attrgetter
from random import Random

import pytest

from raftkv.recipes import seats
from raftkv.recipes.party import Party
from raftkv.recipes.requests import delete, put, txn
from tests.recipes.memory_cluster import UnbrokenWatch, client, kv_of, settle, simulate


def seat(lease, number):
    return b"p/%x-%d-seat" % (lease, number)


def filled(cluster, count):
    lease = cluster.grant(9999)
    cluster.txn(txn([], [put(seat(lease, number), b"%d" % number, lease) for number in range(count)]))
    return lease


@pytest.fixture
def made(monkeypatch):
    """The arguments of each `Member` that is created."""
    calls, member = [], seats.Member
    monkeypatch.setattr(seats, "Member", lambda *fields: calls.append(fields) or member(*fields))
    return calls


def test_a_change_creates_and_identifies_one_member(made):
    async def scenario(cluster):
        lease, identified = filled(cluster, 100), []
        async with (
            client(cluster) as sessions,
            Party(sessions, "p", ttl=99).observer() as observer,
            aclosing(Party(sessions, "p").watch()) as lists,
            aclosing(observer.diffs(identity=lambda member: identified.append(member) or member.data)) as diffs,
        ):
            first, _ = await anext(lists), await anext(diffs)
            await settle()
            made.clear()
            identified.clear()
            cluster.txn(txn([], [put(seat(lease, 0), b"new", lease)]))
            assert (await anext(lists))[0].data == (await anext(diffs)).added[0].data == observer.members[0].data == b"new"
            assert (len(made), len(identified)) == (2, 1)
            assert first[0].data == b"0"

    simulate(scenario)


@pytest.mark.parametrize("progress", ["reported", "silent", "unsupported"])
def test_an_observer_reads_all_members_again_only_if_its_watch_proves_nothing(progress, made, monkeypatch):
    async def scenario(cluster):
        def request_progress(watch):
            if progress == "reported":
                watch.progressed(cluster.store.revision)
            return progress != "unsupported"

        monkeypatch.setattr(UnbrokenWatch, "report", lambda watch, **callbacks: vars(watch).update(callbacks))
        monkeypatch.setattr(UnbrokenWatch, "request_progress", request_progress)
        filled(cluster, 10)
        async with client(cluster) as sessions, Party(sessions, "p", ttl=3).observer() as observer:
            await settle()
            made.clear()
            for _ in range(50):
                cluster.txn(txn([], [put(b"other", b"")]))
                await settle(0.1)
                assert not observer.stale
            assert bool(made) == (progress != "reported")
            kv_of(sessions).stop()
            await settle(2)
            assert observer.stale
            kv_of(sessions).resume()

    simulate(scenario)


def test_an_observer_finds_a_change_that_its_watch_does_not_deliver():
    async def scenario(cluster):
        lease = filled(cluster, 2)
        async with client(cluster) as sessions, Party(sessions, "p", ttl=3).observer() as observer:
            await settle()
            cluster.changed.clear()
            cluster.delete(seat(lease, 0))
            await settle(1.5)
            assert [member.data for member in observer.members] == [b"1"]

    simulate(scenario)


def test_an_observer_reads_all_members_after_its_watch_was_resumed_in_another_history(monkeypatch):
    callbacks = {}

    async def scenario(cluster):
        def request_progress(_watch):
            callbacks["progressed"](cluster.store.revision)
            return True

        monkeypatch.setattr(UnbrokenWatch, "report", lambda _watch, **given: callbacks.update(given))
        monkeypatch.setattr(UnbrokenWatch, "request_progress", request_progress)
        lease = filled(cluster, 2)
        async with client(cluster) as sessions, Party(sessions, "p", ttl=3).observer() as observer:
            await settle()
            cluster.changed.clear()
            cluster.delete(seat(lease, 0))
            callbacks["resumed"](cluster.store.revision)
            await settle(2.5)
            assert [member.data for member in observer.members] == [b"1"]

    simulate(scenario)


@pytest.mark.parametrize("identity", [None, attrgetter("data")], ids=["seats", "data"])
@pytest.mark.parametrize("seed", range(3))
def test_the_diffs_of_a_slow_reader_add_up_to_the_members(identity, seed):
    identify, rng = identity or attrgetter("key"), Random(seed)

    async def scenario(cluster):
        lease, seen = filled(cluster, 3), {}

        async def read(diffs):
            async for diff in diffs:
                assert any(diff)
                assert all(members == sorted(members, key=attrgetter("key")) for members in diff)
                assert all(seen.pop(identify(member)) == member for member in diff.removed)
                assert all(seen[identify(member)] != member for member in diff.changed)
                assert all(identify(member) not in seen for member in diff.added)
                seen.update((identify(member), member) for member in diff.added + diff.changed)
                await settle(rng.random() / 4)

        async with (
            client(cluster) as sessions,
            asyncio.TaskGroup() as tasks,
            Party(sessions, "p", ttl=3).observer() as observer,
        ):
            tasks.create_task(read(observer.diffs(identity=identity)))
            for _ in range(60):
                for _ in range(rng.randrange(1, 6)):
                    key, data = seat(lease, rng.randrange(8)), b"%d" % rng.randrange(3)
                    cluster.txn(txn([], [rng.choice([delete(key), put(key, data), *[put(key, data, lease)] * 4])]))
                    await settle(rng.random() / 20)
                await settle(1.5)
                members = await Party(sessions, "p").members()
                assert observer.members == members
                assert seen == {identify(member): member for member in members}

    simulate(scenario, seed=seed)
