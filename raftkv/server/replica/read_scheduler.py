"""Runs long reads in slices, so that they never block the event loop for long.

The store returns a generator if a read takes more than one slice of work. All such reads take turns, one slice each, until the
time for one turn of the event loop is used up.
"""

from asyncio import AbstractEventLoop
from collections import deque
from collections.abc import Callable, Generator
from typing import Any

from raftkv.clock import Clock
from raftkv.errors import StoppedError, StorageError, TooManyRequestsError
from raftkv.reply import Reply
from raftkv.server.threshold import Threshold

TURN_SHARE_S = 0.003
"""Time for long reads in one turn of the event loop."""
MAX_IN_PROGRESS: Threshold = 256
"""Long reads in progress, each of which holds a view of the database. Further reads wait, and hold nothing."""
MAX_WAITING = 10_000
"""Reads that may wait. More are rejected."""

Steps = Generator[None, None, Any]


class ReadScheduler:
    """The long reads of this node."""

    def __init__(self, loop: AbstractEventLoop, clock: Clock, *, failed: Callable[[StorageError], None]) -> None:
        """`failed` is called if the disk cannot be read: the node must stop."""
        self._failed = failed
        self._loop = loop
        self._clock = clock
        self._in_progress: deque[tuple[Steps, Reply[Any]]] = deque()
        self._waiting: deque[tuple[Callable[[], Any], Reply[Any]]] = deque()

    def answer(self, work: Callable[[], Any], reply: Reply[Any]) -> None:
        """Settles `reply` with the result of `work`, or of the generator that it returns."""
        if len(self._in_progress) >= MAX_IN_PROGRESS:
            self._postpone(work, reply)
        else:
            self.answer_now(work, reply)

    def answer_now(self, work: Callable[[], Any], reply: Reply[Any]) -> None:
        """As `answer`, however many reads are in progress."""
        try:
            result = work()
            if isinstance(result, Generator):
                self._start(result, reply)
            else:
                reply.set_result(result)
        except Exception as error:  # noqa: BLE001 (a bug in a read fails that call, not the node; the transport logs it)
            self._fail(reply, error)

    def _fail(self, reply: Reply[Any], error: Exception) -> None:
        """A failed read fails only that call, unless the disk has failed."""
        if isinstance(error, StorageError):
            self._failed(error)
            reply.set_exception(StoppedError())
        else:
            reply.set_exception(error)

    def _start(self, steps: Steps, reply: Reply[Any]) -> None:
        self._in_progress.append((steps, reply))
        if len(self._in_progress) == 1:
            self._loop.call_soon(self._turn)

    def _postpone(self, work: Callable[[], Any], reply: Reply[Any]) -> None:
        if len(self._waiting) < MAX_WAITING:
            self._waiting.append((work, reply))
        else:
            reply.set_exception(TooManyRequestsError())

    def _turn(self) -> None:
        end = self._clock.now() + TURN_SHARE_S
        while self._in_progress:
            steps, reply = self._in_progress.popleft()
            if not reply.done() and not self._step(steps, reply):
                self._in_progress.append((steps, reply))
            elif reply.cancelled():
                steps.close()
            if self._clock.now() >= end:
                break
        if self._in_progress:
            self._loop.call_soon(self._turn)
        while self._waiting and len(self._in_progress) < MAX_IN_PROGRESS:
            work, reply = self._waiting.popleft()
            if not reply.done():
                self.answer(work, reply)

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

    def stop(self) -> None:
        """Drops all reads. Their callers get an error from the replica."""
        while self._in_progress:
            steps, reply = self._in_progress.popleft()
            steps.close()
            reply.cancel()
        while self._waiting:
            self._waiting.popleft()[1].cancel()
