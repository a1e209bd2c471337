"""Adds digests, the global generators and each rank's own values to Lightning's checkpoints, which have the state of rank 0 only.

The digests are those of the live module, optimizers and schedulers, because hooks may save them in another form.
"""

from collections.abc import Callable
from typing import Any

from lightning.pytorch.strategies import DDPStrategy, SingleDeviceStrategy
from torch import Tensor

from raftkv.torch._adapters import lightning_private as private
from raftkv.torch._loop import generators
from raftkv.torch._loop.agreement import from_all_workers, world_rank, world_size
from raftkv.torch._loop.digests import Digests, listed, verify
from raftkv.torch._loop.generators import States
from raftkv.torch._loop.program import log
from raftkv.torch._loop.rank_values import LimitSizes, RankValues, differing, own_values, with_own
from raftkv.torch._loop.replicas import compare_replicas
from raftkv.torch._loop.state import State
from raftkv.torch._loop.torch_private import tree_map

KEY = "raftkv_state"
"""In a checkpoint."""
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

    # --- saving

    def completed(self, checkpoint: State, drawn: States) -> State:
        """Returns the checkpoint with raftkv's entry. Raises ConfigError if the replicas have diverged."""
        digests = Digests.of(self._live())
        if differing(digests):
            compare_replicas(self._trainer.lightning_module.parameters())
        parts = self._parts(checkpoint)
        of_parts = self.ranks.survey(parts, divides_samples=self._divides_samples())
        own = own_values(parts, of_parts, [_LOADERS] if world_size() > 1 else [])
        own = {name: each for name, each in own.items() if each is not None}  # a hook may gather its values on rank 0
        ranks: list[State] = []
        from_all_workers({"generators": {world_rank(): drawn}, "values": tree_map(_on_host, own)}, ranks.extend)
        return checkpoint | {KEY: {"digests": digests.to_json(), "parts": of_parts.to_json(), "ranks": ranks}}

    def of_survivor(self, drawn: dict[int, States], workers: int) -> State:
        """The entry for a survivor's checkpoint. Only the parameters and moments are still those of its step. Not collective."""
        digests, ranks = Digests.of(self._trained(), alone=True), [{"generators": drawn, "values": {}}]
        return {KEY: {"digests": digests.to_json(), "parts": Digests(workers, {}).to_json(), "ranks": ranks}}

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

    def prepare_load(self, checkpoint: State, *, within_epoch: bool) -> None:
        """Puts this rank's values into a checkpoint that was just read. Raises ConfigError if it lacks an irreplaceable one."""
        if (entry := checkpoint.get(KEY)) is None:
            if world_size() > 1 and private.of_fit_loop(checkpoint).get("combined_loader"):
                log("WARNING: this earlier checkpoint has only the first rank's state of the loaders, so all ranks get that")
            return
        saved = Digests.from_json(entry["parts"])
        if not within_epoch:
            saved.irreplaceable = [name for name in saved.irreplaceable if not name.startswith(f"{_LOADERS}.")]
        self.ranks.check_resume(saved, self._describe_initial)
        if world_rank() < len(entry["ranks"]):
            mine = entry["ranks"][world_rank()]
            checkpoint.update(with_own(checkpoint, mine["values"]))
            if loaders := mine["values"].get(_LOADERS):
                private.of_fit_loop(checkpoint)["combined_loader"] = loaders
            self._drawn = mine["generators"]
        self._expected = Digests.from_json(entry["digests"])
        self._saved_dtypes = {name: getattr(each, "dtype", None) for name, each in checkpoint.get("state_dict", {}).items()}

    def _describe_initial(self) -> tuple[dict[str, str], set[str]]:
        data = self._trainer.datamodule
        try:
            with generators.scrambled():
                return self.ranks.describe({type(data).__qualname__: data, "callbacks": self._own_callbacks()})
        except Exception as error:  # noqa: BLE001  # Lightning calls no `state_dict` this early, so a program need not support it
            log(f"not verified whether each rank needs its own state of the data module or of a callback: {error!r}")
            return {}, set()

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
            verify(self._expected.only(self._expected.entries.keys() - self._left_out(live["model"])), live)
        return generators.continued(self._drawn, trainer.global_step)

    def _left_out(self, model: State) -> set[str]:
        """The tensors that a hook has saved with another dtype, and those that are neither saved nor trained."""
        assert self._expected is not None
        trained = {id(each) for optimizer in self._trainer.optimizers for each in _parameters(optimizer) if each.requires_grad}
        names = [name.removeprefix("model.") for name in self._expected.entries if name.startswith("model.")]
        unsaved = [name for name in names if name not in self._saved_dtypes and id(model.get(name)) not in trained]
        converted = [name for name, each in model.items() if self._saved_dtypes.get(name, each.dtype) != each.dtype]
        if converted:
            log(f"not verified, because the checkpoint has another dtype: {listed(converted)}")
        return {f"model.{name}" for name in (*unsaved, *converted)}


def _parameters(optimizer: Any) -> list[Any]:
    return [each for group in optimizer.param_groups for each in group["params"]]


def _on_host(value: Any) -> Any:
    """Rank 0 would otherwise unpickle a tensor onto the GPU of its sender."""
    return value.detach().cpu() if isinstance(value, Tensor) else value
