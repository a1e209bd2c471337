"""When Lightning's checkpoints are taken and recorded: those of ModelCheckpoint, of AsyncCheckpointIO, and of a survivor."""

import posixpath
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from typing import Any, Self

import lightning
from lightning.pytorch import Callback, LightningModule, Trainer
from lightning.pytorch.callbacks import Checkpoint, ModelCheckpoint
from lightning.pytorch.plugins.io import AsyncCheckpointIO
from lightning.pytorch.utilities.model_helpers import is_overridden

from raftkv.torch._adapters import lightning_private as private
from raftkv.torch._adapters.lightning_state import TrainerState, replicates
from raftkv.torch._loop.async_saves import AsyncSaves, copied
from raftkv.torch._loop.generators import get_states
from raftkv.torch._loop.patching import is_older, replaced
from raftkv.torch._loop.program import absolute, log
from raftkv.torch._loop.saves import Saves
from raftkv.torch._loop.training import TrainingRun
from raftkv.torch._survival.survivors import Survivor
from raftkv.training import manifest
from raftkv.training.manifest import Progress

_DELAYED_HOOKS = ("on_train_batch_end", "on_validation_end")


class CheckpointHooks:
    """Delays the hooks of checkpoint callbacks until the module's hook of the same name has run.

    Lightning calls the module last at the end of a batch and of a validation. A checkpoint would lack what the module does there,
    such as the update of averaged weights, and a resume does not repeat that hook. ModelCheckpoint also waits for the end of a
    step, because a resume repeats the batches of an unfinished one.
    """

    def __init__(self, trainer: Any, saves: Saves, changes: ExitStack) -> None:
        self._trainer = trainer
        self._saves = saves
        self._replaced: set[str] = set()
        """The checkpoints whose removal waits."""
        self._delayed: list[tuple[str, Callable[[], None]]] = []
        self._step = trainer.global_step
        """Before the current batch."""
        for callback in trainer.checkpoint_callbacks:
            hooks = {name: self._delaying(name, getattr(callback, name)) for name in _DELAYED_HOOKS}
            changes.enter_context(replaced(callback, **hooks))
        changes.enter_context(private.wrapped(trainer, "end batch", self._end_batch))
        changes.enter_context(private.wrapped(trainer, "end validation", self._run_delayed))
        changes.enter_context(private.wrapped(trainer, "remove checkpoint", self._remove))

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

    def _remove(self, remove: Callable[[Any], None], filepath: Any) -> None:
        """Keeps the checkpoints from before a divergence while that lasts."""
        if any(each.location == absolute(filepath) and self._saves.is_protected(each) for each in self._saves.checkpoints):
            self._replaced.add(filepath)
            return
        remove(filepath)
        while self._replaced and not self._saves.has_diverged:
            remove(self._replaced.pop())

    def _run_delayed(self, end: Callable[[], None]) -> None:
        delayed, self._delayed = self._delayed, []
        for name, hook in delayed:
            with private.in_hook(self._trainer, name):
                hook()
        end()


class AsyncPlugin:
    """Records what an AsyncCheckpointIO has written, and delays its deletions until then."""

    def __init__(self, plugin: Any, run: TrainingRun, changes: ExitStack) -> None:
        self.saves = AsyncSaves(run)
        self._plugin, self._run = plugin, run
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

    def saved(self, location: str, progress: Progress) -> None:
        """The Trainer has passed a checkpoint of the last step to the plugin, on the workers that write."""
        self.saves.add(self._run.describe(location, progress), partial(self._wait, self._last_write))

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
            manifest.remove_orphans(posixpath.dirname(absolute(path)))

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
