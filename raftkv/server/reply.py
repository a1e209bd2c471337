"""The pending result of an operation: a lightweight future for the hot path.

A future's callback runs in a later iteration of the event loop, which often costs more than the operation itself. A Reply's
callback runs at once, within `set_result`. So the caller of `set_result` must be ready for it, and the callback must be quick.

    pending --set_result--> done        callback called
            --set_exception--> done     callback called
            --cancel--> cancelled       callback not called: the caller of `cancel` knows
"""

from asyncio import CancelledError, Future, get_running_loop
from collections.abc import Callable, Generator
from typing import cast

_PENDING, _DONE, _CANCELLED = range(3)


class Reply[T]:
    """One value or one exception, for one callback. Can also be awaited, once."""

    __slots__ = ("_callback", "_error", "_state", "_value")

    def __init__(self) -> None:
        self._state = _PENDING
        self._value: T | None = None
        self._error: BaseException | None = None
        self._callback: Callable[[Reply[T]], None] | None = None

    def done(self) -> bool:
        """Returns whether it has a value or an exception, or was cancelled."""
        return self._state != _PENDING

    def cancelled(self) -> bool:
        """Returns whether it was cancelled."""
        return self._state == _CANCELLED

    def result(self) -> T:
        """Returns the value, or raises the exception. Call it only when done."""
        assert self._state != _PENDING, "there is no result yet"
        if self._state == _CANCELLED:
            raise CancelledError
        if self._error is not None:
            raise self._error
        return cast("T", self._value)

    def exception(self) -> BaseException | None:
        """Returns the exception, or None. Call it only when done."""
        assert self._state == _DONE, "there is no result yet"
        return self._error

    def set_result(self, value: T) -> None:
        """Sets the value, and calls the callback."""
        assert self._state == _PENDING, "the result was set before"
        self._state, self._value = _DONE, value
        self._call_back()

    def set_exception(self, error: BaseException) -> None:
        """Sets an exception, and calls the callback."""
        assert self._state == _PENDING, "the result was set before"
        self._state, self._error = _DONE, error
        self._call_back()

    def cancel(self) -> bool:
        """Drops the callback. Returns False if the reply was already done."""
        if self._state != _PENDING:
            return False
        self._state, self._callback = _CANCELLED, None
        return True

    def add_done_callback(self, callback: Callable[[Reply[T]], None]) -> None:
        """Sets the only callback. Calls it at once if the reply is already done."""
        assert self._callback is None, "only one can wait for a reply"
        if self._state == _DONE:
            callback(self)
        elif self._state == _PENDING:
            self._callback = callback

    def _call_back(self) -> None:
        """Drops the callback, whose owner usually refers to this reply: only the garbage collector would free such a cycle."""
        callback, self._callback = self._callback, None
        if callback is not None:
            callback(self)

    def __await__(self) -> Generator[Future[None], None, T]:
        if self._state == _PENDING:
            waiter: Future[None] = get_running_loop().create_future()
            self.add_done_callback(lambda _: _wake(waiter))
            try:
                yield from waiter
            except CancelledError:
                self.cancel()
                raise
        return self.result()


def _wake(waiter: Future[None]) -> None:
    if not waiter.done():
        waiter.set_result(None)
