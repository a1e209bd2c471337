"""The interface between the client and its transport: one channel for each endpoint.

For each failed call the channel reports whether the server may have received the request, because that decides whether a write
may be retried.

    unary call:  waiting -> sending -> sent -> response received
                 `------ sent=False -----' `-- sent=True: the server may have received the whole request

`http2.Http2Channel` is the channel over the network. A channel belongs to one event loop, and its methods are called there.
"""

from collections.abc import Sequence
from typing import NamedTuple, Protocol

from raftkv.client.transport.endpoint import ServerAddress
from raftkv.errors import RequestError, error_of_status

Metadata = tuple[tuple[bytes, bytes], ...]
"""Names in lower case, and values, as sent on the wire."""


class UnaryCall:
    """One attempt at a call with one request and one response, and its progress.

    `connected`: it got a connection. `sent`: the server may have received the whole request.
    `only_here`: the caller has chosen the endpoint, so the call waits for a slow connection even if another endpoint is faster.
    """

    __slots__ = ("body", "connected", "metadata", "only_here", "path", "sent", "timeout")

    def __init__(
        self, path: str, body: bytes, metadata: Metadata = (), timeout: float | None = None, *, only_here: bool = False
    ) -> None:
        self.path = path
        self.body = body
        self.metadata = metadata
        self.timeout = timeout
        """The timeout in seconds that is sent to the server. The caller itself cancels the attempt."""
        self.only_here = only_here
        self.connected = False
        self.sent = False


class CallResult(NamedTuple):
    """The result of a call: the gRPC status, and the message if the status is OK."""

    code: int
    text: str
    body: bytes
    headers: tuple[tuple[bytes, bytes], ...]
    """The initial metadata; for a response without a message, its only metadata."""

    def header(self, name: bytes) -> bytes | None:
        """The value of the first header with this name."""
        for key, value in self.headers:
            if key == name:
                return value
        return None


class StreamCall(Protocol):
    """A call with any number of messages in each direction."""

    async def send(self, body: bytes) -> None:
        """Sends a message, and waits while flow control stops it. Raises ConnectionBrokenError if the stream has ended."""
        ...

    async def receive(self) -> bytes | None:
        """Returns the next message, or None if the server has ended the call; then `result` has the status.

        Raises ConnectionBrokenError if the connection breaks.
        """
        ...

    @property
    def result(self) -> CallResult | None:
        """The status, once the call has ended."""
        ...

    @property
    def headers(self) -> Sequence[tuple[bytes, bytes]]:
        """The initial metadata, complete after the first message."""
        ...

    def end(self) -> None:
        """Closes the sending direction; the server may continue to send."""
        ...

    def cancel(self) -> None:
        """Ends the call in both directions. Idempotent."""
        ...


class Channel(Protocol):
    """Calls to one endpoint, over connections that are opened when needed."""

    @property
    def endpoint(self) -> ServerAddress:
        """The endpoint of the channel."""
        ...

    async def unary(self, call: UnaryCall) -> CallResult:
        """Makes the call. Returns a result for every status, and raises ConnectionBrokenError if there is none.

        Cancellation is sent to the server. `call.sent` is true if it may have received the request.
        """
        ...

    async def stream(self, path: str, metadata: Metadata = ()) -> StreamCall:
        """Opens a bidirectional stream. Raises ConnectionBrokenError."""
        ...

    async def close(self) -> None:
        """Ends all calls and closes the connections. Idempotent."""
        ...


def error_of(result: CallResult) -> RequestError:
    """The error for a result whose status is not OK."""
    return error_of_status(result.code, result.text, result.headers)
