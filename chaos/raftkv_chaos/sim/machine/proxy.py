"""A proxy between a program and the members, which does what other servers do and raftkv's own does not.

    always       small windows, few streams, padding, split headers and a header table; the client must keep to the limits
    in faults    pings, GOAWAY, streams that are refused or reset, errors of HTTP, cut responses, and invalid frames
    as etcd      no request ids, no `raftkv-version`, and none of raftkv's own services

It runs in the program's process and ends TLS there, so the network carries the same bytes in every run of a seed.
"""

import asyncio
import errno
import ssl
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Any

from hpack import Encoder

from raftkv.errors import Code, RequestError, UnimplementedError
from raftkv.server.http2 import frames, hpack
from raftkv.server.http2.frames import ACK, CONTINUATION, DATA, END_HEADERS, END_STREAM, HEADERS, PADDED, ErrorCode, frame
from raftkv_chaos.sim.checks.violation import ViolationError
from raftkv_chaos.sim.machine.process import ClientProcess
from raftkv_chaos.sim.machine.tls import handshake

FAULT_SHARE = 0.04
"""Of the connections, the requests and the responses."""
CLOSE_WITHIN_S = 1.0
HTTP1_ERROR = b"HTTP/1.1 400 Bad Request\r\n\r\n"
_PING = b"proxy???"
_INVALID_FRAMES = (
    frame(DATA, 0, 1, bytes(frames.DEFAULT_MAX_FRAME + 1)),
    frame(frames.PUSH_PROMISE, END_HEADERS, 1, bytes(4)),
    frame(frames.PING, 0, 0, b"short"),
    frame(CONTINUATION, END_HEADERS, 1, b""),
    frame(HEADERS, END_HEADERS | PADDED, 1, b"\x09"),
    frame(HEADERS, 0, 1, b"") + 5 * frame(CONTINUATION, 0, 1, bytes(frames.DEFAULT_MAX_FRAME)),
)


@dataclass(slots=True)
class Proxy:
    """The settings of a port in front of all members."""

    has_faults: Callable[[], bool]
    as_etcd: bool = False
    tls: ssl.SSLContext | None = None
    is_grpc: bool = True
    rejections: dict[str, list[RequestError]] = field(default_factory=dict)
    """By the name of a method: the responses to its next calls, which reach no member."""
    is_down: bool = False
    relays: list[Relay] = field(default_factory=list)

    def crash(self) -> None:
        """Closes its connections, and refuses new ones."""
        self.is_down = True
        for relay in self.relays:
            relay.close()

    def connect(self, loop: ClientProcess, client: Any, context: ssl.SSLContext | None, host: str | None) -> Relay:
        """Raises ssl.SSLError and ConnectionRefusedError."""
        if self.is_down:
            raise ConnectionRefusedError(errno.ECONNREFUSED, "refused")
        relay = Relay(self, loop, client)
        if context is not None:
            relay.encryption, relay.alert = handshake(context, host, self.tls or HTTP1_ERROR)
        return relay


class Relay(asyncio.Protocol):
    """One connection: the protocol towards the member, and the transport of the client."""

    encryption: ssl.SSLObject | None = None
    alert: ssl.SSLError | None = None

    def __init__(self, proxy: Proxy, loop: ClientProcess, client: asyncio.Protocol) -> None:
        self._proxy, self._loop, self._client, self._rng = proxy, loop, client, loop.rng
        self._max_streams, self._window = self._rng.choice((8, 100)), self._rng.choice((40, 4000, frames.DEFAULT_WINDOW))
        self._encode = self._rng.choice((hpack.encode, Encoder().encode))
        self._requests, self._responses = hpack.Decoder(), hpack.Decoder()
        self._paths: dict[int, str] = {}
        """Of the open streams."""
        self._windows: dict[int, int] = {}
        self._block = self._received = b""
        self._newest, self._last = 0, 1 << 31
        """The newest stream, and the last one that a GOAWAY allows."""
        self._transport: Any

    def __getattr__(self, name: str) -> Any:
        return getattr(self._transport, name)

    def get_extra_info(self, _name: str) -> ssl.SSLObject | None:
        """The client only requests `ssl_object`."""
        return self.encryption

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = transport
        self._proxy.relays.append(self)
        self._client.connection_made(self)  # type: ignore[arg-type] # the part of a transport that it uses
        if self.alert is not None or (self._proxy.tls is not None and self.encryption is None):
            self._loop.call_soon(self._transport.abort)
        elif not self._proxy.is_grpc:
            self._loop.call_soon(self._respond, HTTP1_ERROR)
        elif self._fails():
            self._loop.call_soon(self._go_away)

    def connection_lost(self, exc: Exception | None) -> None:
        self._client.connection_lost(self.alert or exc)

    def pause_writing(self) -> None:
        self._client.pause_writing()

    def resume_writing(self) -> None:
        self._client.resume_writing()

    def _fails(self) -> bool:
        return self._proxy.has_faults() and self._rng.random() < FAULT_SHARE

    # --- from the client -------------------------------------------------------------------------------------------

    def write(self, data: bytes) -> None:
        """The client writes whole frames."""
        if data.startswith(frames.PREFACE):
            self._transport.write(data)
            return
        for kind, flags, stream, payload in _split(data):
            if kind in {HEADERS, CONTINUATION}:
                self._block += payload
                if flags & END_HEADERS:
                    self._open(stream, dict(self._requests.decode(self._block)))
            elif stream in self._paths or not (stream or payload == _PING):
                self._transport.write(frame(kind, flags, stream, payload))
                if kind == frames.RST_STREAM:
                    self._end(stream)
                elif kind == DATA and payload:
                    self._windows[stream] -= len(payload)
                    _expect("keeps to the window of a stream", self._windows[stream] >= 0)
                    self._loop.call_later(0.001, self._credit, stream, len(payload))

    def _open(self, stream: int, fields: dict[str, str]) -> None:
        self._block, self._newest, path = b"", stream, fields[":path"]
        _expect("keeps to the limit of streams", len(self._paths) < self._max_streams)
        if stream > self._last:
            return
        if self._proxy.as_etcd and path.startswith("/raftkv."):
            self._reject(stream, UnimplementedError("unknown service"))
        elif rejections := self._proxy.rejections.get(path.rpartition("/")[2]):
            self._reject(stream, rejections.pop(0))
        elif not self._fails():
            self._paths[stream], self._windows[stream] = path, self._window
            kept = [each for each in fields.items() if not (self._proxy.as_etcd and each[0] == "raftkv-request-id")]
            self._transport.write(frames.header_frames(stream, hpack.encode(kept), end_stream=False, max_frame=4000))
        elif self._rng.random() < 0.5:
            self._loop.call_soon(self._respond, frames.rst_stream(stream, ErrorCode.REFUSED_STREAM))
        else:
            self._last = max(0, stream - 2)
            self._loop.call_soon(self._go_away)

    def _reject(self, stream: int, error: RequestError) -> None:
        fields = {":status": "200", "grpc-status": str(int(error.code)), "grpc-message": str(error)}
        self._loop.call_soon(self._send_headers, stream, END_STREAM, fields)

    def _credit(self, stream: int, size: int) -> None:
        if stream in self._paths:
            self._windows[stream] += size
            self._respond(frames.window_update(stream, size))

    def _end(self, stream: int) -> None:
        self._paths.pop(stream, None)
        if not self._paths and self._newest >= self._last:
            self._loop.call_later(CLOSE_WITHIN_S, lambda: _expect("closes a drained connection", self._transport.is_closing()))

    # --- from the member -------------------------------------------------------------------------------------------

    def data_received(self, data: bytes) -> None:
        self._received += data
        for kind, flags, stream, payload in _split(self._received):
            self._received = self._received[frames.HEADER_SIZE + len(payload) :]
            fields = dict(self._responses.decode(payload)) if kind == HEADERS else {}
            if kind == frames.SETTINGS and not flags & ACK:
                limits = frames.SettingId.MAX_CONCURRENT_STREAMS, frames.SettingId.INITIAL_WINDOW_SIZE
                self._respond(frames.settings(list(zip(limits, (self._max_streams, self._window), strict=True))))
            elif not stream:
                self._respond(frame(kind, flags, stream, payload))
            elif stream in self._paths and kind != frames.WINDOW_UPDATE:
                if self._fails():
                    self._disturb(stream, begun=":status" not in fields)
                if stream in self._paths:
                    self._pass_on(kind, flags, stream, payload, fields)

    def _pass_on(self, kind: int, flags: int, stream: int, payload: bytes, fields: dict[str, str]) -> None:
        if kind == frames.RST_STREAM or flags & END_STREAM:
            self._end(stream)
        if kind == HEADERS:
            kept = {name: value for name, value in fields.items() if not (self._proxy.as_etcd and name == "raftkv-version")}
            self._send_headers(stream, flags & END_STREAM, kept)
        elif kind == DATA and len(payload) < 1000 and self._rng.random() < 0.2:
            self._respond(frame(DATA, flags | PADDED, stream, b"\x02" + payload + bytes(2)))
        else:
            self._respond(frame(kind, flags, stream, payload))

    def _disturb(self, stream: int, *, begun: bool) -> None:
        """The member has processed the request. Only puts get the responses that a client does not retry."""
        fault = self._rng.choice(("ping", "goaway", "invalid", "lost", "lost"))
        if fault == "ping":
            self._respond(frame(frames.PING, 0, 0, _PING))
        elif fault == "goaway":
            self._go_away()
        elif fault == "invalid":
            self._respond(self._rng.choice(_INVALID_FRAMES))
            _expect("closes the connection after an invalid frame", self._transport.is_closing())
        else:
            is_put = self._paths[stream].endswith("/Put")
            self._transport.write(frames.rst_stream(stream, ErrorCode.CANCEL))
            self._end(stream)
            if not begun:
                status = self._rng.choice(("200", "500", "502") if is_put else ("502", "504"))
                self._send_headers(stream, 0, {":status": status, "content-type": "text/html"})
                self._respond(frame(DATA, END_STREAM, stream, self._rng.choice((b"", b"<html>"))))
            elif is_put:
                self._send_headers(stream, END_STREAM, self._rng.choice(({"via": "proxy"}, {"grpc-status": f"{Code.OK:d}"})))
            else:
                self._respond(frames.rst_stream(stream, ErrorCode.INTERNAL_ERROR))

    def _go_away(self) -> None:
        self._last = min(self._last, self._newest)
        self._respond(frames.goaway(self._last, ErrorCode.NO_ERROR))
        self._end(0)

    def _send_headers(self, stream: int, flags: int, fields: dict[str, str]) -> None:
        block, size = self._encode(list(fields.items())), self._rng.choice((20, 1000))
        self._respond(frames.header_frames(stream, block, end_stream=bool(flags), max_frame=size))

    def _respond(self, data: bytes) -> None:
        if not self._transport.is_closing():
            self._client.data_received(data)


def _split(data: bytes) -> Iterator[tuple[int, int, int, bytes]]:
    """Yields the type, flags, stream and payload of each whole frame."""
    at = 0
    while (end := at + frames.HEADER_SIZE + int.from_bytes(data[at : at + 3])) <= len(data):
        length_and_kind, flags, stream = frames.HEADER.unpack_from(data, at)
        yield length_and_kind & 0xFF, flags, stream, data[at + frames.HEADER_SIZE : end]
        at = end


def _expect(rule: str, holds: bool) -> None:  # noqa: FBT001 (a condition)
    if not holds:
        raise ViolationError("http2", f"it is not true that the client {rule}")
