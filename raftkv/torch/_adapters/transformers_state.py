"""Verifies what Hugging Face's Trainer loads, and continues the random generators of workers for which it has saved none."""

import random
from collections.abc import Callable
from pathlib import Path
from typing import Any

import torch
from transformers import Trainer, set_seed

from raftkv.torch._adapters import transformers_private as private
from raftkv.torch._loop import generators
from raftkv.torch._loop.agreement import any_worker, from_first_worker
from raftkv.torch._loop.digests import Digests, verify
from raftkv.torch._loop.program import log
from raftkv.torch._loop.replicas import have_diverged
from raftkv.torch._loop.shared_folder import Parts, gather_parts
from raftkv.training.late_files import SHARD_SUFFIX


def sharded_by(trainer: Trainer) -> str:
    """The library that holds the state in place of the model and the optimizer; empty: none."""
    if trainer.is_deepspeed_enabled:
        return "DeepSpeed"
    optimizer = type(getattr(trainer.optimizer, "optimizer", None)).__name__  # inside accelerate's wrapper
    if optimizer == "ZeroRedundancyOptimizer":
        return optimizer
    return "FSDP" if trainer.is_fsdp_enabled else ""


def write_digests(trainer: Trainer, location: str) -> bool:
    """Adds digests to the checkpoint that the Trainer has just written. Returns whether the replicas have diverged. Collective."""
    if sharded_by(trainer):
        return False
    model, weights = trainer.model, trainer.model.state_dict()
    if hasattr(model, "peft_config"):  # its checkpoint has only the adapters
        names = {name for name, each in model.named_parameters() if each.requires_grad}
    else:
        names = weights.keys() - private.unsaved_weights(model)
    values = _state(trainer, {name: each for name, each in weights.items() if name in names})
    digests = Digests.of(values)
    if trainer.args.should_save:
        digests.write(location)
    return have_diverged(model.parameters(), values, digests)


def gather_shards(trainer: Trainer, location: str) -> Parts:
    """FSDP and DeepSpeed keep them in subfolders. A collective call."""
    if not sharded_by(trainer):
        return Parts([], are_scattered=False)
    files = [each for each in Path(location).glob("*/*") if each.suffix in {SHARD_SUFFIX, ".pt"}]
    return gather_parts(location, [str(each.relative_to(location)) for each in files])


def load_and_verify(trainer: Trainer, load: Callable[[str | None], None], checkpoint: str | None, *, is_named: bool) -> None:
    """Replaces the Trainer's last load, that of the optimizer and the scheduler. A checkpoint that the program names may be edited."""
    load(checkpoint)
    if checkpoint is None or is_named:
        return
    if library := sharded_by(trainer):
        log(f"the state is not verified, because {library} saves and loads it")
        return
    saved = from_first_worker(lambda: Digests.read(str(checkpoint)))
    verify(saved, _state(trainer, trainer.model.state_dict()))


def _state(trainer: Trainer, weights: dict[str, Any]) -> dict[str, Any]:
    return {"model": weights, "optimizer": trainer.optimizer.state_dict(), "scheduler": trainer.lr_scheduler.state_dict()}


def load_generators(trainer: Trainer, load: Callable[[str], None], checkpoint: str) -> None:
    """Replaces the Trainer's method, with which a worker without a saved state would repeat the draws of the first steps."""
    load(checkpoint)
    rank, step = trainer.args.process_index, trainer.state.global_step
    is_saved = Path(checkpoint, f"rng_state_{rank}.pth" if trainer.args.world_size > 1 else "rng_state.pth").exists()
    any_saved, any_new = any_worker(is_saved, not is_saved)
    if not any_saved:  # workers that the program has seeded alike stay alike
        set_seed(random.Random(f"{torch.initial_seed()} {step}").getrandbits(32))  # noqa: S311  # no secret
    elif any_new:
        generators.set_states(generators.continued({rank: generators.get_states()} if is_saved else {}, step))
