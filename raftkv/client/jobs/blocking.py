"""The blocking versions of the classes for training jobs. The calls of a training loop after each step use no other thread."""

import threading
from collections.abc import Callable
from types import TracebackType
from typing import Self

from raftkv.client.blocking_methods import BlockingBlock, BlockingTwin, blocking, blocking_iterator, closing, direct, wrapping
from raftkv.client.jobs.config import JobConfig
from raftkv.client.jobs.handover import Handover
from raftkv.client.jobs.participant import Participant, Round
from raftkv.client.jobs.preemption import Preemption
from raftkv.client.jobs.rendezvous import Rendezvous
from raftkv.client.jobs.steps import Steps
from raftkv.client.jobs.worker import Place, Worker
from raftkv.client.loop_thread import ThreadedCallback
from raftkv.pb import rendezvous as pb


class BlockingJobConfig(BlockingTwin[JobConfig]):
    """As `JobConfig`."""

    def __init__(self, config: JobConfig) -> None:
        super().__init__(config)

    @property
    def prefix(self) -> str:
        """The prefix of the keys."""
        return self._inner.prefix

    get = blocking(JobConfig.get)
    all = blocking(JobConfig.all)
    set = blocking(JobConfig.set)
    delete = blocking(JobConfig.delete)
    watch = wrapping(JobConfig.watch, blocking_iterator)


class BlockingSteps(BlockingTwin[Steps]):
    """As `Steps`, for `with`."""

    def __init__(self, steps: Steps) -> None:
        super().__init__(steps)

    def __enter__(self) -> Self:
        self._run(self._inner.open())
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        self._run(self._inner.end(kind))

    done = direct(Steps.done)
    paused = direct(Steps.paused)
    restoring = direct(Steps.restoring)
    saving = direct(Steps.saving)
    report = blocking(Steps.report)

    @property
    def scores(self) -> pb.HeartbeatResponse:
        """The leader's last answer: the speed of this worker relative to the others and to its own past."""
        return self._inner.scores

    @property
    def over(self) -> bool:
        """Whether the round has ended; then no more heartbeats are sent."""
        return self._inner.over


class BlockingPreemption(BlockingTwin[Preemption]):
    """As `Preemption`, for `with`. Signals are handled only if the main thread enters the block."""

    def __init__(self, preemption: Preemption) -> None:
        super().__init__(preemption)

    def __enter__(self) -> Self:
        self._run(self._inner.open())
        if threading.current_thread() is threading.main_thread():
            self._inner.catch_signals()
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        self._inner.release_signals()
        self._run(self._inner.end(kind))

    def stop_at(self, step: int) -> bool:
        """Returns after each step whether it is the last one for all ranks; see `Preemption.stop_at`."""
        answer = self._inner.decided(step)
        return self._run(self._inner.stop_at(step)) if answer is None else answer

    @property
    def notice(self) -> pb.Preemption | None:
        """Which node is to be preempted, and why; None: no notice was given."""
        return self._inner.notice

    @property
    def pending(self) -> bool:
        """Whether this worker knows of a notice. Others may not know of it yet."""
        return self._inner.pending

    give = direct(Preemption.give)


class BlockingHandover(BlockingBlock[Handover]):
    """As `Handover`, for `with`. Any number of threads may call it at the same time."""

    def __init__(self, handover: Handover) -> None:
        super().__init__(handover)

    open = blocking(Handover.open)
    close = closing(Handover.close)
    collective_failed = blocking(Handover.collective_failed)
    round_over = blocking(Handover.round_over)
    offer = blocking(Handover.offer)
    decline = blocking(Handover.decline)
    granted = blocking(Handover.granted)
    saved = blocking(Handover.saved)
    furthest = blocking(Handover.furthest)

    @property
    def over(self) -> bool:
        """Whether the round is known to have ended."""
        return self._inner.over

    @property
    def supported(self) -> bool:
        """Always true: every cluster that a node can join supports handovers."""
        return self._inner.supported


class BlockingWorker(BlockingTwin[Worker]):
    """As `Worker`."""

    def __init__(self, worker: Worker) -> None:
        super().__init__(worker)
        self.config = BlockingJobConfig(worker.config)
        """The job's configuration."""

    @property
    def place(self) -> Place:
        """The job, node and round of this worker."""
        return self._inner.place

    steps = wrapping(Worker.steps, BlockingSteps)
    preemption = wrapping(Worker.preemption, BlockingPreemption)
    handover = wrapping(Worker.handover, BlockingHandover)
    progress = blocking(Worker.progress)
    barrier = blocking(Worker.barrier)
    announce = blocking(Worker.announce)
    latest = blocking(Worker.latest)
    discard = blocking(Worker.discard)
    flush = blocking(Worker.flush)
    limit_sizes = blocking(Worker.limit_sizes)


class BlockingParticipant(BlockingBlock[Participant]):
    """As `Participant`, for `with`. Any number of threads may call it at the same time."""

    def __init__(self, participant: Participant) -> None:
        super().__init__(participant)

    open = blocking(Participant.open)
    close = closing(Participant.close)

    @property
    def node(self) -> str:
        """The name of the node."""
        return self._inner.node

    @property
    def round(self) -> Round | None:
        """The last round that this node was part of."""
        return self._inner.round

    @property
    def status(self) -> pb.JobStatus | None:
        """The last known status of the job, as it concerns this node."""
        return self._inner.status

    @property
    def standing(self) -> pb.JobStatus | None:
        """The earlier name of `status`."""
        return self.status

    next_round = blocking(Participant.next_round)
    round_over = blocking(Participant.round_over)
    progress = blocking(Participant.progress)
    succeed = blocking(Participant.succeed)
    fail = blocking(Participant.fail)
    preempt = blocking(Participant.preempt)
    acknowledge_preemption = blocking(Participant.acknowledge_preemption)
    barrier = blocking(Participant.barrier)
    announce = blocking(Participant.announce)
    worker = wrapping(Participant.worker, BlockingWorker)
    leave = blocking(Participant.leave)
    until = blocking(Participant.until)

    def observe(self, observer: Callable[[pb.JobStatus], None]) -> Callable[[], None]:
        """As `Participant.observe`, but calls `observer` on a thread of its own: it may block and call the client."""
        return self._inner.observe(ThreadedCallback(observer))


class BlockingRendezvous(BlockingTwin[Rendezvous]):
    """As `Rendezvous`."""

    def __init__(self, rendezvous: Rendezvous) -> None:
        super().__init__(rendezvous)
        self.config = BlockingJobConfig(rendezvous.config)
        """The job's configuration."""

    @property
    def job(self) -> str:
        """The name of the job."""
        return self._inner.job

    status = blocking(Rendezvous.status)
    look = blocking(Rendezvous.look)
    history = blocking(Rendezvous.history)
    watch = wrapping(Rendezvous.watch, blocking_iterator)
    world = blocking(Rendezvous.world)
    close = blocking(Rendezvous.close)
    reopen = blocking(Rendezvous.reopen)
    remove = blocking(Rendezvous.remove)
    exclude = blocking(Rendezvous.exclude)
    readmit = blocking(Rendezvous.readmit)
    preempt = blocking(Rendezvous.preempt)
    barrier = blocking(Rendezvous.barrier)
    cancel_barrier = blocking(Rendezvous.cancel_barrier)
    barriers = blocking(Rendezvous.barriers)
    steps = blocking(Rendezvous.steps)
    watch_steps = wrapping(Rendezvous.watch_steps, blocking_iterator)
    checkpoints = blocking(Rendezvous.checkpoints)
    latest = blocking(Rendezvous.latest)
    discard = blocking(Rendezvous.discard)
    participant = wrapping(Rendezvous.participant, BlockingParticipant)
    check = blocking(Rendezvous.check)
    require_fit = blocking(Rendezvous.require_fit)
