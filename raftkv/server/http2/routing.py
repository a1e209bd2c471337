"""Finds the method for a request, or the response to an invalid one."""

from collections.abc import Iterable, Mapping
from http import HTTPStatus
from types import MappingProxyType
from typing import Final

from raftkv._net.wire import ENCODINGS, IDENTITY
from raftkv.errors import Code, RequestError, UnimplementedError
from raftkv.server.http2.metadata import metadata
from raftkv.server.http2.request_headers import RequestHead
from raftkv.server.http2.status import StatusBlocks
from raftkv.server.rpc.method import RpcMethod

CONTENT_TYPE: Final = "application/grpc"


class Route:
    """The method of a request, with the metadata that all calls with equal headers share."""

    __slots__ = ("encoding", "metadata", "method")

    def __init__(self, method: RpcMethod, fields: Mapping[str, str | bytes], encoding: str) -> None:
        self.method = method
        self.metadata = fields
        self.encoding = encoding


class ErrorResponse:
    """A response without a call: the header block of an error."""

    __slots__ = ("block",)

    def __init__(self, block: bytes) -> None:
        self.block = block


class NotGrpc:
    """The request goes to the protocol that serves HTTP/1.1."""

    __slots__ = ()


NOT_GRPC: Final = NotGrpc()


class Router:
    """Finds the method of a request by its path."""

    __slots__ = ("_blocks", "_grpc_only", "_methods", "_services")

    def __init__(self, methods: Iterable[RpcMethod], blocks: StatusBlocks, *, grpc_only: bool = True) -> None:
        self._grpc_only = grpc_only
        self._methods: dict[str, RpcMethod] = {}
        for method in methods:
            if method.path in self._methods:
                raise ValueError(f"two methods at {method.path}")
            self._methods[method.path] = method
        self._services = {path.rpartition("/")[0] for path in self._methods}
        self._blocks = blocks

    def route(self, head: RequestHead) -> Route | ErrorResponse | NotGrpc:
        """Distinguishes gRPC from HTTP by the content type, as etcd does. The caller caches the result for equal headers."""
        if head.oversized:
            return ErrorResponse(
                self._blocks.error(Code.RESOURCE_EXHAUSTED, "raftkv: received metadata is larger than the server takes")
            )
        fields = dict(head.fields)
        content_type = fields.get("content-type", "")
        is_grpc = content_type[: len(CONTENT_TYPE)] == CONTENT_TYPE and content_type[len(CONTENT_TYPE) :][:1] in {"", "+", ";"}
        if not (is_grpc or self._grpc_only or head.method == "CONNECT"):
            return NOT_GRPC
        if head.method != "POST":
            text = f"Received a HEADERS frame with :method {head.method!r} which should be POST"
            return ErrorResponse(self._blocks.error(Code.INTERNAL, text, HTTPStatus.METHOD_NOT_ALLOWED))
        if not is_grpc:
            text = f"invalid gRPC request content-type {content_type!r}"
            return ErrorResponse(self._blocks.error(Code.INVALID_ARGUMENT, text, HTTPStatus.UNSUPPORTED_MEDIA_TYPE))
        return self._call(head, fields.get("grpc-encoding", IDENTITY))

    def _call(self, head: RequestHead, encoding: str) -> Route | ErrorResponse:
        try:
            return self._route(head, encoding)
        except _UnknownEncodingError as error:
            more = (("grpc-accept-encoding", ",".join(ENCODINGS)),)
            return ErrorResponse(self._blocks.error(error.code, str(error), HTTPStatus.OK, more))
        except RequestError as rejection:
            return ErrorResponse(self._blocks.error(rejection.code, str(rejection)))

    def _route(self, head: RequestHead, encoding: str) -> Route:
        method = self._methods.get(head.path)
        if method is None:
            raise UnimplementedError(self._unknown(head.path))
        if encoding not in ENCODINGS:
            raise _UnknownEncodingError(f'grpc: Decompressor is not installed for grpc-encoding "{encoding}"')
        fields = metadata(head.fields)
        if "@" in head.authority:  # some clients name their job only here (raftkv.server.rpc.lighthouse)
            fields = MappingProxyType({**fields, ":authority": head.authority})
        return Route(method, fields, encoding)

    def _unknown(self, path: str) -> str:
        """Returns the text of grpc-go."""
        service, _, name = path.rpartition("/")
        if not service:
            return f'malformed method name: "{path}"'
        if service in self._services:
            return f"unknown method {name} for service {service[1:]}"
        return f"unknown service {service[1:]}"


class _UnknownEncodingError(UnimplementedError):
    """The response lists the supported encodings."""
