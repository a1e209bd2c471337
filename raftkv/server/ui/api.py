"""Queries of the dashboard: parameters, authorization and responses."""

import asyncio
import base64
import binascii
import json
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import suppress
from typing import Any, Final

from aiohttp.web import BaseRequest, Response
from google.protobuf.message import Message

from raftkv.errors import InvalidArgumentError, NoStateError, NotAllowedError, RequestError, UserEmptyError
from raftkv.pb.rpc import RangeRequest
from raftkv.recipes.requests import prefix_end
from raftkv.server.gateway.headers import check_origin, metadata
from raftkv.server.gateway.status import HTTP_STATUS, error_body
from raftkv.server.replica.replica import Replica
from raftkv.server.rpc.audit.log import AuditLog
from raftkv.server.rpc.authorizer import Authorizer
from raftkv.server.rpc.method import Call, RpcMethod
from raftkv.server.state.auth.tokens import TokenNotAppliedError
from raftkv.server.state.jobs.keys import job_prefix
from raftkv.server.ui.assets import SAFE_HEADERS

Json = dict[str, Any]
MAX_PAGE: Final = 200
"""Maximum number of rows in a response."""
RESPONSE_HEADERS: Final = {**SAFE_HEADERS, "Cache-Control": "no-store"}


class QueryParameters:
    """The parameters of a query. Methods raise InvalidArgumentError for invalid values."""

    def __init__(self, query: Mapping[str, str]) -> None:
        self._query = query

    def text(self, name: str, default: str = "") -> str:
        """Returns the parameter unchanged."""
        return self._query.get(name, default)

    def number(self, name: str, default: int, *, most: int) -> int:
        """Returns a number from 0 to `most`. Larger values count as `most`."""
        text = self._query.get(name)
        if text is None:
            return default
        if not text.isascii() or not text.isdigit() or len(text) > 19:
            raise InvalidArgumentError(f"raftkv: {name} is a number")
        return min(int(text), most)

    def limit(self, default: int = 100) -> int:
        """Returns the number of requested rows."""
        return max(1, self.number("limit", default, most=MAX_PAGE))

    def data(self, name: str) -> bytes:
        """Returns bytes from base64url."""
        text = self._query.get(name, "")
        try:
            return base64.b64decode(text + "=" * (-len(text) % 4), altchars=b"-_", validate=True)
        except binascii.Error, ValueError:
            raise InvalidArgumentError(f"raftkv: {name} is base64 for URLs") from None


def audit_denial(audit: AuditLog, call: Call, error: RequestError, parameters: QueryParameters) -> None:
    """Writes an audit line with the key of the query, if the error is a denial."""
    key = b""
    with suppress(InvalidArgumentError):
        key = parameters.data("key") or parameters.data("prefix")
    audit.failed(call, error, RangeRequest(key=key))


QueryHandler = Callable[[Call, QueryParameters], Awaitable[Json]]


def encoded(data: bytes) -> str:
    """Returns bytes as base64url, for responses."""
    return base64.b64encode(data).decode()


class Methods:
    """The gRPC methods for clients, which check the permissions and quotas of a query's user themselves."""

    def __init__(self, replica: Replica, methods: Iterable[RpcMethod]) -> None:
        self._replica = replica
        self._handlers: Mapping[str, Any] = {method.path: method.handler for method in methods}

    async def call(self, path: str, query: Call, request: Message) -> Any:
        """Calls a unary method. Raises RequestError."""
        return await self._handlers[path](request, Call(path, query.metadata, query.deadline, query.peer))

    async def call_within(self, timeout_s: float, path: str, query: Call, request: Message) -> Any:
        """As `call`, for live queries, which must not wait for a quorum: returns None if the cluster cannot respond in time.

        Raises:
            NotAllowedError: the user may not call the method.
        """
        try:
            async with asyncio.timeout(timeout_s + 2 * self._replica.flow_control.quorum_latency_s):
                return await self.call(path, query, request) if self._replica.leader else None
        except NotAllowedError:
            raise
        except RequestError, TimeoutError:
            return None


class QueryAuthorizer:
    """Authenticates and authorizes queries."""

    def __init__(self, replica: Replica, authorizer: Authorizer) -> None:
        self._replica = replica
        self._authorizer = authorizer
        self._auth = replica.machine.auth

    async def admit(self, request: BaseRequest, call: Call) -> None:
        """Sets the metadata and the authenticated user of the request's call.

        Raises:
            NotAllowedError: the user is unknown, or a page of another site sent the request.
            NoStateError: this member knows no users yet.
        """
        check_origin(request.headers)
        if not self._replica.has_state:
            raise NoStateError
        call.metadata = metadata(request.headers)
        try:
            self.recheck(call)
        except TokenNotAppliedError:
            await self._replica.read(lambda: None)  # the caller has seen the entry that issued its token applied
            self.recheck(call)

    def recheck(self, call: Call) -> None:
        """Raises NotAllowedError if the user may not continue a stream."""
        if not self._auth.enabled:
            return
        call.auth_info = self._authorizer.auth_info(call)
        if call.auth_info is None:
            raise UserEmptyError
        self._auth.check_user(call.auth_info)

    def check_range(self, call: Call, key: bytes, range_end: bytes = b"") -> None:
        """Raises NotAllowedError if the user may not read these keys."""
        self._authorizer.check(call, RangeRequest(key=key or b"\0", range_end=range_end))

    def may_read(self, call: Call, key: bytes, range_end: bytes = b"") -> bool:
        """Returns whether the user may read these keys."""
        if not self._auth.enabled:
            return True
        try:
            self.check_range(call, key, range_end)
        except NotAllowedError:
            return False
        return True

    def check_job(self, call: Call, job: str) -> None:
        """Raises NotAllowedError if the user may not read the keys of a job."""
        prefix = job_prefix(job).encode()
        self.check_range(call, prefix, prefix_end(prefix))

    def may_read_job(self, call: Call, job: str) -> bool:
        """Returns whether the user may read the keys of a job."""
        prefix = job_prefix(job).encode()
        return self.may_read(call, prefix, prefix_end(prefix))


def json_response(response: Json) -> Response:
    """Returns a JSON response."""
    return Response(body=to_json(response), headers={**RESPONSE_HEADERS, "Content-Type": "application/json"})


def error_response(error: RequestError) -> Response:
    """Returns an error as the gateway does."""
    return Response(
        body=error_body(error).encode(),
        status=HTTP_STATUS[error.code],
        headers={**RESPONSE_HEADERS, "Content-Type": "application/json"},
    )


def to_json(response: Json) -> bytes:
    """Encodes compact ASCII JSON."""
    return json.dumps(response, separators=(",", ":")).encode()
