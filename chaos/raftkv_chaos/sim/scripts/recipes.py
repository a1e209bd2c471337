"""Scripts for the recipes. Keys of other programs lie among those of the recipes, and an operator deletes some."""

import asyncio
from contextlib import aclosing, suppress
from typing import Any

from raftkv import errors
from raftkv.client import Leadership, Put
from raftkv.recipes.key_names import owner_keys, queue_of
from raftkv_chaos.sim.scripts.script import TTL_S, Stage, eventually, raises, same


async def _litter(stage: Stage, prefix: str) -> None:
    """Sometimes puts keys without a lease, which every recipe must ignore."""
    await stage.other.txn(success=[Put(f"{prefix}/note{number}", "") for number in range(stage.rng.choice((0, 1, 3)))])


async def _count(stage: Stage, prefix: str) -> int:
    return sum(bool(each.lease) for each in (await stage.other.range(f"{prefix}/", prefix=True)).kvs)


async def line(stage: Stage) -> None:
    """Clients get a lock, a semaphore or a leadership in their order, without those that give up or lose their key."""
    name, (one, other), rng = stage.name, (stage.client, stage.other), stage.rng
    kinds: tuple[Any, ...] = (
        lambda client: client.lock(name, ttl=TTL_S),
        lambda client: client.semaphore(name, 1, ttl=TTL_S),
        lambda client: client.election(name, ttl=TTL_S).campaign("value"),
        lambda client: client.read_write_lock(name, ttl=TTL_S).write(),
    )
    make = rng.choice(kinds)
    await _litter(stage, rng.choice((name, f"{name}/line")))
    held = await make(one).acquire(blocking=False)
    with raises(errors.NotAcquiredError):
        await make(other).acquire(blocking=False)
    with raises(TimeoutError):
        await make(other).acquire(timeout=0)
    waiters, waits, ahead = [make(other) for _ in range(4)], [], list[bytes]()
    for count, waiter in enumerate(waiters, 1):
        await eventually(lambda: _count(stage, name), count)
        await _litter(stage, name)
        waiter.waiting_for = ahead.append
        waits.append(stage.start(waiter.acquire()))
    await eventually(lambda: _count(stage, name), 5)
    contenders = await make(one).contenders()
    same([each.holds for each in contenders], [True] + [False] * 4)
    await _check_listing(stage, {held.key})
    cancelled, deleted = rng.sample(range(4), 2)
    waiters[cancelled].cancel()
    await other.delete(contenders[1 + deleted].key)
    for number, wait in enumerate(waits):
        if number not in {cancelled, deleted}:
            same(wait.done(), expected=False)
            await held.release()
            before, held = held.token, await wait
            same(held.token > before, expected=True)
    await held.release()
    same([await waiter.release() for waiter in waiters].count(True), 0)
    for number, error in ((cancelled, errors.WaitCancelledError), (deleted, errors.LostError)):
        with raises(error):
            await waits[number]
    await eventually(lambda: _count(stage, name), 0)


async def _check_listing(stage: Stage, holders: set[bytes]) -> None:
    """`raftkv locks` and the dashboard recognize the holders by the keys alone."""
    found = (await stage.other.range(f"{stage.name}/", prefix=True, sort_by="create", order="ascend")).kvs
    places = [(place, each) for each in found if (place := queue_of(each.key, each.lease))]
    ((name, kind),) = {place for place, _ in places}
    same((name, owner_keys(kind, name, [each for _, each in places])), (f"{stage.name}/".encode(), holders))


async def leaders(stage: Stage) -> None:
    """An observer gets the values in order. Work starts again after a loss, and its result ends the leadership."""
    election, terms, losses, seen = stage.other.election(stage.name, ttl=TTL_S), list[int](), list[object](), list[bytes]()

    async def observe() -> None:
        async with aclosing(election.observe()) as observed:
            async for leader in observed:
                seen.append(leader.value)

    @stage.client.leader_only(stage.name, value="1", ttl=TTL_S, on_lost=losses.append)
    async def work(leadership: Leadership, result: str) -> str:
        terms.append(leadership.token)
        same(await election.leader(), (b"1", leadership.token))
        await leadership.proclaim(str(1 + len(terms)))
        await eventually(lambda: seen[-1:], [b"%d" % (1 + len(terms))])
        if len(terms) == 1:
            await stage.other.delete(leadership.key)
            await leadership.proclaim("lost")
        return result

    stage.start(observe())
    same(await election.leader(), None)
    await _litter(stage, stage.name)
    same((await work("result"), len(terms), len(losses)), ("result", 2, 1))
    same([each for each in seen if each != b"1"], [b"2", b"3"])
    await eventually(election.leader, None)


async def elector(stage: Stage) -> None:
    """Its callbacks alternate, also if one fails, and it stops only after the last one has returned."""
    calls: list[str] = []

    async def started(leadership: Leadership) -> None:
        calls.append("started")
        if len(calls) == 1:
            raise stage.rng.choice((ValueError(), errors.LostError(leadership.name, "by the callback")))

    async def stopped() -> None:
        await asyncio.sleep(0.2)
        calls.append("stopped")

    async with stage.client.elector(stage.name, ttl=TTL_S, on_started_leading=started, on_stopped_leading=stopped) as candidate:
        await eventually(lambda: len(calls), 3)
        with suppress(TimeoutError):
            await candidate.stop(timeout=0.05)
    same(calls, ["started", "stopped"] * 2)
