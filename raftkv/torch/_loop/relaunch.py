"""Detects a launch with other settings, which would pass the old training on as its own.

At an equal world size, it fails in two cases:

    the training is finished, and the command and the optimizer's initial hyperparameters differ
    the folder and those hyperparameters differ, and either the command does or `rerun` has reopened the job

A program that names a checkpoint in the old folder confirms the resume in the second case.

Any lesser difference has correct uses, and gets a warning: a flag that only evaluates, a learning rate that a search finds anew, or a
folder that is named by the time. Such a program shows all of them at once after a restart or a requeue, which therefore pass.
"""

import hashlib
import os
import sys
from collections import defaultdict
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import replace
from numbers import Real
from pathlib import Path
from typing import Any
from weakref import WeakKeyDictionary

from torch import Tensor
from torch.optim import Optimizer

from raftkv.client.jobs.attempts import AgentStart
from raftkv.client.jobs.worker import JOB_NAMING
from raftkv.errors import ConfigError
from raftkv.torch._loop.agreement import world_size
from raftkv.torch._loop.program import log, this_program
from raftkv.torch._loop.saves import Saves
from raftkv.torch._loop.torch_private import has_step_hooks
from raftkv.training.manifest import Launch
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
    agent = AgentStart.of_this_worker()
    return Launch(command, hyperparameters, this_program().world, 0 if agent is None else agent.attempt)


class Relaunch:
    """Compares this launch with that of the checkpoint which it resumes. For the first worker."""

    def __init__(self, saves: Saves, launch: Launch, agents: Sequence[AgentStart | None]) -> None:
        self._saves = saves
        self._saved = saves.checkpoints[0]
        self._launch = launch
        self._agents = agents
        self._is_rerun = any(each is not None and each.is_rerun for each in agents)
        self._before = self._saved.launch or launch
        self._has_other_command = self._before.command != launch.command
        self._has_other_folder = self._saved.launch is not None and not self._saved.is_in(saves.training.folder)
        self._changes = [
            f"{name} {value} instead of {self._before.hyperparameters[name]}"
            for name, value in launch.hyperparameters.items()
            if self._before.hyperparameters.get(name, value) != value
        ]

    def check(self, *, is_finished: bool, named: str) -> None:
        """Raises ConfigError, or warns. `named`: the checkpoint that the program names, if any."""
        saved = self._saved
        differences = self._differences()
        if not differences:
            if is_finished and self._is_repetition():
                log(
                    f"WARNING: no step runs, because job {saved.job} has finished this training ({saved.location}). {_how_to_train_anew()}"
                )
            return
        if self._is_restart():
            self._renew_world()
            return
        if is_finished:
            text = (
                f"nothing was trained, because job {saved.job} has finished this training in an earlier run ({saved.location}),"
                f" although this launch has {differences}. {_how_to_train_anew()}. To use the finished weights, set {RESUME_FROM}={saved.job}"
            )
        else:
            text = (
                f"this launch has {differences}, but job {saved.job} has the checkpoint of an earlier one ({saved.location}),"
                f" whose hyperparameters a resume restores. {_how_to_train_anew()}. To confirm the resume, set {RESUME_FROM}={saved.job}"
            )
        if self._is_other_experiment(is_finished=is_finished, named=named):
            if self._has_other_folder:  # this failure ends an embedded run, and so its record
                text += f". With embed=true, also use the folder {saved.folder} again"
            raise ConfigError(text)
        log(f"WARNING: {text}")
        self._renew_world()

    def _differences(self) -> str:
        found = ["another command"] if self._has_other_command else []
        if self._has_other_folder:
            found.append(f"the folder {self._saves.training.folder} instead of {self._saved.folder}")
        return ", ".join(found + self._changes)

    def _is_other_experiment(self, *, is_finished: bool, named: str) -> bool:
        if not self._changes or self._saved.progress.workers != world_size():
            return False
        if self._has_other_folder:
            if self._before.attempt is None:  # 0.8 may have recorded what the Trainer's callbacks have set
                return False
            if named and os.path.realpath(named).startswith(f"{os.path.realpath(self._saved.folder)}/"):
                return False
            return (self._is_rerun or self._has_other_command) and not self._is_requeue()
        if is_finished and self._has_other_command and not self._saved.followed:
            return not this_program().is_of_this_run(self._before.world)
        return False

    def _is_repetition(self) -> bool:
        """For an equal launch. It does not wait for the cluster."""
        if self._saved.launch is None:
            return self._is_rerun
        if None in self._agents or self._is_restart():
            return False
        return self._is_rerun or not (self._saved.followed or self._is_requeue())

    def _is_requeue(self) -> bool:
        return self._launch.world.requeues > 0 or (self._launch.attempt or 0) > (self._before.attempt or 0)

    def _is_restart(self) -> bool:
        """Whether an agent of this world was already running at the save. Without torchrun, only the cluster's history is known."""
        then, now = self._before.world, self._launch.world
        if None in self._agents:
            return this_program().is_of_this_run(then)
        if then.requeues != now.requeues or (then.identity and now.identity and then.identity != now.identity):
            return False
        recorded_step = self._saved.job_step if self._saved.announced else 0
        return any(each.has_seen(then.round, recorded_step) for each in filter(None, self._agents))

    def _renew_world(self) -> None:
        """The agents of this world may restart its workers before their first save, when all earlier agents have left."""
        if self._has_other_folder and self._changes:
            with suppress(OSError):
                self._saves.amend(launch=replace(self._before, world=self._launch.world))


def _how_to_train_anew() -> str:
    return f"To train anew, use another {'job=NAME in RAFTKV_ADOPT' if JOB_NAMING in os.environ else '--rdzv-id'} and another folder"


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
