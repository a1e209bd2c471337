"""Checkpoints that are written while the training goes on.

    training's thread    copy the state --- step --- step --- step --- collect: the checkpoint counts, and older ones may be deleted
    background                 `--- write --- manifest --- announce ---'

The background makes no collective call in a group that the training uses, because the order of the two would differ between workers.
"""

import copy
import weakref
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import nullcontext
from typing import Any

import torch
import torch.distributed as dist

from raftkv.torch._loop.agreement import any_worker, has_gloo_failed, new_gloo_group
from raftkv.torch._loop.devices import background_thread
from raftkv.torch._loop.program import log
from raftkv.torch._loop.records import announce_checkpoint, confirm_checkpoint
from raftkv.torch._loop.torch_private import check_for_async_saves, tree_map
from raftkv.torch._loop.training import TrainingRun
from raftkv.training.manifest import Manifest

_GROUPS: weakref.WeakKeyDictionary[Any, weakref.ref[Any]] = weakref.WeakKeyDictionary()
"""By default group. The references are weak, so that `destroy_process_group` ends both."""


def can_save_async() -> bool:
    """Whether the workers can write a checkpoint together in the background. A collective call."""
    check_for_async_saves()
    return not dist.is_initialized() or group_for_saves() is not None


def group_for_saves() -> Any:
    """A gloo group of all workers that nothing else uses; None without a process group or a route. The first call is collective."""
    if not dist.is_initialized():
        return None
    if dist.group.WORLD not in _GROUPS:
        otherwise = "the training waits for each save, in spite of async_save"
        if has_gloo_failed():
            log(f"gloo cannot connect, so {otherwise}")
            return None
        group = new_gloo_group(otherwise)
        if group is None:
            return None
        _GROUPS[dist.group.WORLD] = weakref.ref(group)
    return _GROUPS[dist.group.WORLD]()


def copied(state: Any, *, on_devices: bool) -> Any:
    """A copy that the training does not change; `on_devices`: also of the tensors that are not on the CPU."""

    def copy_of(value: Any) -> Any:
        if not isinstance(value, torch.Tensor):
            return copy.deepcopy(value)
        return value.detach().clone() if on_devices or value.device.type == "cpu" else value

    return tree_map(copy_of, state)


class AsyncSaves:
    """The saves of one training that are in flight. All workers make the same calls, on the training's thread."""

    def __init__(self, run: TrainingRun) -> None:
        self._run = run
        self._background = background_thread("raftkv checkpoint")
        self._pending: list[Future[tuple[Manifest, bool]]] = []
        self._actions: list[Future[Any]] = []
        self.step: int | None = None
        """Of the checkpoints in flight; None: there are none."""

    def add(self, saved: Manifest, written: Callable[[], object]) -> None:
        """Records a checkpoint of the last step when `written` has returned, which waits until it is on disk."""
        run = self._run

        def record() -> tuple[Manifest, bool]:
            written()
            return announce_checkpoint(saved, writes=run.saves.writes)

        self._pending.append(self._background.submit(record))
        self.step = run.step

    def then(self, action: Callable[[], object]) -> None:
        """Runs an action after the checkpoints in flight are recorded, and not at all if one fails. Any worker may do so alone."""
        earlier = [*self._pending]

        def act() -> None:
            if not any(each.exception() for each in earlier):
                action()

        self._actions.append(self._background.submit(act))

    def collect(self, *, wait: bool) -> bool:
        """Raises the errors of the background, and returns whether the run has new checkpoints. A collective call.

        `wait`: otherwise it returns False while any worker is writing.
        """
        for future in self._pending + self._actions:
            if future.done():
                future.result()
        self._actions = [each for each in self._actions if not each.done() or each.exception()]
        if not self._pending or (not wait and any_worker(not all(each.done() for each in self._pending))[0]):
            return False
        with self._run.steps.saving():
            while self._pending:
                self._run.saves.add(confirm_checkpoint(*self._pending[0].result(), writes=self._run.saves.writes))
                del self._pending[0]
            while wait and self._actions:
                self._actions.pop(0).result()
        self.step = None
        return True

    def close(self, error: BaseException | None) -> bool:
        """As `collect` with `wait`, but without a collective call, because one worker may end its loop alone.

        Raises the background's error, unless the training has ended by an `error` of its own.
        """
        with self._run.steps.saving() if self._pending else nullcontext():
            self._background.shutdown()
        pending, actions, self._pending, self._actions, self.step = self._pending, self._actions, [], [], None
        for future in pending:
            if future.exception() is None:
                self._run.saves.add(future.result()[0])
        if error is None:
            for each in pending + actions:
                each.result()
        return bool(pending)
