"""Decides which hold `lock.release()` ends when tasks or threads share the lock object: that of the caller, and no other.

A caller without a hold may be releasing for a helper, or by mistake, as in the `finally` after a failed `acquire`. No history of
the object tells them apart.
"""

from collections.abc import Iterator

from raftkv.errors import NotHolderError
from raftkv.recipes.held import Held


class Callers[AnyHeld: Held]:
    """The holds of one object, and their callers. Any thread may call `to_release`."""

    def __init__(self) -> None:
        self._holds: dict[AnyHeld, object] = {}

    def __iter__(self) -> Iterator[AnyHeld]:
        return iter(self._holds.copy())

    def add(self, held: AnyHeld, caller: object) -> None:
        """Called when an `acquire` has succeeded."""
        self._holds[held] = caller
        held._over.add_done_callback(lambda _: self._holds.pop(held))

    def to_release(self, caller: object) -> AnyHeld | None:
        """The newest hold of this caller. Raises NotHolderError if only others have one."""
        callers = {held: each for held, each in self._holds.copy().items() if not (held.inherited or held._over.done())}
        holds = sorted(callers, key=lambda held: (held.ended.is_set(), -held.token))
        if own := [held for held in holds if callers[held] == caller]:
            return own[0]
        if others := [held for held in holds if not held._release_queued]:
            raise NotHolderError(others[0].name)
        return None
