"""The replicated state machine: the only code that turns log entries into state.

    entry -> command -> request id known?        -> the recorded response, if the same user sends it
                     -> not permitted?           -> error, which is not recorded
                     -> stopped by an alarm?     -> error
                     -> handler of the command   -> response, events

The response is the exception to what follows: only the member whose client waits for it builds it (`ResponseLimit`). The others, and a
replay, read no more than what is recorded for a retry, and nothing for a command without a request id.

All replicas apply the same entries to the same state and get the same result. So nothing here depends on a clock, on randomness, on
the size of the disk, on hash order or on the identity of the node. A RequestError is a result like any other. Any other exception is
a bug: the node must stop, because half of an entry may be applied.
"""

from collections.abc import Callable, Sequence
from struct import Struct
from struct import error as StructError  # noqa: N812 (a name of its own, beside Struct)
from typing import Any, NamedTuple

import structlog
from google.protobuf.message import DecodeError, Message

from raftkv.errors import (
    AnswerNotKeptError,
    AppliedResponseTooLargeError,
    CorruptClusterError,
    NoSpaceError,
    NotAllowedError,
    PermissionDeniedError,
    QuotaExceededError,
    RequestError,
    ResponseTooLargeError,
    StorageError,
)
from raftkv.pb.command import Command, DropRecordedResponses, LimitRecordedResponses
from raftkv.pb.raft import MembershipChange
from raftkv.pb.rpc import Member, PutResponse, TxnRequest, TxnResponse
from raftkv.server.encoding.command import CommandHead, parse_head, plain_put_after, plain_txn_after
from raftkv.server.encoding.kv import PlainPut
from raftkv.server.encoding.txn import PlainTxn
from raftkv.server.raft.messages import ChangeKind, Entry, EntryKind, Membership, SnapshotMetadata
from raftkv.server.state.auth.store import AuthInfo
from raftkv.server.state.authorization import allows_plain_txn, allows_plain_write, authorize_command
from raftkv.server.state.command import COMMANDS, CommandType
from raftkv.server.state.member_changes import REFUSALS
from raftkv.server.state.members import MEMBERSHIP_ROW, decode_membership
from raftkv.server.state.mvcc import Event, MvccStore, SlicedWork
from raftkv.server.state.mvcc.response_data import UNLIMITED, ResponseData
from raftkv.server.state.mvcc.sliced_work import begin
from raftkv.server.state.parts import Result, StateParts
from raftkv.server.state.request_ids import MAX_UPDATE_RESPONSE_BYTES, RecordedResponse, RequestTable, max_recorded_bytes
from raftkv.server.storage.engine import Reader, Table
from raftkv.server.storage.overlay import Overlay

log = structlog.get_logger(__name__)

APPLIED_ROW = b"applied"
"""Row of STATE: index and term of the last applied entry."""
_applied = Struct(">QQ")

ResponseLimit = Callable[[int, int], int]
"""The bytes of keys and values that the response to a command may have, by proposer and proposal; 0: no client waits for it here."""


def whole_response(_proposer: int, _proposal: int) -> int:
    """The ResponseLimit of a caller that wants every response."""
    return UNLIMITED


def no_response(_proposer: int, _proposal: int) -> int:
    """The ResponseLimit of a replay."""
    return 0


class ApplyResult(NamedTuple):
    """The result of a log entry. At most one of `response` and `error` is set."""

    response: Message | None = None
    """Its header has only the revision; the replica fills the rest."""
    error: RequestError | None = None
    events: Sequence[Event] = ()
    """The changes of keys in order, already visible in the store. Leases that expire in one entry have a revision each."""
    proposer: int = 0
    """The node that waits for this result; 0: none."""
    proposal: int = 0
    """The proposer's number of the proposal."""
    plain_revision: int = 0
    """The revision in the header of the response, set instead of `response` for a plain put or transaction: only the proposer needs
    that.
    """
    txn_fields: bytes | None = None
    """The encoded fields after the header in the response of a plain transaction; None for a put, which has no others."""
    trace: bytes = b""
    """Trace context of the request, where it is recorded (raftkv._net.tracing)."""
    pieces: Sequence[bytes] = ()
    """The encoded fields of a large response that `response` lacks."""

    def build_response(self) -> Message | None:
        """The response message."""
        if self.pieces and self.response is not None:
            return type(self.response).FromString(b"".join([*self.pieces, self.response.SerializeToString()]))
        if not self.plain_revision:
            return self.response
        response = PutResponse() if self.txn_fields is None else TxnResponse.FromString(self.txn_fields)
        response.header.revision = self.plain_revision
        return response


NO_RESULT = ApplyResult()
"""The result of an entry without a command, such as a new leader's first."""


def decode_applied(row: bytes | None) -> tuple[int, int]:
    """Index and term of the last applied entry, from the row at APPLIED_ROW; zeros if there is none."""
    if row is None:
        return 0, 0
    index, term = _applied.unpack(row)
    return index, term


def read_snapshot_metadata(state: Reader) -> SnapshotMetadata:
    """Index, term and membership of the last entry that these tables contain."""
    index, term = decode_applied(state.get(Table.STATE, APPLIED_ROW))
    return SnapshotMetadata(index, term, decode_membership(state.get(Table.STATE, MEMBERSHIP_ROW)))


def _txn_of(command: Command) -> TxnRequest:
    return command.claim if command.HasField("claim") else command.txn


class StateMachine(StateParts):
    """Applies entries to the parts of the state. Call `load` before anything else, and again after a snapshot was installed."""

    def __init__(self, state: Overlay, store: MvccStore | None = None) -> None:
        super().__init__(state, store)
        self.requests: RequestTable = RequestTable(state)

    def load(self) -> SlicedWork[None]:
        """Loads everything from the tables.

        Raises:
            StorageError: a row does not decode.
        """
        try:
            yield from self._load()
        except (DecodeError, StructError, ValueError, LookupError) as error:
            raise StorageError(f"the stored state is damaged: {error}") from error

    def _load(self) -> SlicedWork[None]:
        self.response_data = None  # a snapshot may have ended an entry halfway
        yield from self._load_parts()
        yield from self.requests.load()
        # Last, because it covers everything above: loading takes several turns of the event loop.
        self.applied_index, self.applied_term = decode_applied(self._state.get(Table.STATE, APPLIED_ROW))

    def bootstrap(self, membership: Membership, members: list[Member], *, index: int = 0, term: int = 0) -> None:
        """Sets the first members of a cluster, which no log entry adds, as the state at this index and term. Where data exists, as in
        a restored backup, only members and alarms are replaced.
        """
        assert index >= self.applied_index, "the applied index never decreases"
        self._members.set_membership(membership)
        self._members.replace_all(members)
        self._alarms.deactivate_all()
        self.applied_index, self.applied_term = index, term

    def keep_only(self, member_id: int) -> None:
        """Makes one member the only one, as --force-new-cluster does after a permanent loss of the quorum."""
        self._members.keep_only(member_id)
        self._alarms.deactivate_all()

    def record_progress(self) -> None:
        """Writes the applied index and the counters to the overlay. Call once per pass of `apply`, before the overlay is sealed: they
        reach the disk in one batch with the rows of the entries, so no entry is applied twice.
        """
        self._state.put(Table.STATE, APPLIED_ROW, _applied.pack(self.applied_index, self.applied_term))
        self.store.record_metadata()
        self.quotas.record_usage()

    # --- applying -----------------------------------------------------------------------------------------------------

    def apply(self, entry: Entry, limit: ResponseLimit = whole_response) -> ApplyResult | SlicedWork[ApplyResult]:
        """Applies the next entry. Long work is returned as slices; finish them before the next entry and before `record_progress`."""
        assert entry.index == self.applied_index + 1, f"entry {entry.index} follows {self.applied_index}"
        data = entry.data
        if entry.kind == EntryKind.MEMBERSHIP:
            change = MembershipChange.FromString(data)
            self._members.change(ChangeKind(change.kind), change.node_id)
            data = change.context
        if not data:
            self.applied_index, self.applied_term = entry.index, entry.term
            return NO_RESULT
        if not self._alarms.raised:
            try:
                result = self._apply_plain(entry, data)
            except QuotaExceededError as error:
                return self._finish(entry, Command.FromString(data), None, (), error)
            if result is not None:
                return result
        try:
            command = Command.FromString(data)
        except DecodeError:  # the leader rejects such proposals; to stop here would stop every replica at every start
            log.error("skipped a malformed log entry", index=entry.index)  # noqa: TRY400 - a traceback adds nothing
            self.applied_index, self.applied_term = entry.index, entry.term
            return NO_RESULT
        return self._apply_command(entry, command, limit)

    def _apply_plain(self, entry: Entry, data: bytes) -> ApplyResult | None:
        """Applies a plain put or transaction. None: it is another command, a retry, or it must be answered with an error."""
        head = parse_head(data)
        if head is None:
            return None
        put = plain_put_after(head, data)
        if put is not None:
            return self._apply_plain_put(entry, head, put[0], put[1], put[2])
        txn = plain_txn_after(head, data)
        return None if txn is None else self._apply_plain_txn(entry, head, txn)

    def _apply_plain_put(self, entry: Entry, head: CommandHead, key: bytes, value: bytes, lease: int) -> ApplyResult | None:
        if self.auth.enabled:
            permissions = self.auth.valid_permissions(head.user, head.auth_revision)
            if permissions is None or not allows_plain_write(permissions, key, lease, self._lease_keys):
                return None
        if not self._begin_plain(head) or (lease and not self.lessor.is_usable(lease)):
            return None
        return self._finish_plain(entry, head, None, (self.store.put_plain(key, value, lease),))

    def _apply_plain_txn(self, entry: Entry, head: CommandHead, txn: PlainTxn | list[PlainPut]) -> ApplyResult | None:
        if self.auth.enabled:
            permissions = self.auth.valid_permissions(head.user, head.auth_revision)
            if permissions is None or not allows_plain_txn(permissions, txn, self._lease_keys):
                return None
        frozen = self.lessor.frozen
        if frozen and not isinstance(txn, list) and any(each and each.lease in frozen for each in (txn.success, txn.failure)):
            return None
        result = self.store.txn_plain(txn) if self._begin_plain(head) else None
        return None if result is None else self._finish_plain(entry, head, result[0], result[1])

    def _begin_plain(self, head: CommandHead) -> bool:
        """Returns False for a retry."""
        if self.quotas.counting:
            self.quotas.set_requester(head.user)
        return not head.client or self.requests.find(head.client, head.sequence) is None

    def _finish_plain(self, entry: Entry, head: CommandHead, fields: bytes | None, events: Sequence[Event]) -> ApplyResult:
        revision = self.store.revision
        if head.client:
            self.requests.record_plain(head, entry.index, revision, fields)
        self.applied_index, self.applied_term = entry.index, entry.term
        return ApplyResult(None, None, events, head.proposer, head.proposal, revision, fields)

    def _apply_command(
        self, entry: Entry, command: Command, limit: ResponseLimit = whole_response
    ) -> ApplyResult | SlicedWork[ApplyResult]:
        recorded = 0
        if command.HasField("request_id"):
            request_id, recorded = command.request_id, max_recorded_bytes(command)
            known = self.requests.find(request_id.client, request_id.sequence)
            if known is not None:
                return begin(self._answer_retry(entry, command, known, limit(command.proposer, command.proposal)))
        self.entry_term = entry.term
        if not command.HasField("put"):  # its response has one value at most
            self.response_data = ResponseData(max(limit(command.proposer, command.proposal), recorded), min_keep=recorded)
        try:
            result = self._execute(command)
        except RequestError as error:
            return self._finish(entry, command, None, (), error)
        if isinstance(result, tuple):
            return self._finish(entry, command, *result)
        return self._finish_sliced(entry, command, result)

    def _answer_retry(self, entry: Entry, command: Command, known: RecordedResponse, limit: int) -> SlicedWork[ApplyResult]:
        """A failed compare-and-swap usually reads the value. If that was too large to be kept, history still has it."""
        response, error = known.response, known.error
        if self.auth.enabled and known.user and known.user != command.user:
            response, error = None, PermissionDeniedError()
        elif limit and isinstance(error, AnswerNotKeptError) and error.metadata and self._may_read_again(command):
            limit = min(limit, MAX_UPDATE_RESPONSE_BYTES)
            response = yield from self.store.repeat_reads(_txn_of(command), error.revision, limit, succeeded=error.succeeded)
            error = error if response is None else None
        self.applied_index, self.applied_term = entry.index, entry.term
        return ApplyResult(response, error, (), command.proposer, command.proposal)

    def _may_read_again(self, command: Command) -> bool:
        """A retry need not be the request that was authorized."""
        try:
            if self.auth.enabled:
                self.auth.check(AuthInfo(command.user, command.auth_revision), _txn_of(command))
        except RequestError:
            return False
        return command.HasField("txn") or command.HasField("claim")

    def _execute(self, command: Command) -> Result | SlicedWork[Result]:
        name = command.WhichOneof("body")
        assert name is not None, "the log has a command that this version does not know"
        kind, request = COMMANDS[name], getattr(command, name)
        if self.auth.enabled:
            authorize_command(self.auth, kind.permission, request, AuthInfo(command.user, command.auth_revision))
        if command.refusal:
            raise REFUSALS[command.refusal]
        if self._alarms.raised:
            self._check_alarms(kind, request)
        if self.quotas.counting:
            self.quotas.set_requester(command.user if kind.limited else None)
        return kind.apply(self, request)

    def _finish_sliced(self, entry: Entry, command: Command, work: SlicedWork[Result]) -> SlicedWork[ApplyResult]:
        try:
            response, events = yield from work
        except RequestError as error:
            return self._finish(entry, command, None, (), error)
        return self._finish(entry, command, response, events)

    def _finish(
        self,
        entry: Entry,
        command: Command,
        response: Message | None,
        events: Sequence[Event],
        error: RequestError | None = None,
    ) -> ApplyResult:
        if error is not None:
            error.with_traceback(None)  # its frames refer to the entries and to the result
        data, self.response_data = self.response_data, None
        too_large = False
        pieces: Sequence[bytes] = ()
        if data is not None and error is None:
            too_large, pieces = data.exceeded, data.pieces or ()
        if command.HasField("request_id") and not isinstance(error, NotAllowedError):
            request_id = command.request_id
            client, sequence = request_id.client, request_id.sequence
            if request_id.acknowledged:
                self.requests.acknowledge(client, request_id.acknowledged)
            if too_large or pieces:
                self.requests.record_too_large(client, sequence, entry.index, RecordedResponse(response, None, command.user))
            else:
                self.requests.record(client, sequence, entry.index, RecordedResponse(response, error, command.user))
        if data is not None and too_large:
            error = self._too_large(response, changed=bool(events)) if data.limit else None  # 0: no client waits
            response = None
        self.applied_index, self.applied_term = entry.index, entry.term
        return ApplyResult(response, error, events, command.proposer, command.proposal, 0, None, command.trace, pieces)

    def _too_large(self, response: Message | None, *, changed: bool) -> RequestError:
        if not changed:
            return ResponseTooLargeError()
        return AppliedResponseTooLargeError.at(
            self.store.revision, response.succeeded if isinstance(response, TxnResponse) else None
        )

    def limit_recorded_responses(self, request: LimitRecordedResponses) -> Result | SlicedWork[Result]:
        return begin(self._limit_recorded_responses(request.max_bytes))

    def _limit_recorded_responses(self, max_bytes: int) -> SlicedWork[Result]:
        yield from self.requests.set_limit(max_bytes)
        return None, ()

    def drop_recorded_responses(self, request: DropRecordedResponses) -> Result:
        self.requests.drop(request)
        return None, ()

    def honor_acknowledgements(self) -> Result:
        self.requests.honor_acknowledgements()
        return None, ()

    def _check_alarms(self, kind: CommandType, request: Any) -> None:
        if self._alarms.corrupt and kind.writes:
            raise CorruptClusterError
        if self._alarms.no_space and kind.needs_space is not None and kind.needs_space(request):
            raise NoSpaceError
