"""The checkpoint of Hugging Face's Trainer that a survivor writes.

The Trainer's own methods write only on the first worker, read the live objects, and make collective calls. So this writes the files
that it loads. There are no random states, because each worker has its own.
"""

import copy
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import torch
from transformers import Trainer, TrainerState
from transformers.trainer import OPTIMIZER_NAME, SCHEDULER_NAME, TRAINER_STATE_NAME
from transformers.trainer_callback import ExportableState
from transformers.utils import WEIGHTS_NAME

from raftkv.torch._adapters import transformers_private as private
from raftkv.torch._adapters.transformers_state import sharded_by
from raftkv.torch._loop.digests import Digests
from raftkv.torch._loop.training import TrainingRun
from raftkv.torch._survival.survivors import Survivor

_SCALER_NAME = "scaler.pt"
_OWN_FORMAT = (private.LOAD_WEIGHTS, private.LOAD_OPTIMIZER)
"""A subclass with one of these methods may need other files."""


def start_survivor(trainer: Trainer, run: TrainingRun, folder: str, timeout_s: float) -> Survivor:
    """The Trainer has loaded its checkpoint."""
    optimizer = trainer.optimizer
    while hasattr(optimizer, "optimizer"):  # accelerate's wrapper
        optimizer = optimizer.optimizer
    survivor = Survivor(
        run, partial(_capture, trainer, _left_out(trainer.model)), [trainer.model, optimizer], _obstacle(trainer)
    )
    survivor.start(timeout_s, folder, _write)
    return survivor


def _obstacle(trainer: Trainer) -> str:
    if library := sharded_by(trainer):
        return f"{library} shards the state"
    if not private.can_repeat_evaluation(trainer):
        return "transformers before 4.47 cannot repeat an interrupted evaluation"
    if trainer.args.save_on_each_node:
        return "save_on_each_node=True means that the nodes share no folder"
    for name in _OWN_FORMAT:
        if private.overrides(trainer, name):
            return f"{type(trainer).__name__} loads its checkpoints with its own {name}"
    if getattr(trainer.model, "is_quantized", False) and not hasattr(trainer.model, "peft_config"):
        return "the model is quantized"
    return ""


def _left_out(model: Any) -> Callable[[str], bool]:
    """As the Trainer does, leaves out the frozen weights below an adapter, with what quantization keeps beside them."""
    if not hasattr(model, "peft_config"):
        return lambda _: False
    frozen = {name for name, each in model.named_parameters(remove_duplicate=False) if not each.requires_grad}
    return lambda name: name in frozen or f"{name.partition('.weight.')[0]}.weight" in frozen


def _capture(trainer: Trainer, left_out: Callable[[str], bool]) -> tuple[dict[str, Any], Callable[[], TrainerState]]:
    """Returns the contents of files. The history of logs only grows, so a function keeps its entries from being copied."""
    files = {
        WEIGHTS_NAME: {name: each for name, each in trainer.model.state_dict().items() if not left_out(name)},
        OPTIMIZER_NAME: trainer.optimizer.state_dict(),
        SCHEDULER_NAME: trainer.lr_scheduler.state_dict(),
    }
    if (scaler := getattr(trainer.accelerator, "scaler", None)) is not None:
        files[_SCALER_NAME] = scaler.state_dict()
    state = copy.copy(trainer.state)
    state.log_history, state.stateful_callbacks = [*state.log_history], _callback_states(trainer)
    return files, lambda: state


def _callback_states(trainer: Trainer) -> dict[str, Any]:
    """A list for each class that has several callbacks."""
    states: dict[str, list[Any]] = {}
    for callback in (*trainer.callback_handler.callbacks, trainer.control):
        if isinstance(callback, ExportableState):
            states.setdefault(type(callback).__name__, []).append(copy.deepcopy(callback.state()))
    return {name: each if len(each) > 1 else each[0] for name, each in states.items()}


def _write(captured: Any, location: str) -> None:
    files, state = captured
    for name, content in files.items():
        torch.save(content, Path(location, name))
    values = {"model": files[WEIGHTS_NAME], "optimizer": files[OPTIMIZER_NAME], "scheduler": files[SCHEDULER_NAME]}
    Digests.of(values, alone=True).write(location)
    state().save_to_json(str(Path(location, TRAINER_STATE_NAME)))
