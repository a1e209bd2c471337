"""`Http2Channel` makes the calls to one endpoint, and connects when needed. `dial` opens a connection, or reports why it failed.

    name -> addresses -> TCP --refused, unreachable--> failed
                          `-> TLS -> SETTINGS from the server -> open
                               `----------`-- any other response --> detect the port's protocol --> failed

Some addresses of a name may be unreachable (IPv6 on a host without a route), so the next address is tried while the previous one is
still pending (RFC 8305, "Happy Eyeballs"). Most servers just close a connection with the wrong protocol. A second connection then
detects the right one, so that the error text can name it.

A client with several endpoints does not wait for a slow one if another one is reachable:

    dialling --connected--> the call is made here
       |  `---- 250 ms ----> the other endpoints are dialled, too --one connects--> the call is made there
       `------ failed, or dial timeout --> the call is made elsewhere

The slow attempt continues in the background, so a later call may find its connection.
"""

import asyncio
import os
import socket
import ssl
from collections import deque
from collections.abc import Callable, Coroutine, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import cache, partial
from typing import TYPE_CHECKING, Any

from raftkv._net import dns
from raftkv._net.dns import Addresses
from raftkv._net.tcp_keepalive import enable_keepalive
from raftkv.client import forked
from raftkv.client.transport.channel import CallResult, Metadata, StreamCall, UnaryCall
from raftkv.client.transport.credentials import TLSConfig, reason_of
from raftkv.client.transport.endpoint import DEFAULT_PORT, ServerAddress, address_family, peer_of
from raftkv.client.transport.endpoint_policy import FAR_S
from raftkv.client.transport.options import DialOptions
from raftkv.client.transport.resolver import servers_of
from raftkv.errors import ConnectionBrokenError

if TYPE_CHECKING:
    from raftkv.client.transport.connection import Connection
    from raftkv.client.transport.grpcio import GrpcioConnection

    type AnyConnection = Connection | GrpcioConnection


TLS_SHUTDOWN_S = 0.5
HEAD_START_S = 0.25
"""How long an attempt runs before the next one starts in parallel (RFC 8305, section 5)."""

NOT_TLS = {"WRONG_VERSION_NUMBER", "UNKNOWN_PROTOCOL", "PACKET_LENGTH_TOO_LONG", "HTTP_REQUEST", "RECORD_LAYER_FAILURE"}
"""OpenSSL's reasons for a response that is not TLS."""


async def dial(endpoint: ServerAddress, options: DialOptions) -> "AnyConnection":
    """Returns a connection on which the server has sent its HTTP/2 SETTINGS. Raises ConnectionBrokenError (not sent)."""
    _connection_class()  # also loads what name resolution needs
    grpcio = None if options.grpcio is None else forked.load("raftkv.client.transport.grpcio")
    try:
        async with asyncio.timeout(options.timeout):
            if grpcio is not None:
                measuring = start_task(_measure_beside_grpcio(endpoint, options), f"measure {endpoint}")
                try:
                    return await _dial_grpcio(grpcio.dial, endpoint, options)
                finally:
                    measuring.cancel()
            addresses = await addresses_of(endpoint)
            if len(servers := servers_of(endpoint, addresses)) == 1:
                return await _dial_server(endpoint, options, addresses)
            # The kernel of a stopped server accepts connections, so the race includes the server's first frame.
            attempts = [partial(_dial_server, server, options) for server in servers]
            return await race(attempts, HEAD_START_S, lambda slower: slower.abort("another address was faster"))
    except TimeoutError:
        raise _broken(endpoint, _timeout_reason(endpoint, options.timeout)) from None
    except UnicodeError as error:  # a label of a name in another script is too long
        raise _broken(endpoint, "the name is invalid") from error
    except socket.gaierror as error:
        raise _broken(endpoint, f"the name does not resolve: {error.strerror}") from error
    except OSError as error:
        raise _broken(endpoint, _reason(error)) from error


def _timeout_reason(endpoint: ServerAddress, timeout_s: float) -> str:
    reason = f"no connection within {timeout_s:g} s"
    if not endpoint.address and dns.is_unresolved(endpoint.host, endpoint.port):
        return f"{reason}: the DNS lookup has not finished"
    return reason


async def _dial_grpcio(
    connect: "Callable[..., Coroutine[Any, Any, GrpcioConnection]]", endpoint: ServerAddress, options: DialOptions
) -> "GrpcioConnection":
    """Grpcio's own lookup ends with the attempt. So if DNS is slow, it gets the addresses that `resolve` has found."""
    addresses = () if endpoint.address else dns.last_slow_result(endpoint.host, endpoint.port)
    if not addresses:
        return await connect(endpoint, options)

    def discard(slower: "GrpcioConnection") -> None:
        start_task(slower.close(), f"close {endpoint}")

    attempts = [partial(connect, replace(endpoint, address=dns.host_of(*each)), options) for each in addresses]
    return await race(attempts, HEAD_START_S, discard)


async def _measure_beside_grpcio(endpoint: ServerAddress, options: DialOptions) -> None:
    """Grpcio hides its TCP connect. If its dial, which takes two round trips, is slow, another connect shows whether distance is why."""
    assert options.grpcio is not None
    if options.on_far is None or not endpoint.others:
        return
    if any(options.grpcio.uses_proxy(each.host) for each in (endpoint, *endpoint.others)):
        return  # probes would bypass the proxy
    await asyncio.sleep(2 * FAR_S)
    (await connect_socket(endpoint, on_far=options.on_far)).close()


async def _dial_server(endpoint: ServerAddress, options: DialOptions, addresses: Addresses = ()) -> "Connection":
    """Raises OSError if there is no TCP connection, and ConnectionBrokenError after that."""
    raw_socket = await connect_socket(endpoint, addresses, options.on_far)
    try:
        return await _open(endpoint, raw_socket, options)
    except (OSError, ConnectionBrokenError) as error:
        reason = _reason(error) if _is_settled(endpoint, error) else await _detect_protocol(endpoint, options, error)
        raise _broken(endpoint, reason) from error


async def resolve(options: DialOptions, endpoint: ServerAddress) -> list[ServerAddress]:
    """A `resolver.Resolve` with the system's resolver. A name that grpcio passes to an HTTP proxy stays as it is."""
    _connection_class()
    if options.grpcio is not None and options.grpcio.uses_proxy(endpoint.host):
        return [endpoint]
    return servers_of(endpoint, await addresses_of(endpoint))


def _connection_class() -> "type[Connection]":
    """Loads hpack, which would make importing the client slow."""
    connection: type[Connection] = forked.load("raftkv.client.transport.connection").Connection
    return connection


async def race[T](
    attempts: Sequence[Callable[[], Coroutine[Any, Any, T]]], head_start: float, discard: Callable[[T], None]
) -> T:
    """Returns the result of the first attempt that succeeds. If all fail, raises the error of the last one.

    The next attempt starts when the previous one has failed, or after `head_start` seconds. Results of slower attempts go to
    `discard`.
    """
    loop = asyncio.get_running_loop()
    waiting = deque(attempts)
    running: set[asyncio.Task[T]] = set()
    try:
        while True:
            if waiting:
                running.add(loop.create_task(waiting.popleft()()))
            await asyncio.wait(running, timeout=head_start if waiting else None, return_when=asyncio.FIRST_COMPLETED)
            for task in [task for task in running if task.done()]:
                running.discard(task)
                if task.exception() is None:
                    return task.result()
                if not running and not waiting:
                    return task.result()  # raises
    finally:
        for task in running:
            task.add_done_callback(lambda ended: _discard(ended, discard))
            task.cancel()


def _discard[T](ended: asyncio.Task[T], discard: Callable[[T], None]) -> None:
    if not ended.cancelled() and ended.exception() is None:
        discard(ended.result())


async def connect_socket(
    endpoint: ServerAddress, addresses: Addresses = (), on_far: Callable[[], None] | None = None
) -> socket.socket:
    """Returns a socket that is connected to the first reachable of `addresses`; without them, of those of the endpoint.

    The socket is created here and not by asyncio, because a forked child must be able to close it (`forked`).
    """
    addresses = addresses or await addresses_of(endpoint)
    if len(addresses) == 1:
        return await _connect_address(*addresses[0], on_far)
    return await race([partial(_connect_address, *address, on_far) for address in addresses], HEAD_START_S, socket.socket.close)


async def _connect_address(family: int, address: Any, on_far: Callable[[], None] | None) -> socket.socket:
    loop = asyncio.get_running_loop()
    raw_socket = socket.socket(family, socket.SOCK_STREAM)

    def check_distance() -> None:
        if on_far is not None and peer_of(raw_socket) is None:  # otherwise only the event loop is late
            on_far()

    timer = loop.call_later(FAR_S, check_distance)
    try:
        raw_socket.setblocking(False)
        raw_socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        enable_keepalive(raw_socket)
        await loop.sock_connect(raw_socket, address)
    except BaseException:
        raw_socket.close()
        raise
    finally:
        timer.cancel()
    return raw_socket


async def addresses_of(endpoint: ServerAddress) -> Addresses:
    """The addresses of an endpoint, at least one. An IP address needs no resolver, which would run in a thread."""
    host = endpoint.address or endpoint.host
    family = address_family(host)
    if family is not None:
        return [(family, (host, endpoint.port))]
    return await dns.look_up(host, endpoint.port)


async def _open(endpoint: ServerAddress, raw_socket: socket.socket, options: DialOptions) -> "Connection":
    """Performs the TLS handshake, if any, and starts HTTP/2. Raises OSError, ConnectionBrokenError."""
    loop = asyncio.get_running_loop()
    connection = _connection_class()(endpoint, raw_socket, options.connection, loop)
    try:
        tls = options.context(endpoint)
        transport, _ = await loop.create_connection(
            lambda: connection,
            sock=raw_socket,
            ssl=tls,
            server_hostname=(options.server_name or endpoint.host) if tls else None,
            ssl_shutdown_timeout=TLS_SHUTDOWN_S if tls else None,
        )
    except asyncio.CancelledError:
        # A TLS transport may outlive the cancellation, and closes the socket itself when it reads the end. Closing it here would
        # pass a descriptor that the event loop still polls to the next socket of the process.
        connection.opened.cancel()
        with suppress(OSError):
            raw_socket.shutdown(socket.SHUT_RDWR)
        raise
    except BaseException:
        raw_socket.close()
        raise
    forked.register(connection)
    try:
        _check_protocol(transport.get_extra_info("ssl_object"))
        await connection.opened
    except BaseException:
        connection.opened.cancel()
        connection.abort("it could not be opened")
        raise
    return connection


def _check_protocol(encryption: ssl.SSLObject | None) -> None:
    """HTTP/2 over TLS must be negotiated by ALPN (RFC 9113, 3.2)."""
    if encryption is not None and encryption.selected_alpn_protocol() != "h2":
        raise OSError("TLS: the server does not offer HTTP/2")


# --- reasons of failures


def _broken(endpoint: ServerAddress, reason: str) -> ConnectionBrokenError:
    return ConnectionBrokenError(str(endpoint), reason, sent=False)


def _reason(error: OSError | ConnectionBrokenError) -> str:
    if isinstance(error, ConnectionBrokenError):
        return error.reason
    if isinstance(error, ssl.SSLError):
        return reason_of(error)
    return os.strerror(error.errno).lower() if error.errno else str(error) or "the server closed the connection"


def _is_settled(endpoint: ServerAddress, error: OSError | ConnectionBrokenError) -> bool:
    """Whether the protocol is right and the error has another reason."""
    if isinstance(error, ssl.SSLError):
        return isinstance(error, ssl.SSLCertVerificationError) or "ALERT" in (error.reason or "")
    return endpoint.tls and isinstance(error, ConnectionBrokenError)  # the server has negotiated HTTP/2


async def _detect_protocol(endpoint: ServerAddress, options: DialOptions, error: OSError | ConnectionBrokenError) -> str:
    """Connects again, with TLS instead of plain text or the reverse, to report which protocol the port uses.

    This may take half of the dial timeout, so that the first error is reported if there is no response.
    """
    with suppress(TimeoutError):
        async with asyncio.timeout(options.timeout / 2):
            is_other_protocol = await (_uses_plain_text(endpoint, options) if endpoint.tls else _uses_tls(endpoint))
            if is_other_protocol:
                advice = (
                    f"http://{endpoint.authority} and leave the TLS options out"
                    if endpoint.tls
                    else f"https://{endpoint.authority}"
                )
                return f"the server speaks {'plain text' if endpoint.tls else 'TLS'}: write {advice}"
            if is_other_protocol is not None:
                return (
                    f"no gRPC server listens there: if {endpoint.port} is the port of the members, "
                    f"write the port for clients, mostly {DEFAULT_PORT}"
                )
    return _reason(error)


async def _uses_plain_text(endpoint: ServerAddress, options: DialOptions) -> bool | None:
    """Whether a gRPC server without TLS listens there; None: it cannot be reached any more."""
    plain = replace(endpoint, tls=False)
    try:
        raw_socket = await connect_socket(plain)
    except OSError:
        return None
    try:
        connection = await _open(plain, raw_socket, options)
    except OSError, ConnectionBrokenError:
        return False
    await connection.close()
    return True


async def _uses_tls(endpoint: ServerAddress) -> bool | None:
    """Whether a gRPC server with TLS listens there; None: unknown.

    Only the handshake matters, so certificates are not verified.
    """
    context = _unverifying_context()
    try:
        raw_socket = await connect_socket(endpoint)
        transport, _ = await asyncio.get_running_loop().create_connection(
            asyncio.Protocol, sock=raw_socket, ssl=context, server_hostname=endpoint.host
        )
    except ssl.SSLError as error:
        return False if error.reason in NOT_TLS else None
    except OSError:
        return None
    encryption = transport.get_extra_info("ssl_object")
    transport.abort()
    return bool(encryption.selected_alpn_protocol() == "h2")


@cache
def _unverifying_context() -> ssl.SSLContext:
    """Cached, because creating it blocks the loop for milliseconds, and each member that stops causes a probe."""
    return TLSConfig(verify=False).context()


# --- the channel

__all__ = ["DialOptions", "Http2Channel"]


class Http2Channel:
    """Calls to one endpoint. At most one connection accepts new calls; older ones may still be draining.

    Calls that need a connection at the same time share one attempt to open it, and its error.
    """

    def __init__(self, endpoint: ServerAddress, options: DialOptions) -> None:
        self._endpoint = endpoint
        self._options = options
        self._connection: AnyConnection | None = None
        self._alive: dict[AnyConnection, None] = {}
        self._dialling: asyncio.Task[AnyConnection] | None = None
        self._search: asyncio.Task[ServerAddress | None] | None = None
        """While dialling: the search for a faster endpoint."""
        self._closed = False
        self.on_far: Callable[[], None] | None = None
        """See DialOptions."""

    @property
    def endpoint(self) -> ServerAddress:
        return self._endpoint

    @property
    def peer(self) -> tuple[int, Any] | None:
        """The address family and socket address of the open built-in connection, if there is one. Any thread may read it."""
        connection = self._connection
        return connection.peer if isinstance(connection, _connection_class()) and connection.usable else None

    def close_if_idle(self) -> None:
        """Closes a built-in connection that carries no call. The next call opens another one."""
        if isinstance(self._connection, _connection_class()):
            self._connection.close_if_idle()

    async def unary(self, call: UnaryCall) -> CallResult:
        connection = self._connection
        if connection is None or not connection.usable:
            connection = await self._connect(only_here=call.only_here)
        call.connected = True
        return await connection.unary(call)

    async def stream(self, path: str, metadata: Metadata = ()) -> StreamCall:
        connection = self._connection
        if connection is None or not connection.usable:
            connection = await self._connect(only_here=False)
        return await connection.stream(path, metadata)

    async def close(self) -> None:
        self._closed = True
        attempts = {task for task in (self._dialling, self._search) if task is not None}
        for task in attempts:
            task.cancel()
        if attempts:
            await asyncio.wait(attempts)
        for connection in list(self._alive):
            await connection.close()

    async def _connect(self, *, only_here: bool) -> "AnyConnection":
        """Returns the connection for new calls. Raises ConnectionBrokenError (not sent)."""
        if self._closed:
            raise _broken(self._endpoint, "the client is closed")
        if self._dialling is None or self._dialling.done():
            self._dialling = start_task(self._dial(), f"dial {self._endpoint}")
            self._search = None
        dialling = self._dialling
        if self._endpoint.others and not only_here:
            await self._wait_for_faster(dialling)
        await asyncio.wait({dialling})
        if dialling.cancelled():
            raise _broken(self._endpoint, "the client is closed")
        if isinstance(error := dialling.exception(), ConnectionBrokenError):
            raise _broken(self._endpoint, error.reason) from error  # a new exception for each caller
        return dialling.result()

    async def _dial(self) -> "AnyConnection":
        for replaced in [connection for connection in self._alive if connection.needs_close]:
            await replaced.close()
        connection = await dial(self._endpoint, self._options._replace(on_far=self.on_far))
        self._alive[connection] = None
        connection.closed.add_done_callback(lambda _: self._alive.pop(connection))
        self._connection = connection
        return connection

    async def _wait_for_faster(self, dialling: "asyncio.Task[AnyConnection]") -> None:
        """Returns when the attempt has ended, or if no other endpoint is reachable. Raises ConnectionBrokenError if one is."""
        if self._search is None or self._search.done():
            self._search = start_task(self._find_faster(dialling), f"compare with {self._endpoint}")
        search = self._search
        await asyncio.wait({search})
        if not dialling.done() and not search.cancelled() and (faster := search.result()) is not None:
            raise _broken(self._endpoint, f"no connection yet, but {faster} is reachable")

    async def _find_faster(self, dialling: "asyncio.Task[AnyConnection]") -> ServerAddress | None:
        """Returns another endpoint that connects before this one; None: there is none, or this one was fast."""
        await asyncio.wait({dialling}, timeout=HEAD_START_S)
        if dialling.done():
            return None
        searching = start_task(self._first_reachable(), f"other endpoints than {self._endpoint}")
        try:
            await asyncio.wait({dialling, searching}, return_when=asyncio.FIRST_COMPLETED)
            return searching.result() if searching.done() else None
        finally:
            searching.cancel()

    async def _first_reachable(self) -> ServerAddress | None:
        """Returns the first other endpoint that connects, and closes the connection: the channel of that endpoint opens its own."""

        async def connect(endpoint: ServerAddress) -> ServerAddress:
            await (await dial(endpoint, self._options)).close()
            return endpoint

        try:
            return await race([partial(connect, other) for other in self._endpoint.others], 0.0, lambda _: None)
        except ConnectionBrokenError:
            return None


def start_task[T](work: Coroutine[Any, Any, T], name: str) -> asyncio.Task[T]:
    """Starts a task that several callers wait for.

    Its exception is marked as retrieved, because all callers may have been cancelled.
    """
    task = asyncio.get_running_loop().create_task(work, name=name)
    task.add_done_callback(lambda ended: None if ended.cancelled() else ended.exception())
    forked.keep_in_child(task)
    return task
