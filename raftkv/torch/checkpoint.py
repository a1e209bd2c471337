"""torch.distributed.checkpoint with the job's registry of checkpoints. The guide is docs/training/loops.md.

    for step in raftkv.torch.checkpoint.steps(state, "/ckpt/run7", total=10_000, every=500):
        train(step)

`state` is what `torch.distributed.checkpoint.save` takes. All workers make the same calls.
"""

import os
import sys
import weakref
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, Self, TypeVar

import torch
import torch.distributed.checkpoint as dcp
from torch.distributed.checkpoint.stateful import Stateful
from torch.nn import Module
from torch.optim import Optimizer
from torch.utils.data import DataLoader

from raftkv.client.jobs.worker import place_from
from raftkv.errors import ConfigError
from raftkv.torch._adapters.accelerate_loops import check_schedulers
from raftkv.torch._loop.agreement import ALONE, any_worker, from_first_worker, world_rank, world_size
from raftkv.torch._loop.async_saves import AsyncSaves, copied, group_for_saves
from raftkv.torch._loop.digests import Digests
from raftkv.torch._loop.draws import Draws
from raftkv.torch._loop.generators import States, differ_from, get_states, set_states
from raftkv.torch._loop.patching import is_older
from raftkv.torch._loop.program import absolute, in_job, log, log_once, this_program
from raftkv.torch._loop.records import find_checkpoint, read_record, record_checkpoint
from raftkv.torch._loop.sampler import ElasticSampler, first_batching
from raftkv.torch._loop.state import (
    ModelAndOptimizer,
    State,
    as_checkpoint,
    for_saving,
    holders_of,
    keys_of,
    parts_of,
    state_dicts,
)
from raftkv.torch._loop.training import TrainingRun, log_choice, training_run
from raftkv.torch._loop.verified_state import VerifiedState, save_as_survivor, use_device_of
from raftkv.torch._survival.finished_step import TrainedWeights, WholeState, sharding_of
from raftkv.torch._survival.handover import KEPT
from raftkv.torch._survival.survivors import Survivor, end_survivors, write_timeout
from raftkv.training.batches import Batching, Position
from raftkv.training.manifest import Manifest, Progress
from raftkv.training.resume import Training, free_location, last_serial

__all__ = ["ElasticSampler", "Folder", "Loop", "Position", "State", "load", "save", "state_of", "steps"]

Folder = str | os.PathLike[str]
Batch = TypeVar("Batch")
_ModelAndOptimizer = ModelAndOptimizer
"""The name in checkpoints of 0.1."""
_PATTERNS = ("step-*-world-*/.metadata",)
_BY_HAND = -1
"""The place in the program of a training that uses `load` and `save`, which is unknown."""


def state_of(model: Module, optimizer: Optimizer, **others: Any) -> State:
    """The state of a training; `others`: a scheduler, a second optimizer, and the like.

    The model and the optimizer are saved under the names of the parameters, which are the same with and without DDP or FSDP.
    """
    return {"training": ModelAndOptimizer(model, optimizer), **others}


def save(state: State, folder: Folder, step: int, **options: Any) -> str:
    """Saves a checkpoint below `folder`, records it if this is a job, and returns its location. `options` go to torch's `save`."""
    location = _location(folder, step, "1", place_from().token if in_job() else 0)
    use_device_of(state)
    if not in_job():
        dcp.save(for_saving(state), checkpoint_id=location, **options)
        return location
    writes, program, folder = world_rank() == 0, this_program(), absolute(folder)
    saved = Manifest(location, step, program.place.job, folder, "1", _BY_HAND, 0, step, progress=Progress(workers=world_size()))
    if writes:  # in a collective save, the others write nothing without this worker
        saved = program.manifest_fence.admit(saved)
    verified = VerifiedState(state) if program.has_limited_sizes else VerifiedState(state, program.limit_sizes)
    dcp.save(verified.prepare_save(location, options), checkpoint_id=location, **options)
    if writes:
        saved = replace(saved, serial=last_serial(folder) + 1)
    together = not options.get("no_dist") and options.get("process_group") is None
    record_checkpoint(program.client, saved, writes=writes, together=together)
    return location


def load(
    state: State,
    *,
    folder: Folder | None = None,
    resume_from: str | None = None,
    generators: bool | None = None,
    **options: Any,
) -> int:
    """Loads the latest intact checkpoint into `state`, and returns its step; 0 without one.

    Args:
        state: As for `save`.
        folder: That of `save`. It selects one of several trainings, and finds checkpoints that the cluster has no record of.
            None: the training of the job's latest checkpoint.
        resume_from: As for `steps`.
        generators: Whether to restore the global random generators. Pass True, after the draws that each start must repeat, such as
            `random_split`. None: leaves them, with a warning.
        options: For torch's `load`.
    """
    if not in_job():
        return 0
    training = Training(place_from().job, "" if folder is None else absolute(folder), "1", 0)
    group = ALONE if options.get("no_dist") else options.get("process_group")
    use_device_of(state)
    program = this_program()
    program.loads += folder is None
    program.client.job().flush()
    choice, _ = find_checkpoint(
        training, partial(read_record, program.client), resume_from=resume_from, patterns=_PATTERNS, group=group
    )
    log_choice(choice, training.job)
    if world_rank() == 0 and (used := training.folder or next((each.folder for each in choice.usable), "")):
        program.manifest_fence.enter(used)
    if not choice.usable:
        if folder is None:
            log(
                f"job {training.job} starts from nothing: the cluster has no checkpoint of it. With folder=, load also looks there"
            )
        return 0
    if folder is None and program.loads > 1:
        log("WARNING: this is the job's latest checkpoint. If the program has begun another training, pass its folder= to load")
    saved, job = choice.usable[0], program.client.job()

    def limit_sizes(worker_counts: Sequence[int], _reason: str) -> None:
        if world_size() not in worker_counts:  # the error that follows has the reason
            job.limit_sizes(worker_counts)

    _warn_of_another_size(saved.progress, "choose them with an ElasticSampler")
    drawn = VerifiedState(state, limit_sizes).load(saved.location, saved.step, options)
    check_schedulers(state, saved.progress.workers, None, limit_sizes)
    if generators:
        set_states(drawn)
    elif generators is None and differ_from(drawn):  # the program may find its place by repeating the draws of its first start
        log_once(
            "WARNING: the global random generators are not restored, so a seeded training repeats its first draws."
            " Pass generators=True to checkpoint.load, or generators=False if that is intended"
        )
    return saved.step


def steps(  # keywords
    state: State,
    folder: Folder,
    *,
    total: int,
    every: int,
    keep: int | None = None,
    loader: DataLoader | None = None,
    name: str | None = None,
    resume_from: str | None = None,
    survivors_save: float = False,
    async_save: bool = False,
    generators: bool | None = None,
) -> "Loop":
    """Loads the latest checkpoint, and yields the rest of `range(total)`. Outside a job it is just that range.

    Args:
        state: Objects with `state_dict` and `load_state_dict`, or tensors that the training changes in place.
        folder: A folder that all nodes share.
        total: The number of steps.
        every: Saves after each multiple of this many steps, after the last step, and at a planned stop.
        keep: Deletes all but this many of the training's regular checkpoints from a folder that is no URL; None: keeps all.
        loader: A DataLoader whose `batch_sampler` is an `ElasticSampler`, for `Loop.batches`.
        name: Distinguishes trainings that share a folder; None: their order in the program does.
        resume_from: A job whose checkpoints count while this one has none; None: the variable RAFTKV_RESUME_FROM.
        survivors_save: After a failure, a surviving worker saves its last finished step. True, or the seconds that this may take.
        async_save: Copies the state to the CPU's memory, and writes it while the training goes on.
        generators: Whether each rank's global random generators continue where they were. None: they do with `loader`;
            without it, the draws of the first steps decide, and a warning reports a doubt.

    Raises:
        ConfigError: The load has not restored the state, the state does not fit this world, or DDP's replicas have diverged.
        SystemExit: With status 0, after the checkpoint of a planned stop.
    """
    if every < 1 or (keep is not None and keep < 1):
        raise ConfigError(f"every={every}, keep={keep}: write at least 1")
    if loader is not None and not isinstance(loader.batch_sampler, ElasticSampler):
        raise ConfigError("loader: write DataLoader(data, batch_sampler=ElasticSampler(data, global_batch=...))")
    if generators is None and loader is not None:
        generators = True
    training = _Training(state, _Saving(folder, keep, write_timeout(survivors_save), async_save, generators), loader)
    remaining = training.in_job(total, every, name, resume_from) if in_job() else training.alone(total)
    if KEPT:
        KEPT[0].loops.add(remaining)
    return Loop(training, remaining)


@dataclass(frozen=True, slots=True)
class _Saving:
    """The options of `steps` for checkpoints."""

    folder: Folder
    keep: int | None
    survivor_timeout_s: float | None
    is_async: bool
    restores_generators: bool | None


class _Training:
    """The generator of a `Loop` must not refer to that: a `break` then frees it at once, which ends the training."""

    def __init__(self, state: State, saving: _Saving, loader: DataLoader | None) -> None:
        self._state, self._saving, self._loader = state, saving, loader
        self._verified: VerifiedState
        self._draws = Draws()
        self._drawn = self._draws.states if saving.restores_generators is None else get_states
        self._async: AsyncSaves | None = None
        self._survivor: Survivor | None = None
        self._whole: WholeState | None = None
        """In place of that, if the survivors stay."""
        self.loop: Callable[[], Loop | None] = lambda: None
        self.closing: list[BaseException | None] = []
        """Has one item when `Loop` closes the generator: the exception of its block."""
        self.sampler: ElasticSampler | None = None if loader is None else loader.batch_sampler
        self.run: TrainingRun | None = None
        self.step = 0
        self.batches: list[tuple[Any, float]] = []

    def alone(self, total: int, first: int = 0) -> Generator[int, None, None]:
        reading = None if self.sampler is None else self.sampler.read(self._loader, first)
        for step in range(first, total):
            self.step, self.batches = step, [] if reading is None else next(reading)
            yield step

    def in_job(self, total: int, every: int, name: str | None, resume_from: str | None) -> Generator[int, None, None]:
        end_survivors()
        use_device_of(self._state)
        with training_run(name, resume_from) as run:
            saved_step = self._resume(run, total)
            self._async = AsyncSaves(run) if self._saving.is_async else None
            self._prepare_survivors(run)
            weights = TrainedWeights(parts_of(holders_of(self._state), Optimizer))
            self.run, run.stops.has_replaced_weights = run, weights.are_replaced
            try:
                if run.step // every > saved_step // every or saved_step < run.step == total:
                    self._save(run)  # a failure has prevented this save, and survivors have passed their state on
                for step in self.alone(total, first := run.step):
                    if self._saving.restores_generators is None:
                        self._draws.begin_step()
                    yield step
                    self._draws.end_step()
                    run.step_done(step + 1)
                    self._mark_whole(run)
                    if step == first:  # positions in the data often begin equal
                        self._survey()
                    self._collect(run, wait=False)
                    if run.step < total and run.stops.should_stop():
                        self.save_and_stop(run)
                    if run.step == total or run.step % every == 0:
                        self._save(run)
                self._collect(run, wait=True)
                run.finish()
                if KEPT:
                    KEPT[0].unwatch()
            except GeneratorExit as unknown:  # `break` ends the loop normally
                error, on_end = self.closing[0] if self.closing else unknown, run.on_end
                run.on_end = lambda _: on_end(error)
            finally:
                self.run = None
                weights.close()
                self._end_async(run)

    def _resume(self, run: TrainingRun, total: int) -> int:
        """Returns the step of the latest regular checkpoint. Survivors may be further."""
        saved = run.resume(self._saving.folder, trained=holders_of(self._state), limit=total, patterns=_PATTERNS)
        step, workers, drawn = self._load(run, saved)
        check_schedulers(self._state, workers, total, run.limit_sizes)
        if self._saving.restores_generators is None:
            self._draws.resume(drawn | get_states() if drawn and run.has_trained else drawn)
        elif self._saving.restores_generators and not run.has_trained:
            set_states(drawn)
        if self.sampler is not None and self.sampler.split.placeholders:
            log(self.sampler.split.describe())
        run.section(None)
        run.begin_loop(step)
        return next((each.step for each in run.saves.checkpoints if not each.survivor), 0)

    def _load(self, run: TrainingRun, saved: Manifest | None) -> tuple[int, int, States]:
        """Returns the step of the state, the size of the world that has trained it, and the states for the global generators."""
        self._verified = verified = VerifiedState(
            self._state, run.limit_sizes, has_sampler=self.sampler is not None, drawn=self._drawn
        )
        if (KEPT or self._saving.survivor_timeout_s is not None) and not sharding_of(holders_of(self._state)):
            verified.initial = KEPT[0].remembered(run, verified.describe) if KEPT else verified.describe()
            verified.ranks.note_seeds(verified.initial)
        if KEPT and (kept := KEPT[0].restore(run, self._state, saved)) is not None:
            self._check(Progress(kept.workers))
            verified.check_resume(Digests(kept.workers, {}))
            return kept.step, kept.workers, KEPT[0].generators
        if saved is None:
            return 0, 0, {}
        self._check(saved.progress)
        return saved.step, saved.progress.workers, verified.load(saved.location, saved.step, {})

    def _prepare_survivors(self, run: TrainingRun) -> None:
        if KEPT:
            self._whole = KEPT[0].watch(run, self._state, self._drawn)
            self._survey()
        elif self._saving.survivor_timeout_s is not None:
            self._start_survivor(run, self._saving.survivor_timeout_s)
            self._survey()

    def _survey(self) -> None:
        """A program's own `get_state_dict` would run a step of an optimizer that has no state. Survivors call it in any case."""
        keeper = self._whole or self._survivor
        self._verified.survey(with_new_optimizers=keeper is not None and not keeper.obstacle)
        self._drop_survivors_that_lack_values()

    def _drop_survivors_that_lack_values(self) -> None:
        if not (obstacle := self._verified.ranks.obstacle):
            return
        if self._survivor is not None:
            self._survivor.refuse(obstacle)
        elif self._whole is not None and not self._whole.obstacle:
            self._whole.close(obstacle)
            log(f"{obstacle}, so after a failure the workers load the last checkpoint")

    def _start_survivor(self, run: TrainingRun, timeout_s: float) -> None:
        state, get_drawn, rank, workers = self._state, self._drawn, world_rank(), world_size()

        def capture() -> tuple[State, Callable[[], States]]:
            drawn = get_drawn()
            return state_dicts(state), lambda: drawn  # a function is not copied again

        def write(captured: Any, location: str) -> None:
            values, drawn = captured
            save_as_survivor(as_checkpoint(state, values), {rank: drawn()}, workers, location)

        self._survivor = survivor = Survivor(run, capture, holders_of(state))
        survivor.close_loop = self._close_loop
        if not survivor.obstacle:
            keys = keys_of(state_dicts(state))
            if any_worker(keys != from_first_worker(lambda: keys))[0]:
                survivor.refuse("the keys of the state differ between the workers")
        survivor.start(timeout_s, run.training.folder, write)

    def _close_loop(self, error: BaseException) -> None:
        if (loop := self.loop()) is not None:
            loop.__exit__(None, error, None)

    def begin_evaluation(self, run: TrainingRun) -> None:
        self._draws.end_step()
        run.step_done(self.step + 1)
        if not run.stops.has_replaced_weights():
            self._mark_whole(run)

    def _mark_whole(self, run: TrainingRun) -> None:
        if self._whole is not None and self._whole.has_applied(run.step):
            self._whole.step_done(run.step)
        elif self._survivor is not None and self._survivor.has_applied(run.step):
            self._survivor.step_done(self.progress(run.step))

    def progress(self, step: int) -> Progress:
        if (sampler := self.sampler) is None:
            return Progress(world_size())
        batching, steps = Batching(1, sampler.split.global_batch, 1), sampler.steps_per_epoch
        return Progress(world_size(), batching, step // steps, step % steps, steps, sampler.fingerprint)

    def _check(self, resumed: Progress) -> None:
        if self.sampler is None:
            _warn_of_another_size(resumed, "pass a loader with an ElasticSampler to checkpoint.steps")
        elif resumed.batching is not None:
            first_batching(resumed.batching, resumed, self.sampler.split.global_batch)
            if resumed.order != self.sampler.fingerprint:
                raise ConfigError(f"cannot resume with {self.sampler.fingerprint}: the checkpoint has {resumed.order}")

    def save_and_stop(self, run: TrainingRun) -> None:
        self._save(run)
        self._collect(run, wait=True)
        run.stop()

    def _save(self, run: TrainingRun) -> None:
        self._collect(run, wait=True)
        with run.steps.saving():
            run.saves.claim_folder()
            location = _location(self._saving.folder, run.step, run.training.name, run.saves.world)
            progress = self.progress(run.step)
            if self._async is None:
                dcp.save(self._verified.prepare_save(location, {}), checkpoint_id=location)
                run.saved(location, progress)
                self._rotate(run)
            else:
                saved = run.describe(location, progress)
                if (
                    run.saves.writes
                ):  # not in the background, where a failure could leave files that the next world does not delete
                    saved.write_ahead(is_folder=True)
                self._async.add(saved, _write_async(self._verified.prepare_save(location, {}), location))
        self._drop_survivors_that_lack_values()
        self._mark_whole(run)  # a program's own `get_state_dict` runs a step of an optimizer that has no state

    def _collect(self, run: TrainingRun, *, wait: bool) -> None:
        if self._async is not None and self._async.collect(wait=wait):
            with run.steps.saving():
                self._rotate(run)

    def _rotate(self, run: TrainingRun) -> None:
        if self._saving.keep is not None:
            run.saves.delete([each for each in run.saves.checkpoints if not each.survivor][self._saving.keep :])

    def _end_async(self, run: TrainingRun) -> None:
        if self._async is not None and self._async.close(sys.exception()):
            self._rotate(run)


class Loop:
    """The iterator that `steps` returns. As a context manager, it also ends the training after a `break`."""

    def __init__(self, training: _Training, remaining: Generator[int, None, None]) -> None:
        """For `steps`."""
        self._training = training
        training.loop = weakref.ref(self)
        self._remaining = remaining

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> int:
        return next(self._remaining)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, _kind: object, error: BaseException | None, _trace: object) -> None:
        self._training.closing = [error]
        self._remaining.close()

    def close(self) -> None:
        """Ends the training without a checkpoint."""
        self.__exit__(None, sys.exception(), None)

    @property
    def batches(self) -> list[tuple[Any, float]]:
        """This worker's batches of the current step, each with the factor for its mean loss. Needs `loader`."""
        self._sampler()
        return self._training.batches

    @property
    def position(self) -> Position:
        """The epoch, and its samples that were trained before the current step. Needs `loader`."""
        return self._sampler().position(self._training.step)

    def paused(self) -> AbstractContextManager[None]:
        """For long work that is no step: only `hang_timeout` applies."""
        return nullcontext() if self._training.run is None else self._training.run.steps.paused()

    def saving(self) -> AbstractContextManager[None]:
        """For saving something yourself: `save_timeout` applies."""
        return nullcontext() if self._training.run is None else self._training.run.steps.saving()

    def restoring(self) -> AbstractContextManager[None]:
        """For loading something yourself: `restore_timeout` applies."""
        return nullcontext() if self._training.run is None else self._training.run.steps.restoring()

    def evaluating(self, batches: Iterable[Batch]) -> Iterator[Batch]:
        """Yields the batches of an evaluation in a pause that a notice interrupts. All workers call it, at the end of a step.

        If the program has changed the weights since `optimizer.step`, for example to their averages, a notice waits for the step's end.

        Raises:
            SystemExit: With status 0, after a checkpoint in which the current step counts as finished.
        """
        if (run := self._training.run) is None:
            yield from batches
            return
        self._training.begin_evaluation(run)
        with run.steps.paused():
            for batch in batches:
                if run.stops.should_interrupt():
                    self._training.save_and_stop(run)
                yield batch
            if run.stops.should_interrupt_at_end():
                self._training.save_and_stop(run)

    def _sampler(self) -> ElasticSampler:
        if self._training.sampler is None:
            raise ConfigError("pass loader= to checkpoint.steps")
        return self._training.sampler


def _warn_of_another_size(resumed: Progress, remedy: str) -> None:
    if resumed.workers not in {0, world_size()}:
        log(
            f"WARNING: the number of workers has changed from {resumed.workers} to {world_size()}. If the samples of a step"
            f" depend on it, some are now repeated or skipped: {remedy}"
        )


def _location(folder: Folder, step: int, training: str, world: int) -> str:
    """Each world has its own names, so one that repeats a step does not overwrite a complete checkpoint.

    Tokens begin anew on another cluster, and a folder may have several trainings, so a name can be taken.
    """
    location = f"{absolute(folder).rstrip('/')}/step-{step:08}-world-{world}"
    return free_location(location, place_from().job, training, marker=".metadata") if in_job() else location


def _write_async(state: State, location: str) -> Callable[[], object]:
    """Returns when the state is copied. The result waits until all workers have written their parts."""
    values = {key: each.state_dict() if isinstance(each, Stateful) else each for key, each in for_saving(state).items()}
    if is_older(torch.__version__, "2.13"):  # torch 2.6 copies only what it moves to the CPU
        values = copied(values, on_devices=False)
    written: Callable[[], object] = dcp.async_save(values, checkpoint_id=location, process_group=group_for_saves()).result
    return written
