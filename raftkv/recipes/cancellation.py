"""Cancellation: ends waits from another thread or a signal handler, and reports writes that cannot be taken back."""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from functools import partial

from raftkv.errors import WaitCancelledError
from raftkv.recipes.log import ClientLogger

_LOG = ClientLogger("write", quiet=False)


@contextmanager
def warn_if_cancelled(what: str) -> Iterator[None]:
    """Logs that the write in the block may have taken effect, if it is cancelled.

    The cancellation cannot be postponed until the result is known. It would be lost if the task ends with the write, and would
    escape from the block of a timeout that does not withdraw its request.
    """
    try:
        yield
    except asyncio.CancelledError:
        _LOG.warning("%s was cancelled, and may have taken effect", what)
        raise


class Cancellable:
    """A recipe that waits for other clients. It holds no lock, which a signal handler could not take."""

    name: str

    def __init__(self) -> None:
        self._cancelled = False
        self._interrupts: set[Callable[[], object]] = set()
        self._parents: tuple[Cancellable, ...] = ()

    def cancel(self) -> None:
        """Ends the waits on this object: they delete their keys and raise WaitCancelledError. What is already held stays held.

        Any thread or signal handler may call this; it returns at once. Later waits on this object raise, too, so it does not
        matter whether a wait has already begun. To wait again, get a new object from the client.
        """
        self._cancelled = True
        for interrupt in self._interrupts.copy():
            with suppress(RuntimeError):  # the event loop is closed
                interrupt()

    @asynccontextmanager
    async def _unless_cancelled(self) -> AsyncIterator[None]:
        """Cancels the block when this object or one of its parents is cancelled, and raises WaitCancelledError."""
        sources, scope = (self, *self._parents), asyncio.timeout(None)

        def expire() -> None:
            if interrupt in self._interrupts and not scope.expired():
                scope.reschedule(0)

        interrupt = partial(asyncio.get_running_loop().call_soon_threadsafe, expire)
        for source in sources:
            source._interrupts.add(interrupt)  # of this class
        try:
            if any(source._cancelled for source in sources):
                raise WaitCancelledError(self.name)
            async with scope:
                yield
        except TimeoutError:
            if not scope.expired():
                raise
            raise WaitCancelledError(self.name) from None
        finally:
            for source in sources:
                source._interrupts.discard(interrupt)
