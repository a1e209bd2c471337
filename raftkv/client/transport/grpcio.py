"""A connection through grpcio, for `Client(transport="grpcio")`. Imported on first use, because grpcio loads slowly.

Each connection is a `grpc.aio.Channel` that connects once. When it is no longer ready, `Http2Channel` dials another one, as with
the built-in transport. So grpcio's own backoff, during which calls fail although the server is back, never applies.

grpcio does not report whether a request has left, so every call on a ready channel counts as sent. It repeats a call by itself only
if the server has not seen it ("transparent retries", gRPC's proposal A6).
"""

import asyncio
import re
import ssl
from base64 import b64decode, b64encode
from collections import deque
from collections.abc import Awaitable, Iterable
from pathlib import Path
from typing import Any, Self

import grpc
import grpc.aio

from raftkv.client.transport.channel import CallResult, Metadata, UnaryCall
from raftkv.client.transport.credentials import TLSConfig
from raftkv.client.transport.endpoint import ServerAddress
from raftkv.client.transport.exchange import LIMIT_ADVICE, SEND_BUFFER_BYTES
from raftkv.client.transport.options import DialOptions, GrpcioOptions
from raftkv.client.transport.ping import MIN_PING_INTERVAL_S
from raftkv.errors import Code, ConnectionBrokenError

MAX_OPTION = 2**31 - 1
"""The numbers of channel options are C ints."""
HEALTH_CHECK_PATH = "/grpc.health.v1.Health/Check"
SERVER_TEXTS = ("etcdserver: ", "raftkv: ")
BROKEN_STREAM = re.compile(r"Stream removed|Received RST_STREAM|Internal error from Core")
"""How grpcio's texts begin if a call ends without a status from the server, and has another code than UNAVAILABLE."""


async def dial(endpoint: ServerAddress, options: DialOptions) -> GrpcioConnection:
    """Returns a ready connection. The caller sets the timeout. Raises ConnectionBrokenError (not sent), OSError."""
    channel: Any = _open_channel(endpoint, options)
    try:
        while (state := channel.get_state(try_to_connect=True)) is not grpc.ChannelConnectivity.READY:
            if state is grpc.ChannelConnectivity.TRANSIENT_FAILURE:
                await channel.unary_unary(HEALTH_CHECK_PATH)(b"")  # fails at once; only a call gets the reason
            await channel.wait_for_state_change(state)
    except BaseException as error:
        await channel.close(None)
        if isinstance(error, grpc.aio.AioRpcError):
            raise ConnectionBrokenError(str(endpoint), _dial_reason(endpoint, error.details() or ""), sent=False) from error
        raise
    return GrpcioConnection(endpoint, channel)


def _dial_reason(endpoint: ServerAddress, details: str) -> str:
    """Shortens "failed to connect to all addresses; last error: UNKNOWN: ipv4:10.0.0.1:2379: Socket closed", and adds advice."""
    reason = re.sub(r".*last error: \w+: (ipv[46]:\S+ )?", "", details)
    if "Connection refused" in reason:
        return "connection refused"
    if endpoint.tls and re.search(r"(?i)handshake|certificate|verif", reason):
        return f"TLS: {reason}"
    if endpoint.tls:
        advice = ": the server may want a TLS client certificate that it trusts and that has not expired or been revoked (--cert, --key)"
        return reason + advice if re.search("closed|reset|Broken pipe", reason) else reason
    return (
        f"{reason}: if the server speaks TLS, write https://{endpoint.authority}"
        if re.search("closed|reset", reason)
        else reason
    )


def _open_channel(endpoint: ServerAddress, options: DialOptions) -> grpc.aio.Channel:
    given, limits = options.grpcio or GrpcioOptions(), options.connection
    numbers = {
        "grpc.use_local_subchannel_pool": 1,  # otherwise channels to one address share their connection and its backoff
        "grpc.service_config_disable_resolution": 1,  # a retry policy from DNS could repeat writes
        "grpc.max_receive_message_length": limits.max_message_bytes,
        "grpc.keepalive_time_ms": 1000 * max(limits.keepalive_after, MIN_PING_INTERVAL_S),
        "grpc.keepalive_timeout_ms": 1000 * limits.keepalive_timeout,
        "grpc.http2.ping_timeout_ms": 1000 * limits.keepalive_timeout,
        "grpc.http2.max_pings_without_data": 0,  # no limit: a watch sends nothing for hours
    }
    settings: dict[str, Any] = {name: int(min(number, MAX_OPTION)) for name, number in numbers.items()}
    if options.server_name:
        settings["grpc.ssl_target_name_override"] = options.server_name
    elif endpoint.address:
        settings["grpc.default_authority"] = endpoint.authority  # also the name that TLS verifies
    if endpoint.address:
        settings["grpc.enable_http_proxy"] = 0  # the name needs none (`http2.resolve`), but no_proxy may not list its addresses
    settings.update(given.options)
    target, interceptors = f"dns:///{endpoint.target.replace('%', '%25')}", list(given.interceptors) or None
    if given.credentials is None and not endpoint.tls:
        return grpc.aio.insecure_channel(target, list(settings.items()), interceptors=interceptors)
    credentials = given.credentials or _credentials(options.tls_files or TLSConfig())
    return grpc.aio.secure_channel(target, credentials, list(settings.items()), interceptors=interceptors)


def _credentials(tls: TLSConfig) -> grpc.ChannelCredentials:
    files = (tls.ca_file or ssl.get_default_verify_paths().cafile, tls.key_file or tls.cert_file, tls.cert_file)
    return grpc.ssl_channel_credentials(*(None if file is None else Path(file).read_bytes() for file in files))


class GrpcioConnection:
    """The counterpart of `connection.Connection`."""

    def __init__(self, endpoint: ServerAddress, channel: grpc.aio.Channel) -> None:
        self.closed: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self.calls: set[Any] = set()
        """grpcio's calls that have not ended."""
        self._endpoint = endpoint
        self._channel: Any = channel  # the type stubs do not know calls without serializers

    @property
    def usable(self) -> bool:
        """Whether it accepts new calls."""
        return not self.closed.done() and self._channel.get_state() is grpc.ChannelConnectivity.READY

    @property
    def needs_close(self) -> bool:
        """Whether it has drained, once it is replaced. grpcio's channels do not close by themselves."""
        return not self.calls

    async def unary(self, call: UnaryCall) -> CallResult:
        """As `Channel.unary`."""
        self._check_open()
        call.sent = True
        rpc = self._channel.unary_unary(call.path)(call.body, timeout=call.timeout, metadata=_to_grpcio(call.metadata))
        self.calls.add(rpc)
        try:
            body = await self.outcome(rpc)
            if isinstance(body, CallResult):
                return body
            if body is None:
                return CallResult(Code.INTERNAL, "the response is not exactly one message", b"", ())
            return CallResult(Code.OK, "", body, _from_grpcio(await rpc.initial_metadata()))
        finally:
            self.calls.discard(rpc)

    async def stream(self, path: str, metadata: Metadata) -> GrpcioStream:
        """As `Channel.stream`."""
        self._check_open()
        requests = _Requests()
        rpc = self._channel.stream_stream(path)(requests, metadata=_to_grpcio(metadata))
        self.calls.add(rpc)
        rpc.add_done_callback(lambda _: requests.discard())
        return GrpcioStream(self, rpc, requests)

    async def close(self) -> None:
        """Ends all calls and closes the channel."""
        if not self.closed.done():
            self.closed.set_result(None)
            for rpc in list(self.calls):
                rpc.cancel()
            await self._channel.close(None)

    async def outcome(self, response: Awaitable[Any]) -> Any:
        """Returns a response of grpcio, or the CallResult of an error status. Raises ConnectionBrokenError."""
        task = asyncio.current_task()
        assert task is not None
        cancellations = task.cancelling()
        try:
            return await response
        except asyncio.CancelledError:  # grpcio also raises it if another task has cancelled the call
            if task.cancelling() > cancellations:
                raise
            raise self.broken("the client was closed" if self.closed.done() else "the call was cancelled") from None
        except grpc.aio.AioRpcError as error:
            code, text = error.code().value[0], error.details() or ""
            headers = _from_grpcio(error.initial_metadata() or error.trailing_metadata())
            if "larger than max" in text:  # begins like a broken stream, but no retry helps
                is_response = "Received message" in text and "SERVER" not in text  # a server in Go writes "received"
                return CallResult(code, text + LIMIT_ADVICE if is_response else text, b"", headers)
            if BROKEN_STREAM.match(text) or (code == Code.UNAVAILABLE and not text.startswith(SERVER_TEXTS)):
                raise self.broken(text) from error
            return CallResult(code, text, b"", headers)

    def broken(self, reason: str, *, sent: bool = True) -> ConnectionBrokenError:
        return ConnectionBrokenError(str(self._endpoint), reason, sent=sent)

    def _check_open(self) -> None:
        if self.closed.done():
            raise self.broken("the connection is closing", sent=False)


class _Requests:
    """The unsent messages of a stream, as the iterator from which grpcio takes them."""

    def __init__(self) -> None:
        self.ended = False
        self._messages: deque[bytes] = deque()
        self._bytes = 0
        self._changed = asyncio.Event()

    async def put(self, body: bytes) -> None:
        self._messages.append(body)
        self._bytes += len(body)
        self._changed.set()
        while self._bytes > SEND_BUFFER_BYTES:
            self._changed.clear()
            await self._changed.wait()

    def end(self) -> None:
        self.ended = True
        self._changed.set()

    def discard(self) -> None:
        self._messages.clear()
        self._bytes = 0
        self.end()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> bytes:
        while not self._messages:
            if self.ended:
                raise StopAsyncIteration
            self._changed.clear()
            await self._changed.wait()
        body = self._messages.popleft()
        self._bytes -= len(body)
        self._changed.set()
        return body


class GrpcioStream:
    """A `channel.StreamCall`. Cancelling a task that waits in `receive` cancels the stream."""

    def __init__(self, connection: GrpcioConnection, rpc: Any, requests: _Requests) -> None:
        self.result: CallResult | None = None
        self.headers: Metadata = ()
        self._connection = connection
        self._rpc = rpc
        self._requests = requests

    async def send(self, body: bytes) -> None:
        if self._rpc not in self._connection.calls:
            raise self._connection.broken("the call has ended")
        if not self._requests.ended:  # otherwise `receive` has yet to report why the call has ended
            await self._requests.put(body)

    async def receive(self) -> bytes | None:
        if self.result is None:
            try:
                outcome = await self._connection.outcome(self._read())
            except ConnectionBrokenError:
                self._finish(None)
                if self.result is None:  # not by `cancel`
                    raise
            else:
                if isinstance(outcome, bytes):
                    return outcome
                self._finish(outcome)
        return None

    def end(self) -> None:
        self._requests.end()

    def cancel(self) -> None:
        self._rpc.cancel()
        self._finish(CallResult(Code.CANCELLED, "the stream was cancelled", b"", self.headers))

    async def _read(self) -> bytes | CallResult:
        try:
            message = await self._rpc.read()
        except StopAsyncIteration:  # in place of EOF, from older versions with an interceptor
            message = None
        self.headers = self.headers or _from_grpcio(await self._rpc.initial_metadata())
        return message if isinstance(message, bytes) else CallResult(Code.OK, "", b"", self.headers)

    def _finish(self, result: CallResult | None) -> None:
        self.result = self.result or result
        self._requests.discard()
        self._connection.calls.discard(self._rpc)


def _to_grpcio(metadata: Metadata) -> grpc.aio.Metadata:
    """Binary values are in base64 on the wire and in `Metadata`, but not for grpcio."""
    pairs = (
        (name.decode(), b64decode(value + b"==") if name.endswith(b"-bin") else value.decode()) for name, value in metadata
    )
    return grpc.aio.Metadata(*pairs)


def _from_grpcio(metadata: Iterable[Any] | None) -> Metadata:
    return tuple(
        (name.encode(), value.encode() if isinstance(value, str) else b64encode(value)) for name, value in metadata or ()
    )
