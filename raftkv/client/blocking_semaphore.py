"""The blocking version of the semaphore."""

from typing import TYPE_CHECKING, cast

from raftkv.client.blocking_holds import BlockingHeld, abandon
from raftkv.client.blocking_methods import blocking
from raftkv.client.blocking_recipes import BlockingLock
from raftkv.recipes.acquisition import Acquirable
from raftkv.recipes.caller import current_owner
from raftkv.recipes.held import Held
from raftkv.recipes.semaphore import HeldSlots, Semaphore


class BlockingHeldSlots(BlockingHeld):
    """One or more slots of a semaphore. They have one token, and are released or lost together."""

    def __init__(self, held: HeldSlots) -> None:
        super().__init__(held)
        self.slots = held.slots
        """Its numbers in ascending order, from 0 on and below the limit. No other holder has one of them."""
        self.label = held.label


class BlockingSemaphore(BlockingLock):
    """As `Semaphore`: a lock with numbered slots, which clients get in the order of their requests."""

    def __init__(self, inner: Semaphore) -> None:
        super().__init__(cast("Acquirable[Held]", inner))
        self._semaphore = inner

    set_limit = blocking(Semaphore.set_limit)
    get_limit = blocking(Semaphore.get_limit)
    locked = blocking(Semaphore.locked)

    def acquire(
        self,
        blocking: bool | None = None,  # noqa: FBT001 # as threading has it
        timeout: float | None = None,
        *,
        count: int | None = None,
        label: str | None = None,
    ) -> BlockingHeldSlots:
        """Waits until `count` slots are free, and takes them at once. Later requests wait behind this one, even smaller ones.

        `count` and `label` default to those of the semaphore. The other arguments and errors are those of a lock's `acquire`.

        Raises:
            LimitConflictError: No limit is stored, and a holder or waiting client has passed another one.
            LimitTooLowError: `count` exceeds the limit, at the call or when the client is the first in line.
        """
        held = None
        try:
            held = self._run(
                self._semaphore.acquire(blocking, timeout, count=count, label=label, owner=current_owner()), Held.release
            )
            return BlockingHeldSlots(held)
        except BaseException:
            if held is not None:
                abandon(held)
            raise

    if TYPE_CHECKING:  # an override would add a frame, in which a signal handler could raise after the acquisition

        def __enter__(self) -> BlockingHeldSlots: ...
