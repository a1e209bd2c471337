"""When Lightning's checkpoints are taken and recorded: those of ModelCheckpoint, of AsyncCheckpointIO, and of a survivor."""

import posixpath
from collections.abc import Callable
from contextlib import ExitStack, suppress
from dataclasses import replace
from functools import partial
from typing import Any, Self

import lightning
from lightning.pytorch import Callback, LightningModule, Trainer
from lightning.pytorch.callbacks import Checkpoint, ModelCheckpoint
from lightning.pytorch.plugins.io import AsyncCheckpointIO
from lightning.pytorch.utilities.model_helpers import is_overridden

from raftkv.torch._adapters import lightning_private as private
from raftkv.torch._adapters.lightning_state import TrainerState, replicates
from raftkv.torch._loop.agreement import any_worker
from raftkv.torch._loop.async_saves import AsyncSaves, copied
from raftkv.torch._loop.generators import get_states
from raftkv.torch._loop.patching import guarded_rmtree, is_older, replaced
from raftkv.torch._loop.program import absolute, log, log_once
from raftkv.torch._loop.records import record_checkpoint
from raftkv.torch._loop.training import TrainingRun
from raftkv.torch._survival.finished_step import WeightSample, sampled_parameters
from raftkv.torch._survival.survivors import Survivor
from raftkv.training import storage
from raftkv.training.manifest import Manifest, Progress

_DELAYED_HOOKS = ("on_train_batch_end", "on_validation_end")
STOP_PREFIX = "stop-step="
"""Of the checkpoints of planned stops, which no ModelCheckpoint deletes."""
KEPT_STOPS = 2
"""The second one serves if the first is damaged."""


class Recorder:
    """Records the checkpoints that have the trained weights, and delays the removal of those that are still needed.

    A hook may change the weights before it saves. Only what follows shows whether the training goes on with them:

        prune -> save -> settle                                  recorded
        swap the averages in -> save -> swap back -> settle      not recorded

    The methods are collective calls, unless they say otherwise.
    """

    def __init__(self, trainer: Any, run: TrainingRun, changes: ExitStack) -> None:
        self._trainer = trainer
        self._run = run
        self._changes = changes
        self._async = AsyncPlugin.of(trainer, run, changes)
        self._parameters: list[Any] = []
        self._trained = WeightSample([])
        """As of the last `settle`."""
        self._unsettled: list[tuple[Manifest, WeightSample]] = []
        self._remove_now = trainer.strategy.remove_checkpoint
        self._replaced: set[str] = set()
        """The checkpoints whose removal waits."""

    def start(self) -> None:
        """The Trainer has restored its state, and is about to run its loop."""
        self._changes.enter_context(private.wrapped(self._trainer, "remove checkpoint", self._remove))
        self._parameters = sampled_parameters(self._trainer.optimizers)
        saves = self._run.saves
        self._replaced = {each.location for each in saves.checkpoints if each.removal_due and each.job == saves.training.job}
        self.settle()

    def finish(self) -> None:
        """The last epoch has ended, so no checkpoint needs a fallback."""
        self._run.saves.fallback_step = 0
        self.settle()
        self._run.saves.delete_replaced()

    def save(self, write: Callable[[], None], filepath: Any, progress: Progress) -> None:
        """Calls `write`, and records its checkpoint of the last step, now or in `settle`."""
        run = self._run
        weights = WeightSample(self._parameters)
        has_changed = any_worker(weights.differs_from(self._trained) and not self._optimizer_swaps_back())[0]
        saved = run.describe(filepath, progress)
        self._replaced.discard(saved.location)
        if run.saves.writes and not (has_changed and self._has_other_than(saved)):
            saved.write_before_overwriting()
        write()
        saved = replace(saved, diverged=run.saves.has_diverged)
        if has_changed:
            self._unsettled.append((saved, weights))
        else:
            self._record(saved)

    def settle(self) -> None:
        """No hook of the program is running, so the training goes on with the current weights."""
        self._trained = WeightSample(self._parameters)
        while self._unsettled:
            saved, weights = self._unsettled.pop(0)
            is_moved = self._async is None and self._run.saves.writes and not storage.exists(saved.location)
            were_swapped, is_moved = any_worker(weights.differs_from(self._trained), is_moved)
            if were_swapped:
                log_once("the job does not resume from checkpoints for which a hook swaps other weights in, such as averages")
            elif not is_moved:
                self._record(saved)
        self._remove_replaced()

    def interrupt(self) -> None:
        """An exception ends the training, and ModelCheckpoint may save the current weights. Not collective."""
        with suppress(RuntimeError):  # the device may have failed
            self._trained = WeightSample(self._parameters)

    def collect(self, *, wait: bool) -> None:
        """Takes note of the checkpoints that AsyncCheckpointIO has written."""
        if self._async is not None:
            self._async.saves.collect(wait=wait)

    def collect_earlier_steps(self) -> None:
        """Comes before a save. ModelCheckpoint may save one step under several names."""
        if self._async is not None and self._async.saves.step not in {None, self._trainer.global_step}:
            self.collect(wait=True)

    def delete_old_stops(self) -> None:
        """Comes after the checkpoint of a planned stop is recorded."""
        saves = self._run.saves
        stops = [each for each in saves.checkpoints if posixpath.basename(each.location).startswith(STOP_PREFIX)]
        saves.delete(
            [each for each in stops[KEPT_STOPS:] if not saves.is_protected(each)], f"{KEPT_STOPS} later stops are saved"
        )

    def _optimizer_swaps_back(self) -> bool:
        """A schedule-free optimizer saves that the model has its averages, and computes the trained weights from them."""
        return any(group.get("train_mode") is False for each in self._trainer.optimizers for group in each.param_groups)

    def _has_other_than(self, saved: Manifest) -> bool:
        return any(each.location != saved.location and storage.exists(each.location) for each in self._run.saves.checkpoints)

    def _record(self, saved: Manifest) -> None:
        saves = self._run.saves
        if self._async is not None:
            self._async.saved(saved)
            return
        saves.add(record_checkpoint(saved, writes=saves.writes))
        if saves.writes:
            saves.remove_orphans(posixpath.dirname(saved.location))

    def _remove(self, remove: Callable[[Any], None], filepath: Any) -> None:
        location, saves = absolute(filepath), self._run.saves
        if not self._is_needed(location):
            with guarded_rmtree():
                remove(filepath)
            return
        self._replaced.add(location)
        if not saves.has_diverged:  # a later world does not know of the divergence until its first save
            saves.amend([each.location for each in saves.checkpoints].index(location), removal_due=True)

    def _remove_replaced(self) -> None:
        """The latest usable checkpoint stays if its successor has had swapped weights. A removal waits for a save in flight."""
        is_in_flight = self._async is not None and self._async.saves.step is not None
        latest = set() if is_in_flight else {each.location for each in self._run.saves.checkpoints[:1]}
        for location in sorted(self._replaced - latest):
            if not self._is_needed(location):
                self._replaced.remove(location)
                with guarded_rmtree():
                    self._remove_now(location)
                if self._run.saves.writes:
                    self._run.saves.remove_orphans(posixpath.dirname(location))

    def _is_needed(self, location: str) -> bool:
        saves = self._run.saves
        known = (each for each in saves.checkpoints if each.location == location)
        return any(self._unsettled or saves.is_protected(each) or saves.is_reserve(each) for each in known)


class CheckpointHooks:
    """Delays the hooks of checkpoint callbacks until the module's hook of the same name has run.

    Lightning calls the module last at the end of a batch and of a validation. A checkpoint would lack what the module does there,
    such as the update of averaged weights, and a resume does not repeat that hook. ModelCheckpoint also waits for the end of a
    step, because a resume repeats the batches of an unfinished one.
    """

    def __init__(self, trainer: Any, changes: ExitStack) -> None:
        self._trainer = trainer
        self._delayed: list[tuple[str, Callable[[], None]]] = []
        self._step = trainer.global_step
        """Before the current batch."""
        for callback in trainer.checkpoint_callbacks:
            hooks = {name: self._delaying(name, getattr(callback, name)) for name in _DELAYED_HOOKS}
            changes.enter_context(replaced(callback, **hooks))
        changes.enter_context(private.wrapped(trainer, "end batch", self._end_batch))
        changes.enter_context(private.wrapped(trainer, "end validation", self._run_delayed))

    def _delaying(self, name: str, hook: Any) -> Callable[..., None]:
        """Returns a plain function, because a deep copy of the callback would follow a method to the Trainer."""
        waits_for_step = getattr(hook, "__func__", None) is ModelCheckpoint.on_train_batch_end

        def delay(*args: Any, **options: Any) -> None:
            if self._trainer.global_step != self._step or not waits_for_step:
                self._delayed.append((name, partial(hook, *args, **options)))

        return delay

    def _end_batch(self, end: Callable[[], None]) -> None:
        self._step = self._trainer.global_step
        self._run_delayed(end)

    def _run_delayed(self, end: Callable[[], None]) -> None:
        delayed, self._delayed = self._delayed, []
        for name, hook in delayed:
            with private.in_hook(self._trainer, name):
                hook()
        end()


class AsyncPlugin:
    """Records what an AsyncCheckpointIO has written, and delays its deletions until then."""

    def __init__(self, plugin: Any, run: TrainingRun, changes: ExitStack) -> None:
        private.check_async_plugin(plugin)
        self.saves = AsyncSaves(run)
        self._run = run
        self._plugin = plugin
        self._last_write: Any = None
        """A future that follows the plugin's latest write on its one thread."""
        methods: dict[str, Any] = {"save_checkpoint": self._save, "remove_checkpoint": self._remove}
        changes.enter_context(
            replaced(plugin, **{name: partial(each, getattr(plugin, name)) for name, each in methods.items()})
        )
        changes.push(lambda _kind, error, _trace: self._close(error))

    @classmethod
    def of(cls, trainer: Trainer, run: TrainingRun, changes: ExitStack) -> Self | None:
        """Connects to the Trainer's plugin until `changes` ends. None: it has none."""
        plugin = _async_plugin(trainer)
        return None if plugin is None else cls(plugin, run, changes)

    def saved(self, saved: Manifest) -> None:
        """The Trainer has passed a checkpoint of the last step to the plugin, on the workers that write."""
        self.saves.add(saved, partial(self._wait, self._last_write))

    def _save(self, save: Any, checkpoint: dict[str, Any], *args: Any, **options: Any) -> None:
        """Lightning 2.5.0 copies nothing, and 2.6 only tensors."""
        save(copied(checkpoint, on_devices=is_older(lightning.__version__, "2.6")), *args, **options)
        self._last_write = private.after_writes(self._plugin)

    def _wait(self, write: Any) -> None:
        if write is not None:
            write.result()
        private.raise_write_error(self._plugin)

    def _remove(self, remove: Any, path: Any) -> None:
        """ModelCheckpoint deletes the old checkpoint as soon as the plugin has taken the new one."""
        write = self._last_write

        def remove_later() -> None:
            self._wait(write)
            remove(path)
            self._run.saves.remove_orphans(posixpath.dirname(absolute(path)))

        self.saves.then(remove_later)

    def _close(self, error: BaseException | None) -> None:
        self.saves.close(error)


def _async_plugin(trainer: Any) -> Any:
    plugin = trainer.strategy.checkpoint_io
    while plugin is not None and not isinstance(plugin, AsyncCheckpointIO):
        plugin = getattr(plugin, "checkpoint_io", None)
    return plugin


class LightningSurvivor(Callback):
    """Keeps the Trainer's checkpoint of each step in memory, from the moment at which the step's hooks have run."""

    def __init__(
        self, trainer: Any, run: TrainingRun, state: TrainerState, progress: Callable[[], Progress], timeout_s: float
    ) -> None:
        self._trainer, self._run, self._progress, self._timeout_s = trainer, run, progress, timeout_s
        self._survivor: Survivor | None = None
        self._state, self._has_surveyed = state, False
        self._step = 0
        self.outdated = False
        """Whether something has followed the last step that a checkpoint would show."""

    def start(self, folder: str, changes: ExitStack) -> None:
        """The Trainer has restored its state, and is about to run its loop."""
        trainer, module = self._trainer, self._trainer.lightning_module
        strategy = trainer.strategy
        obstacle = "" if replicates(strategy) else f"{type(strategy).__name__} may shard the state"
        self._survivor = Survivor(self._run, self._capture, [module, *trainer.optimizers], obstacle)
        self._survivor.start(self._timeout_s, folder, self._write, ".ckpt")
        if self._survivor.obstacle:
            return
        if is_overridden("on_save_checkpoint", module):
            log(f"survivors_save calls {type(module).__name__}.on_save_checkpoint after each step")
        self._step = trainer.global_step
        others = [each for each in trainer.callbacks if not isinstance(each, Checkpoint)]  # Lightning puts those last
        trainer.callbacks.insert(len(others), self)
        changes.callback(lambda: self in trainer.callbacks and trainer.callbacks.remove(self))

    def on_train_batch_end(self, _trainer: Trainer, module: LightningModule, *_: Any) -> None:
        if not is_overridden("on_train_batch_end", module):  # that runs after all callbacks, and often averages the weights
            self.after_batch()

    def after_batch(self) -> None:
        """The program's hooks have finished with this batch."""
        if self._trainer.global_step != self._step and self._survivor is not None:
            self._step, self.outdated = self._trainer.global_step, False
            if not (self._has_surveyed or self._survivor.obstacle):
                self._has_surveyed = True
                self._state.survey()
            if self._state.ranks.obstacle:
                self._survivor.refuse(self._state.ranks.obstacle)
            self._survivor.step_done(self._progress())

    def on_validation_end(self, *_: Any) -> None:
        self.outdated = True

    def on_train_epoch_end(self, *_: Any) -> None:
        self.outdated = True

    def before_next_step(self) -> None:
        """The validation and the hooks of the last step have finished."""
        if self.outdated and self._survivor is not None:
            self.outdated = False
            self._survivor.step_done(self._progress())

    def _capture(self) -> tuple[dict[str, Any], Callable[[], dict[str, Any]]]:
        """Hyperparameters may be whole models. They do not change, and a function keeps them from being copied."""
        checkpoint = private.dump_checkpoint(self._trainer)
        constants = {key: checkpoint.pop(key) for key in [*checkpoint] if str(key).endswith("hyper_parameters")}
        drawn, workers = {self._trainer.global_rank: get_states()}, self._trainer.world_size
        return checkpoint, lambda: constants | self._state.of_survivor(checkpoint, drawn, workers)

    def _write(self, captured: Any, location: str) -> None:
        checkpoint, constants = captured
        plugin = _async_plugin(self._trainer)
        (self._trainer.strategy if plugin is None else plugin).checkpoint_io.save_checkpoint(checkpoint | constants(), location)
