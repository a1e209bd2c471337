"""Quotas that each node enforces by itself: requests per second and open watches.

A request takes one token from each quota whose prefix one of its keys has, however many keys there are. A range counts by its
first key. Locks and elections count by the requests that they consist of. A request that one quota rejects takes no tokens from
the others.

Without such quotas, a request costs one check of `limits_requests`, and a watch one of `limits_watches`.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import replace
from typing import Any, Final

from raftkv._runtime.clock import TokenBucket
from raftkv.errors import QuotaExceededError
from raftkv.pb.quota import Quota
from raftkv.pb.rpc import DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest, WatchCreateRequest
from raftkv.pb.space import MeasureSpaceRequest
from raftkv.pb.update import UpdateRequest
from raftkv.server.rpc.method import Call, RpcMethod
from raftkv.server.state.quotas import PrefixSet, QuotaKey, TenantQuotas

WATCHES, REQUESTS = "watches of this node", "requests per second of this node"


class QuotaLimiter:
    """Admits requests and watches, and counts rejections."""

    def __init__(self, tenant_quotas: TenantQuotas, now: Callable[[], float]) -> None:
        """`now`: monotonic seconds."""
        self._tenant_quotas = tenant_quotas
        self._now = now
        self.limits_requests = False
        """Whether any quota limits requests."""
        self.limits_watches = False
        """Whether any quota limits watches."""
        self.watches: Counter[QuotaKey] = Counter()
        """Open watches for each quota that limits them."""
        self.refused: Counter[QuotaKey] = Counter()
        """Rejected requests and watches for each quota, since the node was started."""
        self.recount: Callable[[], None] = lambda: None
        """Called after quotas have changed, so that the open watches are counted again."""
        self._buckets: dict[QuotaKey, TokenBucket] = {}
        self._request_prefixes = PrefixSet()
        self._watch_prefixes = PrefixSet()
        self._by_prefix: dict[bytes, list[Quota]] = {}
        tenant_quotas.changed = self.quotas_changed
        self.quotas_changed()

    # --- changes of quotas ----------------------------------------------------------------------------------------------

    def quotas_changed(self) -> None:
        """Applies changed quotas. Token buckets whose rate is unchanged keep their tokens."""
        quotas, now = self._tenant_quotas.quotas, self._now()
        self._by_prefix = {}
        for (prefix, _), quota in quotas.items():
            self._by_prefix.setdefault(prefix, []).append(quota)
        rates = {name: quota.requests_per_second for name, quota in quotas.items() if quota.HasField("requests_per_second")}
        previous, self._buckets = self._buckets, {}
        for name, rate in rates.items():
            bucket = previous.get(name)
            if bucket is None or bucket.per_second != rate:
                bucket = TokenBucket(burst=rate, per_second=rate, now=now)
            self._buckets[name] = bucket
        self._request_prefixes = PrefixSet([prefix for prefix, _ in rates])
        self._watch_prefixes = PrefixSet([prefix for (prefix, _), quota in quotas.items() if quota.HasField("max_watches")])
        self.limits_requests, self.limits_watches = bool(self._request_prefixes), bool(self._watch_prefixes)
        for name in self.refused.keys() - quotas.keys():
            del self.refused[name]
        self.recount()

    # --- requests -------------------------------------------------------------------------------------------------------

    def admit(self, keys: Iterable[bytes], call: Call) -> None:
        """Takes tokens for a request with these keys. Raises QuotaExceededError."""
        now = self._now()
        prefixes = {prefix: None for key in keys for prefix in self._request_prefixes.prefixes_of(key)}
        taken: list[TokenBucket] = []
        for quota in self._quotas_of(prefixes, call):
            name = (quota.prefix, quota.role)
            bucket = self._buckets.get(name)
            if bucket is None:
                continue
            if not bucket.has_token(now):
                raise self._rejection(name, what=REQUESTS, limit=quota.requests_per_second, used=quota.requests_per_second)
            taken.append(bucket)
        for bucket in taken:
            bucket.take(now)

    # --- watches --------------------------------------------------------------------------------------------------------

    def watch_rejection(self, request: WatchCreateRequest, call: Call) -> str:
        """Returns why the watch must be rejected, or an empty string."""
        for quota in self._quotas_of(self._watch_prefixes.prefixes_of(request.key), call):
            name = (quota.prefix, quota.role)
            if quota.HasField("max_watches") and self.watches[name] >= quota.max_watches:
                return str(self._rejection(name, what=WATCHES, limit=quota.max_watches, used=self.watches[name]))
        return ""

    def watch_quotas(self, request: WatchCreateRequest, call: Call) -> list[QuotaKey]:
        """Returns the quotas that count a watch."""
        quotas = self._quotas_of(self._watch_prefixes.prefixes_of(request.key), call)
        return [(quota.prefix, quota.role) for quota in quotas if quota.HasField("max_watches")]

    # --- shared ---------------------------------------------------------------------------------------------------------

    def _quotas_of(self, prefixes: Iterable[bytes], call: Call) -> Iterator[Quota]:
        """Returns the quotas of these prefixes that apply to the caller."""
        roles = () if call.auth_info is None else self._tenant_quotas.roles(call.auth_info.user)
        for prefix in prefixes:
            for quota in self._by_prefix[prefix]:
                if not quota.role or quota.role in roles:
                    yield quota

    def _rejection(self, name: QuotaKey, *, what: str, limit: int, used: int) -> QuotaExceededError:
        self.refused[name] += 1
        return QuotaExceededError(*name, what=what, limit=limit, used=used, more=1)


_NO_QUOTAS: Final[list[QuotaKey]] = []


class WatchCounter:
    """Counts the watches of one stream, by quota and connection. Implements raftkv.server.watch.stream.WatchObserver."""

    __slots__ = ("_call", "_counted", "_quota_limiter")

    def __init__(self, quota_limiter: QuotaLimiter, call: Call) -> None:
        self._quota_limiter = quota_limiter
        self._call = call
        self._counted: dict[int, list[QuotaKey]] = {}
        """The quotas that count each watch. Roles and quotas may have changed since."""

    def count(self, watch_id: int, request: WatchCreateRequest) -> None:
        self.ended(watch_id)
        self._counted[watch_id] = _NO_QUOTAS
        if self._call.client is not None:
            self._call.client.watches += 1
        if self._quota_limiter.limits_watches:
            names = self._counted[watch_id] = self._quota_limiter.watch_quotas(request, self._call)
            for name in names:
                self._quota_limiter.watches[name] += 1

    def ended(self, watch_id: int) -> None:
        if watch_id in self._counted and self._call.client is not None:
            self._call.client.watches -= 1
        watches = self._quota_limiter.watches
        for name in self._counted.pop(watch_id, []):
            watches[name] -= 1
            if not watches[name]:
                del watches[name]


def with_quota_limits(method: RpcMethod, quota_limiter: QuotaLimiter) -> RpcMethod:
    """Wraps the handler of a method whose requests name keys. The caller must be authenticated, so `with_interceptors` wraps the
    result.
    """
    keys_of = _KEYS.get(method.path)
    if keys_of is None:
        return method
    handler: Callable[[Any, Call], Any] = method.handler

    def counted(request: Any, call: Call) -> Any:
        if quota_limiter.limits_requests:
            quota_limiter.admit(keys_of(request), call)
        return handler(request, call)

    return replace(method, handler=counted)


def _own_key(request: RangeRequest | PutRequest | DeleteRangeRequest | MeasureSpaceRequest) -> Iterable[bytes]:
    return (request.key,)


def _txn_keys(request: TxnRequest) -> Iterator[bytes]:
    for compare in request.compare:
        yield compare.key
    for operations in (request.success, request.failure):
        for operation in operations:
            kind = operation.WhichOneof("request")
            if kind == "request_txn":
                yield from _txn_keys(operation.request_txn)
            elif kind is not None:
                yield getattr(operation, kind).key


def _update_keys(request: UpdateRequest) -> Iterator[bytes]:
    for change in request.changes:
        yield request.prefix + change.key


_KEYS: Final[Mapping[str, Callable[[Any], Iterable[bytes]]]] = {
    "/etcdserverpb.KV/Range": _own_key,
    "/etcdserverpb.KV/RangeStream": _own_key,
    "/etcdserverpb.KV/Put": _own_key,
    "/etcdserverpb.KV/DeleteRange": _own_key,
    "/etcdserverpb.KV/Txn": _txn_keys,
    "/raftkv.v1.Updates/Update": _update_keys,
    "/raftkv.v1.Space/Measure": _own_key,
}
