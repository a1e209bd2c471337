"""The cases of both Python clients. Each is a coroutine, which never suspends with `BlockingClient`."""

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from functools import partial
from inspect import isawaitable
from typing import Any

from benchmarks.aged_store import TIMEOUT_S, WrongAnswerError
from benchmarks.features.trial import DATA, TTL_S, Case, Trial, expect, values_of
from raftkv.client import BlockingClient, Client, CreateRevision, Put
from raftkv.pb import rpc

type _ClientCase = Callable[[Trial, Any], Coroutine[Any, Any, None]]


async def _get(trial: Trial, client: Any) -> None:
    values = trial.written(trial.repeats, trial.size)
    with trial.timed(len(values)):
        found = [await _result(client.get(key)) for key in values]
    expect(values_of(found), values)


async def _list(trial: Trial, client: Any) -> None:
    with trial.timed():
        response = await _result(client.range(DATA, prefix=True))
    expect(values_of(response.kvs), trial.store.data)


async def _count(trial: Trial, client: Any) -> None:
    with trial.timed(trial.repeats):
        counts = {(await _result(client.range(DATA, prefix=True, count_only=True))).count for _ in range(trial.repeats)}
    expect(counts, {trial.size})


async def _catch_up(trial: Trial, client: Any) -> None:
    with trial.timed():
        async with _entered(client.watch(DATA, prefix=True, start_revision=trial.store.first_revision)) as watch:
            events = await _events(watch, trial.size)
    expect(values_of(event.kv for event in events), trial.store.data)


async def _tree_cache(trial: Trial, client: Any) -> None:
    values = trial.written(trial.size)
    with trial.timed():
        async with _entered(client.tree_cache(trial.prefix)) as cache:
            found = dict(cache.items())
    expect(found, values)


async def _checksum(trial: Trial, client: Any) -> None:
    with trial.timed():
        found = (await _result(client.hash_kv())).hash
    expect(found, trial.store.ask(rpc.HashKVRequest()).hash)


async def _snapshot(trial: Trial, client: Any) -> None:
    with trial.timed():
        pieces = client.snapshot()
        sizes = [len(each.blob) async for each in pieces] if isinstance(client, Client) else [len(each.blob) for each in pieces]
    trial.store.expect_snapshot(sum(sizes))


async def _members(trial: Trial, client: Any) -> None:
    with trial.timed(trial.repeats):
        names = {(await _result(client.members(linearizable=True))).members[0].name for _ in range(trial.repeats)}
    expect(names, {trial.store.cluster.nodes[0].name})


async def _status(trial: Trial, client: Any) -> None:
    with trial.timed(trial.repeats):
        revisions = {(await _result(client.status())).header.revision for _ in range(trial.repeats)}
    expect(revisions, {trial.store.revision()})


async def _compaction(trial: Trial, client: Any) -> None:
    with trial.store.old_versions() as revision, trial.timed():
        await _result(client.compact(revision, physical=True))


async def _defragment(trial: Trial, client: Any) -> None:
    with trial.store.fragmented(), trial.timed():
        await _result(client.defragment())


async def _put(trial: Trial, client: Any) -> None:
    values = trial.values(trial.repeats, trial.size)
    with trial.timed(len(values)):
        for key, value in values.items():
            await _result(client.put(key, value))
    expect(trial.store.read(trial.prefix), values)


async def _txn(trial: Trial, client: Any) -> None:
    transactions = trial.transactions()
    with trial.timed(len(transactions)):
        for values in transactions:
            puts = [Put(key, value) for key, value in values.items()]
            await _result(client.txn(compare=[CreateRevision(min(values)) == 0], success=puts))
    expect(trial.store.read(trial.prefix), {key: values[key] for values in transactions for key in values})


async def _watch(trial: Trial, client: Any) -> None:
    values, events = trial.values(trial.repeats, trial.size), []
    async with _entered(client.watch(trial.prefix, prefix=True)) as watch:
        with trial.timed(len(values)):
            for key, value in values.items():
                await _result(client.put(key, value))
                events += await _events(watch, 1)
    expect(values_of(event.kv for event in events), values)


async def _delete(trial: Trial, client: Any) -> None:
    trial.written(trial.size)
    with trial.timed():
        deleted = (await _result(client.delete(trial.prefix, prefix=True))).deleted
    expect((deleted, trial.store.read(trial.prefix)), (trial.size, {}))


async def _grant(trial: Trial, client: Any) -> None:
    with trial.timed(trial.repeats):
        leases = {(await _result(client.lease_grant(TTL_S))).ID for _ in range(trial.repeats)}
    expect([trial.store.granted_ttl(lease) for lease in leases], [TTL_S] * trial.repeats)


async def _renew(trial: Trial, client: Any) -> None:
    lease = trial.store.lease(trial.values(trial.size))
    with trial.timed(trial.repeats):
        ttls = {(await _result(client.lease_keep_alive(lease))).TTL for _ in range(trial.repeats)}
    expect(ttls, {TTL_S})


async def _revoke(trial: Trial, client: Any) -> None:
    lease = trial.store.lease(trial.values(trial.size))
    with trial.timed():
        await _result(client.lease_revoke(lease))
    expect(trial.store.read(trial.prefix), {})


async def _user(trial: Trial, client: Any) -> None:
    with trial.timed():
        await _result(client.role_add(trial.name))
        await _result(client.user_add(trial.name, trial.name))
        await _result(client.user_grant_role(trial.name, trial.name))
    expect(trial.store.roles(trial.name), [trial.name])


# --- recipes ------------------------------------------------------------------------------------------------------------


async def _acquire(trial: Trial, lock: Any) -> None:
    tokens = set()
    with trial.timed(trial.repeats):
        for _ in range(trial.repeats):
            async with _entered(lock) as held:
                tokens.add(held.token)
    expect((len(tokens), await _result(lock.contenders())), (trial.repeats, []))


async def _election(trial: Trial, client: Any) -> None:
    election, proposals, seen = client.election(trial.name), [*trial.values(trial.repeats).values()], []
    with trial.timed(trial.repeats):
        for value in proposals:
            async with _entered(election.campaign(value)):
                seen.append((await _result(election.leader())).value)
    expect((seen, await _result(election.leader())), (proposals, None))


async def _queue(trial: Trial, client: Any) -> None:
    queue, items, taken = client.queue(trial.name), [*trial.values(trial.size + trial.repeats).values()], []
    for item in items[: trial.size]:
        await _result(queue.put(item))
    with trial.timed(trial.repeats):
        for item in items[trial.size :]:
            await _result(queue.put(item))
            async with _entered(queue.take(timeout=TIMEOUT_S)) as job:
                taken.append(job.value)
    expect(taken, items[: trial.repeats])


async def _counter(trial: Trial, client: Any) -> None:
    counter = client.counter(trial.name)
    with trial.timed(trial.repeats):
        for _ in range(trial.repeats):
            await _result(counter.add())
    expect(await _result(counter.get()), trial.repeats)


async def _barrier(trial: Trial, client: Any) -> None:
    barrier, revision = client.barrier(trial.name), trial.store.revision()
    with trial.timed(trial.repeats):
        for _ in range(trial.repeats):
            await _result(barrier.hold())
            await _result(barrier.release())
            await _result(barrier.wait(timeout=TIMEOUT_S))
    expect(trial.store.revision() >= revision + 2 * trial.repeats, True)


async def _party(trial: Trial, client: Any) -> None:
    party, members, seen = client.party(trial.name), [*trial.values(trial.repeats).values()], []
    with trial.timed(trial.repeats):
        for data in members:
            async with _entered(party.join(data)):
                seen += [member.data for member in await _result(party.members())]
    expect(seen, members)


# --- one case for both clients ------------------------------------------------------------------------------------------


async def _result(returned: Any) -> Any:
    return await returned if isawaitable(returned) else returned


def _entered(manager: Any) -> AbstractAsyncContextManager[Any]:
    return manager if isinstance(manager, AbstractAsyncContextManager) else _blocking_block(manager)


@asynccontextmanager
async def _blocking_block(manager: Any) -> AsyncIterator[Any]:
    with manager as value:
        yield value


async def _events(watch: Any, count: int) -> list[Any]:
    events: list[Any] = []
    while len(events) < count:
        if (batch := await _result(watch.next(timeout=TIMEOUT_S))) is None:
            raise WrongAnswerError(f"only {len(events)} of {count} events have arrived")
        events += batch.events
    return events


async def _connected(client_type: type[Client | BlockingClient], case: _ClientCase, trial: Trial) -> None:
    async with _entered(client_type(trial.endpoint, timeout=TIMEOUT_S)) as client:
        await _result(client.get(DATA))  # connects
        await case(trial, client)


def _run_asyncio(case: _ClientCase, trial: Trial) -> None:
    asyncio.run(_connected(Client, case, trial))


def _run_blocking(case: _ClientCase, trial: Trial) -> None:
    """Runs the coroutine without an event loop, in which `BlockingClient` must not be used."""
    with suppress(StopIteration):
        _connected(BlockingClient, case, trial).send(None)
        raise AssertionError("a blocking case has suspended")


_CASES: dict[str, _ClientCase] = {
    "list": _list,
    "count": _count,
    "catch-up": _catch_up,
    "tree-cache": _tree_cache,
    "checksum": _checksum,
    "snapshot-save": _snapshot,
    "member-list": _members,
    "status": _status,
    "compaction": _compaction,
    "defragment": _defragment,
    "get": _get,
    "put": _put,
    "txn": _txn,
    "watch": _watch,
    "delete": _delete,
    "lease-grant": _grant,
    "lease-renew": _renew,
    "lease-revoke": _revoke,
    "lock": lambda trial, client: _acquire(trial, client.lock(trial.name)),
    "read-lock": lambda trial, client: _acquire(trial, client.read_write_lock(trial.name).read()),
    "semaphore": lambda trial, client: _acquire(trial, client.semaphore(trial.name, trial.size)),
    "election": _election,
    "queue": _queue,
    "counter": _counter,
    "barrier": _barrier,
    "party": _party,
    "user": _user,
}
ASYNCIO: dict[str, Case] = {feature: partial(_run_asyncio, case) for feature, case in _CASES.items()}
BLOCKING: dict[str, Case] = {feature: partial(_run_blocking, case) for feature, case in _CASES.items()}
