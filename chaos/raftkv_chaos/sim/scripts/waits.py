"""A script for every kind of wait. The other workloads give up waits after a timeout, so they cannot notice a missed wake-up."""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from typing import Any, NamedTuple

from raftkv import errors
from raftkv.client import Client
from raftkv.tcpstore.endpoint import serve
from raftkv.tcpstore.keyspace import Namespace
from raftkv.tcpstore.protocol import Query
from raftkv_chaos.sim.clients.tcpstore import StoreConnection
from raftkv_chaos.sim.scripts.script import TTL_S, Stage, same


class _Wait(NamedTuple):
    wait: Coroutine[Any, Any, object]
    cause: Callable[[], Awaitable[object]]
    """Lets the wait end."""


async def wakeups(stage: Stage) -> None:
    """A wait ends after its cause, also if that is compacted before the client can watch."""
    (proxy, endpoint), waits = stage.proxy(), []
    client = stage.connect(endpoint)
    proxy.rejections["Watch"] = [errors.NoLeaderError()] * stage.rng.choice((0, 10_000, 10_000))
    for prepare in stage.rng.sample((_barrier, _claim, _dead_round, _item, _lock, _store_key), 4):
        wait, cause = await prepare(stage, client, stage.name + prepare.__name__)
        waits.append((stage.start(wait), cause))
    await asyncio.sleep(stage.rng.choice((0.0, 0.3, 0.3)))
    for task, cause in waits:
        same(task.done() and not task.exception(), expected=False)
        await cause()
    with suppress(errors.CompactedError):
        await stage.other.compact((await stage.other.put(stage.name, "")).header.revision)
    proxy.rejections.clear()
    await asyncio.gather(*(task for task, _ in waits))


async def _barrier(stage: Stage, client: Client, name: str) -> _Wait:
    await stage.other.barrier(name).hold()
    return _Wait(client.barrier(name).wait(), stage.other.barrier(name).release)


async def _lock(stage: Stage, client: Client, name: str) -> _Wait:
    held = await stage.other.lock(name, ttl=TTL_S).acquire()
    return _Wait(client.lock(name, ttl=TTL_S).acquire(), held.release)


async def _item(stage: Stage, client: Client, name: str) -> _Wait:
    return _Wait(client.queue(name, ttl=TTL_S).claim(), lambda: stage.other.queue(name).put("item"))


async def _claim(stage: Stage, client: Client, name: str) -> _Wait:
    """The worker that has claimed the only item dies."""
    await stage.other.queue(name).put("item")
    job = await stage.connect("raftkv").queue(name, ttl=TTL_S).claim()
    return _Wait(client.queue(name, ttl=TTL_S).claim(), lambda: stage.other.lease_revoke(job.lease))


async def _dead_round(stage: Stage, client: Client, name: str) -> _Wait:
    """The only client in the previous round of a double barrier dies."""
    held = await stage.connect("raftkv").double_barrier(name, 1, ttl=TTL_S).enter()
    return _Wait(client.double_barrier(name, 1, ttl=TTL_S).enter(), lambda: stage.other.lease_revoke(held.lease))


async def _store_key(stage: Stage, client: Client, name: str) -> _Wait:
    """The key is set at another endpoint, so only a watch can report it."""
    connections = []
    for each in (client, stage.other):
        await stage.enter_async_context(serve(each, Namespace(name, "1", TTL_S)))
        connections.append(StoreConnection(stage.program))
    waiter, setter = connections

    async def set_key() -> None:
        setter.send(Query.SET, ["/key"], [""])
        await setter.settle()

    return _Wait(waiter.wait(["/key"], None), set_key)
