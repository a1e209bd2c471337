"""Observes the handlers that change something. Without a file, those of plain writes are not wrapped, so they cost nothing.

A proposal is followed to its end even if its client disconnects, because it is applied anyway. Denials are reported by the
transports, which see the errors of all methods.
"""

from asyncio import CancelledError
from collections.abc import Callable, Iterable
from dataclasses import replace
from typing import Any, Final

from raftkv.errors import LeaderFailureTimeoutError, RequestTimeoutError, StoppedError
from raftkv.pb import rpc
from raftkv.pb.update import UpdateRequest
from raftkv.server.encoding.txn import read_plain_txn
from raftkv.server.replica.replica import Replica
from raftkv.server.reply import Reply
from raftkv.server.rpc.audit.awaited import observed
from raftkv.server.rpc.audit.facts import Facts, deletes_range, target_of, txn_changes, update_changes
from raftkv.server.rpc.audit.log import OK, UNKNOWN, AuditLog, action_of
from raftkv.server.rpc.method import Call, RpcMethod

FORCED_HAND_OVER: Final = "raftkv-forced-hand-over"
"""Metadata of the transaction of `raftkv hand-over --force`, which otherwise looks like a release."""

ADMINISTRATIVE: Final = frozenset(
    [
        *("AuthEnable", "AuthDisable", "UserAdd", "UserDelete", "UserChangePassword", "UserGrantRole", "UserRevokeRole"),
        *("RoleAdd", "RoleDelete", "RoleGrantPermission", "RoleRevokePermission", "Quotas.Set", "Quotas.Remove"),
        *("MemberAdd", "MemberRemove", "MemberUpdate", "MemberPromote", "MoveLeader", "Compact", "Defragment"),
        *("Rendezvous.Reopen", "Rendezvous.Remove", "Rendezvous.Exclude", "Rendezvous.Readmit"),
    ]
)
SOMETIMES_NOTABLE: Final = frozenset(["DeleteRange", "Txn", "Alarm", "Downgrade"])
WRITES: Final = frozenset(
    [
        *("Put", "DeleteRange", "Txn", "Updates.Update", "LeaseGrant", "LeaseRevoke"),
        *("Rendezvous.Join", "Rendezvous.Leave", "Rendezvous.Report", "Rendezvous.NodeReport", "Rendezvous.Close"),
        *("Rendezvous.Preempt", "Rendezvous.AcknowledgePreemption", "Rendezvous.Barrier", "Rendezvous.CancelBarrier"),
        *("Rendezvous.Announce", "Rendezvous.HandOver", "Rendezvous.Discard"),
    ]
)
"""Only the file has all of these. Lock and Election write through them."""

_MAY_BE_APPLIED: Final = (RequestTimeoutError, LeaderFailureTimeoutError, StoppedError, CancelledError)


def audited(method: RpcMethod, audit: AuditLog | None, replica: Replica) -> RpcMethod:
    """Wraps the handler of a method if it may need lines. The caller must be authenticated, so `with_interceptors` wraps the result."""
    action = action_of(method.path)
    if audit is not None and (action in ADMINISTRATIVE or action in SOMETIMES_NOTABLE or (audit.has_file and action in WRITES)):
        return replace(method, handler=_AuditedMethod(method, audit, replica).call)
    return method


class _AuditedMethod:
    def __init__(self, method: RpcMethod, audit: AuditLog, replica: Replica) -> None:
        self._handler: Callable[[Any, Call], Any] = method.handler
        self._response_type = method.response
        self._audit = audit
        self._replica = replica
        self._action = action_of(method.path)
        self._is_administrative = self._action in ADMINISTRATIVE
        self._records_all = audit.has_file and self._action in WRITES
        self._is_put = self._action == "Put"

    def call(self, request: Any, call: Call) -> Any:
        if not self._records_all and not self._is_notable(request, call):
            return self._handler(request, call)
        outcome = self._handler(request, call)
        fields = self._audit.put_fields(call, request) if self._is_put else ""
        pending = _PendingChange(self, fields or request, call)
        if type(outcome) is Reply:
            outcome.add_done_callback(pending.forward)
            return pending.response
        return observed(outcome, pending.record)

    def _is_notable(self, request: Any, call: Call) -> bool:
        action = self._action
        if action == "Txn":  # a plain one has no range, and is quicker to recognize
            return FORCED_HAND_OVER in call.metadata or (read_plain_txn(call.body, 0) is None and deletes_range(request))
        if action == "DeleteRange":
            return bool(request.range_end)
        if action in {"Alarm", "Downgrade"}:
            return bool(request.action)  # 0 only reads or validates
        return self._is_administrative

    def succeeded(self, request: Any, call: Call, response: Any) -> None:
        revision = self._replica.store.revision
        if isinstance(request, str) and response == self._replica.encoded_header(revision):  # the usual one needs no parser
            self._audit.put(request, revision)
            return
        if isinstance(response, list):
            response = response[-1]  # the header is in the last piece, and the others may have many megabytes
        if isinstance(response, bytes):
            response = self._response_type.FromString(response)
        self._record(request, call, response, response.header.revision or revision, OK)

    def failed(self, request: Any, call: Call, error: BaseException) -> None:
        if isinstance(error, _MAY_BE_APPLIED):
            self._record(request, call, None, 0, UNKNOWN)

    def _record(self, request: Any, call: Call, response: Any, revision: int, outcome: str) -> None:
        if isinstance(request, str):
            request = rpc.PutRequest.FromString(call.body)
        is_forced = FORCED_HAND_OVER in call.metadata
        for action, facts in self._changes(request, response):
            if action != "DeleteRange":
                self._audit.changed(call, action, facts, revision, notable=self._action not in WRITES, outcome=outcome)
            else:
                notable = is_forced or bool(facts.keys() & {"range_end", "range_end_base64"})
                name = "ForcedHandOver" if is_forced else action
                self._audit.changed(call, name, facts, revision, notable=notable, outcome=outcome)

    def _changes(self, request: Any, response: Any) -> Iterable[tuple[str, Facts]]:
        if isinstance(request, rpc.TxnRequest):
            return txn_changes(request, response)
        if isinstance(request, UpdateRequest):
            return update_changes(request)
        facts = target_of(request)
        if isinstance(response, rpc.DeleteRangeResponse):
            if not response.deleted and not request.range_end:
                return []
            facts["deleted"] = response.deleted
        elif isinstance(response, rpc.MemberAddResponse):
            facts["id"] = f"{response.member.ID:x}"
        elif isinstance(response, rpc.LeaseGrantResponse):
            facts["lease"] = f"{response.ID:x}"
        return [(self._action, facts)]


class _PendingChange:
    """Records the result of a handler. A client that leaves cancels `response`, but not the proposal behind it.

    Of a usual put it keeps only the `put_fields`, because a request that is freed later costs cache misses.
    """

    __slots__ = ("_call", "_method", "_request", "response")

    def __init__(self, method: _AuditedMethod, request: Any, call: Call) -> None:
        self._method = method
        self._request = request
        self._call = call
        self.response: Reply[Any] = Reply()

    def forward(self, outcome: Reply[Any]) -> None:
        error = outcome.exception()
        result = outcome.result() if error is None else None
        self.record(result, error)
        if self.response.done():
            return
        if error is None:
            self.response.set_result(result)
        else:
            self.response.set_exception(error)

    def record(self, result: Any, error: BaseException | None) -> None:
        if error is None:
            self._method.succeeded(self._request, self._call, result)
        else:
            self._method.failed(self._request, self._call, error)
