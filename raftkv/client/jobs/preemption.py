"""Preemption notices for training loops: `stop_at` is called after each step, and returns True on all ranks after the same step.

    open     no notice: `stop_at` returns False at once, and the next step counts as begun
    frozen   after a notice no further step begins, and `stop_at` waits. The client's event loop sends the current step, even
             while the training loop waits in a collective for a rank that is a step ahead
    agreed   the highest step that any rank had begun is the last: `stop_at` returns True after it
    left     the training loop has ended by itself. It has already answered any later notice, so that no rank waits for it.
             Another loop in the same round takes that answer back first

A step that has begun must be finished, because other ranks may be in the middle of it. No later step begins. So all ranks stop
after the same step, and none waits for a rank that has stopped.

With a `vote` the workers need no cluster for this. After each step a collective tells all of them whether one has a notice, and that
step is the last. Their answers then follow through the outbox, and the block does not end before the cluster has all of them:
without them it would take the exit of the workers for the success of the job.

Once the round has ended there is nothing to agree on, and a signal has its usual effect: that is how an agent restarts its workers.
"""

import asyncio
import math
import signal
import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from types import TracebackType
from typing import Self

from google.protobuf.message import Message

from raftkv.client.jobs.calls import JobClient, JobStatusWatch, call_change, change
from raftkv.client.jobs.outbox import WAIT_S, Outbox, ends_in_order, outbox_of
from raftkv.client.jobs.relay_link import watch_for
from raftkv.client.jobs.signals import SignalCatcher
from raftkv.client.transport.dispatcher import CallDispatcher
from raftkv.errors import DeadlineExceededError, JobNotFoundError, RaftKVError, RoundOverError
from raftkv.pb import rendezvous as pb

SHUTDOWN_TIMEOUT = "RAFTKV_SHUTDOWN_TIMEOUT"
"""The variable in which an agent tells its workers how many seconds they have after a notice."""
RETRY_INTERVAL_S = 1.0
LEAVE_TIMEOUT_S = 5.0
SIGNAL_GRACE_S = 0.25
"""After a signal and the end of its round, a loop has this long to leave the block with RoundOverError."""


class StopAgreement:
    """The state of one worker, without an event loop. Any thread may call its methods."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._begun: int | None = None
        """The current step of the training loop; None: not known yet."""
        self._frozen = False
        self.stop_step: int | None = None
        self.over = False
        self.interrupted = False
        """Whether `finished` has made the loop stop."""

    def finished(self, step: int) -> bool | None:
        """Whether to stop after a step; None: the decision is still pending."""
        with self._lock:
            if self.over:
                raise RoundOverError
            if self.stop_step is not None:
                self.interrupted = step >= self.stop_step
                return self.interrupted
            if not self._frozen:
                self._begun = step + 1
                return False
            if self._begun is None:
                self._begun = step
            return False if step < self._begun else None

    def freeze(self) -> int | None:
        """Lets no further step begin. Returns the current step; None: not known yet."""
        with self._lock:
            self._frozen = True
            return self._begun

    def agree(self, stop_step: int) -> None:
        """All workers have answered."""
        with self._lock:
            self.stop_step = stop_step

    def stop_after(self, step: int) -> None:
        """The workers have voted to stop after a finished step."""
        with self._lock:
            self.stop_step, self.interrupted = step, True

    @property
    def settled(self) -> bool:
        """Whether no more answers are needed."""
        return self.over or self.stop_step is not None

    def end(self) -> None:
        """The round has ended."""
        with self._lock:
            self.over = self.over or self.stop_step is None


class Preemption:
    """Receives preemption notices, and sends one if this process gets a signal; for `async with`."""

    def __init__(
        self,
        calls: JobClient,
        session: Callable[[], CallDispatcher],
        about: pb.AcknowledgePreemptionRequest,
        signals: Sequence[signal.Signals],
        vote: Callable[[bool], bool] | None = None,
    ) -> None:
        """`about`: identifies the worker."""
        self._calls = calls
        self._dispatcher = session
        self._about = about
        self._signals = SignalCatcher(signals, self.give)
        self._vote = vote
        self._outbox: Outbox
        self._noticed = False
        """Whether this process has given a notice. Any thread may set it."""
        self._announced = False
        self._returning: bool | None = None
        """Whether the answer of an earlier loop is being taken back; None before the first status."""
        self._agreement = StopAgreement()
        self._updated = asyncio.Event()
        self._status_watch: JobStatusWatch | None = None
        self._answering = False
        self._given = False
        self._closed = False
        self._active_dispatcher: CallDispatcher | None = None

    # --- start and end

    async def open(self) -> None:
        """Starts to receive notices."""
        self._active_dispatcher = self._dispatcher()
        self._outbox = outbox_of(self._active_dispatcher, self._about)
        self._outbox.blocks += 1
        status_watch = self._status_watch = watch_for(self._calls, self._active_dispatcher, self._about.job, self._about.node)
        status_watch.on_change = self._on_status
        status_watch.begin()

    async def leave(self) -> None:
        """The training loop has ended by itself: no further step begins, and no other rank waits for this one."""
        if self._inherited:
            return
        begun = self._agreement.freeze()
        if begun is None or self._agreement.interrupted or self._agreement.over:
            return
        self._answering = True
        answer = self._answer_of(begun - 1, leaving=True)
        with suppress(RaftKVError):
            if self._vote is None:
                await self._calls.call(change("AcknowledgePreemption"), answer, timeout=LEAVE_TIMEOUT_S)
            else:
                await self._outbox.send(lambda: self._acknowledge(answer), WAIT_S)

    async def end(self, kind: type[BaseException] | None) -> None:
        """The end of the block. Unless an error ends it, it waits until the cluster knows of a stop, and has the announcements."""
        try:
            if kind is None:
                await self.leave()
            if ends_in_order(kind) and self._active_dispatcher is not None and not self._inherited:
                await self._settle()
        finally:
            await self.close()

    async def _settle(self) -> None:
        stopped = self._agreement.interrupted
        if not stopped and not self._outbox.owed:
            return
        if not await self._outbox.finish() and stopped:  # if the cluster returned, an exit with 0 would be a success
            raise DeadlineExceededError("raftkv: the workers have stopped for a notice, but could not report that")
        if stopped and self._vote is not None:  # the agent of this node must not report before the other workers have answered
            await self._until(lambda status: status.preemption.agreed)

    async def close(self) -> None:
        """Stops receiving notices."""
        if self._inherited:
            return
        if self._active_dispatcher is not None and not self._closed:
            self._outbox.blocks -= 1
        self._closed = True
        self._updated.set()
        if self._status_watch is not None:
            self._status_watch.end()

    def catch_signals(self) -> None:
        """From now on the signals count as notices. Only the main thread may call this."""
        self._signals.catch()

    def release_signals(self) -> None:
        """Restores the previous signal handlers."""
        self._signals.release()

    async def __aenter__(self) -> Self:
        await self.open()
        self.catch_signals()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.release_signals()
        await self.end(kind)

    # --- for the training loop

    async def stop_at(self, step: int) -> bool:
        """Returns after each step whether it is the last one on all ranks. If so, save a checkpoint and end the loop.

        Waits only between a notice and the answers of all workers. With a `vote` it never waits for the cluster, and may be called
        again with the same step, for example between the batches of an evaluation.

        Raises:
            RoundOverError: The round has ended, so there will be no decision.
        """
        while True:
            self._updated.clear()
            answer = self.decided(step)
            if answer is not None:
                return answer
            self._answer()
            await self._updated.wait()

    def decided(self, step: int) -> bool | None:
        """As `stop_at`, but returns None instead of waiting. Any thread may call it."""
        if self._active_dispatcher is not None:
            self._active_dispatcher.check_process("the notice")
        answer = self._agreement.finished(step)
        if self._vote is None or answer or not self._vote(self.pending):
            return answer
        assert self._active_dispatcher is not None, "a notice is opened first"
        self._agreement.stop_after(step)
        self._active_dispatcher.loop.call_soon_threadsafe(self._outbox.put, lambda: self._report_vote(step))
        return True

    @property
    def pending(self) -> bool:
        """Whether this worker knows of a notice. Others may not know of it yet."""
        return self._noticed or self.notice is not None

    @property
    def notice(self) -> pb.Preemption | None:
        """Which node is to be preempted, and why; None: no notice was given."""
        standing = None if self._status_watch is None else self._status_watch.standing
        return standing.preemption if standing is not None and standing.HasField("preemption") else None

    def give(self, reason: str) -> None:
        """Gives notice that this node will be preempted. Returns at once; any thread and any signal handler may call it."""
        if self._active_dispatcher is None:
            raise RaftKVError("the notice is not open: use it in `async with`")
        self._active_dispatcher.check_process("the notice")
        self._noticed = True
        self._active_dispatcher.loop.call_soon_threadsafe(self._give, reason)

    # --- internals

    @property
    def _inherited(self) -> bool:
        return self._active_dispatcher is not None and self._active_dispatcher.inherited

    def _end(self) -> None:
        self._agreement.end()
        self._updated.set()
        if self._agreement.over and self._signals.caught:
            asyncio.get_running_loop().call_later(SIGNAL_GRACE_S, self._signals.pass_on)

    def _give(self, reason: str) -> None:
        if self._agreement.over:
            self._end()
        elif not self._given and self._active_dispatcher is not None:
            self._given = True
            request = pb.PreemptRequest(job=self._about.job, node=self._about.node, reason=reason, token=self._about.token)
            self._active_dispatcher.background.start(self._repeat_until_done("Preempt", request), "notice of preemption")

    def _on_status(self) -> None:
        standing = None if self._status_watch is None else self._status_watch.standing
        if standing is None or self._closed:
            return
        if self._returning is None and self._active_dispatcher is not None:
            self._returning = standing.answered and not self._answering
            if self._returning:
                self._active_dispatcher.background.start(self._take_back(), "return to a loop")
        if standing.token != self._about.token:
            self._end()
        elif self._returning:
            return
        elif standing.HasField("preemption"):
            if self._vote is None:
                self._follow(standing.preemption)
        elif not standing.stoppable and standing.rank == self._about.worker == 0:
            self._announce()
        self._updated.set()

    def _follow(self, notice: pb.Preemption) -> None:
        if notice.agreed:
            self._agreement.agree(notice.stop_step)
        else:
            self._answer()

    async def _report_vote(self, step: int) -> None:
        """Sends the step after which the workers have stopped. The notice comes from the worker that has had it."""
        await self._acknowledge(self._answer_of(0, returning=True))  # an earlier loop's answer may have arrived late
        await self._until(lambda status: status.HasField("preemption"))
        await self._acknowledge(self._answer_of(step))

    async def _acknowledge(self, answer: pb.AcknowledgePreemptionRequest) -> None:
        assert self._status_watch is not None, "a notice is opened first"
        self._status_watch.take(await call_change(self._calls, "AcknowledgePreemption", answer, math.inf))

    async def _until(self, condition: Callable[[pb.JobStatus], bool]) -> None:
        """Also returns when the round has ended."""
        assert self._status_watch is not None, "a notice is opened first"
        await self._status_watch.until(lambda status: status.token != self._about.token or condition(status))

    async def _take_back(self) -> None:
        await self._repeat_until_done("AcknowledgePreemption", self._answer_of(0, returning=True))
        self._returning = False
        self._on_status()

    def _announce(self) -> None:
        """Reports that this world answers notices. All workers have to, so the first one speaks for them."""
        if not self._announced and self._active_dispatcher is not None:
            self._announced, about = True, self._about
            request = pb.ReportRequest(job=about.job, node=about.node, token=about.token, kind=pb.ReportRequest.STOPPABLE)
            self._active_dispatcher.background.start(self._repeat_until_done("Report", request), "readiness for notices")

    def _answer(self) -> None:
        """Lets no further step begin, and sends the current one once it is known."""
        begun = self._agreement.freeze()
        if begun is None or self._answering or self._active_dispatcher is None:
            return
        self._answering = True
        self._active_dispatcher.background.start(
            self._repeat_until_done("AcknowledgePreemption", self._answer_of(begun)), "answer to a notice"
        )

    def _answer_of(self, step: int, *, leaving: bool = False, returning: bool = False) -> pb.AcknowledgePreemptionRequest:
        request = pb.AcknowledgePreemptionRequest()
        request.CopyFrom(self._about)
        request.step, request.leaving, request.returning = max(0, step), leaving, returning
        return request

    async def _repeat_until_done(self, name: str, request: Message) -> None:
        """Repeats the call until it succeeds or the round has ended."""
        while not self._closed:
            try:
                response = await self._calls.call(change(name), request)
            except RoundOverError, JobNotFoundError:
                self._end()
                return
            except RaftKVError:
                await asyncio.sleep(RETRY_INTERVAL_S)
            else:
                assert self._status_watch is not None, "a notice is opened first"
                self._status_watch.take(response)
                return
