"""Waits for puts of keys with watches. All waits for the same key share one watch.

Creating and cancelling a watch costs as much as dozens of events. So while MANY_KEYS keys have watches, further waits share one
watch of the whole round. That one also gets the puts that no caller here waits for, and so would the same watch of every other
endpoint. It therefore has a budget of events, to which each wait adds; when that is spent, its waits get watches of their keys.

While a quota refuses the watch of a key, each retry also reads the key, because other endpoints may keep their watches for good.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import NamedTuple

from raftkv.client import Client
from raftkv.errors import QuotaExceededError, RaftKVError, WatchCompactedError
from raftkv.pb.kv import KeyValue

Condition = Callable[[KeyValue], bool]
"""Whether a put is the one that a caller waits for."""
Read = Callable[[bytes], Awaitable[tuple[KeyValue | None, int]]]
"""Reads a key, or the first item of its queue, and the revision of the read."""

MANY_KEYS = 16
EVENTS_PER_WAIT = 32
EVENT_BYTES = 1024
"""A put counts as one more event for each of these."""
RECENT_EVENTS = 4096
"""The watch of the round keeps this many, for reads whose response arrives after a later put."""
FIRST_RETRY_S = 0.05
MAX_RETRY_S = 1.0


class _Waiter(NamedTuple):
    end: bytes
    seen: int
    """The revision up to which the caller has seen the key."""
    condition: Condition | None
    future: asyncio.Future[KeyValue]


class _KeyWatch:
    """The watch of one key, and the waits that share it."""

    __slots__ = ("reported", "start", "task", "waiters")

    def __init__(self, start: int) -> None:
        self.start = start
        """The first revision that the watch reports."""
        self.reported = 0
        """The revision of the last put that it has reported. A wait for an earlier one needs another watch."""
        self.waiters: list[_Waiter] = []
        self.task: asyncio.Task[None]


class _RoundWatch:
    """The watch of all keys of the round, and the waits that share it. These have no condition."""

    __slots__ = ("budget", "recent", "recent_events", "reported", "start", "task", "waiters")

    def __init__(self, start: int) -> None:
        self.start = start
        """`recent` has the last put of each key, or of its queue, from this revision to `reported`."""
        self.reported = start - 1
        self.recent: dict[bytes, KeyValue] = {}
        self.recent_events = 0
        self.budget = 0
        self.waiters: dict[bytes, list[_Waiter]] = {}
        self.task: asyncio.Task[None]

    def add(self, key: bytes, waiter: _Waiter) -> None:
        """Takes a wait with `seen + 1 >= start`."""
        self.budget += EVENTS_PER_WAIT
        put = self.recent.get(key)
        if put is not None and put.mod_revision > waiter.seen:
            waiter.future.set_result(put)
        else:
            self.waiters.setdefault(key, []).append(waiter)

    def remove(self, key: bytes, waiter: _Waiter) -> None:
        """Idempotent."""
        rest = [other for other in self.waiters.pop(key, ()) if other is not waiter]
        if rest:
            self.waiters[key] = rest

    def report(self, puts: Sequence[KeyValue]) -> None:
        """Takes the puts of whole revisions, in order."""
        if self.recent_events > RECENT_EVENTS:
            self.start, self.recent, self.recent_events = self.reported + 1, {}, 0
        for put in puts:
            key = put.key.partition(b" ")[0]
            events = 1 + len(put.value) // EVENT_BYTES
            self.recent[key] = put
            self.recent_events += events
            self.budget -= events
            self.reported = put.mod_revision
            for waiter in self.waiters.get(key, ()):
                if self.reported > waiter.seen and not waiter.future.done():
                    waiter.future.set_result(put)


class KeyWatches:
    """All pending waits of an endpoint. `prefix`: that of all keys of the round. `on_refusal`: frees other watches."""

    def __init__(
        self, client: Client, read: Read, tasks: asyncio.TaskGroup, prefix: bytes, on_refusal: Callable[[], None] = lambda: None
    ) -> None:
        self._on_refusal = on_refusal
        self._client = client
        self._read = read
        self._tasks = tasks
        self._prefix = prefix
        self._by_key: dict[bytes, _KeyWatch] = {}
        self._round: _RoundWatch | None = None
        self._many_keys = MANY_KEYS
        """Grows when the watch of the round has spent its budget, so that the next wait does not create it again."""

    def wait_for_put(self, key: bytes, end: bytes, seen: int, condition: Condition | None = None) -> asyncio.Future[KeyValue]:
        """Returns a future for a put in [key, end) after revision `seen` that meets the condition. Cancel it to stop waiting."""
        waiter = _Waiter(end, seen, condition, asyncio.get_running_loop().create_future())
        if condition is None and self._round is None and len(self._by_key) >= self._many_keys and key not in self._by_key:
            self._round = _RoundWatch(seen + 1)
            self._round.task = self._tasks.create_task(self._follow_round(self._round))
        round_watch = self._round
        if condition is None and round_watch is not None and round_watch.start <= seen + 1:
            round_watch.add(key, waiter)
            waiter.future.add_done_callback(lambda _: self._leave_round(key, waiter, round_watch))
        else:
            self._watch_key(key, waiter)
        return waiter.future

    # --- the watch of the round

    def _leave_round(self, key: bytes, waiter: _Waiter, round_watch: _RoundWatch) -> None:
        round_watch.remove(key, waiter)
        if not round_watch.waiters and self._round is round_watch:
            round_watch.task.cancel()
            self._round = None

    async def _follow_round(self, round_watch: _RoundWatch) -> None:
        try:
            async with self._client.watch(self._prefix, prefix=True, start_revision=round_watch.start, deletes=False) as watch:
                async for batch in watch:
                    round_watch.report([event.kv for event in batch.events])
                    if round_watch.budget < 0:
                        break
        except RaftKVError as error:  # the watches of the keys get the same error, and read them
            if not isinstance(error, WatchCompactedError) and not _is_over_quota(error):
                raise
        self._round = None
        for key, waiters in round_watch.waiters.items():
            for waiter in waiters:
                if not waiter.future.done():
                    self._watch_key(key, waiter._replace(seen=max(waiter.seen, round_watch.reported)))
        self._many_keys = MANY_KEYS + 2 * len(self._by_key)

    # --- the watches of keys

    def _watch_key(self, key: bytes, waiter: _Waiter) -> None:
        key_watch = self._by_key.get(key)
        if key_watch is None or key_watch.start > waiter.seen + 1 or key_watch.reported > waiter.seen:
            key_watch = _KeyWatch(waiter.seen + 1)
            key_watch.task = self._tasks.create_task(self._follow(key, waiter.end, key_watch))
            self._by_key[key] = key_watch
        key_watch.waiters.append(waiter)
        joined = key_watch
        waiter.future.add_done_callback(lambda _: self._leave(key, joined))

    def _leave(self, key: bytes, key_watch: _KeyWatch) -> None:
        key_watch.waiters = [waiter for waiter in key_watch.waiters if not waiter.future.done()]
        if not key_watch.waiters:
            key_watch.task.cancel()
            if self._by_key.get(key) is key_watch:
                del self._by_key[key]
            if not self._by_key:
                self._many_keys = MANY_KEYS

    async def _follow(self, key: bytes, end: bytes, key_watch: _KeyWatch) -> None:
        start, retry_s = key_watch.start, FIRST_RETRY_S
        while True:
            try:
                async with self._client.watch(key, end, start_revision=start, deletes=False) as watch:
                    async for batch in watch:
                        if batch.events:
                            _notify(key_watch, [event.kv for event in reversed(batch.events)], batch.revision)
            except WatchCompactedError:
                found, revision = await self._read(key)
                if found is not None:
                    _notify(key_watch, [found], revision)
                start = revision + 1
            except RaftKVError as error:
                if not _is_over_quota(error):
                    raise
                self._on_refusal()
                await asyncio.sleep(retry_s)
                retry_s = min(2 * retry_s, MAX_RETRY_S)
                found, revision = await self._read(key)
                if found is not None:  # otherwise `start` stays, so that a later watch reports a put that was deleted
                    _notify(key_watch, [found], revision)
                    start = revision + 1


def _is_over_quota(error: RaftKVError) -> bool:
    """The refusal of a watch has only a text."""
    return str(error).startswith(QuotaExceededError.START)


def _notify(key_watch: _KeyWatch, puts: Sequence[KeyValue], revision: int) -> None:
    """Gives each waiting caller the newest put that meets its condition. `puts`: the newest first."""
    key_watch.reported = puts[0].mod_revision
    for _, seen, condition, future in key_watch.waiters:
        if revision > seen and not future.done():
            put = puts[0] if condition is None else next(filter(condition, puts), None)
            if put is not None:
                future.set_result(put)
