"""The blocking versions of the recipes, for `with`. The client's thread renews their leases, however busy the program is."""

import asyncio
import threading
import time
from collections.abc import AsyncGenerator, Callable, Coroutine, Hashable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from functools import partial, wraps
from types import TracebackType
from typing import Any, Concatenate, Self, overload

from raftkv.client import forked
from raftkv.client.blocking_holds import BlockingAcquirable, BlockingHeld, BlockingRecipe, abandon, thread_block
from raftkv.client.blocking_methods import BlockingBlock, blocking, closing, direct, shielded, wrapping
from raftkv.client.loop_thread import close_on_loop, report_errors, run_on_loop, start_on_loop
from raftkv.errors import InheritedError, LostError
from raftkv.pb import rpc
from raftkv.recipes.acquisition import Acquirable
from raftkv.recipes.arguments import check_function, check_not_generator, finished, optional_seconds
from raftkv.recipes.barrier import Barrier, DoubleBarrier
from raftkv.recipes.counter import Counter
from raftkv.recipes.discovery import PartyObserver, Registration
from raftkv.recipes.election import Campaign, Election, Leader, Leadership
from raftkv.recipes.health import HealthCheck, Healthy, Watchdog
from raftkv.recipes.held import Held
from raftkv.recipes.lock import ReadWriteLock
from raftkv.recipes.open_blocks import OpenBlocks
from raftkv.recipes.party import Member, Party, Seat
from raftkv.recipes.queue import Queue
from raftkv.recipes.queue_job import Job
from raftkv.recipes.session import RETRY_INTERVAL_S, UNREACHABLE_ERRORS
from raftkv.recipes.signal import is_method_call
from raftkv.recipes.states import Diff
from raftkv.recipes.waiters import within
from raftkv.recipes.work import Block


def off_loop(healthy: Healthy | None) -> HealthCheck | None:
    """The check, such that a coroutine runs on an event loop of its own. On that of the client it could delay the renewals."""
    if healthy is None:
        return None
    options = healthy if isinstance(healthy, HealthCheck) else HealthCheck(healthy)

    def check() -> object:
        result = options.check()
        return asyncio.run(result) if isinstance(result, Coroutine) else result

    return options if isinstance(options.check, Watchdog) else replace(options, check=check)


class BlockingStream[Element](BlockingRecipe[AsyncGenerator[Element]]):
    """Iterates with `for`, or with `next` and a timeout. `with` closes it at the end of the block."""

    def __init__(self, inner: AsyncGenerator[Element]) -> None:
        super().__init__(inner)
        self._pending: asyncio.Task[list[Element]] | None = None
        """The request for the next element. After a timeout the next call continues to wait for it."""
        self._generation: int | None = None
        """That of the process that has begun to iterate."""

    @property
    def _inherited(self) -> bool:
        return self._generation not in {None, forked.generation()}

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Element:
        return self.next()

    def next(self, timeout: float | None = None) -> Element:
        """Returns the next element. Raises TimeoutError after `timeout` seconds, and StopIteration at the end."""

        async def following() -> list[Element]:
            async for element in self._inner:
                return [element]
            return []

        async def wait() -> list[Element]:
            pending = self._pending = self._pending or asyncio.get_running_loop().create_task(following())
            async with within(seconds, lambda: "nothing new"):
                await asyncio.wait([pending])
            self._pending = None
            return pending.result()

        seconds = optional_seconds("timeout", timeout)
        if self._inherited:
            raise InheritedError("the iterator")
        self._generation = forked.generation()
        forked.keep_in_child(self)
        for element in self._run(wait()):
            return element
        raise StopIteration

    def close(self) -> None:
        """Ends the iteration."""

        async def close() -> None:
            if self._pending is not None:
                self._pending.cancel()
                await asyncio.wait([self._pending])
            await self._inner.aclose()

        if not self._inherited:
            close_on_loop(close())

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        self.close()


# --- the recipes


class BlockingLock(BlockingAcquirable[Held, BlockingHeld]):
    """A lock, as `BlockingClient.lock` returns it."""

    def __init__(self, inner: Acquirable[Held]) -> None:
        super().__init__(inner, BlockingHeld)


class BlockingLeadership(BlockingHeld):
    """The leadership of an election, until it is released or lost."""

    proclaim = blocking(Leadership.proclaim)
    resign = shielded(Leadership.resign)


class BlockingSeat(BlockingHeld):
    """The membership in a party, until it is released or lost."""

    update = blocking(Seat.update)


class BlockingJob(BlockingHeld):
    """A claimed item of a queue. The claim ends with `done`, `failed` or `release`."""

    def __init__(self, held: Job) -> None:
        super().__init__(held)
        self.value = held.value
        self.id = held.id
        """The id with which the item was put."""
        self.attempt = held.attempt
        """1 for the first worker that gets the item, 2 for the next."""
        self._job = held

    def done(self, *, compare: Iterable[rpc.Compare] = (), success: Iterable[rpc.RequestOp] = ()) -> None:
        """Removes the item, and commits `success` with that if all of `compare` are true; see `Job.done`."""
        compare, success = [*compare], [*success]
        may_stay = compare or success
        run_on_loop(self._job.done(compare=compare, success=success), shield=bool if may_stay else self._on_closing)

    failed = shielded(Job.failed)


class BlockingReadWriteLock(BlockingRecipe[ReadWriteLock]):
    """As `ReadWriteLock`: a lock for many readers or one writer."""

    read = wrapping(ReadWriteLock.read, BlockingLock)
    write = wrapping(ReadWriteLock.write, BlockingLock)


class BlockingBarrier(BlockingRecipe[Barrier]):
    """A barrier that one client raises (`hold`), others wait at (`wait`), and any client removes (`release`)."""

    hold = blocking(Barrier.hold)
    release = blocking(Barrier.release)
    wait = blocking(Barrier.wait)
    cancel = direct(Barrier.cancel)


class BlockingDoubleBarrier(BlockingRecipe[DoubleBarrier]):
    """A `with` block that a given number of threads or processes enter together and leave together."""

    def __init__(self, inner: DoubleBarrier) -> None:
        super().__init__(inner)
        self._blocks: OpenBlocks[tuple[BlockingHeld, Block]] = OpenBlocks()

    cancel = direct(DoubleBarrier.cancel)

    def __enter__(self) -> BlockingHeld:
        block = thread_block()
        held = self._acquire()
        try:
            held._begin_block(block)
            self._blocks.enter(threading.get_ident(), (held, block))
        except BaseException:
            self._blocks.discard((held, block))
            abandon(held._inner, block)
            raise
        return held

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        entry = None
        try:
            entry = self._blocks.find(threading.get_ident())
            self._blocks.discard(entry)
            held, block = entry
            self._leave(held, block, kind)
        except BaseException:
            held, block = entry or self._blocks.find(threading.get_ident())
            self._blocks.discard((held, block))
            abandon(held._inner, block)
            raise

    def _acquire(self) -> BlockingHeld:
        held = self._run(self._inner.enter(), Held.release)
        try:
            return BlockingHeld(held)
        except BaseException:
            abandon(held)
            raise

    def _leave(self, held: BlockingHeld, block: Block, kind: type[BaseException] | None) -> None:
        try:
            held._end_block(block, kind, partial(self._inner._release, held._inner))
        except LostError:
            self._wait_for_others(held._inner)
            raise
        self._wait_for_others(held._inner)

    def _wait_for_others(self, held: Held) -> None:
        """Unlike the release, this is cancelled by an interruption, because it may never end."""
        self._run(self._inner._wait_for_others(held, self._inner._began[held]))


class BlockingQueue(BlockingRecipe[Queue]):
    """A queue of work, shared by all clients. Use `put`, and either `get` or `take`."""

    put = blocking(Queue.put)
    put_all = blocking(Queue.put_all)
    qsize = blocking(Queue.qsize)
    size = blocking(Queue.size)
    cancel = direct(Queue.cancel)

    def get(self, timeout: float | None = None) -> bytes:
        """Removes and returns the first item; see `Queue.get`. If the call is interrupted or fails, the item stays in the queue."""
        return self._run(self._inner._get(timeout), Job._take_back).value

    def claim(self, timeout: float | None = None) -> BlockingJob:
        """As `take`, without a block: end the claim with `done`, `failed` or `release` of the result."""
        claim = self._run(self._inner.claim(timeout), Job._take_back)
        try:
            return BlockingJob(claim)
        except BaseException:
            start_on_loop(claim._take_back)
            raise

    @contextmanager
    def take(self, timeout: float | None = None) -> Iterator[BlockingJob]:
        """Claims the first item for a `with` block. The item is removed if the block ends normally.

        If the block raises an error, that counts as a failed attempt (`BlockingJob.failed`). If it is interrupted (Ctrl-C,
        SystemExit), the item returns to the queue at once.
        """

        async def finish() -> None:
            try:
                if not had_ended:
                    claim.check_lost()
                if not (
                    had_ended or claim.ended.announced or claim._over.done()
                ):  # the block may have ended the claim, or begun to
                    await claim._finish()
            finally:
                await claim.release()

        block = thread_block()
        claim = self._run(self._inner.claim(timeout), Job._take_back)
        try:
            job = BlockingJob(claim)
            job._begin_block(block)
            try:
                yield job
            except BaseException as error:
                job._end_block(
                    block, type(error), partial(claim.failed, error) if isinstance(error, Exception) else claim.release
                )
                raise
            had_ended = claim.ended.is_set()  # `_end_block` reports an earlier loss
            job._end_block(block, None, finish)
        except BaseException:
            abandon(claim, block)
            raise

    dead_letters = blocking(Queue.dead_letters)
    failure = blocking(Queue.failure)
    remove = blocking(Queue.remove)
    requeue = blocking(Queue.requeue)


class BlockingCounter(BlockingRecipe[Counter]):
    """A number that many clients can change at the same time."""

    get = blocking(Counter.get)
    add = blocking(Counter.add)


class BlockingRegistration(BlockingRecipe[Registration]):
    """As `Registration`, for `with`."""

    def start(self) -> None:
        """Starts to register and returns at once, also while the cluster is unreachable. Raises RuntimeError if it is running."""
        self._run(self._inner.start(), lambda _: self._inner.stop())

    stop = closing(Registration.stop)
    update = blocking(Registration.update)

    @property
    def seat(self) -> BlockingSeat | None:
        """The current seat; None while this process is no member. Makes no call."""
        seat = self._inner.seat
        return None if seat is None else BlockingSeat(seat)

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        self._closing = False
        try:
            self.stop()
        except BaseException:
            self._ensure_closing(Registration.stop)
            raise


class BlockingPartyObserver(BlockingBlock[PartyObserver]):
    """As `PartyObserver`, for `with`."""

    open = blocking(PartyObserver.open)
    close = closing(PartyObserver.close)

    @property
    def members(self) -> list[Member]:
        """The last known members, the oldest first. Makes no call."""
        return self._inner.members

    @property
    def stale(self) -> bool:
        """Whether `members` may be outdated; see `PartyObserver.stale`."""
        return self._inner.stale

    def diffs(self, *, identity: Callable[[Member], Hashable] | None = None) -> BlockingStream[Diff[Member]]:
        """Iterates over the members that were added, changed and removed; see `PartyObserver.diffs`."""
        return BlockingStream(self._inner.diffs(identity=identity))


class BlockingParty(BlockingRecipe[Party]):
    """A group whose members come and go, each with some data, such as an address."""

    members = blocking(Party.members)
    observer = wrapping(Party.observer, BlockingPartyObserver)

    def join(self, data: bytes | str = b"", *, healthy: Healthy | None = None) -> BlockingAcquirable[Seat, BlockingSeat]:
        """Joins for the duration of a `with` block. The other members see `data`, such as an address."""
        return BlockingAcquirable(self._inner.join(data, healthy=off_loop(healthy)), BlockingSeat)

    def register(self, data: bytes | str = b"", *, healthy: Healthy | None = None) -> BlockingRegistration:
        """Stays in the party during a `with` block, and joins again after each loss; see `Party.register`."""
        return BlockingRegistration(self._inner.register(data, healthy=off_loop(healthy)))

    def watch(self) -> BlockingStream[list[Member]]:
        """Iterates over the current members, and over those after each change; the oldest member comes first."""
        return BlockingStream(self._inner.watch())


class BlockingElection(BlockingRecipe[Election]):
    """An election: become the leader with `campaign` or `run`, and follow the leader with `leader` and `observe`."""

    def __init__(self, inner: Election) -> None:
        super().__init__(inner)
        self.name = inner.name

    def campaign(
        self, value: bytes | str = b"", *, timeout: float | None = None, blocking: bool = True, healthy: Healthy | None = None
    ) -> BlockingAcquirable[Leadership, BlockingLeadership]:
        """Campaigns for leadership: `with election.campaign("node-1") as leadership`, or `acquire()` of the result.

        Args:
            value: What the other clients see of the leader, such as a name or an address.
            timeout: Maximum wait in seconds; None: no limit.
            blocking: False: raise NotAcquiredError if another client leads.
            healthy: A health check; see `HealthCheck`. An unhealthy process does not campaign, and an unhealthy leader hands over.
        """
        campaign: Campaign = self._inner.campaign(value, timeout=timeout, blocking=blocking, healthy=off_loop(healthy))
        return BlockingAcquirable(campaign, BlockingLeadership)

    leader = blocking(Election.leader)
    contenders = blocking(Election.contenders)
    cancel = direct(Election.cancel)

    def observe(self) -> BlockingStream[Leader]:
        """Iterates over the leaders from the current one on, and over the values that they proclaim, in order."""
        return BlockingStream(self._inner.observe())

    def run[Result](
        self,
        work: Callable[[BlockingLeadership], Result],
        value: bytes | str = b"",
        *,
        on_lost: Callable[[LostError], object] | None = None,
        healthy: Healthy | None = None,
    ) -> Result:
        """Runs `work` while this process leads, and returns its result.

        If leadership is lost, `work` runs again from the start once this process leads again. A thread cannot be cancelled, so
        `work` must call `check` of its leadership to notice the loss; its result after a loss is ignored. Any other exception
        ends `run` and lets the next candidate lead. `on_lost` is called after each loss; its exceptions are logged.
        If `resign` ends the term, it never runs again.

        If the cluster cannot be reached at the start, this raises an error, as any call does. After the first campaign it waits
        for the cluster without a limit.
        """
        check_function("work", work, may_be_coroutine_function=False)
        if on_lost is not None:
            check_function("on_lost", on_lost, may_be_coroutine_function=True)
        check_not_generator("work", work)
        campaign = self.campaign(value, healthy=healthy)
        has_led = False
        while True:
            leadership = None
            try:
                with campaign as leadership:
                    return finished(work(leadership), leadership)
            except LostError as error:
                if error.name != self.name or (leadership is not None and leadership._inner._resigned):
                    raise
                has_led = True
                if on_lost is not None:
                    report_errors(partial(on_lost, error))
            except UNREACHABLE_ERRORS:
                if leadership is not None or not has_led:
                    raise
                time.sleep(RETRY_INTERVAL_S)

    @overload
    def only[**P, Result](
        self,
        work: Callable[Concatenate[BlockingLeadership, P], Result],
        value: bytes | str = b"",
        *,
        on_lost: Callable[[LostError], object] | None = None,
        healthy: Healthy | None = None,
    ) -> Callable[P, Result]: ...

    @overload
    def only[Owner, **P, Result](
        self,
        work: Callable[Concatenate[Owner, BlockingLeadership, P], Result],
        value: bytes | str = b"",
        *,
        on_lost: Callable[[LostError], object] | None = None,
        healthy: Healthy | None = None,
    ) -> Callable[Concatenate[Owner, P], Result]: ...

    def only[Result](
        self,
        work: Callable[..., Result],
        value: bytes | str = b"",
        *,
        on_lost: Callable[[LostError], object] | None = None,
        healthy: Healthy | None = None,
    ) -> Callable[..., Result]:
        """Wraps `work` in a function that waits until this process leads; see `run`.

        `work` gets the leadership as its first argument (a method as its first after `self`), followed by the caller's arguments.
        """
        check_function("work", work, may_be_coroutine_function=False)
        check_not_generator("work", work)

        @wraps(work)
        def elected(*args: Any, **options: Any) -> Result:
            own = 1 if is_method_call(work, args) else 0
            return self.run(
                lambda leadership: work(*args[:own], leadership, *args[own:], **options),
                value,
                on_lost=on_lost,
                healthy=healthy,
            )

        return elected
