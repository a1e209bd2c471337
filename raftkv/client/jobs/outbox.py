"""The reports of a worker to its job, delivered in order, however long the cluster is away.

    training loop --put--> [announce 500] [discard 300] [announce 600] --one at a time--> the cluster

A training loop waits for a report only briefly, so an outage does not stop it. All objects of one worker and one client share an
outbox, which lives while a block or a report needs it.
"""

import asyncio
import logging
import math
import os
from collections import deque
from collections.abc import Awaitable, Callable
from typing import Any, NamedTuple
from weakref import WeakValueDictionary

from raftkv._runtime.setting_text import duration_s
from raftkv.client.transport.dispatcher import CallDispatcher
from raftkv.errors import ClientClosedError, JobNotFoundError, RaftKVError, RoundOverError, TooManyCheckpointsError

WAIT_S = 1.0
"""A training loop continues after this time without a response from the cluster."""
MAX_REPORTS = 10_000
"""Of at most 8 KiB each. With this many, the loop waits for the cluster."""
RETRY_S = 0.5
CROWDED_S = 60.0
"""After an outage one worker may be many checkpoints ahead of the others. It waits this long for them to catch up."""
FINISH_TIMEOUT = "RAFTKV_FINISH_TIMEOUT"
"""The variable in which a launcher passes its option `finish_timeout` to the workers."""

_LOG = logging.getLogger(__name__)

Send = Callable[[], Awaitable[Any]]
"""Makes the calls of one report, without a timeout. It may be called again after an error."""


class _Report(NamedTuple):
    send: Send
    result: asyncio.Future[Any]
    """Cancelled when its sender no longer waits."""


class Outbox:
    """Belongs to the client's event loop."""

    def __init__(self, dispatcher: CallDispatcher) -> None:
        self._dispatcher = dispatcher
        self._reports: deque[_Report] = deque()
        self._empty = asyncio.Event()
        self._empty.set()
        self._late = False
        """Whether a sender has stopped waiting since the outbox was last empty."""
        self._failure: RaftKVError | None = None
        """Of a report whose sender no longer waited."""
        self.blocks = 0
        """The open blocks of `steps` and `preemption`."""
        self.owed = False
        """Whether the end of a block has to wait for the reports."""

    async def send(self, send: Send, wait: float | None) -> Any:
        """Returns the result of a report, or None if it follows later. Raises its error, or that of an earlier report.

        `wait`: seconds; None: WAIT_S within a block, whose end waits for the rest, and otherwise without a limit.
        """
        if len(self._reports) >= MAX_REPORTS:
            await self._empty.wait()
        self._raise_failure()
        limit_s = math.inf if wait is None else wait
        if wait is None and self.blocks:
            self.owed, limit_s = True, 0.0 if self._late else WAIT_S
        result = self._put(send)
        try:
            await asyncio.wait([result], timeout=None if limit_s == math.inf else limit_s)
        finally:
            self._late |= result.cancel()
        return None if result.cancelled() else result.result()

    def put(self, send: Send) -> None:
        """Adds a report without waiting."""
        self._put(send).cancel()

    async def flush(self, timeout: float | None = None) -> bool:
        """Waits until no report is left, and returns whether that was in time. Raises the error of a report that was rejected,
        unless that is the end of the round.
        """
        try:
            async with asyncio.timeout(timeout):
                await self._empty.wait()
        except TimeoutError:
            return self._empty.is_set()
        self._raise_failure()
        return True

    async def finish(self) -> bool:
        """As `flush`, at the end of a training loop. After the launcher's `finish_timeout` the program goes on, and the reports follow
        while its client is open.
        """
        if await self.flush(2 * WAIT_S):
            return True
        _LOG.warning("raftkv: the training loop has ended; waiting until raftkv responds, to report that")
        if await self.flush(duration_s(os.environ.get(FINISH_TIMEOUT, ""), bare="s") or None):
            return True
        _LOG.warning("raftkv: no response within finish_timeout, so the cluster may not know the last checkpoints")
        self.owed = False
        return False

    def _raise_failure(self) -> None:
        failure, self._failure = self._failure, None
        if failure is not None:
            raise failure

    def _put(self, send: Send) -> asyncio.Future[Any]:
        report = _Report(send, self._dispatcher.loop.create_future())
        self._reports.append(report)
        if self._empty.is_set():
            self._empty.clear()
            task = self._dispatcher.background.start(self._deliver_all(), "reports of a worker")
            if task is None:
                self._abandon()
            else:
                task.add_done_callback(lambda ended: self._abandon() if ended.cancelled() or ended.exception() else None)
        return report.result

    async def _deliver_all(self) -> None:
        while self._reports:
            report = self._reports[0]
            try:
                result = await self._deliver(report)
            except RaftKVError as error:
                if not report.result.done():
                    report.result.set_exception(error)
                elif not isinstance(error, RoundOverError | JobNotFoundError | ClientClosedError):
                    _LOG.warning("raftkv: a report of this worker was rejected: %s", error)
                    self._failure = error
            else:
                if not report.result.done():
                    report.result.set_result(result)
            self._reports.popleft()
        self._late = self.owed = False
        self._empty.set()

    async def _deliver(self, report: _Report) -> Any:
        crowded_s = 0.0
        while True:
            try:
                return await report.send()
            except TooManyCheckpointsError:
                crowded_s += RETRY_S
                if not report.result.done() or crowded_s > CROWDED_S:
                    raise
            except RaftKVError as error:
                if not error.retryable:
                    raise
            await asyncio.sleep(RETRY_S)

    def _abandon(self) -> None:
        """The client is closed."""
        while self._reports:
            if not (result := self._reports.popleft().result).done():
                result.set_exception(ClientClosedError())
        self._empty.set()


_OUTBOXES: WeakValueDictionary[tuple[int, str, str, int, int], Outbox] = WeakValueDictionary()


def outbox_of(dispatcher: CallDispatcher, about: Any) -> Outbox:
    """The outbox of a worker. `about`: anything with its `job`, `node`, `token` and `worker`."""
    key = id(dispatcher), about.job, about.node, about.token, about.worker
    outbox = _OUTBOXES.get(key)
    if outbox is None:
        outbox = _OUTBOXES[key] = Outbox(dispatcher)
    return outbox


def ends_in_order(kind: type[BaseException] | None) -> bool:
    """Whether a block ends without a failure, so that the process may exit with 0."""
    return kind is None or issubclass(kind, SystemExit | GeneratorExit)
