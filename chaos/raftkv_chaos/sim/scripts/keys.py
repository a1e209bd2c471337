"""Scripts for keys, watches, leases and copies of keys."""

import asyncio
from contextlib import suppress
from math import inf
from typing import Any

from raftkv import errors
from raftkv.client import Put, Token, Value, Version
from raftkv.client.transport.method import RANGE
from raftkv.client.transport.retry import WINDOW
from raftkv.pb import rpc
from raftkv_chaos.sim.scripts.script import EXCUSED, TTL_S, Stage, eventually, raises, same


async def crowd(stage: Stage) -> None:
    """More writes at once than there are streams and request ids, some given up. Each is applied once, or if given up not at all."""
    puts = [stage.start(stage.client.put(f"{stage.name}/{number}", "")) for number in range(WINDOW + 4)]
    await asyncio.sleep(stage.rng.choice((0.0, 0.005, 0.02)))
    given_up = {number for number in (20, WINDOW + 1) if puts[number].cancel()}
    await asyncio.gather(*(put for number, put in enumerate(puts) if number not in given_up))
    found = {
        int(each.key.partition(b"/")[2]): each.version for each in (await stage.other.range(f"{stage.name}/", prefix=True)).kvs
    }
    same(dict.fromkeys(given_up, 1) | found, dict.fromkeys(range(len(puts)), 1))
    await stage.other.delete(f"{stage.name}/", prefix=True)


async def last_endpoint(stage: Stage) -> None:
    """The only endpoint goes away while writes are at different stages. One that is reported as failed has no effect."""
    proxy, endpoint = stage.proxy()
    clients, puts = [stage.connect(endpoint, timeout=1.0, wait_for_ready=waits) for waits in (True, False)], {}
    for pause_s in (0.1, 0.004, 0.001, 0.0):
        for client in clients:
            key = stage.program.unique()
            puts[key] = stage.start(client.put(key, ""))
        await asyncio.sleep(pause_s)
    proxy.crash()
    await asyncio.wait(puts.values())
    for key, put in puts.items():
        if not isinstance(error := put.exception(), EXCUSED):
            same((error, await stage.other.get(key) is None), (error, error is not None))


async def large(stage: Stage) -> None:
    """Messages and headers of several frames arrive whole. A write with too large a response is not reported as failed."""
    client, key, value = stage.client, stage.name, stage.rng.randbytes(20_000)
    await client.put(key, value)
    read = await client.call(RANGE, rpc.RangeRequest(key=key.encode()), metadata=((b"note", b"x" * 300),))
    same(read.kvs[0].value, value)
    with suppress(errors.ConnectError, errors.ConnectionBrokenError, errors.UnavailableError, errors.CompactedError):
        same([each.value async for part in client.range_stream(key) for each in part.kvs], [value])
    modest = stage.connect("raftkv", max_message_bytes=1000)
    with raises(errors.RequestError, "max_message_bytes"):
        await modest.get(key)
    with raises(errors.AnswerNotKeptError):
        await modest.delete(key, prev_kv=True)
    same((await client.range(key)).count, 0)


async def slow_reader(stage: Stage) -> None:
    """A watch delivers each event once and in order, however late and in whatever portions the program reads. The values
    are large enough for fragments.
    """
    keys = [f"{stage.name}/{number:02}".encode() for number in range(12)]
    with suppress(errors.WatchCompactedError):
        async with stage.client.watch(f"{stage.name}/", prefix=True) as watch:
            same(f"'{stage.name}/'..." in repr(watch), expected=True)
            for first in range(0, len(keys), 2):
                await stage.other.txn(success=[Put(key, key * 20) for key in keys[first : first + 2]])
                watch.request_progress()
            seen = [(await anext(watch.events())).kv.key]
            async for batch in watch:
                seen += [event.kv.key for event in batch.events]
                if len(seen) >= len(keys):
                    watch.close()
            same(seen, keys)


async def wrong_arguments(stage: Stage) -> None:
    """They are rejected before anything is sent."""
    client: Any = stage.client
    calls: tuple[Any, ...] = (
        lambda: client.range("key", order="up"),
        lambda: client.txn([Version("key") == "1"]),
        lambda: client.txn([Value("key") == 1]),
        lambda: client.put("key", "", lease=client.lease(5)),
        lambda: client.put("key", "", lease="5"),
        lambda: client.lock("x", delay=inf),
        lambda: client.live_config("x/", keep_last_good="false"),
        lambda: client.queue("x").put("", priority=2.0**31),
        lambda: client.role_grant_permission("role", "all", "key"),
        lambda: client.rendezvous("job").config.get(""),
    )
    for call in calls:
        with raises((errors.ConfigError, errors.InvalidArgumentError)):
            await call()
    with raises(ValueError, "not a fencing token"):
        Token.decode("7")
    same(client.connection.state.value, "idle")


async def lost_lease(stage: Stage) -> None:
    """A lease is lost when any client revokes it, with what it holds. A lost lease cannot be opened or adopted."""
    async with stage.client.lease(TTL_S, disconnect_grace=TTL_S) as lease:
        await stage.client.put(stage.name, "", lease=lease)
        await stage.client.lease_revoke(lease)
        same((lease.alive, lease.loss is None, await stage.other.get(stage.name)), (False, False, None))
    with raises(RuntimeError, "only once"):
        await lease.open()
    with raises(errors.LeaseLostError, "no such lease"):
        await stage.other.adopt_lease(lease).open()
    lease, lock = stage.client.lease(3, disconnect_grace=1), stage.client.lock(stage.name, ttl=3, disconnect_grace=1)
    await lease.open()
    with suppress(errors.LostError, errors.LeaseNotFoundError):  # faults may end these leases earlier
        held = await lock.acquire()
        await asyncio.gather(stage.other.lease_revoke(lease), stage.other.lease_revoke(held.lease))
        await asyncio.gather(lease.wait_lost(), held.lost.wait(), asyncio.sleep(1.5))
        with raises(errors.LostError):
            await held.txn(success=[Put(stage.name, "")])
        same(("lost" in repr(held), await stage.other.get(stage.name)), (True, None))


async def closed_client(stage: Stage) -> None:
    """Closing a client ends all its waits at any moment, and nothing of it counts as held afterwards."""
    client, name = stage.client, stage.name
    await stage.other.barrier(name).hold()
    await stage.other.lock(f"{name}-taken", ttl=TTL_S).acquire()
    lease, lock, cache = client.lease(TTL_S), client.lock(name, ttl=TTL_S), client.tree_cache(name)
    work = (client.barrier(name).wait(), client.lock(f"{name}-taken", ttl=TTL_S).acquire(), client.queue(name, ttl=TTL_S).get())
    waits = [stage.start(each) for each in work]
    others: list[Any] = [stage.start(each) for each in (lock.acquire(), lease.open(), cache.open(), client.put(f"{name}-", ""))]
    await asyncio.sleep(stage.rng.choice((0.0, 0.0005, 0.003, 0.02, 0.3)))
    await asyncio.gather(client.close(), client.close())
    await asyncio.wait(others)
    for wait in waits:
        with raises((errors.ClientClosedError, errors.LostError)):
            await wait
    same((lease.alive, not others[0].exception() and others[0].result().remaining > 0), (False, False))
    with raises(errors.ClientClosedError):
        await client.watch(name).open()
    await cache.close()


async def copies(stage: Stage) -> None:
    """A configuration keeps its last valid value, until the key is deleted. A cache works only while it is open."""
    key, cache = f"{stage.name}/n", stage.client.tree_cache(f"{stage.name}/")
    async with stage.client.live_config(f"{stage.name}/", keep_last_good=True) as config:
        for text, number in (("3", 3), ("three", 3), (None, None), ("four", None)):
            await (stage.other.delete(key) if text is None else stage.other.put(key, text))
            await eventually(lambda: config.get("n"), text)
            if number is not None:
                same([config.get_int("n"), config.get_int("n")], [number] * 2)
        with raises(errors.ConfigError, "'four'"):
            config.get_int("n")
    await cache.close()
    with raises(RuntimeError, "not open"):
        await cache.wait_for(1)
    async with cache:
        with raises(RuntimeError, "is open"):
            await cache.open()
        same(dict(cache), {key.encode(): b"four"})
    with raises(RuntimeError, "is closed"):
        await cache.wait_for(cache.revision + 1)
