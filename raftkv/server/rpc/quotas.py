"""raftkv.v1.Quotas: limits for the keys, bytes, requests and watches of a prefix."""

from typing import Any

from raftkv.errors import InvalidArgumentError, NotAllowedError, QuotaNotFoundError
from raftkv.pb import quota as pb
from raftkv.pb.rpc import RangeRequest, ResponseHeader
from raftkv.recipes.requests import prefix_end
from raftkv.server.replica.replica import Replica
from raftkv.server.reply import Reply
from raftkv.server.rpc.authorizer import Authorizer
from raftkv.server.rpc.metadata import request_id
from raftkv.server.rpc.method import Call, Kind, RpcMethod
from raftkv.server.rpc.quota_limiter import QuotaLimiter
from raftkv.server.state.command import CLAIM, REMOVE_QUOTA, SET_QUOTA, body
from raftkv.server.state.quotas import QuotaKey

SERVICE = "/raftkv.v1.Quotas/"
MAX_PREFIX_BYTES = 4096
MAX_ROLE_BYTES = 256
_LIMITS = ("max_bytes", "max_keys", "max_watches", "requests_per_second")


class QuotasService:
    """The gRPC service. Changes require the role root, reads the permission to read the prefix."""

    def __init__(self, replica: Replica, quota_limiter: QuotaLimiter, authorizer: Authorizer) -> None:
        self._replica = replica
        self._tenant_quotas = replica.machine.quotas
        self._quota_limiter = quota_limiter
        self._authorizer = authorizer

    def methods(self) -> list[RpcMethod]:
        """Returns all methods of the service."""
        return [
            RpcMethod(SERVICE + "Set", Kind.UNARY, pb.SetQuotaRequest, pb.SetQuotaResponse, self.set),
            RpcMethod(SERVICE + "Get", Kind.UNARY, pb.GetQuotaRequest, pb.GetQuotaResponse, self.get),
            RpcMethod(SERVICE + "List", Kind.UNARY, pb.ListQuotasRequest, pb.ListQuotasResponse, self.list),
            RpcMethod(SERVICE + "Remove", Kind.UNARY, pb.RemoveQuotaRequest, pb.RemoveQuotaResponse, self.remove),
        ]

    def set(self, request: pb.SetQuotaRequest, call: Call) -> Reply[Any]:
        """Sets a quota."""
        check_quota(request.quota)
        return self._replica.propose(body(SET_QUOTA, call.body), request_id(call.metadata), call.auth_info, caller=call)

    def remove(self, request: pb.RemoveQuotaRequest, call: Call) -> Reply[Any]:
        """Removes a quota."""
        _check_name(request.prefix, request.role)
        return self._replica.propose(body(REMOVE_QUOTA, call.body), request_id(call.metadata), call.auth_info, caller=call)

    def get(self, request: pb.GetQuotaRequest, call: Call) -> Reply[Any]:
        """Returns a quota and its usage."""

        def work() -> pb.GetQuotaResponse:
            self._check(call, request.prefix)
            name = (request.prefix, request.role)
            if name not in self._tenant_quotas.quotas:
                raise QuotaNotFoundError
            return pb.GetQuotaResponse(header=self._header(), status=self._status(name))

        return self._replica.read(work, caller=call)

    def list(self, request: pb.ListQuotasRequest, call: Call) -> Reply[Any]:
        """Returns all quotas whose prefixes the caller may read."""

        def work() -> pb.ListQuotasResponse:
            seen = [name for name in self._tenant_quotas.quotas if self._may_see(call, name[0])]
            admits = self._replica.known_commands.by_all(CLAIM, is_in_log=self._tenant_quotas.has_claimed)
            limits = not admits and self._tenant_quotas.limits_size(request.items)
            return pb.ListQuotasResponse(header=self._header(), quotas=map(self._status, seen), limits_claims=limits)

        return self._replica.read(work, caller=call)

    def _may_see(self, call: Call, prefix: bytes) -> bool:
        try:
            self._check(call, prefix)
        except NotAllowedError:
            return False
        return True

    def _check(self, call: Call, prefix: bytes) -> None:
        """Raises an error if the caller may not read the whole prefix."""
        self._authorizer.check(call, RangeRequest(key=prefix or b"\0", range_end=prefix_end(prefix)))

    def _status(self, name: QuotaKey) -> pb.QuotaStatus:
        usage, quota_limiter = self._tenant_quotas.usage[name[0]], self._quota_limiter
        return pb.QuotaStatus(
            quota=self._tenant_quotas.quotas[name],
            used_bytes=usage.bytes,
            used_keys=usage.keys,
            watches=quota_limiter.watches[name],
            refused=quota_limiter.refused[name] + self._tenant_quotas.refused[name],
        )

    def _header(self) -> ResponseHeader:
        header = ResponseHeader(revision=self._replica.store.revision)
        self._replica.fill_header(header)
        return header


def check_quota(quota: pb.Quota) -> None:
    """Checks what needs no state. Raises InvalidArgumentError."""
    _check_name(quota.prefix, quota.role)
    if not any(quota.HasField(limit) for limit in _LIMITS):
        raise InvalidArgumentError(f"raftkv: a quota needs a limit: {', '.join(_LIMITS)}")


def _check_name(prefix: bytes, role: str) -> None:
    if len(prefix) > MAX_PREFIX_BYTES:
        raise InvalidArgumentError(f"raftkv: a prefix of a quota has at most {MAX_PREFIX_BYTES} bytes")
    if len(role.encode()) > MAX_ROLE_BYTES:
        raise InvalidArgumentError(f"raftkv: a role has at most {MAX_ROLE_BYTES} bytes")
