"""Decides which hold `lock.release()` ends when tasks or threads share the lock object.

A caller ends its own hold. One that has none may be releasing for a helper, as after `to_thread(lock.acquire)`, or by mistake, as in
the `finally` after a failed `acquire`. So it ends the hold of another only if nothing suggests a mistake.
"""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Generic, TypeVar
from weakref import WeakSet

from raftkv.errors import NotHolderError
from raftkv.recipes.caller import ANY_THREAD, ThreadOwner
from raftkv.recipes.held import Held

AnyHeld = TypeVar("AnyHeld", bound=Held)


class Callers(Generic[AnyHeld]):
    """The holds of one object, and their callers. Any thread may call `to_release` and change `waiting`."""

    def __init__(self) -> None:
        self.waiting: set[object] = set()
        """An entry for each `acquire` in progress, and for each thread that is about to begin a block."""
        self._current: dict[AnyHeld, object] = {}
        self._lost: dict[AnyHeld, object] = {}
        """As `_current`, for holds that have ended without a release, which may still come."""
        self._has_failed = False
        """Whether an `acquire` has failed since the last one began."""
        self._without_hold: WeakSet[object] = WeakSet()
        """The callers whose `acquire` has failed or whose hold was lost, until their next call."""

    def __iter__(self) -> Iterator[AnyHeld]:
        return iter(self._current.copy())

    @contextmanager
    def acquiring(self, caller: object) -> Iterator[None]:
        """Encloses an `acquire`."""
        self.waiting.add(entry := object())
        self._has_failed = False
        self._mark(caller, has_nothing=False)
        self._lost = {held: each for held, each in self._lost.copy().items() if each != caller and not held._release_queued}
        try:
            yield
        except BaseException:
            self._has_failed = True
            self._mark(caller, has_nothing=True)
            raise
        finally:
            self.waiting.discard(entry)

    def add(self, held: AnyHeld, caller: object) -> None:
        """Called when an `acquire` has succeeded."""

        def on_over(_: object) -> None:
            if not held._release_queued:
                self._lost[held] = caller
                if not _has_block(held):
                    self._mark(caller, has_nothing=True)
            del self._current[held]

        self._current[held] = caller
        held._over.add_done_callback(on_over)

    def to_release(self, caller: object) -> AnyHeld | None:
        """The hold that a `release` of this caller refers to. It may be lost. Raises NotHolderError."""
        callers = self._current.copy() | {held: each for held, each in self._lost.copy().items() if not held._release_queued}
        holds = sorted((held for held in callers if not held.inherited), key=lambda held: (held.ended.is_set(), -held.token))
        in_doubt = (
            bool(self.waiting) or self._has_failed or caller in self._without_hold
        )  # before the blocks, which follow a wait
        self._mark(caller, has_nothing=False)
        if own := [held for held in holds if callers[held] == caller]:
            return own[0]
        with_key = [held for held in holds if not (held._release_queued or held._over.done())]
        unreleased = [held for held in holds if not (held._release_queued or _has_block(held))]
        lost = [held for held in unreleased if held not in with_key]
        if with_key and (in_doubt or lost or not unreleased):
            if lost:  # two calls are due, and the later one can safely end the current hold
                self._lost.pop(lost[0], None)
            raise NotHolderError(with_key[0].name)
        return next(iter(unreleased), None)

    def _mark(self, caller: object, *, has_nothing: bool) -> None:
        if isinstance(caller, asyncio.Task | ThreadOwner):  # an owner that the program names has no observable end
            (self._without_hold.add if has_nothing else self._without_hold.discard)(caller)


def _has_block(held: Held) -> bool:
    return any(block.main and block.thread != ANY_THREAD for block in held._work)
