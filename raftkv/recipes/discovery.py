"""Service discovery that outlasts an outage: `Registration` stays in a party, and `PartyObserver` keeps the list of its members."""

import asyncio
import os
from abc import ABC, abstractmethod
from collections import defaultdict
from collections.abc import AsyncGenerator, Callable, Hashable
from contextlib import aclosing
from math import inf
from operator import attrgetter
from types import TracebackType
from typing import Self

from raftkv._runtime.clock import suspended_s
from raftkv.errors import ClientClosedError, InheritedError, LostError, RaftKVError, RequestTooLargeError
from raftkv.recipes import arguments
from raftkv.recipes.held import describe
from raftkv.recipes.protocol import OpenWatch
from raftkv.recipes.seats import LOG, Joining, Member, Roster, Seat, Seats
from raftkv.recipes.signal import keep_inherited
from raftkv.recipes.states import Diff, take_diff
from raftkv.recipes.trouble import Trouble
from raftkv.recipes.waiters import withdraw

PROGRESS_WAIT_IN_TTLS = 1 / 24
"""How long an observer waits for a progress notification. A full read must still fit before it is stale."""
_KEY = attrgetter("key")


class _Repeating(ABC):
    """Repeats a step in a task, also after errors, until it is stopped or its client is closed."""

    _FAILED: str
    _RECOVERED: str

    def __init__(self, name: str) -> None:
        self.name = name
        self._task: asyncio.Task[None] | None = None
        self._process = os.getpid()
        self._trouble = Trouble(LOG, name, failed=self._FAILED, recovered=self._RECOVERED)

    @abstractmethod
    async def _step(self) -> None: ...

    @property
    def _running(self) -> bool:
        return self._task is not None and not self._task.done() and self._process == os.getpid()

    def _start(self) -> None:
        if self._running:
            raise RuntimeError(f"{self!r} is running")
        if self._process != os.getpid():
            keep_inherited(self._task)
        self._process, self._task = os.getpid(), asyncio.get_running_loop().create_task(self._repeat())

    async def _stop(self) -> None:
        if self._task is not None and self._running:
            self._task.cancel()
            await asyncio.wait([self._task])

    async def _repeat(self) -> None:
        while True:
            try:
                await self._step()
            except ClientClosedError:
                return
            except RaftKVError as error:
                self._trouble.report(error, is_logged=isinstance(error, LostError))  # a seat logs its loss itself
                await self._trouble.pause()

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self._stop()


class Registration(_Repeating):
    """A membership from `start` to `stop`, or during an `async with` block; see `Party.register`.

    A forked child is no member until it calls `start` itself.
    """

    _FAILED = "cannot register"
    _RECOVERED = "registered again"

    def __init__(self, joining: Joining) -> None:
        super().__init__(joining.name)
        self._joining = joining
        self._seat: Seat | None = None
        self._changed = asyncio.Event()
        self._former_data = joining.data
        """The last data that the cluster has accepted, or else the first."""

    def __repr__(self) -> str:
        return describe(self, self.name, "not registered" if self.seat is None else "registered")

    @property
    def seat(self) -> Seat | None:
        """The current seat; None while this process is no member. Makes no call; for any thread."""
        seat = self._seat
        return seat if seat is not None and seat.remaining else None

    async def start(self) -> None:
        """Starts to register and returns at once, also while the cluster is unreachable. Raises RuntimeError if it is running."""
        self._start()

    async def stop(self) -> None:
        """Leaves the party. Idempotent."""
        await self._stop()

    async def update(self, data: bytes | str) -> None:
        """Replaces the data, also for later seats. Returns at once; the data is published in the background.

        If the cluster rejects it as too large, an error is logged, and the member stays with its former data.
        """
        self._joining.data = arguments.data(data)
        self._changed.set()

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def _step(self) -> None:
        data = self._joining.data
        try:
            await self._stay()
        except RaftKVError as error:
            if _is_too_large(error):
                self._on_rejected(data, error)
            raise

    def _on_rejected(self, data: bytes, error: RaftKVError) -> None:
        if data is self._joining.data and data is not self._former_data:
            LOG.error("%s: update of %d bytes rejected, keeping the former data: %s", self.name, len(data), error)
            self._joining.data = self._former_data

    async def _stay(self) -> None:
        changed = self._changed = asyncio.Event()
        async with self._joining as seat:
            former, self._seat = self._seat, seat
            if not changed.is_set():
                self._former_data = self._joining.data
            self._trouble.end()
            if former is not None and not former.inherited:  # after an outage, the cluster gives the old lease another TTL
                await withdraw(seat.store, former.key)
            seat.ended.add_callback(changed.set)
            while await changed.wait():
                seat.check()
                changed.clear()
                data = self._joining.data
                try:
                    await seat.update(data)
                    self._former_data = data
                except RaftKVError as error:
                    if not _is_too_large(error):
                        raise
                    self._on_rejected(data, error)


class PartyObserver(_Repeating):
    """The last known members of a party, from `open` to `close`, or during an `async with` block; see `Party.observer`.

    A silent watch does not show that the cluster is reachable, so the observer reads the revision every third of the TTL. If its
    watch does not prove to have reached that revision, as on etcd after any other write, it reads all members again.
    """

    _FAILED = "the list of members is stale"
    _RECOVERED = "the list of members is current again"

    def __init__(self, name: str, seats: Seats, ttl: float) -> None:
        super().__init__(name)
        self._seats, self._ttl = seats, ttl
        self._roster = Roster()
        self._members: list[Member] = []
        """For other threads. It is replaced, never changed."""
        self._watch: OpenWatch | None = None
        self._confirmed_at = -inf
        self._changed: asyncio.Future[None]

    def __repr__(self) -> str:
        return describe(self, self.name, f"members={len(self._members)}", "stale" if self.stale else "")

    @property
    def members(self) -> list[Member]:
        """The members, the oldest first. Makes no call; for any thread. Raises InheritedError in a forked child before `open`."""
        self._check_process()
        return self._members.copy()

    def _check_process(self) -> None:
        if self._task is not None and self._process != os.getpid():
            raise InheritedError("the observer")

    @property
    def stale(self) -> bool:
        """Whether it is not open, its last read or watch has failed, or the cluster has not confirmed `members` for two thirds of the TTL."""
        if self._task is None or not self._running or self._trouble.error is not None:
            return True
        return self._task.get_loop().time() + suspended_s() - self._confirmed_at > self._ttl * 2 / 3

    async def open(self) -> None:
        """Reads the members, and starts to follow them. Raises ConnectError, DeadlineExceededError if the cluster is unreachable."""
        sent_at = _now()
        members = await self._seats.members()
        self._start()
        self._changed = asyncio.get_running_loop().create_future()
        self._roster.replace(members)
        self._confirm(members, sent_at)
        self._trouble.end()

    async def close(self) -> None:
        """Stops following the members; the list stays. Idempotent."""
        await self._stop()

    async def diffs(self, *, identity: Callable[[Member], Hashable] | None = None) -> AsyncGenerator[Diff[Member]]:
        """Yields the members that were added, changed and removed since the last result, until the observer is closed.

        In the first result, all members are added. It waits while the observer is `stale`. Close it after use (`contextlib.aclosing`).

        Args:
            identity: Returns what a seat stands for, such as its `data`. A server that restarts has two seats until the old one
                expires. Seats with one identity count as one member, which is the youngest of them, and is removed only with the
                last. None: each seat is a member.
        """
        task = self._task
        if task is None:
            raise RuntimeError("the observer is not open: use it in its `with` block")
        identities = None if identity is None else _Identities(identity)
        is_first = True
        with self._roster.readers.reading(self._roster.members) as unread:
            while True:
                self._check_process()
                diff = take_diff(unread, self._roster.members)
                if identities is not None:
                    diff = identities.apply(diff)
                if is_first or any(diff):
                    is_first = False
                    yield diff
                elif task.done():
                    return
                else:
                    await asyncio.wait([self._changed, task], return_when=asyncio.FIRST_COMPLETED)

    async def __aenter__(self) -> Self:
        await self.open()
        return self

    def _confirm(self, members: list[Member], sent_at: float) -> None:
        self._confirmed_at = sent_at
        self._take(members)

    def _take(self, members: list[Member]) -> None:
        self._members = members
        self._changed.set_result(None)
        self._changed = asyncio.get_running_loop().create_future()

    async def _step(self) -> None:
        sent_at, self._watch = _now(), None
        async with aclosing(self._seats.watch(self._roster, self._on_created)) as lists:
            self._confirm(await anext(lists), sent_at)
            tasks = [asyncio.get_running_loop().create_task(work) for work in (self._follow(lists), self._keep_confirming())]
            try:
                await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            finally:
                for task in tasks:
                    task.cancel()
                ends = await asyncio.gather(*tasks, return_exceptions=True)
        for end in ends:
            if isinstance(end, Exception):
                raise end

    async def _follow(self, lists: AsyncGenerator[list[Member]]) -> None:
        async for members in lists:
            self._take(members)

    def _on_created(self, watch: OpenWatch) -> None:
        self._watch = watch
        watch.report(resumed=self._on_resumed, progressed=self._on_progress)
        self._trouble.end()

    def _on_resumed(self, _revision: int) -> None:
        """The cluster may have returned with another history, so the next check reads all members."""
        self._watch = None

    def _on_progress(self, revision: int) -> None:
        self._roster.revision = max(self._roster.revision, revision)

    async def _keep_confirming(self) -> None:
        """Returns when all members must be read again."""
        while True:
            await asyncio.sleep(self._confirmed_at + self._ttl / 3 - _now())
            sent_at, watch, shown = _now(), self._watch, self._roster.revision
            if watch is None or not watch.live:
                return
            header = await self._seats.header()
            if header.cluster_id != watch.cluster_id or header.revision < shown:  # another history
                return
            if self._roster.revision < header.revision and watch.request_progress():
                await asyncio.sleep(self._ttl * PROGRESS_WAIT_IN_TTLS)
            if self._roster.revision < header.revision or not watch.live:
                return
            self._confirmed_at = sent_at


class _Identities:
    """The seats that one reader of `diffs` has seen, grouped by their identity."""

    def __init__(self, identify: Callable[[Member], Hashable]) -> None:
        self._identify = identify
        self._by_key: dict[bytes, Hashable] = {}
        self._seats: defaultdict[Hashable, Roster] = defaultdict(Roster)

    def apply(self, seats: Diff[Member]) -> Diff[Member]:
        """Turns the changes of seats into those of the youngest seat of each identity."""
        gone = {seat.key: self._by_key.pop(seat.key) for seat in seats.changed + seats.removed}
        new = {seat: self._identify(seat) for seat in sorted(seats.added + seats.changed, key=attrgetter("token"))}
        self._by_key.update((seat.key, identity) for seat, identity in new.items())
        touched = [*gone.values(), *new.values()]
        before = self._youngest(touched)
        for key, identity in gone.items():
            if key not in self._by_key or self._by_key[key] != identity:
                self._seats[identity].set(key, None)
        for seat, identity in new.items():
            self._seats[identity].set(seat.key, seat)
        after = self._youngest(touched)
        for identity in before.keys() - after.keys():
            del self._seats[identity]
        return _diff(before, after)

    def _youngest(self, identities: list[Hashable]) -> dict[Hashable, Member]:
        return {each: seat for each in identities if (seat := self._seats[each].youngest) is not None}


def _diff(before: dict[Hashable, Member], after: dict[Hashable, Member]) -> Diff[Member]:
    """Identities need not have an order, so each list is in that of the keys."""
    return Diff(
        added=sorted((after[each] for each in after if each not in before), key=_KEY),
        changed=sorted((after[each] for each in after if each in before and before[each] != after[each]), key=_KEY),
        removed=sorted((before[each] for each in before if each not in after), key=_KEY),
    )


def _is_too_large(error: RaftKVError) -> bool:
    """The limit of gRPC has no code of its own, only a text."""
    return isinstance(error, RequestTooLargeError) or "larger than max" in str(error)


def _now() -> float:
    return asyncio.get_running_loop().time() + suspended_s()
