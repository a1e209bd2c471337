"""torch.distributed.checkpoint with the job's registry of checkpoints. The guide is docs/training/custom-loop.md.

    for step in raftkv.torch.checkpoint.steps(state, "/ckpt/run7", total=10_000, every=500, generators=True):
        train(step)

`state` is what `torch.distributed.checkpoint.save` takes. All workers make the same calls.
"""

import os
import sys
import weakref
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import replace
from functools import partial
from typing import Any, Self

import torch.distributed.checkpoint as dcp
from torch.nn import Module
from torch.optim import Optimizer
from torch.utils.data import DataLoader

from raftkv.client.jobs.worker import place_from
from raftkv.errors import ConfigError
from raftkv.torch._adapters.accelerate_loops import check_schedulers
from raftkv.torch._adapters.custom_loop import PATTERNS, CustomLoop, Options, first_location, load_state, location_of
from raftkv.torch._loop.agreement import ALONE, world_rank, world_size
from raftkv.torch._loop.generators import set_states
from raftkv.torch._loop.moved_entries import MovedEntries
from raftkv.torch._loop.program import absolute, in_job, log_once, this_program
from raftkv.torch._loop.records import (
    choose_checkpoint,
    choose_latest,
    find_checkpoint,
    job_to_continue,
    record_checkpoint,
)
from raftkv.torch._loop.sampler import ELASTIC_SAMPLERS, ElasticSampler
from raftkv.torch._loop.shared_folder import reporting_free_space
from raftkv.torch._loop.state import (
    ModelAndOptimizer,
    State,
    for_saving,
)
from raftkv.torch._loop.training import log_choice
from raftkv.torch._loop.verified_state import VerifiedState, check_support, is_together, use_device_of
from raftkv.torch._survival.survivors import write_timeout
from raftkv.training import storage
from raftkv.training.batches import Position
from raftkv.training.manifest import Manifest, Progress
from raftkv.training.resume import LATEST, Choice, Record, Training, last_serial, manifests_in

__all__ = ["ElasticSampler", "Folder", "Loop", "Position", "State", "load", "save", "state_of", "steps"]

Folder = str | os.PathLike[str]
_ModelAndOptimizer = ModelAndOptimizer
"""The name in checkpoints of 0.1."""
_BY_HAND = -1
"""The place in the program of a training that uses `load` and `save`, which is unknown."""
_GENERATORS = (
    "Pass generators=True, so that a resume continues the global random generators where they were. If the program finds its place"
    " in the data by repeating a shuffle, first give that shuffle a generator of its own, such as random.Random(seed)"
)


def state_of(model: Module, optimizer: Optimizer, **others: Any) -> State:
    """The state of a training; `others`: a scheduler, a second optimizer, and the like.

    The model and the optimizer are saved under the names of the parameters, which are the same with and without DDP or FSDP.
    """
    return {"training": ModelAndOptimizer(model, optimizer), **others}


def save(state: State, folder: Folder, step: int, **options: Any) -> str:
    """Saves a checkpoint below `folder`, records it if this is a job, and returns its location. `options` go to torch's `save`."""
    location = location_of(folder, step, "1", place_from().token) if in_job() else first_location(folder, step, 0)
    use_device_of(state)
    if not in_job():
        dcp.save(for_saving(state), checkpoint_id=location, **options)
        return location
    writes, program, folder = world_rank() == 0, this_program(), absolute(folder)
    saved = Manifest(location, step, program.place.job, folder, "1", _BY_HAND, 0, step, progress=Progress(workers=world_size()))
    if writes:  # in a collective save, the others write nothing without this worker
        saved = program.manifest_fence.admit(saved)
    limit_sizes = (lambda *_: None) if program.sizes else program.limit_sizes
    moved = program.moved_entries.get(frozenset(state))
    verified = VerifiedState(state, limit_sizes, has_sampler=bool(ELASTIC_SAMPLERS), moved=moved)
    with reporting_free_space(location):
        dcp.save(verified.prepare_save(location, options), checkpoint_id=location, **options)
    if is_together(options) and options.get("storage_writer") is None:
        saved = verified.with_parts(saved)
    if writes:
        saved = replace(saved, serial=last_serial(folder) + 1, diverged=verified.has_diverged)
    together = not options.get("no_dist") and options.get("process_group") is None
    record_checkpoint(saved, writes=writes, together=together)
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
        folder: That of `save`. Required, because it selects one of the job's trainings.
        resume_from: As for `steps`.
        generators: Whether to restore the global random generators. Required. Pass True, after the draws that each start must
            repeat, such as `random_split`; or False if the program finds its place by repeating its draws.
        options: For torch's `load`.

    Raises:
        ConfigError: `folder` or `generators` is missing.
    """
    if folder is None:
        raise ConfigError(
            "checkpoint.load needs folder=, as given to checkpoint.save. Otherwise it could load another training"
        )
    if generators is None:
        raise ConfigError(f"checkpoint.load needs generators=. {_GENERATORS}")
    if not in_job():
        return 0
    is_shared = options.get("storage_reader") is None
    earlier = job_to_continue(resume_from)
    training = Training(place_from().job, absolute(folder), "1", 0)
    training = replace(training, is_shared=is_shared, has_consent=earlier == LATEST)
    group = ALONE if options.get("no_dist") else options.get("process_group")
    use_device_of(state)
    check_support(state)
    program = this_program()
    moved = MovedEntries(state)
    program.moved_entries[frozenset(state)] = moved
    program.keep_last_stop()
    program.client.job().flush()
    choose = partial(_choose, training, program.read_record, earlier)
    choice, _ = find_checkpoint(training, choose, patterns=PATTERNS, group=group)
    log_choice(choice, training.job)
    if world_rank() == 0:
        program.manifest_fence.enter(training.folder)
    if not choice.usable:
        return 0
    saved = choice.usable[0]

    def limit_sizes(worker_counts: Sequence[int], _reason: str, entries: Sequence[str] = ()) -> None:
        if world_size() not in worker_counts:  # the error that follows has the reason
            program.send_limit(worker_counts, entries)

    sampler = next(iter(ELASTIC_SAMPLERS.values()), None)
    saved = replace(saved, progress=Progress(saved.progress.workers))  # the program chooses its own place in the data
    verified = VerifiedState(state, limit_sizes, has_sampler=sampler is not None, moved=moved)
    drawn = load_state(verified, saved, sampler, options).generators
    check_schedulers(state, saved.progress.workers, None, limit_sizes)
    if generators:
        set_states(drawn)
    return saved.step


def _choose(training: Training, record_of: Callable[[str], Record], earlier: str) -> Choice:
    """A call of `load` is itself the request to resume, so no launches are compared."""
    if training.has_consent:
        return choose_latest(training, record_of, manifests_in(training.folder))
    return choose_checkpoint(training, record_of, earlier)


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
    keep_batch_size: bool = False,
) -> Loop:
    """Loads the latest checkpoint, and yields the rest of `range(total)`. It also saves and resumes outside a job.

    Args:
        state: Objects with `state_dict` and `load_state_dict`, or tensors that the training changes in place.
        folder: A folder that all nodes share.
        total: The number of steps.
        every: Saves after each multiple of this many steps, after the last step, and at a planned stop.
        keep: Deletes all but this many of the training's regular checkpoints from a folder that is no URL; None: keeps all.
        loader: A DataLoader whose `batch_sampler` is an `ElasticSampler`, for `Loop.batches`.
        name: Distinguishes trainings that share a folder; None: their order in the program does.
        resume_from: "latest", or a job whose checkpoints count while this one has none; None: the variable RAFTKV_RESUME_FROM.
        survivors_save: After a failure, a surviving worker saves its last finished step. True, or the seconds that this may take.
        async_save: Copies the state to the CPU's memory, and writes it while the training goes on.
        generators: Whether each rank's global random generators continue where they were. With `loader` they do
            by default. Without it, pass True, or False if the loop finds its place by repeating its draws.
        keep_batch_size: Allows only sizes at which each worker gets batches of the sampler's `batch_size`; further nodes stay spares.

    Raises:
        ConfigError: The load has not restored a trained parameter or a moment, or the state does not fit this world.
        SystemExit: With status 0, after the checkpoint of a planned stop.
    """
    if every < 1 or (keep is not None and keep < 1):
        raise ConfigError(f"every={every}, keep={keep}: write at least 1")
    if loader is not None and not isinstance(loader.batch_sampler, ElasticSampler):
        raise ConfigError("loader: write DataLoader(data, batch_sampler=ElasticSampler(data, global_batch=...))")
    if keep_batch_size and (loader is None or not loader.batch_sampler.has_batch_size):
        raise ConfigError("keep_batch_size=True needs loader=, with an ElasticSampler that has a batch_size")
    if generators is None:
        if loader is None:
            raise ConfigError(f"checkpoint.steps needs loader= or generators=. {_GENERATORS}")
        generators = True
    survivor_timeout_s = write_timeout(survivors_save)
    options = Options(folder, keep, survivor_timeout_s if in_job() else None, async_save, generators, keep_batch_size)
    training = CustomLoop(state, options, loader)
    if keep is not None and storage.is_url(absolute(folder)):
        log_once(f"WARNING: keep={keep} has no effect on a URL, so all checkpoints stay. Delete old ones yourself")
    remaining = training.steps(total, every, name, resume_from)
    training.survivors.adopt(remaining)
    return Loop(training, remaining)


class Loop:
    """The iterator that `steps` returns. As a context manager, it also ends the training after a `break`."""

    def __init__(self, training: CustomLoop, remaining: Generator[int]) -> None:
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
        if error is None:
            self._training.survivors.window.check()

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

    def evaluating[Batch](self, batches: Iterable[Batch], *, ends_step: bool = False) -> Iterator[Batch]:
        """Yields the batches of an evaluation, during which only `hang_timeout` applies. A notice waits for the end of the step.

        Args:
            batches: The workers may have different numbers of them.
            ends_step: States that the state is complete, and that the rest of the loop's body may be dropped. A notice then
                interrupts the evaluation, and a survivor may save this step. All workers must make the call.

        Raises:
            SystemExit: With `ends_step` and status 0, after a checkpoint in which the current step counts as finished.
        """
        run = self._training.run
        self._training.survivors.window.close()
        if run is None or not ends_step:
            with self.paused():
                yield from batches
            return
        self._training.end_step(run)
        self._training.survivors.window.close()
        with self.paused():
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
