"""Settings of the server, and limits that protect it from single clients."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from raftkv.errors import Code, ConfigError, RequestError
from raftkv.server.http2.frames import DEFAULT_WINDOW
from raftkv.server.rpc.method import Call, RpcMethod

MIB: Final = 1 << 20


@dataclass(frozen=True, slots=True)
class ServerOptions:
    """Limits and timeouts. Those of the server come first; the others apply to each connection."""

    max_connections: int = 10_000
    """Open connections of the server. More are closed at once."""
    max_handshakes: int = 1000
    """Connections in their TLS handshake. More are closed at once."""
    max_calls: int = 100_000
    """Calls in progress on all connections. Above it: RESOURCE_EXHAUSTED."""
    max_held_bytes: int = 1024 * MIB
    """Bytes of incomplete or unread requests and of unread responses, on all connections. Above it: RESOURCE_EXHAUSTED."""
    max_concurrent_streams: int = 1000
    """Calls in progress on a connection. More are refused, and clients may retry them."""
    max_message_bytes: int = 2 * MIB
    """Size of a request after decompression. Above it: RESOURCE_EXHAUSTED. As in etcd: 1.5 MiB for the content and 512 KiB for
    the rest.
    """
    max_header_list_bytes: int = 16 * 1024
    """Size of the request metadata as in RFC 9113, section 6.5.2. Above it: RESOURCE_EXHAUSTED."""
    stream_window_bytes: int = MIB
    """Bytes that a client may send on a stream before the handler reads."""
    connection_window_bytes: int = 4 * MIB
    """Bytes that a client may send on all streams before the server reads."""
    max_buffered_bytes: int = 64 * MIB
    """Bytes of incomplete or unread requests. Above it: RESOURCE_EXHAUSTED."""
    max_queued_bytes: int = 64 * MIB
    """Bytes of responses that the client has not read. Above it, new calls are refused if the client has stopped reading."""
    handshake_seconds: float = 10.0
    """Timeout of the TLS handshake, and again of the client's preface and SETTINGS (CVE-2026-73500: unbounded handshakes)."""
    keepalive_interval_seconds: float = 7200.0
    """The server sends a PING after this time without data from the client."""
    keepalive_timeout_seconds: float = 20.0
    """The connection is closed if nothing arrives within this time after the PING."""
    min_ping_interval_seconds: float = 5.0
    """A client that sends PINGs more often, without traffic that explains them, gets GOAWAY with too_many_pings."""
    permit_pings_without_calls: bool = True
    """Whether idle clients may send PINGs at this rate, too. etcd allows them one in two hours."""
    trust_common_names: bool = True
    """Whether the common name of a client's verified certificate identifies the caller (`Call.identity`)."""
    headers: tuple[tuple[str, str], ...] = ()
    """Added to every response."""

    def __post_init__(self) -> None:
        """Raises ConfigError for impossible values."""
        for name in self.__slots__:
            value = getattr(self, name)
            if isinstance(value, int | float) and not isinstance(value, bool) and value <= 0:
                raise ConfigError(f"http2: {name} must be positive, not {value}")
        if min(self.stream_window_bytes, self.connection_window_bytes) < DEFAULT_WINDOW:
            raise ConfigError(
                f"http2: windows must have at least {DEFAULT_WINDOW} bytes, which clients use before they get SETTINGS"
            )
        for name, value in self.headers:
            if name != name.lower() or not (name + value).isascii() or len(name) + len(value) > 1024:
                raise ConfigError(f"http2: invalid response header {name!r}: {value!r}")


@dataclass(slots=True)
class Hooks:
    """Callbacks for metrics and audit lines. They run on the event loop during a call and must be fast."""

    started: Callable[[RpcMethod], None] | None = None
    """A call of a known method has started."""
    handled: Callable[[RpcMethod, Code, float], None] | None = None
    """A call has ended, with its code and duration in seconds. Called once for each started call."""
    failed: Callable[[Call, RequestError], None] | None = None
    """A call ends with an error."""
    received: Callable[[int], None] | None = None
    """Bytes of one read from a connection."""
    sent: Callable[[int], None] | None = None
    """Bytes of one write to a connection."""
    crashed: Callable[[RpcMethod, BaseException], None] | None = None
    """A handler raised an exception that is not a RequestError. None: the event loop's exception handler gets it."""
