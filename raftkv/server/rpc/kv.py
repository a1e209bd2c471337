"""etcdserverpb.KV: ranges, puts, deletes, transactions and compactions.

Handlers check what needs no state, then propose the request's own bytes or read the local state. They return replies, so requests
need no tasks.
"""

from collections.abc import Awaitable, Callable, Generator
from dataclasses import dataclass
from typing import Any

from google.protobuf.message import Message

from raftkv.errors import (
    NotAllowedError,
    RangeTooLargeError,
    RequestTooLargeError,
    ResponseTooLargeError,
    StoppedError,
    StorageError,
    TooStaleError,
    WriteTooCostlyError,
)
from raftkv.pb import rpc
from raftkv.server.encoding.kv import is_plain_get
from raftkv.server.encoding.txn import read_plain_txn
from raftkv.server.replica.backend_quota import BackendQuota, cost_of_put
from raftkv.server.replica.replica import Replica
from raftkv.server.reply import Reply
from raftkv.server.rpc.authorizer import Authorizer
from raftkv.server.rpc.metadata import max_staleness_s, request_id
from raftkv.server.rpc.method import Call, Kind, RpcMethod
from raftkv.server.rpc.write_costs import Search, check_txn_cost, is_retry, measure_searches
from raftkv.server.state.command import CLAIM, COMPACT, DELETE_RANGE, PUT, TXN, CommandType, body
from raftkv.server.state.mvcc.checks import (
    MAX_VALUE_BYTES,
    check_compaction,
    check_delete_range,
    check_put,
    check_range,
    check_txn,
    is_read_only,
    is_serializable,
)
from raftkv.server.state.quotas.claims import claimed_item

ROUND_TIMEOUT_S = 1.0
"""How long a read of bounded staleness waits for a ReadIndex round, beyond the measured latency."""
MAX_RANGE_BYTES = 2**31 - 1
"""The largest message of protobuf, and the largest response that etcd sends or Kubernetes accepts."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Limits:
    """Limits for requests."""

    max_request_bytes: int = 1536 * 1024
    max_txn_ops: int = 128
    max_range_bytes: int = MAX_RANGE_BYTES


class KVService:
    """The gRPC service."""

    def __init__(self, replica: Replica, quota: BackendQuota, limits: Limits, authorizer: Authorizer) -> None:
        self._replica = replica
        self._auth = replica.machine.auth
        self._tenant_quotas = replica.machine.quotas
        self._authorizer = authorizer
        self._quota = quota
        self._limits = limits

    def methods(self) -> list[RpcMethod]:
        """Returns all methods of the service."""
        return [
            RpcMethod("/etcdserverpb.KV/Range", Kind.UNARY, rpc.RangeRequest, rpc.RangeResponse, self.range),
            RpcMethod("/etcdserverpb.KV/Put", Kind.UNARY, rpc.PutRequest, rpc.PutResponse, self.put),
            RpcMethod(
                "/etcdserverpb.KV/DeleteRange",
                Kind.UNARY,
                rpc.DeleteRangeRequest,
                rpc.DeleteRangeResponse,
                self.delete_range,
            ),
            RpcMethod("/etcdserverpb.KV/Txn", Kind.UNARY, rpc.TxnRequest, rpc.TxnResponse, self.txn),
            RpcMethod("/etcdserverpb.KV/Compact", Kind.UNARY, rpc.CompactionRequest, rpc.CompactionResponse, self.compact),
        ]

    def checks(self) -> dict[str, Callable[[Any], None]]:
        """Maps methods to the checks that need no state."""
        return {
            "/etcdserverpb.KV/Range": check_range,
            "/etcdserverpb.KV/Put": check_put,
            "/etcdserverpb.KV/DeleteRange": check_delete_range,
            "/etcdserverpb.KV/Txn": lambda request: check_txn(request, self._limits.max_txn_ops),
        }

    def range(self, request: rpc.RangeRequest, call: Call) -> Reply[Any]:
        """Reads keys: linearizable, serializable or with bounded staleness."""
        if is_plain_get(call.body, request.key):
            return self.consistent(lambda: self._get(request, call), call, serializable=request.serializable)
        check_range(request)
        store, limit = self._replica.store, self._range_limit(call)
        rows = store.estimate_rows(request)
        return self._read(
            lambda pieces: store.range(request, pieces, limit), request, call, rows, serializable=request.serializable
        )

    def _range_limit(self, call: Call) -> int:
        return min(self._limits.max_range_bytes // call.response_copies, MAX_RANGE_BYTES)

    def _get(self, request: rpc.RangeRequest, call: Call) -> bytes:
        """Reads a single key, and builds the response from the stored bytes."""
        if self._auth.enabled:
            self._authorizer.check(call, request)
        store = self._replica.store
        return self._replica.encoded_header(store.revision) + store.get_plain(request.key)

    def put(self, request: rpc.PutRequest, call: Call) -> Reply[Any]:
        """Sets a key."""
        check_put(request)
        self._quota.check(cost_of_put(request))
        return self._write(PUT, call)

    def delete_range(self, request: rpc.DeleteRangeRequest, call: Call) -> Reply[Any]:
        """Deletes keys."""
        check_delete_range(request)
        return self._write(DELETE_RANGE, call)

    def txn(self, request: rpc.TxnRequest, call: Call) -> Awaitable[Any]:
        """Runs a transaction. One that only reads does not go through the log."""
        command = TXN
        if not self._is_plain_txn(call.body):  # a plain one is valid, and writes
            check_txn(request, self._limits.max_txn_ops)
            if is_read_only(request):
                return self._read_txn(request, call)
            if searches := self._check_cost(request, call):
                return self._write_measured(request, searches, call)
            if self._tenant_quotas.counting and self._is_claim_under_quota(request):
                command = CLAIM
        self._quota.check_txn(request, len(call.body))
        return self._write(command, call)

    def _is_claim_under_quota(self, request: rpc.TxnRequest) -> bool:
        """False until all members know the command for it."""
        item, quotas = claimed_item(request), self._tenant_quotas
        if not item or not quotas.limits_size(item):
            return False
        return self._replica.known_commands.by_all(CLAIM, is_in_log=quotas.has_claimed)

    def _check_cost(self, request: rpc.TxnRequest, call: Call) -> list[Search]:
        try:
            return check_txn_cost(request, self._replica.store)
        except WriteTooCostlyError:
            if not self._is_retry(call):
                raise
            return []
        except StorageError as error:
            self._replica.fail(error)
            raise StoppedError from error

    async def _write_measured(self, request: rpc.TxnRequest, searches: list[Search], call: Call) -> Any:
        """The measurement is a linearizable read, so it sees the current permissions, and a member that lags first catches up."""

        def measure() -> Generator[None]:
            if self._auth.enabled:
                self._authorizer.check(call, request)
            return measure_searches(searches, self._replica.store)

        try:
            await self._replica.read(measure, caller=call)
        except WriteTooCostlyError, NotAllowedError:
            if not self._is_retry(call):
                raise
        self._quota.check_txn(request, len(call.body))
        return await self._write(TXN, call)

    def _is_retry(self, call: Call) -> bool:
        try:
            return is_retry(self._replica, call)
        except StorageError as error:
            self._replica.fail(error)
            raise StoppedError from error

    def _read_txn(self, request: rpc.TxnRequest, call: Call) -> Reply[Any]:
        store, limit = self._replica.store, self._replica.settings.max_response_bytes
        refusal: type[ResponseTooLargeError] = ResponseTooLargeError
        range_limit = self._range_limit(call)
        if range_limit < limit:
            limit, refusal = range_limit, RangeTooLargeError
        rows = sum([store.estimate_rows(operation.request_range) for operation in [*request.success, *request.failure]])
        return self._read(
            lambda pieces: store.read_txn(request, pieces, limit, refusal),
            request,
            call,
            rows,
            serializable=is_serializable(request),
        )

    def _is_plain_txn(self, encoded: bytes) -> bool:
        txn = read_plain_txn(encoded, 0) if len(encoded) <= MAX_VALUE_BYTES else None
        return txn is not None and (not isinstance(txn, list) or len(txn) <= self._limits.max_txn_ops)

    async def compact(self, request: rpc.CompactionRequest, call: Call) -> rpc.CompactionResponse:
        """Drops the history before a revision. With `physical`, returns when it is deleted from this node's disk."""
        check_compaction(request)
        response: rpc.CompactionResponse = await self._write(COMPACT, call)
        if request.physical:
            await self._replica.wait_for_gc()
        return response

    def _write(self, command: CommandType, call: Call) -> Reply[Any]:
        if len(call.body) > self._limits.max_request_bytes:
            raise RequestTooLargeError
        return self._replica.propose(
            body(command, call.body), request_id(call.metadata), call.auth_info, encoded=True, caller=call
        )

    def _read(
        self, read: Callable[[list[bytes]], Any], request: Message, call: Call, rows: int, *, serializable: bool
    ) -> Reply[Any]:
        """`read` may move encoded parts of a long response into its argument. Permissions are checked against the state that the
        response comes from.
        """

        def work() -> Any:
            if self._auth.enabled:
                self._authorizer.check(call, request)
            revision = self._replica.store.revision
            pieces: list[bytes] = []
            response = read(pieces)
            if isinstance(response, Generator):
                return self._filled_later(response, revision, pieces)
            return self._encoded(response, revision, pieces)

        return self.consistent(work, call, serializable=serializable, rows=rows)

    def consistent(self, work: Callable[[], Any], call: Call, *, serializable: bool, rows: int = 0) -> Reply[Any]:
        """Runs `work` when the local state is as fresh as the request requires."""
        staleness = max_staleness_s(call.metadata)
        if staleness is not None:  # takes precedence over `serializable`: clients set both, for servers without this header
            return self._read_bounded(work, staleness, rows, call)
        return self._replica.read_local(work, rows) if serializable else self._replica.read(work, rows, call)

    def _read_bounded(self, work: Callable[[], Any], staleness: float, rows: int, call: Call) -> Reply[Any]:
        """Reads the local state if it is fresh enough; otherwise the read is linearizable.

        A node without a quorum finishes no ReadIndex round. The reply then gets a TooStaleError, early enough for the client to
        try another node.
        """
        replica = self._replica
        loop = replica.watches.loop
        fresh_enough_at = replica.clock.now() - staleness

        def give_up() -> None:
            if replica.read_index_waiters.fresh_at < fresh_enough_at and not reply.done():
                reply.set_exception(TooStaleError())

        reply = replica.read_bounded(work, staleness, rows, call)
        if not reply.done():
            loop.call_later(ROUND_TIMEOUT_S + 2 * replica.flow_control.quorum_latency_s, give_up)
        return reply

    def filled(self, response: Any, revision: int) -> Any:
        """Fills the header of a response that was read at this revision."""
        header = response.header
        self._replica.fill_header(header)
        header.revision = revision
        return response

    def _filled_later(
        self, steps: Generator[None, None, Any], revision: int, pieces: list[bytes]
    ) -> Generator[None, None, Any]:
        return self._encoded((yield from steps), revision, pieces)

    def _encoded(self, response: Any, revision: int, pieces: list[bytes]) -> Any:
        response = self.filled(response, revision)
        return [*pieces, response.SerializeToString()] if pieces else response
