"""Clients on the wire: a node's real HTTP/2 server behind a simulated socket, and a client that may be as impolite as it likes."""

import asyncio
from collections.abc import Mapping

from google.protobuf.message import Message

from raftkv._net.wire import frame_message
from raftkv.errors import Code
from raftkv.server.http2 import frames, hpack
from raftkv_chaos.faults import CLIENTS
from raftkv_chaos.sim.checks.violation import ViolationError
from raftkv_chaos.sim.machine.machine_time import MachineTime
from raftkv_chaos.sim.machine.node import NodeInstance
from raftkv_chaos.sim.machine.sockets import Host, Sockets

_HEAD = (
    (":method", "POST"),
    (":scheme", "http"),
    (":authority", "sim"),
    ("content-type", "application/grpc"),
    ("te", "trailers"),
)
MAX_HEADER_BYTES = 8192
"""The default limit of gRPC's clients for C and Java."""
_PREFIX_BYTES = 5
"""Of a gRPC message: a flag and the length."""


class Http2Call:
    """One stream. `status` gets the gRPC code, or None if the stream ends without one."""

    def __init__(self, stream_id: int) -> None:
        self.id = stream_id
        self.status: asyncio.Future[Code | None] = asyncio.get_running_loop().create_future()
        self.text = ""
        self.data = bytearray()
        self.acknowledged = 0
        """The number of those bytes that window updates have returned."""

    async def wait(self, timeout_s: float) -> Code | None:
        """Returns the status; None if there is none in time."""
        await asyncio.wait([self.status], timeout=timeout_s)
        return self.status.result() if self.status.done() else None

    def messages(self) -> list[bytes]:
        """Returns the complete responses so far."""
        found, at = [], _PREFIX_BYTES
        while (end := at + int.from_bytes(self.data[at - 4 : at])) <= len(self.data):
            found.append(bytes(self.data[at:end]))
            at = end + _PREFIX_BYTES
        return found


class Http2Connection(asyncio.Protocol):
    """A connection to a node. It keeps to the protocol, so a GOAWAY with an error is a violation."""

    def __init__(self, sockets: Sockets, instance: NodeInstance, *, stream_window: int = frames.DEFAULT_WINDOW) -> None:
        self.instance = instance
        self.open = True
        self._calls: dict[int, Http2Call] = {}
        self._next_id = 1
        self._received = b""
        self._stream_window = stream_window
        self._unacknowledged = 0
        self._decoder = hpack.Decoder()
        self._host = Host(CLIENTS, MachineTime(sockets.loop, on_step=lambda: None))
        self._unsent: list[bytes] = []
        self.transport = sockets.establish(self._host, self, Host(instance.number, instance.time), instance.accept_client())
        self._write(frames.PREFACE + frames.settings([(frames.SettingId.INITIAL_WINDOW_SIZE, stream_window)]))

    def start(self, path: str, request: Message, metadata: Mapping[str, str] | None = None, *, last: bool = True) -> Http2Call:
        """Starts a call. Unless the request is the `last`, `send` may add others."""
        call = self._calls[self._next_id] = Http2Call(self._next_id)
        self._next_id += 2
        block = hpack.encode([(":path", path), *_HEAD, *(metadata or {}).items()])
        self._write(frames.frame(frames.HEADERS, frames.END_HEADERS, call.id, block))
        self.send(call, request, last=last)
        return call

    def send(self, call: Http2Call, request: Message, *, last: bool = False) -> None:
        """Sends a request, if the call has not ended. Requests are too small to exhaust the server's windows."""
        data = frame_message(request.SerializeToString()) if call.id in self._calls else b""
        while data:
            part, data = data[: frames.DEFAULT_MAX_FRAME], data[frames.DEFAULT_MAX_FRAME :]
            self._write(frames.frame(frames.DATA, frames.END_STREAM if last and not data else 0, call.id, part))

    def cancel(self, call: Http2Call) -> None:
        """Gives up a call, if it has not ended."""
        if call.id in self._calls:
            self._write(frames.rst_stream(call.id, frames.ErrorCode.CANCEL))
            self._end(call.id, None)

    def _write(self, data: bytes) -> None:
        if not self._unsent:
            self._host.time.call_soon(self._flush)
        self._unsent.append(data)

    def _flush(self) -> None:
        data, self._unsent = b"".join(self._unsent), []
        self.transport.write(data)

    def _end(self, stream_id: int, status: Code | None) -> None:
        if (call := self._calls.pop(stream_id, None)) is not None:
            call.status.set_result(status)

    def connection_lost(self, exc: Exception | None) -> None:  # noqa: ARG002 (asyncio's signature)
        self.open = False
        for stream_id in list(self._calls):
            self._end(stream_id, None)

    def data_received(self, data: bytes) -> None:
        data, at = self._received + data, 0
        while (end := at + frames.HEADER_SIZE + int.from_bytes(data[at : at + 3])) <= len(data):
            length_and_kind, flags, stream_id = frames.HEADER.unpack_from(data, at)
            self._on_frame(length_and_kind & 0xFF, flags, stream_id, data[at + frames.HEADER_SIZE : end])
            at = end
        self._received = data[at:]

    def _on_data(self, call: Http2Call | None, payload: bytes) -> None:
        """Opens a window when half of it is used. An update for each frame would cut the data into ever smaller ones."""
        self._unacknowledged += len(payload)
        if 2 * self._unacknowledged >= frames.DEFAULT_WINDOW:
            self._write(frames.window_update(0, self._unacknowledged))
            self._unacknowledged = 0
        if call is not None:
            call.data += payload
            if 2 * (used := len(call.data) - call.acknowledged) >= self._stream_window:
                self._write(frames.window_update(call.id, used))
                call.acknowledged += used

    def _on_frame(self, kind: int, flags: int, stream_id: int, payload: bytes) -> None:
        call = self._calls.get(stream_id)
        if kind == frames.DATA and payload:
            self._on_data(call, payload)
        elif kind == frames.HEADERS:
            if len(payload) > MAX_HEADER_BYTES:  # so no block needs a CONTINUATION
                raise ViolationError(
                    "connection", f"node {self.instance.number} sent headers that real clients reject as too long"
                )
            fields = dict(self._decoder.decode(payload))
            if call is not None and flags & frames.END_STREAM:
                call.text = fields.get("grpc-message", "")
                self._end(stream_id, Code(int(fields["grpc-status"])))
        elif kind == frames.RST_STREAM:
            self._end(stream_id, None)
        elif kind == frames.SETTINGS and not flags & frames.ACK:
            self._write(frames.SETTINGS_ACK)
        elif kind == frames.GOAWAY and any(payload[4:8]):
            raise ViolationError("connection", f"node {self.instance.number} sent GOAWAY: {payload[8:].decode()}")
