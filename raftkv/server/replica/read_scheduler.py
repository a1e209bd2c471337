"""Runs long reads in slices, so that they block neither the event loop nor shorter reads.

    short read   runs at once, whatever else waits; if it returns a generator after all, it continues in the queue of the shortest
    long read    waits in the queue of the reads of about its size -> in progress: takes turns with a few of them -> answered

The queues take turns, one slice each, until the time for one turn of the event loop is used up. So a list of a thousand keys does not wait
for five hundred lists of a million.

The estimate counts rows, and a few rows can be slow: large values, or a cold disk. So short reads have a time for each turn, too. When it is
used up, the remaining ones wait in a queue of their own, and the event loop gets to the heartbeats.
"""

from asyncio import AbstractEventLoop
from collections import deque
from collections.abc import Callable, Generator
from typing import Any

from raftkv._runtime.clock import Clock
from raftkv.errors import RequestError, StoppedError, StorageError, TooManyRequestsError
from raftkv.server.reply import Reply
from raftkv.server.threshold import Threshold

TURN_SHARE_S = 0.003
"""Time for long reads in one turn of the event loop."""
SHORT_SHARE_S = 0.02
"""Time for slow short reads in one turn of the event loop."""
SLOW_S = 0.0002
"""A short read that takes longer is slow. The others are bounded by their number."""
SHORT_ROWS: Threshold = 64
"""Reads of at most so many rows run at once."""
MAX_IN_PROGRESS: Threshold = 16
"""Reads of one queue in progress, each of which holds a view of the database and a part of its response. Waiting reads hold nothing."""
MAX_WAITING = 10_000
"""Reads that may wait in one queue. More are rejected."""

_SHORT = -1
"""The queue of the short reads that a turn had no time for."""

Steps = Generator[None, None, Any]


class _Queue:
    """Reads whose sizes differ by a factor of four at most."""

    def __init__(self) -> None:
        self.in_progress: deque[tuple[Steps, Reply[Any]]] = deque()
        self.waiting: deque[tuple[Callable[[], Any], Reply[Any]]] = deque()


class ReadScheduler:
    """The reads of one state."""

    def __init__(self, loop: AbstractEventLoop, clock: Clock, *, failed: Callable[[StorageError], None]) -> None:
        """`failed` is called if the disk cannot be read: the node must stop."""
        self._failed = failed
        self._loop = loop
        self._clock = clock
        self._queues: dict[int, _Queue] = {}
        """By size, in the order of their next slices."""
        self._turn_due = False
        self._slow_s = 0.0
        """The time that slow short reads have taken since the last turn."""
        self._rejection: Callable[[], RequestError] | None = None

    @property
    def busy(self) -> bool:
        """Whether long reads wait or are in progress."""
        return bool(self._queues)

    def answer(self, work: Callable[[], Any], reply: Reply[Any], rows: int = 0) -> None:
        """Settles `reply` with the result of `work`, or of the generator that it returns. `rows`: an estimate of its size.

        If a short read returns a generator for which there is no room, that is closed, and `work` is called again later.
        """
        if self._rejection is not None:
            reply.set_exception(self._rejection())
        elif rows > SHORT_ROWS:
            self._postpone(work, reply, rows.bit_length() // 2)
        elif self._slow_s > SHORT_SHARE_S:
            self._postpone(work, reply, _SHORT)
        else:
            began = self._clock.now()
            self._begin(work, reply, 0)
            took = self._clock.now() - began
            if took > SLOW_S:
                self._slow_s += took
                self._schedule_turn()

    def stop(self, rejection: Callable[[], RequestError] = StoppedError) -> None:
        """Fails all present and future reads."""
        self._rejection = rejection
        queues, self._queues = self._queues, {}
        for queue in queues.values():
            for steps, reply in queue.in_progress:
                steps.close()
                self._fail(reply, rejection())
            for _, reply in queue.waiting:
                self._fail(reply, rejection())

    def _schedule_turn(self) -> None:
        if not self._turn_due:
            self._turn_due = True
            self._loop.call_soon(self._turn)

    def _queue(self, size: int) -> _Queue:
        self._schedule_turn()
        if size not in self._queues:
            self._queues[size] = _Queue()
        return self._queues[size]

    def _postpone(self, work: Callable[[], Any], reply: Reply[Any], size: int) -> None:
        waiting = self._queue(size).waiting
        if len(waiting) < MAX_WAITING:
            waiting.append((work, reply))
        else:
            reply.set_exception(TooManyRequestsError())

    def _begin(self, work: Callable[[], Any], reply: Reply[Any], size: int) -> None:
        try:
            result = work()
        except Exception as error:  # noqa: BLE001 (a bug in a read fails that call, not the node; the transport logs it)
            self._fail(reply, error)
            return
        if isinstance(result, bytes) or not isinstance(result, Generator):  # the second test is slow, and a get returns bytes
            reply.set_result(result)
            return
        in_progress = self._queue(size).in_progress
        if len(in_progress) < MAX_IN_PROGRESS:
            in_progress.append((result, reply))
        else:
            result.close()
            self._postpone(work, reply, size)

    def _turn(self) -> None:
        self._slow_s = 0.0
        end = self._clock.now() + TURN_SHARE_S
        try:
            while self._queues:
                size = next(iter(self._queues))
                queue = self._queues.pop(size)
                if queue.in_progress or queue.waiting:
                    self._queues[size] = queue
                    self._advance(queue, size)
                    if self._clock.now() >= end:
                        break
        finally:
            self._turn_due = bool(self._queues)
            if self._turn_due:
                self._loop.call_soon(self._turn)

    def _advance(self, queue: _Queue, size: int) -> None:
        """Runs one slice: the first of a waiting read if there is room for it, else the next of one in progress."""
        if queue.waiting and len(queue.in_progress) < MAX_IN_PROGRESS:
            work, reply = queue.waiting.popleft()
            if not reply.done():
                self._begin(work, reply, max(size, 0))
            return
        steps, reply = queue.in_progress.popleft()
        if reply.done():
            steps.close()
        elif not self._step(steps, reply):
            queue.in_progress.append((steps, reply))

    def _step(self, steps: Steps, reply: Reply[Any]) -> bool:
        """Runs one slice. Returns whether the read is complete."""
        try:
            next(steps)
        except StopIteration as end:
            reply.set_result(end.value)
        except Exception as error:  # noqa: BLE001 (as above)
            self._fail(reply, error)
        else:
            return False
        return True

    def _fail(self, reply: Reply[Any], error: Exception) -> None:
        """A failed read fails only that call, unless the disk has failed."""
        if isinstance(error, StorageError):
            self._failed(error)
        if not reply.done():
            reply.set_exception(StoppedError() if isinstance(error, StorageError) else error)
