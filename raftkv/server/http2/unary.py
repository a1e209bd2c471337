"""Calls with a single request: unary ones, which are the hot path, and server streams."""

from typing import Any

from raftkv._net.wire import PREFIX_BYTES
from raftkv.errors import RequestError, UnimplementedError
from raftkv.server.http2.calls import CallTransport, ServerCall
from raftkv.server.http2.routing import Route
from raftkv.server.http2.stream import Stream


class UnaryServerCall(ServerCall):
    """One request, one response. A handler that returns a Future needs no task."""

    __slots__ = ("_body",)

    def __init__(self, transport: CallTransport, stream: Stream, route: Route, deadline: float | None) -> None:
        super().__init__(transport, stream, route, deadline)
        self._body: bytes | None = None

    def data_received(self, payload: bytes, end_stream: bool) -> None:  # noqa: FBT001 - see Receiver
        """Receives the request, nearly always whole in one frame: that case comes first and copies nothing else."""
        if end_stream and self._reader is None and payload and not payload[0]:
            size = len(payload) - PREFIX_BYTES
            if size == int.from_bytes(payload[1:PREFIX_BYTES], "big") and size <= self._transport.options.max_message_bytes:
                self._run(payload[PREFIX_BYTES:])
                return
        try:
            for body in self._messages(payload, end_stream=end_stream):
                if self._body is not None:
                    raise UnimplementedError("raftkv: more than one request message for a method that takes one")
                self._body = body
            if end_stream and self._body is None:
                raise UnimplementedError("raftkv: no request message for a method that takes one")
            if end_stream and self._body is not None:
                self._hold_until_response(len(self._body))
        except RequestError as error:
            self.fail(error)
            return
        if end_stream and self._body is not None:
            self._run(self._body)
        else:
            self._transport.consumed(self._stream, len(payload))

    def _run(self, body: bytes) -> None:
        try:
            self._respond(self._route.method.handler(self._parse(body), self._call(body)))
        except Exception as error:  # noqa: BLE001 - a bug in a handler fails its call only
            self.fail_with(error)

    def _respond(self, result: Any) -> None:
        self._respond_with(result)


class ServerStreamCall(UnaryServerCall):
    """One request, a stream of responses."""

    __slots__ = ()

    def _respond(self, result: Any) -> None:
        self._stream_responses(result)
