"""The times at which NCCL may be aborted under a worker that stays.

An aborted collective raises nothing, and leaves arbitrary values in its tensors. So the abort is allowed only while raftkv gets
control again before the program is expected to act on such values:

    set-up | load ... forward, backward, optimizer.step | logging, validation | vote, save ... forward, backward, optimizer.step | ...
    closed | open                                       | closed              | open                                             |
"""

import threading
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager

import torch
from torch.optim import Optimizer

from raftkv.errors import RoundOverError
from raftkv.torch._loop.torch_private import has_step_hooks, nccl_backends


class AbortWindow:
    """Of one world. The training's thread opens and closes it, and another thread calls `request_abort`."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._is_open = False
        self._is_requested = False
        self.is_granted = False
        """Whether NCCL may have been aborted. Its arbitrary values can then cause any exception."""
        self._has_optimizer = False

    def request_abort(self) -> bool:
        """Returns whether NCCL may be aborted. The request stands, so the next opening grants it, however short that is."""
        with self._lock:
            self._is_requested = True
            self.is_granted |= self._is_open
            return self.is_granted

    def open(self) -> None:
        """The program has passed control to raftkv."""
        with self._lock:
            self._is_open = True
            self.is_granted |= self._is_requested

    def close(self) -> None:
        """The program goes on. Raises RoundOverError if NCCL may have been aborted."""
        with self._lock:
            self._is_open = False
        self.check()

    def check(self) -> None:
        """Raises RoundOverError if NCCL may have been aborted."""
        if self.is_granted:
            raise RoundOverError("the round has ended, so the results of its last collectives do not count")

    def begin_step(self) -> None:
        """Without an optimizer, nothing would close the window within the step."""
        if self._has_optimizer:
            self.check()
        else:
            self.close()

    @contextmanager
    def training(self, optimizers: Iterable[Optimizer]) -> Iterator[None]:
        """For the whole loop. The hook follows the step, because a closure runs the backward pass inside it."""
        hooked = [*filter(has_step_hooks, optimizers)] if nccl_backends() else []
        self._has_optimizer = bool(hooked)
        with ExitStack() as hooks:
            for each in hooked:
                hooks.enter_context(each.register_step_post_hook(torch.compiler.disable(lambda *_: self.close())))
            self.open()
            try:
                yield
            finally:
                with self._lock:
                    self._is_open = False
