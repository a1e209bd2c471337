"""What the integrations of frameworks share: a training that resumes, reports its steps, records its checkpoints, and stops.

    resume -> begin_loop -> (step_done -> evaluation, saved -> should_stop)* -> finish
                                                               `-> saved -> stop

Only the first `resume` of a process waits for the cluster. After it the workers agree through their process group, and manifests
record the checkpoints, so the trainings go on while raftkv is away.
"""

import atexit
import math
import os
import posixpath
import re
import sys
import weakref
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, NoReturn

import torch.distributed as dist

from raftkv.client import BlockingClient
from raftkv.client.jobs.blocking import BlockingPreemption
from raftkv.client.jobs.worker import JOB, TOKEN, Place, place_from
from raftkv.errors import ConfigError, RaftKVError, RoundOverError
from raftkv.torch._loop.agreement import any_worker, from_first_worker, prepare_votes
from raftkv.torch._loop.records import find_checkpoint, read_record, record_checkpoint
from raftkv.torch._loop.sampler import world_rank, world_size
from raftkv.training import manifest
from raftkv.training.batches import Batching
from raftkv.training.fence import Fence
from raftkv.training.manifest import ACCEPTED, HAS_MANIFEST, OFFERED, Manifest, Progress
from raftkv.training.resume import Choice, Record, Training

EXIT_WAIT_S = 30.0
"""For announcements that are outstanding when the process ends. Their checkpoints are found without them."""


def in_job() -> bool:
    """Whether an agent of raftkv has started this process."""
    return JOB in os.environ and TOKEN in os.environ


def connect() -> BlockingClient:
    """A client of the job's cluster. Its calls wait for the cluster, because an error would end the training."""
    return BlockingClient(timeout=math.inf)


def absolute(location: str | os.PathLike[str]) -> str:
    """A path that does not depend on the working directory; URLs stay as they are."""
    text = os.fspath(location)
    return text.rstrip("/") if manifest.is_url(text) else os.path.abspath(text)  # noqa: PTH100  # also removes ".."


def log(text: str) -> None:
    """Writes a line, on the first worker only."""
    if world_rank() == 0:
        sys.stderr.write(f"raftkv: {text}\n")


def is_older(found: str, oldest: str) -> bool:
    """Compares the first two numbers of versions."""
    return [*map(int, re.findall(r"\d+", found)[:2])] < [*map(int, oldest.split("."))]


def unattached(method: Any) -> Any:
    """A framework's method without the wrapper of an earlier `attach`, which would run each training inside another."""
    return method.__wrapped__ if getattr(method, "raftkv_wraps", None) is getattr(method, "__wrapped__", method) else method


@contextmanager
def replaced(owner: Any, **values: Any) -> Iterator[None]:
    """Replaces attributes of one object for a block, where a framework has no hook."""
    before = {name: vars(owner)[name] for name in values if name in vars(owner)}
    vars(owner).update(values)
    try:
        yield
    finally:
        for name in values:
            vars(owner).pop(name, None)
        vars(owner).update(before)


def in_replicas(resumed: Progress | None, replicas: int) -> Progress | None:
    """A checkpoint without a manifest counts all its workers. With tensor parallelism only `replicas` of this world's have batches."""
    if resumed is None or resumed.batching is not None or not resumed.workers:
        return resumed
    return replace(resumed, workers=max(1, resumed.workers * replicas // world_size()))


def first_batching(current: Batching, resumed: Progress | None, global_batch: int | None) -> Batching:
    """The batching that defines a training's steps. Raises ConfigError if `global_batch` contradicts the checkpoint."""
    if global_batch is not None and global_batch < 1:
        raise ConfigError(f"global_batch={global_batch}: write at least 1")
    if resumed is None:
        return current if global_batch is None else Batching(1, global_batch, 1)
    first = resumed.batching or current._replace(workers=resumed.workers or current.workers)
    if global_batch not in {None, first.global_batch}:
        raise ConfigError(
            f"cannot resume with global_batch={global_batch}: the checkpoint counts steps of {first.global_batch} samples."
            " Use that value, or load only the weights into a new training"
        )
    return first


@dataclass(slots=True)
class Program:
    """What the trainings of one process share."""

    place: Place
    client: BlockingClient
    """It outlives a training, because announcements may follow later."""
    trainings: Counter[str] = field(default_factory=Counter)
    """How many have begun, by folder."""
    steps: int = 0
    """Of those that have ended. The cluster gets the sum, because the steps of a job must increase."""
    loads: int = 0
    """Calls of `checkpoint.load` without a folder."""
    records: dict[str, Record] = field(default_factory=dict)
    """By job, as of the first training."""
    last: "TrainingRun | None" = None
    """The training that has begun last."""
    fences: dict[str, Fence] = field(default_factory=dict)
    """By folder, on the first worker."""

    def close(self) -> None:
        """Sends what is outstanding, and disconnects."""
        with suppress(RaftKVError), self.client:
            self.client.job(self.place).flush(EXIT_WAIT_S)


_PROGRAM: list[Program] = []
"""At most one: that of the current round."""


def this_program() -> Program:
    """The state of this process."""
    if not _PROGRAM or _PROGRAM[0].place != place_from():
        _end_program()
        _PROGRAM.append(Program(place_from(), connect()))
        atexit.register(_end_program)  # after the client's own handler, so that it runs before it
    return _PROGRAM[0]


def _end_program() -> None:
    while _PROGRAM:
        _PROGRAM.pop().close()


os.register_at_fork(after_in_child=_PROGRAM.clear)


def log_choice(choice: Choice, job: str) -> None:
    """Says where a training begins."""
    for message in choice.messages:
        log(message)
    if choice.usable:
        saved = choice.usable[0]
        log(
            f"{'this training has finished before: loading' if saved.ended else 'resuming after'} step {saved.step} from {saved.location}"
        )
        if saved.job != job:
            log(f"continuing job {saved.job}: a limit on the number of checkpoints may delete its checkpoints too")


class PlannedStop(SystemExit):
    """Ends a worker with the status 0, after the checkpoint of a planned stop."""


class TrainingRun:
    """One training of a worker, for frameworks that call hooks. Steps are counted from 1. All workers make the same calls."""

    def __init__(
        self, client: BlockingClient, blocks: ExitStack, name: str | None = None, resume_from: str | None = None
    ) -> None:
        """For `training_run`."""
        self.client = client
        self._job = client.job()
        self._program = this_program()
        self.name, self._resume_from = name, resume_from
        self.first_job_step = self._program.steps
        self.on_end: Callable[[BaseException | None], None] = lambda _: None
        """Gets the exception that has ended the training, after the heartbeats and the notices have ended."""
        blocks.push(lambda _kind, error, _trace: self._end(error))
        self.steps = blocks.enter_context(self._job.steps())
        self._section = blocks.enter_context(ExitStack())
        self._loop = blocks.enter_context(ExitStack())
        self._notice: BlockingPreemption | None = None
        self.serial = self._serial_at_start = 0
        self._evaluating = self._any_evaluating = False
        self.has_replaced_weights: Callable[[], bool] = lambda: False
        """Whether the model has other weights than those to train on, such as their averages."""
        self._stop_is_deferred = False
        self.training = Training(self._job.place.job, "", "", 0)
        self.writes = world_rank() == 0
        """Whether this worker writes manifests."""
        self.step = 0
        """The last finished step."""
        self.checkpoints: list[Manifest] = []
        """Those that a restart could use, the latest first. The framework may have deleted some."""
        self.shares_folder = False
        """Whether the training starts from nothing beside the checkpoints of others."""
        self.trained: list[weakref.ref[Any]] = []
        """With `limit`, as `resume` got them. They show whether the program's next call continues this training."""
        self.limit = 0.0
        self.finished = False

    def _end(self, error: BaseException | None) -> None:
        on_end, self.on_end = self.on_end, lambda _: None  # the program keeps its last run, which must not keep the model
        on_end(error)

    def resume(
        self,
        folder: str | os.PathLike[str],
        *,
        trained: Sequence[object],
        limit: float = 0,
        patterns: Sequence[str],
        other_folders: Sequence[str] = (),
        named: bool = False,
    ) -> Manifest | None:
        """Returns the checkpoint to load.

        Args:
            folder: Of the training.
            trained: The objects that hold its state.
            limit: Its last step, or the like.
            patterns: As for `find_checkpoint`.
            other_folders: Where the program also saves checkpoints.
            named: Whether the program names a checkpoint, which counts if there is no other.
        """
        prepare_votes()
        self.trained, self.limit = [weakref.ref(each) for each in trained], limit
        folder, begun = absolute(folder), self._program.trainings
        last, self._program.last = self._program.last, self
        if world_rank() == 0 and folder not in self._program.fences:
            self._program.fences[folder] = Fence(folder, self.training.job, self._job.place.token)
        if last is not None and self._continues(last, folder):
            choice = self._take_over(last)
        else:
            if last is not None and not last.finished:  # after a `break` or an error; a restart must not take it for this one
                last.finish()
            name, others = self.name or str(begun[folder] + 1), [absolute(each) for each in other_folders]
            self.training = Training(self.training.job, folder, name, begun.total(), others)
            begun[folder] += 1
            choice, self.shares_folder = find_checkpoint(
                self.training, self._record_of, resume_from=self._resume_from, patterns=patterns
            )
        if (
            choice.usable or choice.refused
        ):  # otherwise the folder stays empty until the first save, which some programs check at their start
            self.claim_folder()
        if choice.usable or not named:
            log_choice(choice, self.training.job)
        self.serial = self._serial_at_start = choice.serial
        self.checkpoints = choice.usable
        if self.checkpoints and self.checkpoints[0].survivor == OFFERED:
            self.amend(survivor=ACCEPTED, announced=True)
        self.delete(choice.refused)
        if choice.usable or named:
            self.section(self.steps.restoring())
        return choice.usable[0] if choice.usable else None

    def _continues(self, last: "TrainingRun", folder: str) -> bool:
        """Whether the program calls its last training again: after an error or a `break`, or with a higher limit."""
        if (folder, self.name) != (last.training.folder, last.name):
            return False
        same = bool(self.trained) and [id(each()) for each in self.trained] == [id(each()) for each in last.trained]
        return self.name is not None or (same and (not last.finished or self.limit > last.limit))

    def _take_over(self, last: "TrainingRun") -> Choice:
        self.training, self.shares_folder, self.first_job_step = last.training, last.shares_folder, last.first_job_step
        self.checkpoints = from_first_worker(lambda: [each for each in last.checkpoints if manifest.exists(each.location)])
        if self.checkpoints:
            self.amend(ended="")
        return Choice(self.checkpoints, last.serial, messages=["continuing the last training. To begin another, pass name="])

    def _record_of(self, job: str) -> Record:
        if job not in self._program.records:
            self._program.records[job] = read_record(self.client, job)
        return self._program.records[job]

    def section(self, section: AbstractContextManager[None] | None) -> None:
        """Ends the current section of `steps`, and begins this one."""
        self._section.close()
        if section is not None:
            self._section.enter_context(section)

    def begin_loop(self, step: int = 0) -> None:
        """The training goes on after this step. From now on signals are notices; before, there is nothing to save."""
        self._loop.close()
        self._advance(step)
        self.delete_replaced()
        self._notice = self._loop.enter_context(self._job.preemption(vote=self._vote if self._can_vote else None))

    def end_loop(self) -> None:
        """Restores the signal handlers."""
        self._notice = None
        self._loop.close()

    def step_done(self, step: int) -> None:
        """Reports a step."""
        self._advance(step)
        self.steps.done(self._program.steps)

    def _advance(self, step: int) -> None:
        self.step, self._program.steps = step, self.first_job_step + step

    # --- planned stops

    def should_stop(self) -> bool:
        """Whether to save and `stop` instead of beginning another step."""
        return self._notice is not None and self.step > 0 and self._notice.stop_at(self._program.steps)

    def should_interrupt(self) -> bool:
        """As `should_stop`, for each batch of an evaluation. False while the weights are replaced."""
        self._evaluating = True
        try:
            return self._can_vote and self._stops_in_evaluation()
        finally:
            self._evaluating = False

    def should_interrupt_at_end(self) -> bool:
        """As `should_stop`, after an evaluation's batches. Takes part in the votes of workers that have more of them."""
        self._any_evaluating = self._can_vote
        while self._any_evaluating:
            self._any_evaluating = False
            if self._stops_in_evaluation():
                return True
        return False

    def _stops_in_evaluation(self) -> bool:
        if self._stop_is_deferred or not self.should_stop():
            return False
        self._stop_is_deferred = any_worker(self.has_replaced_weights())[0]
        if self._stop_is_deferred:
            log("the weights have changed since optimizer.step(), so the planned stop waits for the end of this evaluation")
        return not self._stop_is_deferred

    @property
    def _can_vote(self) -> bool:
        return dist.is_initialized() or world_size() == 1

    def _vote(self, mine: bool) -> bool:  # noqa: FBT001  # the signature of a vote
        stop, self._any_evaluating = any_worker(mine, self._evaluating)
        return stop

    def stop(self) -> NoReturn:
        """Ends the process, so that the code after the training does not take the model for finished."""
        saved = self.checkpoints[0]
        if saved.serial <= self._serial_at_start:  # the cluster expects a checkpoint of this world
            data = HAS_MANIFEST + saved.training if saved.serial else ""
            self._job.announce(self._program.steps, saved.location, data, by_worker=True)
        if self._job.place.worker == 0:
            sys.stderr.write(f"raftkv: stopped after step {saved.step}, which is saved\n")
        self.end_loop()
        self._job.flush(EXIT_WAIT_S)
        raise PlannedStop(0)

    # --- checkpoints

    def claim_folder(self) -> None:
        """Comes before each save. Raises RoundOverError if a later world trains in place of this one. A collective call."""
        fences = self._program.fences
        if any_worker(self._is_replaced())[0]:
            raise RoundOverError(
                f"a later world of job {self.training.job} uses {self.training.folder}, so this one saves no more"
            )
        if self.training.folder in fences:
            fences[self.training.folder].claim()

    def _is_replaced(self) -> bool:
        return any(fence.is_lost() for fence in self._program.fences.values())

    def is_saved(self) -> bool:
        """Whether the last step has a checkpoint. A collective call."""
        if not self.checkpoints or self.checkpoints[0].step != self.step:
            return False
        return not any_worker(self.writes and not manifest.exists(self.checkpoints[0].location))[0]

    def saved(self, location: str | os.PathLike[str], progress: Progress) -> None:
        """Records a checkpoint of the last step, once all workers have written their parts. A collective call."""
        self.add(record_checkpoint(self.client, self.describe(location, progress), writes=self.writes))

    def describe(self, location: str | os.PathLike[str], progress: Progress) -> Manifest:
        """The manifest of a new checkpoint of the last step."""
        self.serial += 1
        training = self.training
        return Manifest(
            absolute(location),
            self.step,
            training.job,
            training.folder,
            training.name,
            training.number,
            self.serial,
            self._program.steps,
            progress=progress,
        )

    def add(self, saved: Manifest) -> None:
        """Makes a recorded checkpoint the latest."""
        self.checkpoints = [saved, *(each for each in self.checkpoints if each.location != saved.location)]
        self.delete_replaced()

    def delete_replaced(self) -> None:
        """Deletes the checkpoints of survivors that a later one has replaced. Limits on the number of checkpoints do not count them."""
        self.delete([each for each in self.checkpoints[1:] if each.survivor and each.step <= self.checkpoints[0].step])

    def delete(self, old: Sequence[Manifest]) -> None:
        """Forgets checkpoints, and deletes those that this job has written, unless a later world uses the folder."""
        self.checkpoints = [each for each in self.checkpoints if each not in old]
        own = [each for each in old if self.writes and each.job == self.training.job and self._may_delete(each)]
        if not own or self._is_replaced():
            return
        for each in own:
            manifest.remove(each.location)
        recorded = {each.job_step for each in own if each.survivor != OFFERED and not each.unfinished}
        for step in sorted(recorded - {each.job_step for each in self.checkpoints}):
            self._job.discard(step, wait=0)

    def _may_delete(self, saved: Manifest) -> bool:
        inside = saved.location.startswith(f"{self.training.folder}/")
        return bool(saved.survivor) or (inside and not manifest.is_url(saved.location))

    def amend(self, **changes: Any) -> None:
        """Changes the manifest of the latest checkpoint, if this job has written it."""
        saved = self.checkpoints[0]
        self.checkpoints[0] = changed = replace(saved, **changes)
        if (
            self.writes
            and changed != saved
            and saved.serial
            and saved.job == self.training.job
            and manifest.exists(saved.location)
        ):
            changed.write()

    def accept_changes(self) -> None:
        """What the program has changed in the latest checkpoint until now is no damage. A collective call."""
        any_worker(False)  # waits until all have written
        if self.writes and self.checkpoints and manifest.exists(location := self.checkpoints[0].location):
            self.amend(files=manifest.summarize(location))

    def finish(self, *, early: bool = False) -> None:
        """The training has ended by itself; `early`: before its limit, where a restart must not take it further."""
        self.finished = True
        if self.writes:  # the Trainer may have kept its best checkpoint only
            self.checkpoints = [each for each in self.checkpoints if manifest.exists(each.location)]
        if self.checkpoints:
            self.amend(ended="early" if early and self.checkpoints[0].step == self.step else "finished")

    def own_subfolder(self) -> str:
        """A folder in which this training neither overwrites nor rotates the checkpoints of others."""
        name = re.sub(r"[^\w.-]", "_", f"job-{self.training.job}-{self.training.name}")
        return posixpath.join(self.training.folder, name)


def manifest_of(location: str | os.PathLike[str]) -> Manifest | None:
    """The manifest of a checkpoint that a program names."""
    try:
        return manifest.read(absolute(location))
    except ValueError as error:
        raise ConfigError(
            f"the manifest of {Path(location)} is damaged ({error}): delete it, or name another checkpoint"
        ) from None


@contextmanager
def training_run(name: str | None = None, resume_from: str | None = None) -> Iterator[TrainingRun]:
    """Connects this worker to its job."""
    with ExitStack() as blocks:
        yield TrainingRun(this_program().client, blocks, name, resume_from)
