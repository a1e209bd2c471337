"""Cancellation: ends waits from another thread or a signal handler, and completes writes that cannot be taken back."""

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import Any

from raftkv.errors import WaitCancelledError
from raftkv.pb import rpc
from raftkv.recipes.log import ClientLogger
from raftkv.recipes.session import UNDO_TIMEOUT_S
from raftkv.recipes.work import block_is_cancelled

_LOG = ClientLogger("write", quiet=False)


async def complete_write(what: str, write: Coroutine[Any, Any, rpc.TxnResponse]) -> rpc.TxnResponse:
    """Returns the response of a write that has succeeded even if the caller is cancelled, which then happens at its next `await`.

    The cancellation is not postponed beyond UNDO_TIMEOUT_S, or in a block whose hold has ended. A warning then names `what`.
    """
    loop, caller = asyncio.get_running_loop(), asyncio.current_task()
    assert caller is not None
    earlier_requests, writing = caller.cancelling(), loop.create_task(write)

    def cancel_again(*message: object) -> None:
        if caller.cancelling() > earlier_requests and caller.cancel(
            *message
        ):  # `asyncio.timeout` may have withdrawn its request
            caller.uncancel()

    try:
        await asyncio.wait([writing])
    except asyncio.CancelledError as cancellation:
        earlier_requests = max(0, min(earlier_requests, caller.cancelling() - 1))  # this request may be older than the call
        end = loop.time() + UNDO_TIMEOUT_S
        while not (writing.done() or block_is_cancelled()):
            with suppress(asyncio.CancelledError):
                await asyncio.wait([writing], timeout=end - loop.time())
                break
        if writing.cancel() or writing.cancelled() or writing.exception() or block_is_cancelled():
            _LOG.warning("%s was cancelled, and may have taken effect", what)
            raise
        if not writing.result().succeeded:
            raise
        loop.call_soon(cancel_again, *cancellation.args[:1])
    return writing.result()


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
            source._interrupts.add(interrupt)  # noqa: SLF001   # of this class
        try:
            if any(source._cancelled for source in sources):  # noqa: SLF001
                raise WaitCancelledError(self.name)
            async with scope:
                yield
        except TimeoutError:
            if not scope.expired():
                raise
            raise WaitCancelledError(self.name) from None
        finally:
            for source in sources:
                source._interrupts.discard(interrupt)  # noqa: SLF001
