"""The private names of Hugging Face's Trainer that raftkv uses. It has no hooks for its saves, its loads and the time between steps.

tests/frameworks/test_libraries.py checks the list.
"""
# ruff: noqa: SLF001

from collections.abc import Iterator
from contextlib import contextmanager
from types import FunctionType, MethodType
from typing import Any

import transformers
from transformers import Trainer

from raftkv.torch._libraries import Library
from raftkv.torch._loop.patching import is_older, replaced

TRANSFORMERS = Library("transformers", transformers.__version__, "4.57", "5.27")
AFTER_STEP = "_maybe_log_save_evaluate"
LOAD_BEST_WEIGHTS = "_load_best_model"
LOAD_CALLBACKS = "_load_callback_state"
LOAD_GENERATORS = "_load_rng_state"
LOAD_OPTIMIZER = "_load_optimizer_and_scheduler"
LOAD_WEIGHTS = "_load_from_checkpoint"
OUTPUT_FOLDER = "_get_output_dir"
PREPARE_BATCH = "_prepare_inputs"
SAVE = "_save_checkpoint"
NAMES = (
    AFTER_STEP,
    LOAD_BEST_WEIGHTS,
    LOAD_CALLBACKS,
    LOAD_GENERATORS,
    LOAD_OPTIMIZER,
    LOAD_WEIGHTS,
    OUTPUT_FOLDER,
    PREPARE_BATCH,
    SAVE,
    "_determine_best_metric",
    "_evaluate",
    "_save",
    "_train_batch_size",
    "_rotate_checkpoints|transformers.trainer_utils:rotate_checkpoints",
    "_sorted_checkpoints|transformers.trainer_utils:rotate_checkpoints",
    "get_batch_samples",
    "get_train_dataloader",
    "training_step",
    "transformers.trainer:skip_first_batches",
)
"""Of a Trainer, with the public ones that raftkv replaces."""


def check(trainer: Trainer) -> None:
    """Raises ConfigError for a missing name. Versions before the oldest tested one lack some, and train at a fixed size."""
    if is_older(TRANSFORMERS.version, TRANSFORMERS.oldest):
        return
    TRANSFORMERS.require(NAMES, trainer)
    if isinstance(trainer.model, transformers.PreTrainedModel):
        TRANSFORMERS.require(["_keys_to_ignore_on_save"], trainer.model)
    TRANSFORMERS.warn_if_untested()


def overrides(trainer: Trainer, method: str) -> bool:
    """Whether a subclass has its own version of a method."""
    return getattr(type(trainer), method) is not getattr(Trainer, method)


def batch_size(trainer: Trainer) -> int:
    """The size of a worker's batches, which `auto_find_batch_size` may have lowered."""
    return int(trainer._train_batch_size)


def unsaved_weights(model: Any) -> set[str]:
    """The names that `save_pretrained` leaves out."""
    return set(getattr(model, "_keys_to_ignore_on_save", None) or ())


def output_folder(trainer: Trainer, trial: Any) -> str:
    """`output_dir`, or the subfolder of a trial of a hyperparameter search."""
    return str(trainer._get_output_dir(trial))


def save(trainer: Trainer) -> None:
    """Saves a checkpoint of the last step, without notifying callbacks."""
    trainer._save_checkpoint(trainer.model_wrapped, None)


def can_repeat_evaluation(trainer: Trainer) -> bool:
    """True since transformers 4.47."""
    return hasattr(trainer, "_determine_best_metric")


def evaluate(trainer: Trainer, ignore_keys: list[str] | None) -> bool:
    """Evaluates as the training loop does. Returns whether the result is the best so far."""
    return bool(trainer._determine_best_metric(metrics=trainer._evaluate(None, ignore_keys), trial=None))


@contextmanager
def without_rotation(trainer: Trainer) -> Iterator[None]:
    """Before transformers 5, a save calls a method that the program may have replaced by one that ignores the limit."""
    methods = {"_rotate_checkpoints": lambda *_, **__: None} if is_older(TRANSFORMERS.version, "5.0") else {}
    with replaced(trainer.args, save_total_limit=None), replaced(trainer, **methods):
        yield


def rotate(trainer: Trainer, folder: str, *, by_time: bool) -> None:
    """Deletes the checkpoints beyond `save_total_limit`."""
    if hasattr(trainer, "_rotate_checkpoints"):  # before transformers 5
        trainer._rotate_checkpoints(use_mtime=by_time, output_dir=folder)
    else:
        limit, best = trainer.args.save_total_limit, trainer.state.best_model_checkpoint
        transformers.trainer_utils.rotate_checkpoints(folder, limit, best, use_mtime=True)


def has_own_save(trainer: Trainer) -> bool:
    """Whether the program has replaced a method that may create a checkpoint's directory, and may expect that it does not exist."""
    modules = [getattr(getattr(type(trainer), name), "__module__", "") for name in (SAVE, "save_model", "_save")]
    return not all(module.startswith(("transformers.", "trl.")) for module in modules)


def has_own_rotation(trainer: Trainer) -> bool:
    """Whether the program has replaced a function that chooses the checkpoints to delete, for example to keep milestones."""
    functions = [getattr(trainer, name, None) for name in ("_rotate_checkpoints", "_sorted_checkpoints")]
    functions += [getattr(transformers.trainer_utils, name, None) for name in ("rotate_checkpoints", "sort_checkpoints")]
    return any(_is_replaced(each) for each in functions if each)


def has_own_load(trainer: Trainer) -> bool:
    """Whether the program has replaced `train` or the method that loads the weights. Comes before raftkv wraps the latter."""
    methods = getattr(trainer, LOAD_WEIGHTS), getattr(trainer.train, "raftkv_wraps", trainer.train)
    has_proxy = any(type(each) is not MethodType or type(each.__func__) is not FunctionType for each in methods)
    return has_proxy or any(map(_is_replaced, methods))  # a proxy forwards __globals__


def _is_replaced(function: Any) -> bool:
    return not getattr(function, "__globals__", {}).get("__name__", "").startswith("transformers.")  # `wraps` copies __module__
