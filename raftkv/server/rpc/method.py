"""gRPC methods and calls, independent of the transport.

Handlers get a message and a `Call` and do not know HTTP/2, so that tests can run them under grpc.aio for comparison. A handler
raises `RequestError` to return a status. Any other exception is a bug.

    UNARY          handler(request, call) -> Awaitable[RpcResponse]
    SERVER_STREAM  handler(request, call) -> AsyncIterator[RpcResponse]
    CLIENT_STREAM  handler(requests, call) -> Awaitable[RpcResponse]
    BIDI           handler(requests, call) -> AsyncIterator[RpcResponse] or StreamHandler

A unary handler that returns a Reply or a Future needs no task: the transport adds a callback to it. An RpcResponse is a message, an
encoded message, or an encoded message in pieces: encoding a hundred megabytes at once would block the event loop for a quarter of
a second.
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from enum import Enum
from typing import Any, Final

from google.protobuf.message import Message

from raftkv.errors import Code
from raftkv.server.rpc.stream_handler import ResponseStream, StreamHandler
from raftkv.server.state.auth.store import AuthInfo

RpcResponse = Message | bytes | list[bytes]

CODE_NAMES: Final[Mapping[Code, str]] = {
    Code.OK: "OK",
    Code.CANCELLED: "Canceled",
    **{code: code.name.title().replace("_", "") for code in Code if code not in {Code.OK, Code.CANCELLED}},
}
"""Names of the status codes in Go, for metrics and texts that etcd's clients know."""


class Kind(Enum):
    """The four kinds of gRPC methods."""

    UNARY = "unary"
    CLIENT_STREAM = "client stream"
    SERVER_STREAM = "server stream"
    BIDI = "bidirectional stream"


class ConnectedClient:
    """What one connection has done, for `raftkv client list`."""

    __slots__ = ("_lease_limit", "address", "connected_at", "leases", "requests", "user", "uses_grpc", "watches")

    def __init__(self, address: str, connected_at: float) -> None:
        """`connected_at` is on the event loop's clock."""
        self.address = address
        self.connected_at = connected_at
        self.user = ""
        self.uses_grpc = False
        self.requests = 0
        self.watches = 0
        self.leases: set[int] = set()
        """The leases that it has renewed. Some may have ended."""
        self._lease_limit = 0

    def renewed(self, lease_id: int, exists: Callable[[int], bool]) -> None:
        """Adds a lease. Ended leases are dropped whenever the set has doubled, so they cannot pile up."""
        if len(self.leases) > self._lease_limit:
            self.drop_ended_leases(exists)
        self.leases.add(lease_id)

    def drop_ended_leases(self, exists: Callable[[int], bool]) -> None:
        self.leases = set(filter(exists, self.leases))
        self._lease_limit = 2 * len(self.leases)


@dataclass(slots=True)
class Call:
    """One call in progress."""

    path: str
    """`/package.Service/Method`"""
    metadata: Mapping[str, str | bytes] = field(default_factory=dict)
    """Names are in lower case. Values are bytes if the name ends in `-bin`, else text. The last of repeated names counts."""
    deadline: float | None = None
    """The client's deadline on the event loop's clock (`loop.time()`); None: without one."""
    peer: str = ""
    """The client's address, `ip:port`."""
    identity: str = ""
    """The common name of the client's verified certificate, or an empty string."""
    body: bytes = b""
    """The encoded request of unary and server-streaming calls, which is proposed unchanged."""
    auth_info: AuthInfo | None = None
    """The authenticated caller, set by `raftkv.server.rpc.interceptors` while authentication is enabled. Pass it on with
    reads and proposals.
    """
    response_stream: ResponseStream | None = None
    """Set for BIDI calls."""
    client: ConnectedClient | None = None
    """The connection that the call came on."""
    response_copies: int = 1
    """The memory that the transport needs for a response, as a multiple of its encoded size."""


@dataclass(frozen=True, slots=True)
class RpcMethod:
    """A gRPC method with its handler."""

    path: str
    kind: Kind
    request: type[Message]
    response: type[Message]
    handler: Callable[[Any, Call], Awaitable[RpcResponse] | AsyncIterator[RpcResponse] | StreamHandler]
    max_message_bytes: int = 0
    """Overrides the server's limit for requests if it is larger."""
