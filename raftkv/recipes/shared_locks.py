"""Decides which hold `lock.release()` ends when tasks or threads share the lock object.

A caller ends its own hold. One that has none may be releasing for a helper, as after `to_thread(lock.acquire)`, or by mistake, as in
the `finally` after a failed `acquire`. So it ends the hold of another only if nothing suggests a mistake.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Generic, TypeVar

from raftkv.errors import NotHolderError
from raftkv.recipes.caller import ANY_THREAD
from raftkv.recipes.held import Held

AnyHeld = TypeVar("AnyHeld", bound=Held)


class Callers(Generic[AnyHeld]):
    """The holds of one object, and their callers. Any thread may call `to_release` and change `waiting`."""

    def __init__(self) -> None:
        self.waiting: set[object] = set()
        """An entry for each `acquire` in progress, and for each thread that is about to begin a block."""
        self._holds: dict[AnyHeld, object] = {}
        self._has_failed = False
        """Whether an `acquire` has ever failed, or a hold was lost. The `release` of that caller may come at any later time."""

    def __iter__(self) -> Iterator[AnyHeld]:
        return iter(self._holds.copy())

    @contextmanager
    def acquiring(self) -> Iterator[None]:
        """Encloses an `acquire`."""
        self.waiting.add(entry := object())
        try:
            yield
        except BaseException:
            self._on_failure()
            raise
        finally:
            self.waiting.discard(entry)

    def add(self, held: AnyHeld, caller: object) -> None:
        """Called when an `acquire` has succeeded."""
        self._holds[held] = caller
        held.lost.add_callback(self._on_failure)
        held._over.add_done_callback(lambda _: self._holds.pop(held))

    def to_release(self, caller: object) -> AnyHeld | None:
        """The hold that a `release` of this caller refers to. Raises NotHolderError."""
        callers = {held: each for held, each in self._holds.copy().items() if not (held.inherited or held._over.done())}
        holds = sorted(callers, key=lambda held: (held.ended.is_set(), -held.token))
        if own := [held for held in holds if callers[held] == caller]:
            return own[0]
        others = [held for held in holds if not held._release_queued]
        # The waits are read first, because a thread begins its block before it ends its wait.
        if others and (self.waiting or self._has_failed or all(map(_has_block, others))):
            raise NotHolderError(others[0].name)
        return next((held for held in others if not _has_block(held)), None)

    def _on_failure(self) -> None:
        self._has_failed = True


def _has_block(held: Held) -> bool:
    return any(block.main and block.thread != ANY_THREAD for block in held._work)
