"""What the integrations of frameworks share: a training that resumes, reports its steps, records its checkpoints, and stops.

    resume -> begin_loop -> (step_done -> evaluation, saved -> should_stop)* -> finish
                                                               `-> saved -> stop

Only the first `resume` of a process waits for the cluster. After it the workers agree through their process group, and manifests
record the checkpoints, so the trainings go on while raftkv is away.
"""

import os
import weakref
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any, NoReturn

from torch.optim import Optimizer

from raftkv._runtime.log_line import log_line
from raftkv.client import BlockingClient
from raftkv.client.jobs.attempts import AgentStart
from raftkv.errors import ConfigError, UnequalBatchesError
from raftkv.torch._loop.agreement import (
    any_worker,
    from_all_workers,
    from_first_worker,
    is_peer_failure,
    prepare_votes,
    world_rank,
)
from raftkv.torch._loop.growth import Growth
from raftkv.torch._loop.launches import differences, initial_hyperparameters, this_launch
from raftkv.torch._loop.named_checkpoint import Named, outranks_scattered
from raftkv.torch._loop.program import EXIT_WAIT_S, absolute, log, this_program
from raftkv.torch._loop.records import await_files, find_checkpoint, job_to_continue, record_checkpoint
from raftkv.torch._loop.relaunch import Relaunch, Request, refuse
from raftkv.torch._loop.saves import Saves
from raftkv.torch._loop.shared_folder import REMEDY, Parts
from raftkv.torch._loop.sizes import SizeReports, whole_batch_sizes
from raftkv.torch._loop.stops import PlannedStop, PlannedStops
from raftkv.training import manifest, storage, success
from raftkv.training.manifest import HAS_MANIFEST, Launch, Manifest, Progress
from raftkv.training.resume import LATEST, Choice, Record, Training, without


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


class TrainingRun:
    """One training of a worker, for frameworks that call hooks. Steps are counted from 1. All workers make the same calls."""

    def __init__(
        self, client: BlockingClient, blocks: ExitStack, name: str | None = None, resume_from: str | None = None
    ) -> None:
        """For `training_run`."""
        self.client = client
        self._program = this_program()
        self._job = self._program.job
        self.name, self._resume_from = name, job_to_continue(resume_from)
        self.first_job_step = self._program.steps
        self.growth = Growth(self._program, None)
        self.sizes = SizeReports(self._program)
        self.on_end: Callable[[BaseException | None], None] = lambda _: None
        """Gets the exception that has ended the training, after the heartbeats and the notices have ended."""
        blocks.push(lambda _kind, error, _trace: self._end(error))
        self.steps = blocks.enter_context(self._job.steps())
        self._section = blocks.enter_context(ExitStack())
        self.stops = blocks.enter_context(PlannedStops(self._program, lambda: self.step))
        self.saves = Saves(self._program)
        self.step = 0
        """The last finished step."""
        self.plain: Manifest | None = None
        """As in `Choice`."""
        self._unbegun: Choice | None = None
        """The choice, until the launch may change the folder."""
        self._compared: Manifest | None = None
        """As in `Choice`, until the hyperparameters are known."""
        self._hyperparameters: dict[str, str] | None = None
        self.has_trained = False
        """Whether this process has trained a step of this training, also in an earlier call."""
        self.trained: list[weakref.ref[Any]] = []
        """With `limit`, as `resume` got them. They show whether the program's next call continues this training."""
        self.limit = 0.0
        self.finished = False
        self.launch: Launch | None = None
        self.final_stops = False
        """The argument of `attach`."""
        self.is_shared = True
        """As in `Training`."""
        self._final_step = 0
        """With that: the step after which an earlier world has stopped the training; 0: none has."""
        self._whole_batch_sizes: list[int] = []
        """The numbers of workers that `keep_batch_size` allows; empty: any."""

    @property
    def training(self) -> Training:
        """Known after `resume`."""
        return self.saves.training

    def _end(self, error: BaseException | None) -> None:
        on_end, self.on_end = self.on_end, lambda _: None  # the program keeps its last run, which must not keep the model
        if world_rank() == 0 and self.training.folder:
            success.add_folder(self.training.folder)
        self.growth.end(error)
        on_end(error)

    def resume(
        self,
        folder: str | os.PathLike[str],
        *,
        trained: Sequence[object],
        limit: float = 0,
        patterns: Sequence[str],
        save_folders: Sequence[str] | None = None,
        named: Named = Named(),  # noqa: B008 (immutable)
        is_of_other_trial: Callable[[Manifest], bool] = lambda _: False,
    ) -> Manifest | None:
        """Returns the job's checkpoint to load. Without one, `plain` or the named checkpoint counts.

        Raises ConfigError if this launch must not continue what it finds; `note_launch` may too.

        Args:
            folder: Of the training.
            trained: The objects that hold its state.
            limit: Its number of steps or epochs. A later call with a higher one continues this training.
            patterns: As for `find_checkpoint`.
            save_folders: As in `Request`; None: only `folder`.
            named: The checkpoint that the program names. That of the first worker counts.
            is_of_other_trial: Whether a search has drawn other values since that checkpoint, so that the training begins anew.
        """
        prepare_votes()
        self.trained, self.limit = [weakref.ref(each) for each in trained], limit
        folder, begun = absolute(folder), self._program.trainings
        last, self._program.last = self._program.last, self
        if world_rank() == 0:
            self._program.add_fence(folder)
        if last is None:
            self._program.identify()
        is_named = bool(named.path or named.means_last)
        if last is not None and self._continues(last, folder):
            choice = self._take_over(last)
        else:
            if last is not None and not last.finished:  # after a `break` or an error; a restart must not take it for this one
                last.finish()
            if last is not None:
                last.saves.keep_stop()
            name, others = self.name or str(begun[folder] + 1), [absolute(each) for each in save_folders or ()]
            has_consent = self._resume_from == LATEST
            self.saves.training = Training(
                self.training.job, folder, name, begun.total(), others, self.final_stops, self.is_shared, is_named, has_consent
            )
            begun[folder] += 1
            self._lift_limit()
            used, saved_in = self._program.save_folders, [folder] if save_folders is None else others
            request = Request(named, self._resume_from, saved_in, patterns, is_first=used.isdisjoint(saved_in))
            used.update(saved_in)
            choice, self.saves.shares_folder = self._choose(request, is_of_other_trial)
        self.saves.take(choice)
        self.plain, self._unbegun, self._compared = choice.plain, choice, choice.compared
        self._admit()
        if choice.usable or choice.plain or is_named:
            self.section(self.steps.restoring())
        saved = choice.usable[0] if choice.usable else None
        if self.final_stops and saved is not None and saved.job == self.training.job:
            self._final_step = saved.ended_step
        self.growth = Growth(self._program, saved)
        if self.has_trained:
            self.growth.succeed()
        self.sizes.set_trained(self.growth.trained_sizes)
        return saved

    def _choose(self, request: Request, is_of_other_trial: Callable[[Manifest], bool]) -> tuple[Choice, bool]:
        self.launch = launch = replace(this_launch(request.named.path), hyperparameters=self._hyperparameters or {})
        agents = from_all_workers(AgentStart.of_this_worker(), lambda everyone: [*set(everyone)])

        def choose() -> Choice:
            relaunch = Relaunch(self.training, request, launch, agents, self._record_of)
            choice = relaunch.choose()
            if choice.usable and is_of_other_trial(saved := choice.usable[0]):
                return replace(
                    relaunch.leave_behind(), messages=[f"this trial has other values than {saved.location}, so it trains anew"]
                )
            choice.is_restart = relaunch.is_restart
            return choice

        choice, shared = find_checkpoint(self.training, choose, patterns=request.patterns)
        if outranks_scattered(request.named.path, choice):
            choice.usable, choice.compared = [], None
        return choice, shared

    def note_launch(self, optimizers: Sequence[Optimizer]) -> None:
        """Comes before the optimizers are loaded, and before or after `resume`. Only the first call counts. A collective call."""
        if self._hyperparameters is None:
            self._hyperparameters = initial_hyperparameters(optimizers)
            if self.launch is not None and not self.launch.hyperparameters:
                self.launch = replace(self.launch, hyperparameters=self._hyperparameters)
            self._admit()

    def _admit(self) -> None:
        if (saved := self._compared) is not None:
            if self._hyperparameters is None:
                return
            self._compared = None
            from_first_worker(lambda: self._compare(saved))
        self.begin_saves()

    def _compare(self, saved: Manifest) -> None:
        if self.launch and saved.launch and (found := differences(self.launch, saved.launch)):
            refuse(saved, found, self.training.folder)

    @property
    def is_admitted(self) -> bool:
        """After `resume`: whether the launch has begun to change the folder. Otherwise it waits for `note_launch`."""
        return self._unbegun is None

    @property
    def has_incomplete_saves(self) -> bool:
        """Whether `begin_saves` has yet to deal with any."""
        return self._unbegun is not None and bool(self._unbegun.refused or self._unbegun.skipped)

    def begin_saves(self) -> None:
        """Claims the folder, and cleans it up. Idempotent. A collective call."""
        choice, self._unbegun = self._unbegun, None
        if choice is None:
            return
        self.saves.begin(choice)
        if choice.usable or not (choice.plain or self.training.names_checkpoint):
            log_choice(choice, self.training.job)
        if choice.is_restart and choice.usable:
            self._renew_world(choice.usable[0])

    def _renew_world(self, saved: Manifest) -> None:
        """The agents of this world may restart its workers before their first save, when all earlier agents have left."""
        now, before = self.launch, saved.launch
        if now and before and (differences(now, before) or not saved.is_in(self.training.folder)):
            with suppress(OSError):
                self.saves.amend(launch=replace(before, world=now.world))

    def _continues(self, last: TrainingRun, folder: str) -> bool:
        """Whether the program calls its last training again: after an error or a `break`, or with a higher limit."""
        if (folder, self.name) != (last.training.folder, last.name):
            return False
        same = bool(self.trained) and [id(each()) for each in self.trained] == [id(each()) for each in last.trained]
        return self.name is not None or (same and (not last.finished or self.limit > last.limit))

    def _take_over(self, last: TrainingRun) -> Choice:
        self.saves.training, self.saves.shares_folder = last.training, last.saves.shares_folder
        self.first_job_step, self.has_trained = last.first_job_step, last.has_trained
        self.launch = last.launch
        failed = from_first_worker(self.saves.unfinished)  # the last call has waited for its background

        def usable_and_skipped() -> tuple[list[Manifest], list[Manifest]]:
            existing = [each for each in without(last.saves.checkpoints, failed) if storage.exists(each.location)]
            lacking = [each for each in existing if each.scattered and each.lack(each.late_files)]
            return without(existing, lacking), last.saves.skipped + [each for each in lacking if not each.is_programs]

        usable, skipped = from_first_worker(usable_and_skipped)
        choice = Choice(
            usable,
            last.saves.serial,
            messages=["continuing the last training. To begin another, pass name="],
            refused=without(failed, skipped),
            skipped=skipped,
            origin=last.saves.origin,
        )
        await_files(choice, self.training, may_vote=False)  # the program may have deleted some itself
        self.saves.checkpoints = choice.usable
        if self.saves.checkpoints:
            self.saves.amend(ended="", ended_step=0, stopped_in=None)
        return choice

    def _record_of(self, job: str) -> Record:
        if job not in self._program.records:
            self._program.records[job] = self._program.read_record(job)
        return self._program.records[job]

    def section(self, section: AbstractContextManager[None] | None) -> None:
        """Ends the current section of `steps`, and begins this one."""
        self._section.close()
        if section is not None:
            self._section.enter_context(section)

    def begin_loop(self, step: int = 0) -> None:
        """The training goes on after this step. From now on signals are notices; before, there is nothing to save."""
        self.stops.close()
        self._advance(step)
        self.saves.delete_replaced()
        self.stops.open()

    def limit_sizes(self, worker_counts: Sequence[int], reason: str, entries: Sequence[str] = ()) -> None:
        """Keeps the job at these numbers of workers until the next training. All workers call it, also before they refuse a size."""
        if self._whole_batch_sizes:
            worker_counts = [each for each in worker_counts if each in self._whole_batch_sizes] or worker_counts
        working = [each for each in worker_counts if each not in self.growth.failed_sizes]
        self._program.limit_sizes(working or worker_counts, reason, entries)

    def keep_batch_size(self, global_batch: int, batch_size: int, replicas: int) -> None:
        """Limits the job to sizes at which each worker gets whole batches. Raises ConfigError if this world has another."""
        batches, rest = divmod(global_batch, batch_size)
        if rest:
            raise ConfigError(
                f"keep_batch_size=True needs a global batch that is a multiple of {batch_size}, not {global_batch}"
            )
        sizes = whole_batch_sizes(global_batch, batch_size, replicas)
        if sizes != self._whole_batch_sizes:
            self._whole_batch_sizes = sizes
            allowed = [each for each in sizes if each in self._program.sizes] or sizes
            self.limit_sizes(allowed, f"keep_batch_size=True, and a step has {batches} x {batch_size} samples")
        if batches % replicas:
            raise UnequalBatchesError(
                f"keep_batch_size=True: {replicas} workers cannot share {batches} x {batch_size} samples equally."
                f" If --nnodes admits it, the job goes on with {' or '.join(map(str, sizes))} workers"
            )

    def _lift_limit(self) -> None:
        if self._program.sizes:
            self._program.sizes = ()
            self._job.limit_sizes([])

    def step_done(self, step: int) -> None:
        """Reports a step."""
        self.sizes.set_trained(self.growth.trained_sizes)  # only the second step shows that all have finished the first
        self.has_trained = True
        self.growth.succeed()
        self._advance(step)
        self.steps.done(self._program.steps)

    @property
    def is_at_final_stop(self) -> bool:
        """Whether the steps between the last checkpoint and a final stop are trained again. Its cause may not repeat."""
        return 0 < self._final_step <= self.step

    def _advance(self, step: int) -> None:
        self.step, self._program.steps = step, self.first_job_step + step

    def check_saved(self) -> None:
        """Follows the save of a planned stop, which must not count as one if the workers have saved into different folders."""
        if not self.saves.checkpoints or self.saves.checkpoints[0].step != self.step or self.saves.checkpoints[0].scattered:
            raise ConfigError(f"stopped after step {self.step} without a usable checkpoint. {REMEDY}")

    def stop(self) -> NoReturn:
        """Ends the process, so that the code after the training does not take the model for finished."""
        self.sizes.set_trained(self.growth.trained_sizes)
        saved = self.saves.checkpoints[0]
        if saved.serial <= self.saves.serial_at_start:  # the cluster expects a checkpoint of this world
            data = HAS_MANIFEST + saved.training if saved.serial else ""
            self._job.announce(self._program.steps, saved.location, data, by_worker=True)
        if self._job.place.worker == 0:
            log_line(f"stopped after step {saved.step}, which is saved")
        self.stops.close()
        self._job.flush(EXIT_WAIT_S)
        raise PlannedStop(0)

    def go_back(self, step: int, reason: str) -> None:
        """Ends the world, so that the next one resumes after this step. The caller then raises. Any worker may call it alone."""
        log(f"WARNING: the job goes back to step {step}, because {reason}", on_any_worker=True)
        self.saves.reject_after(step)
        self._program.go_back(f"going back to step {step}")

    def note_stop_by_program(self) -> None:
        """The latest checkpoint is the last before such a stop, which holds only within this run."""
        self.saves.amend(stopped_in=self._program.world)

    def is_saved(self) -> bool:
        """Whether the last step has a checkpoint. A collective call."""
        if not self.saves.checkpoints or self.saves.checkpoints[0].step != self.step:
            return False
        return not any_worker(self.saves.writes and not storage.exists(self.saves.checkpoints[0].location))[0]

    def saved(
        self, location: str | os.PathLike[str], progress: Progress, parts: Parts, *, has_other_files: bool = False
    ) -> None:
        """Records a checkpoint of the last step, once all workers have written their parts. A collective call.

        `has_other_files`: as in `Manifest`.
        """
        saved = replace(self.describe(location, progress), late_files=parts.names, scattered=parts.are_scattered)
        saved = replace(saved, has_other_files=saved.scattered and has_other_files)
        self.saves.add(record_checkpoint(saved, writes=self.saves.writes))

    def record_completed(self) -> None:
        """Records the resumed checkpoint if its world was killed just before that. A collective call."""
        saved = self.saves.checkpoints[0]
        if saved.rotation_due and not saved.announced and saved.job == self.training.job:
            self.saves.checkpoints[0] = record_checkpoint(saved, writes=self.saves.writes)

    def describe(self, location: str | os.PathLike[str], progress: Progress) -> Manifest:
        """The manifest of a new checkpoint of the last step."""
        self.saves.serial += 1
        self.saves.fallback_step = self.saves.fallback_step_for(self.step, progress)
        training = self.training
        return Manifest(
            absolute(location),
            self.step,
            training.job,
            training.folder,
            training.name,
            training.number,
            self.saves.serial,
            self._program.steps,
            progress=progress,
            ended_step=self._final_step,
            diverged=self.saves.has_diverged,
            fallback_step=self.saves.fallback_step,
            workers_may_stay=self.saves.workers_may_stay,
            trained_sizes=self.growth.trained_sizes,
            failed_sizes=self.growth.failed_sizes,
            launch=self.launch,
            follows_save=self.saves.has_finished_save,
            origin=self.saves.origin,
        )

    def finish(self, *, early: bool = False, is_final: bool = False, loads_best: bool = False) -> None:
        """The training has ended by itself.

        Args:
            early: Before its limit, where a restart must not take it further.
            is_final: Nor must a later run, because its data has ended or the framework's own callback has stopped it.
            loads_best: Its result is its best checkpoint, so a restart needs none of the last step.
        """
        self.finished = True
        self.growth.succeed()
        if self.has_trained:  # one that had finished before shows nothing about this size
            self.sizes.set_trained(self.growth.trained_sizes)
        if self.saves.has_ended_early:  # the steps of later trainings follow those that were trained
            self._advance(max(self.step, self.saves.checkpoints[0].ended_step))
            return
        if self.saves.writes:  # the Trainer may have kept its best checkpoint only
            self.saves.checkpoints = [each for each in self.saves.checkpoints if storage.exists(each.location)]
        if not self.saves.checkpoints:
            return
        if self.has_trained:  # the one that remains may be of an earlier launch
            self.saves.amend(launch=self.launch)
        stopped_in = self._program.world if early and not is_final else None
        if early and (loads_best or self.saves.checkpoints[0].step == self.step):
            self.saves.amend(ended="early", ended_step=self.step, stopped_in=stopped_in)
        else:
            self.saves.amend(ended="finished", ended_step=self.step if early else 0, stopped_in=stopped_in)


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
        run = TrainingRun(this_program().client, blocks, name, resume_from)
        try:
            yield run
        except Exception as error:
            if run.stops.is_postponed and is_peer_failure(error):  # the preempted node had less time, but the step is saved
                run.stop()
            raise
