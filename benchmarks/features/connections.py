"""Sends the messages of etcd's API with grpcio or as JSON, so that one case serves both gRPC and the gateway."""

import json
from base64 import b64decode
from collections.abc import Iterator
from contextlib import closing, contextmanager
from http import HTTPStatus
from http.client import HTTPConnection, HTTPResponse
from typing import Any

import grpc
from google.protobuf.json_format import MessageToDict
from google.protobuf.message import Message

from benchmarks.aged_store import TIMEOUT_S, WrongAnswerError
from raftkv.client.transport.method import LEASE_KEEP_ALIVE_PATH, SNAPSHOT_PATH, WATCH_PATH
from raftkv.pb import rpc
from raftkv.server.gateway.paths import paths
from raftkv_chaos.rigs.calls import CHANNEL_OPTIONS, ROUTES, Route

_ROUTES = {
    **ROUTES,
    rpc.WatchRequest: Route(WATCH_PATH, rpc.WatchResponse),
    rpc.LeaseKeepAliveRequest: Route(LEASE_KEEP_ALIVE_PATH, rpc.LeaseKeepAliveResponse),
    rpc.SnapshotRequest: Route(SNAPSHOT_PATH, rpc.SnapshotResponse),
}

type Connection = Grpc | Gateway


class Grpc:
    """A channel of grpcio."""

    def __init__(self, endpoint: str) -> None:
        # Otherwise grpcio starts a thread for each stream, which costs more than a lease renewal.
        self._channel: Any = grpc.insecure_channel(endpoint, (*CHANNEL_OPTIONS, ("SingleThreadedUnaryStream", 1)))

    def ask(self, request: Message) -> Any:
        """Returns the response."""
        path, response = _ROUTES[type(request)]
        return self._channel.unary_unary(path, None, response.FromString)(request.SerializeToString(), timeout=TIMEOUT_S)

    @contextmanager
    def stream(self, request: Message) -> Iterator[Iterator[Any]]:
        """Yields the responses to the only request of a new stream."""
        path, response = _ROUTES[type(request)]
        call = self._channel.unary_stream(path, None, response.FromString)
        responses = call(request.SerializeToString(), timeout=TIMEOUT_S)
        try:
            yield responses
        finally:
            responses.cancel()

    def close(self) -> None:
        self._channel.close()


class Gateway:
    """A connection with HTTP/1.1, and one more for each stream."""

    def __init__(self, endpoint: str) -> None:
        self._endpoint = endpoint
        self._connection = HTTPConnection(endpoint, timeout=TIMEOUT_S)

    def ask(self, request: Message) -> Any:
        """Returns the response."""
        return _JsonMessage(json.load(_post(self._connection, request)), _ROUTES[type(request)].response.DESCRIPTOR)

    @contextmanager
    def stream(self, request: Message) -> Iterator[Iterator[Any]]:
        """Yields the responses to the only request of a new stream."""
        descriptor = _ROUTES[type(request)].response.DESCRIPTOR
        with closing(HTTPConnection(self._endpoint, timeout=TIMEOUT_S)) as connection, _post(connection, request) as lines:
            yield (_JsonMessage(json.loads(line)["result"], descriptor) for line in lines)

    def close(self) -> None:
        self._connection.close()


def _post(connection: HTTPConnection, request: Message) -> HTTPResponse:
    body = json.dumps(MessageToDict(request, preserving_proto_field_name=True)).encode()
    connection.request("POST", paths(_ROUTES[type(request)].path)[0], body)
    response = connection.getresponse()
    if response.status != HTTPStatus.OK:
        raise WrongAnswerError(f"HTTP status {response.status}: {response.read().decode()}")
    return response


class _JsonMessage:
    """Has the attributes of a protobuf message, and converts each when it is read. `ParseDict` would take longer than the server."""

    def __init__(self, fields: dict[str, Any], descriptor: Any) -> None:
        self._fields = fields
        self._descriptor = descriptor

    def __getattr__(self, name: str) -> Any:
        field = self._descriptor.fields_by_name[name]
        if name not in self._fields:
            return field.default_value
        value = self._fields[name]
        return [_converted(field, each) for each in value] if isinstance(value, list) else _converted(field, value)


def _converted(field: Any, value: Any) -> Any:
    match field.type:
        case field.TYPE_MESSAGE:
            return _JsonMessage(value, field.message_type)
        case field.TYPE_BYTES:
            return b64decode(value)
        case field.TYPE_INT64 | field.TYPE_UINT64:
            return int(value)
        case _:
            return value
