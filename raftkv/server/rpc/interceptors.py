"""Checks before every handler: rejects requests that require a leader if there is none, limits what learners serve, and
authenticates the caller.

A new member knows no users before its first snapshot, so it serves only health checks and reflection. Unary calls wait a moment for
the snapshot, because most arrive right after the start.
"""

from asyncio import timeout
from collections.abc import AsyncIterator, Callable
from contextlib import aclosing, nullcontext, suppress
from dataclasses import replace
from typing import Any

from raftkv.errors import LearnerError, NoLeaderError, NoStateError, NotAllowedError, PermissionDeniedError, UserEmptyError
from raftkv.pb.rpc import MemberListRequest, RangeRequest
from raftkv.server.replica.replica import Replica
from raftkv.server.rpc.access_rules import ACCESS_RULES, AFTER_CATCHING_UP, AccessRule
from raftkv.server.rpc.authorizer import Authorizer
from raftkv.server.rpc.metadata import needs_leader
from raftkv.server.rpc.method import Call, Kind, RpcMethod
from raftkv.server.state.auth.tokens import TokenNotAppliedError

AUTHENTICATE = "/etcdserverpb.Auth/Authenticate"
"""It needs no user, but it needs the state, which has the passwords."""

LEARNER_METHODS = frozenset(
    {
        AUTHENTICATE,  # unlike in etcd; otherwise a client of this member alone could call none of the others
        "/etcdserverpb.Maintenance/Defragment",
        "/etcdserverpb.Maintenance/Hash",
        "/etcdserverpb.Maintenance/HashKV",
        "/etcdserverpb.Maintenance/Snapshot",
        "/etcdserverpb.Maintenance/Status",
        "/etcdserverpb.Watch/Watch",
        "/grpc.health.v1.Health/Check",
        "/grpc.health.v1.Health/Watch",
        "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo",
        "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo",
    }
)
"""Methods that a learner serves in addition to serializable ranges."""

STATE_WAIT_S = 1.0
"""A call waits this long for the first snapshot. The reason must reach etcdctl within the two seconds in which it authenticates."""

Check = Callable[[Any], None]
"""Raises an error if the request is invalid for every user."""


class AuthInterceptor:
    """Authenticates the callers of one method while authentication is enabled."""

    def __init__(self, method: RpcMethod, replica: Replica, authorizer: Authorizer, check: Check | None) -> None:
        self._handler: Callable[[Any, Call], Any] = method.handler
        self._streams = method.kind in {Kind.SERVER_STREAM, Kind.BIDI}
        self._access = ACCESS_RULES.get(method.path, AccessRule.DENIED)
        self._replica = replica
        self._auth = replica.machine.auth
        self._authorizer = authorizer
        self._check = check

    def call(self, request: Any, call: Call) -> Any:
        """Calls the handler, or raises NotAllowedError."""
        if self._access is AccessRule.OPEN:
            return self._handler(request, call)
        try:
            self._authenticate(call)
        except TokenNotAppliedError:
            return self._stream_later(request, call) if self._streams else self._respond_later(request, call)
        except NotAllowedError:
            if self._check is not None:
                self._check(request)
            raise
        return self._handler(request, call)

    def call_later(self, request: Any, call: Call) -> Any:
        """As `call`, and again with the users and roles of the cluster, which this node may not have applied yet."""
        with suppress(TokenNotAppliedError):
            self._authenticate(call)
        call.auth_info = None
        if self._check is not None:
            self._check(request)
        return self._stream_later(request, call) if self._streams else self._respond_later(request, call)

    def _authenticate(self, call: Call) -> None:
        """Sets `call.auth_info`. Raises NotAllowedError."""
        if self._access is AccessRule.KEYS_OF_EACH_REQUEST or not self._auth.enabled:
            return
        call.auth_info = auth_info = self._authorizer.auth_info(call)
        if auth_info is None:
            raise UserEmptyError
        if self._access is AccessRule.ROOT:
            self._auth.check_root(auth_info)
        elif self._access is AccessRule.ANY_USER:
            self._auth.check_user(auth_info)
        elif self._access is not AccessRule.KEYS:
            raise PermissionDeniedError

    async def _respond_later(self, request: Any, call: Call) -> Any:
        await self._catch_up(call)
        self._authenticate(call)
        return await self._handler(request, call)

    async def _stream_later(self, request: Any, call: Call) -> AsyncIterator[Any]:
        await self._catch_up(call)
        self._authenticate(call)
        responses = self._handler(request, call)
        async with aclosing(responses) if hasattr(responses, "aclose") else nullcontext():
            async for response in responses:
                yield response

    async def _catch_up(self, call: Call) -> None:
        """Waits until this node has applied everything that another node may have applied."""
        await self._replica.read(lambda: None, caller=call)


def with_interceptors(method: RpcMethod, replica: Replica, authorizer: Authorizer, check: Check | None = None) -> RpcMethod:
    """Wraps the handler of a method with these checks. `check` raises an error for a request that is invalid for every user. As
    in etcd, that error takes precedence over a missing permission.
    """
    handler = method.handler
    auth = replica.machine.auth
    for_learners = method.path in LEARNER_METHODS
    needs_state = ACCESS_RULES.get(method.path) is not AccessRule.OPEN or method.path == AUTHENTICATE
    catches_up = method.path in AFTER_CATCHING_UP
    interceptor = AuthInterceptor(method, replica, authorizer, check)

    async def when_loaded(request: Any, call: Call) -> Any:
        with suppress(TimeoutError):
            async with timeout(STATE_WAIT_S):
                await replica.read(lambda: None)
        if not replica.has_state:
            raise NoStateError
        return await checked(request, call)

    def checked(request: Any, call: Call) -> Any:
        if needs_leader(call.metadata) and not replica.leader:
            rejection = NoLeaderError()
            rejection.election_timeouts = replica.leaderless_timeouts
            raise rejection
        if replica.is_learner and not for_learners and not (type(request) is RangeRequest and request.serializable):
            raise LearnerError
        if not replica.has_state and needs_state:
            if method.kind is not Kind.UNARY:
                raise NoStateError
            return when_loaded(request, call)
        if catches_up or (type(request) is MemberListRequest and request.linearizable):
            return interceptor.call_later(request, call)
        if auth.enabled:
            return interceptor.call(request, call)
        return handler(request, call)

    return replace(method, handler=checked)
