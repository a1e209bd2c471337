"""Programs with the recipes that share something without excluding each other.

counter   no two additions return the same sum, and none counts twice
copy      a tree cache equals a read at its revision; every kind of copy shows a program's own write in the end
barrier   a wait does not return before the release; a double barrier is neither entered nor left before the others,
          and a late client does not enter its running round
"""

import asyncio
from collections.abc import AsyncGenerator, Callable, Mapping
from contextlib import aclosing, suppress

from raftkv.errors import RaftKVError
from raftkv.pb.kv import KeyValue
from raftkv.recipes.barrier import DoubleBarrier
from raftkv.recipes.candidacy import observe
from raftkv.recipes.held import Held
from raftkv_chaos.sim.checks.translation import to_bytes, to_text
from raftkv_chaos.sim.checks.violation import ViolationError
from raftkv_chaos.sim.clients.keys import PREFIX
from raftkv_chaos.sim.clients.locks import OFFICE, TTL_S, WAIT_TIMEOUT_S, Holder

COMPARE_INTERVAL_S = 0.5


class Sharer(Holder):
    """Waits for its own writes without a limit, so a copy that misses one is found as a program that hangs."""

    kind = "sharer"

    async def main(self) -> None:
        async with asyncio.TaskGroup() as tasks:
            following = tasks.create_task(self._keep_cache())
            await super().main()
            await asyncio.sleep(WAIT_TIMEOUT_S)  # for the copy that the last fault leaves
            following.cancel()

    async def _keep_cache(self) -> None:
        """A copy is wrong after a fault only if it was open during that fault, so this one stays open."""
        while True:
            with suppress(RaftKVError):
                async with self.client.tree_cache(PREFIX) as cache, aclosing(cache.changes()) as snapshots:
                    async for revision, entries in snapshots:
                        with suppress(RaftKVError):
                            await self._compare(revision, entries)
                        await asyncio.sleep(COMPARE_INTERVAL_S)
            await asyncio.sleep(COMPARE_INTERVAL_S)

    async def _compare(self, revision: int, entries: Mapping[bytes, KeyValue]) -> None:
        stored = {each.key: each for each in (await self.client.range(PREFIX, prefix=True, revision=revision)).kvs}
        if stored != entries:
            raise ViolationError("copy", f"at revision {revision} a tree cache has {entries}, and the store {stored}")

    async def hold(self) -> None:
        copies = self._cache, self._configure, self._configure_job, self._join, self._observe
        action = self.rng.choice((self._count, self._count_anew, self._wait, self._meet, *copies))
        self.waits_for = action.__name__
        await action()

    async def _count(self) -> None:
        shared = self.holdings
        shared.additions += 1
        total = await self.client.counter("counter").add()
        if total in shared.sums or total > shared.additions:
            raise ViolationError("counter", f"the sum {total} after {shared.additions} additions with {sorted(shared.sums)}")
        shared.sums.add(total)

    async def _count_anew(self) -> None:
        """The key of the shared counter is created only once in a run."""
        name = self.unique()
        results = await asyncio.gather(*(self.client.counter(name).add() for _ in range(3)), return_exceptions=True)
        if (sums := [each for each in results if not isinstance(each, RaftKVError)]) and len({1, 2, 3} & set(sums)) < len(sums):
            raise ViolationError("counter", f"three additions to a new counter return {results}")

    async def _cache(self) -> None:
        async with self.client.tree_cache(PREFIX) as cache:
            with suppress(TimeoutError):
                await cache.wait_for(cache.revision + self.rng.randrange(30), timeout=WAIT_TIMEOUT_S)
            await self._compare(*cache.snapshot())
        await self._delete_below_cache()

    async def _delete_below_cache(self) -> None:
        """The revision of a write elsewhere has no event, so the cache must find out that it still lacks the deletion."""
        key = f"cached/{self.unique()}"
        await self.client.put(key, "")
        async with self.client.tree_cache("cached/") as cache:
            await self.client.delete(key)
            revision = (await self.client.put("uncached", "")).header.revision
            await cache.wait_for(revision)
            if key.encode() in cache:
                raise ViolationError("copy", f"at revision {revision} a tree cache has the deleted key {key}")

    async def _configure(self) -> None:
        name, changed = self.unique(), asyncio.Event()
        async with self.client.live_config("config/", keep_last_good=self.rng.random() < 0.5) as config:
            config.on_change(lambda _: changed.set())
            await self.client.put(f"config/{name}", "7")
            while name not in config:
                await changed.wait()
                changed.clear()
            await self.client.delete(f"config/{name}")

    async def _configure_job(self) -> None:
        config, name = self.client.rendezvous("job").config, self.unique()
        async with aclosing(config.watch()) as states:
            await anext(states)
            revision = await config.set(name, name, revision=0)
            await _until(states, lambda settings: name in settings)
            await config.delete(name, revision=revision)
            await _until(states, lambda settings: name not in settings)

    async def _join(self) -> None:
        party, data = self.client.party("party", ttl=TTL_S), to_bytes(self.unique())
        async with aclosing(party.watch()) as states:
            await anext(states)
            async with party.join() as seat:
                await seat.update(data)
                await _until(states, lambda members: any(each.data == data for each in members))
            await _until(states, lambda members: all(each.data != data for each in members))

    async def _observe(self) -> None:
        """Uses the function behind `Election.observe`, because the checker needs the leaders' keys."""
        election, process = self.client.election(OFFICE), self.unique()
        async with asyncio.timeout(WAIT_TIMEOUT_S), aclosing(observe(election._sessions.store, election._prefix)) as leaders:
            async for leader in leaders:
                found = leader.key_value
                seen = {"key": to_text(found.key), "create": found.create_revision, "mod": found.mod_revision}
                self.recorder.note("receive", process, "observe", {"name": OFFICE, **seen})

    async def _wait(self) -> None:
        barrier = self.client.barrier(self.unique())
        await barrier.hold()
        waiting = self.loop.create_task(barrier.wait())
        try:
            await asyncio.sleep(self.rng.uniform(0.0, 0.2))
            if waiting.done() and not waiting.exception():
                raise ViolationError("barrier", f"a wait at {barrier} has returned before the release")
            await barrier.release()
            await waiting
        finally:
            waiting.cancel()
            await asyncio.gather(waiting, return_exceptions=True)

    async def _meet(self) -> None:
        count = self.rng.randint(2, 4)
        barrier = self.client.double_barrier(self.unique(), count, ttl=TTL_S, timeout=WAIT_TIMEOUT_S)
        arrived: list[None] = []
        inside: list[Held] = []

        async def take_part() -> None:
            await asyncio.sleep(self.rng.uniform(0.0, 0.2))
            arrived.append(None)
            with suppress(RaftKVError, TimeoutError):
                async with barrier as held:
                    if len(arrived) < count:
                        raise ViolationError("barrier", f"{barrier} was entered before all had arrived")
                    inside.append(held)
                    await asyncio.sleep(self.rng.uniform(0.0, 0.2))
                    if self.rng.random() < 0.2:
                        await self._arrive_late(barrier, held)
                    inside.remove(held)
                if any(each.remaining > self.clock_error_s(TTL_S) for each in inside):
                    raise ViolationError("barrier", f"{barrier} was left while {inside} is inside")

        await asyncio.gather(*(take_part() for _ in range(count)))

    async def _arrive_late(self, barrier: DoubleBarrier, inside: Held) -> None:
        with suppress(RaftKVError, TimeoutError):
            async with asyncio.timeout(0.2), barrier:
                if inside.remaining > self.clock_error_s(TTL_S):  # an exception would wait for the others to leave
                    self.cluster.report(ViolationError("barrier", f"{barrier} was entered late, while {inside} is inside"))


async def _until[T](states: AsyncGenerator[T], condition: Callable[[T], bool]) -> None:
    while not condition(await anext(states)):
        pass
