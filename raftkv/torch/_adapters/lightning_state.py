"""Adds digests, the global generators and each rank's own values to Lightning's checkpoints, which have the state of rank 0 only.

The digests are those of the live module, optimizers and schedulers, because hooks may save them in another form.
"""

from collections.abc import Callable
from contextlib import suppress
from typing import Any

from lightning.pytorch.callbacks import BaseFinetuning
from lightning.pytorch.strategies import DDPStrategy, SingleDeviceStrategy
from torch import Tensor

from raftkv.errors import ConfigError
from raftkv.torch._adapters import lightning_private as private
from raftkv.torch._loop import generators
from raftkv.torch._loop.agreement import from_all_workers, world_rank, world_size
from raftkv.torch._loop.async_saves import copied
from raftkv.torch._loop.digests import OBJECT, Digests, is_exempt, kind_of, listed, verify, way_out
from raftkv.torch._loop.generators import States
from raftkv.torch._loop.program import log, log_once
from raftkv.torch._loop.rank_values import LimitSizes, RankValues, own_values, with_own
from raftkv.torch._loop.replicas import have_diverged
from raftkv.torch._loop.state import State, address_of, filled
from raftkv.torch._loop.torch_private import tree_map
from raftkv.training.manifest import Progress

KEY = "raftkv_state"
"""In a checkpoint."""
_FLAGS = "raftkv_trained_layers"
"""Another key."""
_LOADERS = "train_dataloader"
_OF_LIGHTNING = frozenset(
    {"state_dict", "optimizer_states", "lr_schedulers", "loops", "callbacks", "current_model_state", "averaging_state"}
)
"""Keys of a checkpoint whose values all ranks take from the first."""


def replicates(strategy: Any) -> bool:
    """Whether each worker has the whole model."""
    return isinstance(strategy, DDPStrategy | SingleDeviceStrategy) and not strategy.handles_gradient_accumulation


class TrainerState:
    """The state of one call of `fit`. The methods are collective calls, unless they say otherwise."""

    def __init__(self, trainer: Any, limit_sizes: LimitSizes, divides_samples: Callable[[], bool]) -> None:
        self._trainer, self._divides_samples = trainer, divides_samples
        self.ranks = RankValues([], limit_sizes)
        self._expected: Digests | None = None
        self._saved_dtypes: dict[str, Any] = {}
        self._drawn: dict[int, States] = {}
        self._saved_parts = Digests(0, {})
        self._restore_schedule: Callable[[], None] | None = None
        """Set from the load until `on_train_epoch_start` has run again."""
        self._before_hook = Digests(0, {})
        self._loaded: set[str] = set()
        """The entries of the model that were right directly after its load."""
        self.has_diverged = False
        """Whether DDP's replicas differed at the latest save."""

    # --- saving

    def completed(self, checkpoint: State, drawn: States) -> State:
        """Returns the checkpoint with raftkv's entry."""
        live = self._live()
        digests = Digests.of(live)
        self.has_diverged = have_diverged(self._trainer.lightning_module.parameters(), live, digests)
        parts = self._parts(checkpoint)
        of_parts = self.ranks.survey(parts, divides_samples=self._divides_samples())
        own = own_values(parts, of_parts, [_LOADERS] if world_size() > 1 else [])
        own = {name: each for name, each in own.items() if each is not None}  # a hook may gather its values on rank 0
        ranks: list[State] = []
        from_all_workers({"generators": {world_rank(): drawn}, "values": tree_map(_on_host, own)}, ranks.extend)
        return checkpoint | self._entry(checkpoint, digests, of_parts, ranks)

    def _entry(self, checkpoint: State, digests: Digests, parts: Digests, ranks: list[State]) -> State:
        """Leaves out the parameters in whose place a hook has saved others, because it may swap them back at any time."""
        weights = checkpoint.get("state_dict", {})
        parameters = self._trainer.lightning_module.named_parameters()
        swapped = {f"model.{name}" for name, each in parameters if address_of(weights.get(name, each)) != address_of(each)}
        entry = {"digests": digests.only(digests.entries.keys() - swapped).to_json(), "parts": parts.to_json(), "ranks": ranks}
        return {KEY: entry | {"divides_samples": self._divides_samples()}}

    def of_survivor(self, checkpoint: State, drawn: dict[int, States], workers: int) -> State:
        """The entry for a survivor's checkpoint. Only the parameters and moments are still those of its step. Not collective."""
        digests, ranks = Digests.of(self._trained(), alone=True), [{"generators": drawn, "values": {}}]
        return self._entry(checkpoint, digests, Digests(workers, {}), ranks)

    def survey(self) -> None:
        """Looks for irreplaceable entries without a save."""
        self.ranks.survey(self._parts(private.dump_checkpoint(self._trainer)), divides_samples=self._divides_samples())

    def _trained(self) -> State:
        trainer = self._trainer
        moments = [[each.state.get(parameter, {}) for parameter in _parameters(each)] for each in trainer.optimizers]
        return {"model": dict(trainer.lightning_module.named_parameters()), "optimizers": moments}

    def _live(self) -> State:
        trainer = self._trainer
        if not replicates(trainer.strategy):
            return {}
        values = self._trained()
        values["model"] |= dict(trainer.lightning_module.named_buffers())
        return values | {"schedulers": [each.scheduler for each in trainer.lr_scheduler_configs]}

    def _parts(self, checkpoint: State) -> State:
        """What the program has added: the states of its loaders, its data module and its callbacks, and the keys of its hooks."""
        added = {key: each for key, each in checkpoint.items() if key not in _OF_LIGHTNING}
        parts = {
            key: each
            for key, each in added.items()
            if not str(key).startswith("raftkv_") and "hyper_parameters" not in str(key)
        }
        callbacks = self._own_callbacks()
        parts["callbacks"] = {key: each for key, each in checkpoint.get("callbacks", {}).items() if key in callbacks}
        parts["state_dict"] = {
            key: each for key, each in checkpoint.get("state_dict", {}).items() if key.endswith("_extra_state")
        }
        return parts | {_LOADERS: private.of_fit_loop(checkpoint).get("combined_loader", [])}

    def _own_callbacks(self) -> State:
        return {
            each.state_key: each for each in self._trainer.callbacks if not each.state_dict.__module__.startswith("lightning.")
        }

    # --- loading

    def prepare_load(self, checkpoint: State, resumed: Progress) -> None:
        """Puts this rank's values into a checkpoint that was just read. Raises ConfigError if it lacks an irreplaceable one."""
        if (entry := checkpoint.get(KEY)) is None:
            return
        if self._trainer.precision == "64-true":  # Lightning converts the module after the load, which would round the weights
            self._trainer.precision_plugin.convert_module(self._trainer.lightning_module)
        saved = Digests.from_json(entry["parts"])
        if not resumed.epoch_step:
            saved.irreplaceable = [name for name in saved.irreplaceable if not name.startswith(f"{_LOADERS}.")]
        divides_samples = entry.get("divides_samples", bool(resumed.order))  # the loaders are not set up yet
        self.ranks.check_resume(saved, self._describe_initial, divides_samples=divides_samples)
        if world_rank() < len(entry["ranks"]):
            mine = entry["ranks"][world_rank()]
            checkpoint.update(with_own(checkpoint, mine["values"]))
            if loaders := mine["values"].get(_LOADERS):
                private.of_fit_loop(checkpoint)["combined_loader"] = loaders
            self._drawn = mine["generators"]
        self._expected, self._saved_parts = Digests.from_json(entry["digests"]), saved
        self._saved_dtypes = {name: getattr(each, "dtype", None) for name, each in checkpoint.get("state_dict", {}).items()}

    def _describe_initial(self) -> tuple[dict[str, str], set[str]]:
        data = self._trainer.datamodule
        try:
            with generators.scrambled():
                return self.ranks.describe({type(data).__qualname__: data, "callbacks": self._own_callbacks()})
        except Exception as error:  # noqa: BLE001  # Lightning calls no `state_dict` this early, so a program need not support it
            log(f"not verified whether each rank needs its own state of the data module or of a callback: {error!r}")
            return {}, set()

    def note_loaded_model(self) -> None:
        """Comes before hooks such as `on_fit_start`, which may put averages in place of the weights."""
        if self._expected is not None and replicates(self._trainer.strategy):
            live = Digests.of({"model": self._live()["model"]})
            self._loaded = {name for name in live.entries if live.distinct(name) <= self._expected.distinct(name)}

    def verify(self) -> States:
        """The Trainer has restored all. Returns the states with which this rank's global generators should continue."""
        trainer = self._trainer
        if not replicates(trainer.strategy):
            log(f"the state is not verified, because {type(trainer.strategy).__name__} may shard it")
        elif self._expected is None:
            log(
                "the checkpoint has no digests and no random states, so the state is not verified and the generators begin anew"
            )
        else:
            live = self._live()
            names = self._expected.entries.keys() - self._loaded - self._left_out(live["model"])
            if not trainer.lr_scheduler_configs:  # StochasticWeightAveraging restores its own when the epoch starts
                names = {name for name in names if not name.startswith("schedulers.")}
            verify(self._expected.only(names), live)
        return generators.continued(self._drawn, trainer.global_step)

    def keep_schedule(self) -> None:
        """The state is complete, and `on_train_epoch_start` will run again, which Lightning alone would leave out. Not collective."""
        groups = [group for each in self._trainer.optimizers for group in each.param_groups]
        settings = [copied({key: each for key, each in group.items() if key != "params"}, on_devices=True) for group in groups]
        schedulers = [(each.scheduler, {**each.scheduler.state_dict()}) for each in self._trainer.lr_scheduler_configs]

        def restore() -> None:
            for scheduler, state in schedulers:
                scheduler.load_state_dict(state)
            for group, saved in zip(groups, settings, strict=True):
                group.update({key: filled(group.get(key), each, {}) for key, each in saved.items()})

        self._restore_schedule = restore

    def before_epoch_start(self) -> None:
        """Comes after `on_train_start`, whose changes are the program's."""
        if self._restore_schedule is not None:
            self._before_hook = Digests.of(self._watched())

    def after_epoch_start(self) -> None:
        """Undoes what the repeated hook has changed in the schedule, and raises ConfigError for its other changes to the saved state."""
        restore, self._restore_schedule = self._restore_schedule, None
        if restore is None:
            return
        values, saved = self._watched(), self._expected or Digests(0, {})
        changed = _changed(Digests.of(values), self._before_hook, saved, self._saved_parts)
        if of_schedule := {name for name in changed if ".param_groups." in name or name.startswith("schedulers.")}:
            restore()
        names = {*self._saved_parts.below(["callbacks"]).entries}
        if self._expected is not None and "model" in values:
            names |= saved.entries.keys() - self._left_out(values["model"])
        if changed := [name for name in changed if name in names and name not in of_schedule]:
            raise ConfigError(
                f"on_train_epoch_start has run again after the resume and has changed {listed(changed)}, so the training would"
                " differ. Compute such values from current_epoch, or keep in a state_dict that the hook has run."
                f" If the change is intended, {way_out(changed)}"
            )

    def _watched(self) -> State:
        trainer = self._trainer
        values = self._live() | {"schedulers": [each.scheduler for each in trainer.lr_scheduler_configs]}
        for index, each in enumerate(trainer.optimizers):
            values[f"optimizers.{index}.param_groups"] = [group | {"params": None} for group in each.param_groups]
        with suppress(Exception):  # Lightning calls no `state_dict` before the first batch, so a program need not support it
            values["callbacks"] = {key: each.state_dict() for key, each in self._own_callbacks().items()}
        return values

    def _left_out(self, model: State) -> set[str]:
        """The tensors that a hook has saved with another dtype, and those that are neither saved nor trained."""
        assert self._expected is not None
        trained = {id(each) for optimizer in self._trainer.optimizers for each in _parameters(optimizer) if each.requires_grad}
        names = [name.removeprefix("model.") for name in self._expected.entries if name.startswith("model.")]
        unsaved = [name for name in names if name not in self._saved_dtypes and id(model.get(name)) not in trained]
        converted = [name for name, each in model.items() if self._saved_dtypes.get(name, each.dtype) != each.dtype]
        if converted:
            log_once(f"not verified, because the checkpoint has another dtype: {listed(converted)}")
        return {f"model.{name}" for name in (*unsaved, *converted)}


class FrozenLayers:
    """Which parameters and batch statistics are trained. Lightning's checkpoints lack that. No method is collective."""

    def __init__(self, trainer: Any) -> None:
        self._trainer = trainer
        self._saved: dict[str, bool] = {}

    def write(self, checkpoint: State) -> None:
        """Adds the flags."""
        checkpoint[_FLAGS] = {name: getattr(*place) for name, place in self._places().items()}

    def read(self, checkpoint: State) -> None:
        """Earlier checkpoints have no flags."""
        self._saved = checkpoint.get(_FLAGS, {})

    def resume(self) -> list[Any]:
        """Returns the callbacks whose effects are all restored, so that they must not start the saved epoch again.

        A BaseFinetuning freezes its layers at each start, and saves the rest of its effects. In other programs the flags stay as they
        are, because the program may have changed them on purpose.
        """
        finetuning = [each for each in self._trainer.callbacks if isinstance(each, BaseFinetuning)] if self._saved else []
        for name, (owner, flag) in self._places().items():
            if finetuning and name in self._saved:
                setattr(owner, flag, self._saved[name])
        return finetuning

    def _places(self) -> dict[str, tuple[Any, str]]:
        """The owner and the attribute of each flag."""
        module = self._trainer.lightning_module
        norms = [(name, each) for name, each in module.named_modules() if "track_running_stats" in vars(each)]
        owners = {"requires_grad": module.named_parameters(), "track_running_stats": norms}
        return {f"model.{name}.{flag}": (each, flag) for flag, named in owners.items() for name, each in named}


def _changed(live: Digests, *earlier: Digests) -> list[str]:
    """The entries that have a value which no rank had in any of the earlier states."""
    return [
        name
        for name in live.entries
        if any(kind_of(each) != OBJECT for each in live.distinct(name).difference(*(each.distinct(name) for each in earlier)))
        and not is_exempt(name)
    ]


def _parameters(optimizer: Any) -> list[Any]:
    return [each for group in optimizer.param_groups for each in group["params"]]


def _on_host(value: Any) -> Any:
    """Rank 0 would otherwise unpickle a tensor onto the GPU of its sender."""
    return value.detach().cpu() if isinstance(value, Tensor) else value
