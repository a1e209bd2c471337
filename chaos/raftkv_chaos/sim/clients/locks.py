"""Programs that hold locks, places of a semaphore, leaderships and items of a queue, through recipes and through the services.

two holders   programs never believe at the same moment that they hold what excludes each other. A paused program counts with
              what it would believe if it continued now
queue         an item is never lost, never invented, and never claimed after it was done or after its last attempt
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import NamedTuple

from raftkv.client.transport.method import Method
from raftkv.errors import RaftKVError
from raftkv.pb import election, lock, rpc
from raftkv.recipes.held import Held
from raftkv.server.state.mvcc.sliced_work import finish
from raftkv_chaos.sim.checks.translation import to_bytes, to_text
from raftkv_chaos.sim.checks.violation import ViolationError
from raftkv_chaos.sim.clients.program import Program
from raftkv_chaos.sim.machine.process import ClientProcess
from raftkv_chaos.sim.recorder import SimRecorder

LOCK = Method("/v3lockpb.Lock/Lock", lock.LockResponse)
UNLOCK = Method("/v3lockpb.Lock/Unlock", lock.UnlockResponse)
CAMPAIGN = Method("/v3electionpb.Election/Campaign", election.CampaignResponse)
PROCLAIM = Method("/v3electionpb.Election/Proclaim", election.ProclaimResponse)
RESIGN = Method("/v3electionpb.Election/Resign", election.ResignResponse)
MUTEX, OFFICE, RESOURCE, QUEUE = "mutex", "office", "resource", "queue"
TTL_S, MAX_ATTEMPTS = 2, 2
WAIT_TIMEOUT_S = 4.0
"""The timeout for acquiring a lock or winning an election."""
HOLD_TIMES_S = (0.0, 0.1, 0.1, 1.0, 3.0)
READER_SHARE = 1 / 64


class Belief(NamedTuple):
    """A program's belief that it holds something."""

    holder: str
    process: ClientProcess
    share: float
    """1 for a lock, 0.5 for one of two places."""
    remaining_s: Callable[[], float]


@dataclass(slots=True)
class Holdings:
    """What the holders of a run share."""

    fenced: SimRecorder
    """The history of writes to the resource that MUTEX protects."""
    beliefs: dict[str, list[Belief]] = field(default_factory=dict)
    items: dict[bytes, bool] = field(default_factory=dict)
    """For each item that a program has tried to put: whether that was acknowledged."""
    put_without_id: set[bytes] = field(default_factory=set)
    """Items that were put as into etcd, where a lost response may add an item again after it was done."""
    done_at: dict[bytes, float] = field(default_factory=dict)
    """When an item was done; infinity while that is not acknowledged."""
    additions: int = 0
    sums: set[int] = field(default_factory=set)
    """The number of attempts to add to the counter, and the results."""


class Holder(Program):
    """The base of the programs that hold something."""

    holdings: Holdings

    async def act(self) -> None:
        with suppress(RaftKVError, TimeoutError):
            await self.hold()

    async def hold(self) -> None:
        """Acquires something, uses it and releases it."""
        raise AssertionError("must be overridden")

    def believe(self, name: str, remaining_s: Callable[[], float], share: float = 1.0) -> None:
        """Called when the program has acquired something."""
        beliefs = [*self.holdings.beliefs.get(name, ()), Belief(self.process, self.loop, share, remaining_s)]
        error_s = self.clock_error_s(TTL_S)
        left = {each: each.process.evaluate(each.remaining_s) for each in beliefs if not each.process.dead}
        self.holdings.beliefs[name] = [each for each in left if left[each] > 0]
        sure = [each for each in left if left[each] > error_s]
        if sum(each.share for each in sure) > 1:
            holders = ", ".join(f"{each.holder} for {left[each]:.2f} s" for each in sure)
            raise ViolationError("two holders", f"these believe that they hold {name!r}: {holders}")
        self.recorder.note("receive", self.process, "held", name)

    async def use(self, name: str, held: Held, share: float = 1.0) -> None:
        """Holds for a while."""
        self.believe(name, lambda: held.remaining, share)
        await asyncio.sleep(self.rng.choice(HOLD_TIMES_S))


class Locker(Holder):
    """Acquires a lock, writes the protected resource, and unlocks. The recipe and the Lock service share one lock."""

    kind = "lock"

    async def hold(self) -> None:
        await self.rng.choice((self._use_service, self._use_service, self._use_lock, self._use_lock, self._share))()

    async def _use_lock(self) -> None:
        async with self.client.lock(MUTEX, ttl=TTL_S, timeout=self.rng.choice((0.05, WAIT_TIMEOUT_S))) as held:
            await self.use(MUTEX, held)
            await self._write(to_text(held.key), int(held.token))

    async def _share(self) -> None:
        both = self.client.read_write_lock("shared", ttl=TTL_S)
        name, block, share = self.rng.choice(
            (
                ("shared", both.read(timeout=WAIT_TIMEOUT_S), READER_SHARE),
                ("shared", both.write(timeout=WAIT_TIMEOUT_S), 1.0),
                ("places", self.client.semaphore("places", 2, ttl=TTL_S, timeout=WAIT_TIMEOUT_S), 0.5),
            )
        )
        async with block as held:
            await self.use(name, held, share)

    async def _use_service(self) -> None:
        async with self.client.lease(TTL_S) as lease:
            request = lock.LockRequest(name=to_bytes(MUTEX), lease=lease.id)
            response = await self.attempt("lock", {"name": MUTEX}, LOCK, request, WAIT_TIMEOUT_S)
            if response is None:
                return
            key, holds = to_text(response.key), True
            self.recorder.note("ok", self.process, "lock", {"name": MUTEX, "key": key, "revision": response.header.revision})
            self.believe(MUTEX, lambda: lease.remaining * holds)
            found = await self.do("range", {"key": key})
            if found and found.get("kvs"):
                create = found["kvs"][0][2]
                await asyncio.sleep(self.rng.choice(HOLD_TIMES_S))
                await self._write(key, create)
                holds, unlock = False, lock.UnlockRequest(key=response.key)
                if unlocked := await self.attempt("unlock", {"key": key, "create": create}, UNLOCK, unlock):
                    self.recorder.note("ok", self.process, "unlock", {"revision": unlocked.header.revision})

    async def _write(self, key: str, create: int) -> None:
        """Writes the resource in a transaction that checks that the lock's key is unchanged."""
        fenced, process = self.holdings.fenced, self.unique()
        fenced.note("invoke", process, "protected_write", {"resource": RESOURCE, "token": create})
        put = ("put", {"key": RESOURCE, "value": process})
        result = await self.do("txn", {"compare": ((key, "create", "=", create),), "success": (put,), "failure": ()})
        if result is not None and "succeeded" in result:
            fenced.note("ok", process, "protected_write", result["succeeded"])


class Campaigner(Holder):
    """Campaigns, proclaims values as the leader, and resigns. The recipe, the elector and the service share one election."""

    kind = "election"

    async def hold(self) -> None:
        await self.rng.choice((self._use_service, self._use_election, self._use_elector))()

    async def _use_election(self) -> None:
        async with self.client.election(OFFICE, ttl=TTL_S).campaign(self.unique(), timeout=WAIT_TIMEOUT_S) as leadership:
            await self.use(OFFICE, leadership)
            await leadership.proclaim(self.unique())

    async def _use_elector(self) -> None:
        def on_started(leadership: Held) -> None:
            try:
                self.believe(OFFICE, lambda: leadership.remaining if elector.leadership is leadership else 0.0)
            except ViolationError as error:  # the elector would only log it
                self.cluster.report(error)

        async with self.client.elector(OFFICE, ttl=TTL_S, on_started_leading=on_started) as elector:
            await asyncio.sleep(self.rng.uniform(0.0, 2 * WAIT_TIMEOUT_S))

    async def _use_service(self) -> None:
        async with self.client.lease(TTL_S) as lease:
            request = election.CampaignRequest(name=to_bytes(OFFICE), lease=lease.id, value=to_bytes(self.unique()))
            response = await self.attempt("campaign", {"name": OFFICE}, CAMPAIGN, request, WAIT_TIMEOUT_S)
            if response is None:
                return
            leader = response.leader
            own = {"key": to_text(leader.key), "create": leader.rev}
            # The header has the revision of the candidate's key. A read is needed to know when the election was won.
            seen = await self.client.range(leader.key)
            if not seen.kvs or seen.kvs[0].create_revision != leader.rev:
                return
            self.recorder.note("ok", self.process, "campaign", {"name": OFFICE, **own, "revision": seen.header.revision})
            for _ in range(self.rng.randrange(3)):
                await asyncio.sleep(self.rng.choice(HOLD_TIMES_S))
                value = self.unique()
                proclaim = election.ProclaimRequest(leader=leader, value=to_bytes(value))
                if proclaimed := await self.attempt("proclaim", {**own, "value": value}, PROCLAIM, proclaim):
                    self.recorder.note("ok", self.process, "proclaim", {"revision": proclaimed.header.revision})
            if resigned := await self.attempt("resign", own, RESIGN, election.ResignRequest(leader=leader)):
                self.recorder.note("ok", self.process, "resign", {"revision": resigned.header.revision})


class QueueWorker(Holder):
    """Puts items into a queue, claims them, and finishes them, fails or gives them back."""

    kind = "queue"

    async def hold(self) -> None:
        queue, shared = self.client.queue(QUEUE, ttl=TTL_S, max_attempts=MAX_ATTEMPTS), self.holdings
        if self.rng.random() < 0.5:
            item = to_bytes(f"<{self.unique()}>")
            shared.items[item] = False
            if any(proxy.as_etcd for proxy in self.loop.proxies.values()):
                shared.put_without_id.add(item)
            await queue.put(item, priority=self.rng.randint(-1, 1))
            shared.items[item] = True
            return
        began = self.cluster.now()
        job = await queue.claim(timeout=1.0)
        if job.value in shared.put_without_id and job.attempt == 1 and job.value in shared.done_at:
            shared.done_at[job.value] = float("inf")
        if job.value not in shared.items or shared.done_at.get(job.value, began) < began:
            raise ViolationError("queue", f"{self.process} has claimed {job.value!r}, which was done or never put")
        if job.attempt > MAX_ATTEMPTS:
            raise ViolationError("queue", f"{job.value!r} gets attempt {job.attempt} of {MAX_ATTEMPTS}")
        await self.use(to_text(job.value), job)
        if self.rng.random() < 0.6:
            await self.rng.choice((job.failed, job.release))()
            return
        shared.done_at.setdefault(job.value, float("inf"))
        await job.done()
        shared.done_at[job.value] = self.cluster.now()

    def check_end(self) -> None:
        store = max(self.cluster.running(), key=lambda machine: machine.state.applied_index).state.store
        stored = b"".join(each.value for each in finish(store.range(rpc.RangeRequest(key=b"\0", range_end=b"\0"))).kvs)
        for item, acknowledged in self.holdings.items.items():
            if acknowledged and item not in self.holdings.done_at and item not in stored:
                raise ViolationError("queue", f"{item!r} was put and never done, but is not in the store")
