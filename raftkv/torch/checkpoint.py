"""torch.distributed.checkpoint with the job's registry of checkpoints. The guide is docs/frameworks.md.

    for step in raftkv.torch.checkpoint.steps(state, "/ckpt/run7", total=10_000, every=500):
        train(step)

`state` is what `torch.distributed.checkpoint.save` takes. All workers make the same calls.
"""

import os
import shutil
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import torch.distributed.checkpoint as dcp
from torch.distributed.checkpoint.state_dict import get_state_dict, set_state_dict
from torch.nn import Module
from torch.optim import Optimizer

from raftkv.client import BlockingClient
from raftkv.client.jobs.worker import place_from
from raftkv.errors import ConfigError
from raftkv.torch.training import absolute, connect, in_job, latest, training_run

State = dict[str, Any]
Folder = str | os.PathLike[str]


class _ModelAndOptimizer:
    def __init__(self, model: Module, optimizer: Optimizer) -> None:
        self._both = model, optimizer

    def state_dict(self) -> State:
        return dict(zip(("model", "optimizer"), get_state_dict(*self._both), strict=True))

    def load_state_dict(self, state: State) -> None:
        set_state_dict(*self._both, model_state_dict=state["model"], optim_state_dict=state["optimizer"])


def state_of(model: Module, optimizer: Optimizer, **others: Any) -> State:
    """The state of a training; `others`: a scheduler and the like.

    torch loads only what a state already has, so the plain `state_dict` of a new optimizer would lose its moments.
    """
    return {"training": _ModelAndOptimizer(model, optimizer), **others}


def save(state: State, folder: Folder, step: int, **options: Any) -> str:
    """Saves a checkpoint below `folder`, announces it if this is a job, and returns its location. `options` go to torch's `save`."""
    location = _write(state, folder, step, **options)
    if in_job():
        with connect() as client:
            client.job().announce(step, location, by_worker=True)
    return location


def load(state: State, **options: Any) -> int:
    """Loads the job's latest checkpoint into `state`, and returns its step; 0 without one. `options` go to torch's `load`."""
    if not in_job():
        return 0
    with connect() as client:
        saved = latest(client)
    if saved is None:
        return 0
    dcp.load(state, checkpoint_id=saved.readable(), **options)
    return saved.step


def steps(state: State, folder: Folder, *, total: int, every: int, keep: int | None = None) -> Iterator[int]:
    """Loads the latest checkpoint, and yields the rest of `range(total)`. Outside a job it is just that range.

    Args:
        state: Objects with `state_dict` and `load_state_dict`, or tensors that the training changes in place.
        folder: A folder that all nodes share.
        total: The number of steps.
        every: Saves after each multiple of this many steps, after the last step, and at a planned stop.
        keep: Deletes all but this many complete checkpoints from a folder that is no URL; None: keeps all.

    Raises:
        SystemExit: With status 0, after the checkpoint of a planned stop.
    """
    if every < 1 or (keep is not None and keep < 1):
        raise ConfigError(f"every={every}, keep={keep}: write at least 1")
    if not in_job():
        yield from range(total)
        return
    with training_run() as run, suppress(GeneratorExit):  # `break` ends the loop normally
        with run.steps.restoring():
            first = load(state)
        run.begin_loop()
        for step in range(first, total):
            yield step
            done = step + 1
            stop = run.stop_after(done, last=done == total)
            if stop or done == total or done % every == 0:
                with run.steps.saving():
                    run.announce(done, _write(state, folder, done))
                    if keep is not None and os.environ.get("RANK", "0") == "0":
                        _delete_old(run.client, folder, keep)
            if stop:
                run.stop()


def _location(folder: Folder, step: int, token: int) -> str:
    """Each world has its own names, so one that repeats a step does not overwrite a complete checkpoint."""
    return f"{absolute(folder).rstrip('/')}/step-{step:08}-world-{token}"


def _write(state: State, folder: Folder, step: int, **options: Any) -> str:
    location = _location(folder, step, place_from().token if in_job() else 0)
    dcp.save(state, checkpoint_id=location, **options)
    return location


def _delete_old(client: BlockingClient, folder: Folder, keep: int) -> None:
    job = client.job()
    for old in client.rendezvous(job.place.job).checkpoints()[keep:]:
        path = Path(_location(folder, old.step, old.token))
        if path.is_dir():
            job.discard(old.step)
            shutil.rmtree(path, ignore_errors=True)
