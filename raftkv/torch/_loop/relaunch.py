"""Detects a launch with other settings that finds its training finished, and would pass the old weights on as its result.

It fails only if both the command and the optimizer's initial hyperparameters differ. Each alone has correct uses: a flag that only
evaluates, or a learning rate that a search finds anew.
"""

import hashlib
import sys
from collections import defaultdict
from collections.abc import Iterable
from numbers import Real
from pathlib import Path
from typing import Any
from weakref import WeakKeyDictionary

from torch import Tensor
from torch.optim import Optimizer

from raftkv.errors import ConfigError
from raftkv.torch._loop.agreement import world_size
from raftkv.torch._loop.program import log, this_program
from raftkv.torch._loop.torch_private import has_step_hooks
from raftkv.training.manifest import Launch, Manifest
from raftkv.training.resume import RESUME_FROM

_INITIAL: WeakKeyDictionary[Optimizer, dict[str, str]] = WeakKeyDictionary()
"""An optimizer may outlive a training and a world, which change its hyperparameters."""


def this_launch(optimizers: Iterable[Optimizer]) -> Launch:
    """The first call for an optimizer must precede its load."""
    hyperparameters: dict[str, str] = {}
    for number, optimizer in enumerate(filter(has_step_hooks, optimizers), 1):
        if optimizer not in _INITIAL:
            _INITIAL[optimizer] = _hyperparameters(optimizer)
        suffix = f" of optimizer {number}" if number > 1 else ""
        hyperparameters |= {name + suffix: value for name, value in _INITIAL[optimizer].items()}
    script = [Path(each).name for each in sys.argv[:1]]  # a scheduler may copy it to another directory for each run
    command = hashlib.blake2b(ascii([*script, *sys.argv[1:]]).encode(), digest_size=8).hexdigest()
    return Launch(command, hyperparameters, this_program().world)


def check_relaunch(saved: Manifest, launch: Launch) -> None:
    """For the first worker of a training that has no step left after this checkpoint. Raises ConfigError, or warns."""
    before = saved.launch
    if before is None:
        return
    has_other_command = before.command != launch.command
    changes = [
        f"{name} {value} instead of {before.hyperparameters[name]}"
        for name, value in launch.hyperparameters.items()
        if before.hyperparameters.get(name, value) != value
    ]
    if not (has_other_command or changes) or this_program().is_of_this_run(before.world):
        return
    differences = ["another command", *changes] if has_other_command else changes
    text = (
        f"nothing was trained, because job {saved.job} has finished this training in an earlier run ({saved.location}), although"
        f" this launch has {', '.join(differences)}. To train anew, use another --rdzv-id and another folder."
        f" To use the finished weights, set {RESUME_FROM}={saved.job}"
    )
    if has_other_command and changes and saved.progress.workers == world_size() and not saved.followed:
        raise ConfigError(text)
    log(f"WARNING: {text}")


def _hyperparameters(optimizer: Optimizer) -> dict[str, str]:
    """The distinct numbers of its parameter groups. Flags such as `fused` may depend on the machine."""
    found = defaultdict(list)
    for group in optimizer.param_groups:
        for name in getattr(optimizer, "defaults", ()):
            text = _numbers(group.get(f"initial_{name}", group.get(name)))  # a warm-up has already set `lr` to 0
            if text:
                found[str(name)].append(text)
    return {name: " and ".join(dict.fromkeys(texts)) for name, texts in found.items()}


def _numbers(value: Any) -> str:
    if isinstance(value, tuple | list):
        return "/".join(map(_numbers, value))
    if isinstance(value, Tensor) and value.numel() == 1:
        value = value.item()
    if isinstance(value, bool) or not isinstance(value, Real):
        return ""
    return f"{float(value):.7g}"
