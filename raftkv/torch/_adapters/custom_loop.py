"""The training behind `checkpoint.steps`. It saves only between two bodies of the program's loop."""

import os
import sys
from collections.abc import Callable, Generator
from contextlib import AbstractContextManager
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

import torch.distributed as dist
import torch.distributed.checkpoint as dcp
from torch.optim import Optimizer
from torch.utils.data import DataLoader

from raftkv.errors import ConfigError
from raftkv.torch._adapters.accelerate_loops import check_schedulers
from raftkv.torch._loop.agreement import world_rank, world_size
from raftkv.torch._loop.async_saves import AsyncSaves, can_save_async, group_for_saves
from raftkv.torch._loop.generators import set_states
from raftkv.torch._loop.outside import begin_outside
from raftkv.torch._loop.program import absolute, in_job, log, this_program
from raftkv.torch._loop.records import record_checkpoint
from raftkv.torch._loop.sampler import ElasticSampler, first_batching, warn_of_other_batches
from raftkv.torch._loop.shared_folder import reporting_free_space, warn_unless_shared
from raftkv.torch._loop.staging import write_async
from raftkv.torch._loop.state import (
    State,
    holders_of,
    parts_of,
)
from raftkv.torch._loop.training import TrainingRun, training_run
from raftkv.torch._loop.verified_state import VerifiedState, check_support, use_device_of
from raftkv.torch._survival.loop_survivors import Restored, survivors_of_loop
from raftkv.torch._survival.survivors import end_survivors
from raftkv.training import manifest, storage
from raftkv.training.batches import Batching
from raftkv.training.manifest import Manifest, Progress
from raftkv.training.resume import free_location

PATTERNS = ("step-*-world-*/.metadata",)


@dataclass(frozen=True, slots=True)
class Options:
    """The options of `steps` for checkpoints."""

    folder: str | os.PathLike[str]
    keep: int | None
    survivor_timeout_s: float | None
    is_async: bool
    restores_generators: bool
    keep_batch_size: bool


class CustomLoop:
    """The generator of a `Loop` must not refer to that: a `break` then frees it at once, which ends the training."""

    def __init__(self, state: State, options: Options, loader: DataLoader | None) -> None:
        self._state = state
        self._options = options
        self._loader = loader
        self._verified: VerifiedState
        self._async: AsyncSaves | None = None
        self.survivors = survivors_of_loop(options.survivor_timeout_s)
        self.loop: Callable[[], AbstractContextManager[object] | None] = lambda: None
        self.closing: list[BaseException | None] = []
        """Has one item when `Loop` closes the generator: the exception of its block."""
        self.sampler: ElasticSampler | None = None if loader is None else loader.batch_sampler
        self.run: TrainingRun | None = None
        self.step = 0
        self.batches: list[tuple[Any, float]] = []

    def _read(self, total: int, first: int) -> Generator[int]:
        """Yields the steps, and reads their batches."""
        reading = None if self.sampler is None else self.sampler.read(self._loader, first)
        for step in range(first, total):
            self.step, self.batches = step, [] if reading is None else next(reading)
            yield step

    def steps(self, total: int, every: int, name: str | None, resume_from: str | None) -> Generator[int]:
        """Yields the steps after the latest checkpoint, and saves between them."""
        if world_size() > 1 and not dist.is_initialized():
            raise ConfigError(
                f"WORLD_SIZE is {world_size()}, and workers without a process group would overwrite each other's checkpoints:"
                " call torch.distributed.init_process_group before checkpoint.steps"
            )
        if not in_job():
            begin_outside()
        end_survivors()
        use_device_of(self._state)
        check_support(self._state)
        with training_run(name, resume_from) as run, self.survivors.window.training(self._optimizers()):
            saved_step = self._resume(run, total)
            self._async = AsyncSaves(run) if self._options.is_async and can_save_async() else None
            self.survivors.start(run, self._verified, self._close_loop)
            self._check_survivors()
            self.run = run
            try:
                if run.step // every > saved_step // every or saved_step < run.step == total:
                    self._save(run)  # a failure has prevented this save, and survivors have passed their state on
                elif 0 < saved_step == total:  # no save follows
                    run.record_completed()
                for step in self._read(total, first := run.step):
                    self._begin_step(run)
                    yield step
                    self.end_step(run)
                    if step == first:  # positions in the data often begin equal
                        self._verified.survey(with_new_optimizers=self.survivors.keep_state)
                        self._check_survivors()
                    self._collect(run, wait=False)
                    if run.step < total and run.stops.should_stop():
                        self.save_and_stop(run)
                    if run.step == total or run.step % every == 0:
                        self._save(run)
                self._collect(run, wait=True)
                run.finish()
                self.survivors.window.close()
                self.survivors.finish()
            except GeneratorExit as unknown:  # `break` ends the loop normally
                error, on_end = self.closing[0] if self.closing else unknown, run.on_end
                run.on_end = lambda _: on_end(error)
                run.growth.end(error)
            finally:
                self.run = None
                self._end_async(run)

    def _optimizers(self) -> list[Optimizer]:
        return parts_of(holders_of(self._state), Optimizer)

    def _resume(self, run: TrainingRun, total: int) -> int:
        """Returns the step of the latest regular checkpoint. Survivors may be further."""
        run.note_launch(self._optimizers())
        saved = run.resume(self._options.folder, trained=holders_of(self._state), limit=total, patterns=PATTERNS)
        if saved is None and (saved := run.plain) is not None:
            log(f"resuming after step {saved.step} from {saved.location}")
        warn_unless_shared(run.training.folder)
        if self.sampler is not None:
            split = self.sampler.split
            batch_size = split.batch_size if self.sampler.has_batch_size else 1  # without one, any equal batches are its own
            run.sizes.set_batches(split.global_batch, batch_size, split.workers)
        if self._options.keep_batch_size and self.sampler is not None:
            split = self.sampler.split
            run.keep_batch_size(split.global_batch, split.batch_size, split.workers)
            self.sampler.split = split.padded()
        step, workers, drawn = self._load(run, saved, total)
        check_schedulers(self._state, workers, total, run.limit_sizes)
        if self._options.restores_generators and not run.has_trained:
            set_states(drawn)
        if self.sampler is not None and self.sampler.split.placeholders:
            log(self.sampler.split.describe())
        run.section(None)
        run.begin_loop(step)
        return next((each.step for each in run.saves.checkpoints if not each.survivor), 0)

    def _load(self, run: TrainingRun, saved: Manifest | None, total: int) -> Restored:
        has_sampler, has_steps_left = self.sampler is not None, saved is None or saved.step < total
        self._verified = VerifiedState(self._state, run.limit_sizes, has_sampler=has_sampler, has_steps_left=has_steps_left)
        kept = self.survivors.restore(run, self._verified, saved)
        if kept is not None:
            _check_size(self._verified, kept.workers, self.sampler)
            return kept
        return Restored(0, 0, {}) if saved is None else load_state(self._verified, saved, self.sampler, {})

    def _check_survivors(self) -> None:
        if self._verified.ranks.obstacle:
            self.survivors.refuse(self._verified.ranks.obstacle)

    def _close_loop(self, error: BaseException) -> None:
        if (loop := self.loop()) is not None:
            loop.__exit__(None, error, None)

    def _begin_step(self, run: TrainingRun) -> None:
        if self.sampler is not None:
            run.sizes.begin_step(self.sampler.split, self.step % self.sampler.steps_per_epoch)
        self.survivors.window.begin_step()

    def end_step(self, run: TrainingRun) -> None:
        """The state is that after the current step."""
        self.survivors.window.open()
        run.step_done(self.step + 1)
        self.survivors.step_done(run.step, self._progress(run.step))
        run.sizes.end_step()

    def _progress(self, step: int) -> Progress:
        if (sampler := self.sampler) is None:
            return Progress(world_size())
        batching, steps = Batching(1, sampler.split.global_batch, 1), sampler.steps_per_epoch
        return Progress(world_size(), batching, step // steps, step % steps, steps, sampler.fingerprint)

    def save_and_stop(self, run: TrainingRun) -> None:
        """Raises SystemExit, or ConfigError if the step has no usable checkpoint."""
        self._save(run)
        self._collect(run, wait=True)
        run.check_saved()
        run.stop()

    def _save(self, run: TrainingRun) -> None:
        self._collect(run, wait=True)
        with run.steps.saving():
            run.saves.claim_folder()
            location = location_of(self._options.folder, run.step, run.training.name, run.saves.world)
            progress = self._progress(run.step)
            self._write(run, run.describe(location, progress))
        self._check_survivors()
        self.survivors.step_done(run.step, progress)  # a program's own `get_state_dict` steps an optimizer that has no state

    def _write(self, run: TrainingRun, saved: Manifest) -> None:
        location = saved.location
        with reporting_free_space(location):
            if run.saves.writes:  # the others write only after a collective call with this worker
                saved.write_ahead(is_folder=True)
            values = self._verified.prepare_save(location, {})
        run.saves.has_diverged = self._verified.has_diverged
        self.survivors.check_replicas(run, location)
        if run.saves.checkpoints and run.saves.checkpoints[0].rotation_due:
            self._rotate(run, together=False)  # this save may need the space, and only now is a divergence known
        saved = self._verified.with_parts(replace(saved, diverged=run.saves.has_diverged))
        if self._async is not None:
            written = write_async(values, location, group_for_saves())
            self._async.add(saved, partial(_finish_write, written, location))
            return
        _finish_write(partial(dcp.save, values, checkpoint_id=location), location)
        with reporting_free_space(location):
            run.saves.add(record_checkpoint(saved, writes=run.saves.writes))
        self._rotate(run)

    def _collect(self, run: TrainingRun, *, wait: bool) -> None:
        if self._async is not None and self._async.collect(wait=wait):
            with run.steps.saving():
                self._rotate(run)

    def _rotate(self, run: TrainingRun, *, together: bool = True) -> None:
        if self._options.keep is not None:
            run.saves.rotate(self._options.keep, together=together)

    def _end_async(self, run: TrainingRun) -> None:
        if self._async is not None and self._async.close(sys.exception()):
            self._rotate(run, together=False)


def load_state(verified: VerifiedState, saved: Manifest, sampler: ElasticSampler | None, options: dict[str, Any]) -> Restored:
    """The load of `checkpoint.steps` and of `checkpoint.load`. `options` go to torch's `load`."""
    _check_samples(saved.progress, sampler)
    drawn = verified.load(saved.location, saved.step, options)
    _check_size(verified, saved.progress.workers, sampler)
    return Restored(saved.step, saved.progress.workers, drawn)


def _check_samples(resumed: Progress, sampler: ElasticSampler | None) -> None:
    if sampler is not None and resumed.batching is not None:
        first_batching(resumed.batching, resumed, sampler.split.global_batch)
        if resumed.order != sampler.fingerprint:
            raise ConfigError(f"cannot resume with {sampler.fingerprint}: the checkpoint has {resumed.order}")


def _check_size(verified: VerifiedState, workers: int, sampler: ElasticSampler | None) -> None:
    if workers in {0, world_size()}:
        return
    if sampler is None:
        verified.check_samples(workers)
    else:
        replicas = max(1, workers * sampler.split.workers // world_size())
        warn_of_other_batches(sampler.split, replace(sampler.split, workers=replicas))


def location_of(folder: str | os.PathLike[str], step: int, training: str, world: int) -> str:
    """Each world has its own names, so one that repeats a step does not overwrite a complete checkpoint.

    Tokens begin anew on another cluster, and a folder may have several trainings, so a name can be taken.
    """
    return free_location(first_location(folder, step, world), this_program().place.job, training, marker=".metadata")


def first_location(folder: str | os.PathLike[str], step: int, world: int) -> str:
    """As `location_of`, whether or not the name is taken."""
    return f"{absolute(folder).rstrip('/')}/step-{step:08}-world-{world}"


def _finish_write(write: Callable[[], object], location: str) -> None:
    """Torch raises a CheckpointException once all workers have stopped writing. After any other error the next world deletes the files."""
    try:
        with reporting_free_space(location):
            write()
    except dcp.CheckpointException:
        if world_rank() == 0 and not storage.is_url(location):
            manifest.remove(location, "its save has failed")
        raise
