"""The parts of streams that cannot be compiled: interfaces that handlers in other modules implement, and closing a handler."""

from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any, Protocol

from raftkv.errors import RequestError


class ResponseStream(Protocol):
    """Sends responses of a BIDI call from anywhere on the event loop. They leave in the same turn and need no task. Calls after
    the end of the stream have no effect.
    """

    on_drained: Callable[[], None] | None
    """Called when the client has read everything."""

    @property
    def backlog(self) -> int:
        """Bytes that the client has not read, including the memory that it takes to queue them."""
        ...

    def send(self, message: bytes) -> None:
        """Sends a response."""
        ...

    def send_each(self, body: bytes, tails: list[bytes]) -> None:
        """Sends a response for each tail: `body` followed by the tail. All tails have the same length."""
        ...

    def end(self, error: RequestError) -> None:
        """Ends the call with an error and cancels its handler."""
        ...

    def abandon(self) -> None:
        """Ends the call and discards unread responses. The client may retry."""
        ...


class StreamHandler(ABC):
    """Returned by the handler of a BIDI method that needs no task: the transport passes it the requests, and it sends responses
    through `call.response_stream`. This matters for clients that open a stream for each request. A transport that does not know
    StreamHandler iterates it like any response iterator.
    """

    @property
    @abstractmethod
    def full(self) -> bool:
        """Whether the transport should stop reading requests for now."""

    @abstractmethod
    def take(self, request: Any) -> None:
        """Handles a request. An error ends the call."""

    @abstractmethod
    def finish(self, ended: Callable[[], None]) -> None:
        """Called after the last request. Calls `ended` when all responses are sent."""

    def connection_lost(self) -> None:  # noqa: B027 (optional)
        """Called if the client's end of the connection closes during the call without a GOAWAY, as after a crash; `close`
        follows. Not called when a client cancels the call or closes the connection. Other transports never call it.
        """

    @abstractmethod
    def close(self) -> None:
        """Releases everything. Called at the end of every call; idempotent."""

    @abstractmethod
    def __aiter__(self) -> AsyncIterator[bytes]:
        """For transports that do not know StreamHandler."""


async def close_after(work: Awaitable[None], responses: AsyncIterator[object]) -> None:
    """Awaits `work`, then closes the responses if they are a generator, also after an error or a cancellation."""
    try:
        await work
    finally:
        if hasattr(responses, "aclose"):
            await responses.aclose()
