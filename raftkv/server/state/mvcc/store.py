"""The multi-version store: executes writes and transactions. Its base class has the counters and the other reads.

Everything runs on the event loop. Writes run one at a time, in log order; reads and the garbage collection may run between
their slices. Nothing here depends on a clock, on randomness, on the size of the disk or on hash order, so replicas that apply
the same requests are equal.

The header of every response has the revision; the caller fills the other fields.
"""

from collections.abc import Sequence
from typing import NamedTuple

from raftkv.errors import CompactedError, FutureRevisionError, LeaseNotFoundError, ResponseTooLargeError
from raftkv.pb.kv import KeyValue
from raftkv.pb.rpc import (
    CompactionRequest,
    CompactionResponse,
    DeleteRangeRequest,
    DeleteRangeResponse,
    PutRequest,
    PutResponse,
    RequestOp,
    TxnRequest,
    TxnResponse,
)
from raftkv.server.encoding.kv import PlainPut, compared_number, create_revision_and_version, plain_version
from raftkv.server.encoding.txn import DELETE as DELETE_KEY
from raftkv.server.encoding.txn import PUT, PlainTxn, plain_puts_fields, plain_txn_fields
from raftkv.server.state.mvcc.checks import plain_puts
from raftkv.server.state.mvcc.compaction import gc_step, is_sweep_cheaper, sweep
from raftkv.server.state.mvcc.index import MAX_VERSION, NO_STAMP, VERSION_BITS
from raftkv.server.state.mvcc.large_commit import MAX_DIRECT_CHANGES, PreparedCommit, prepare_commit
from raftkv.server.state.mvcc.layout import (
    CREATE,
    DELETE,
    UPDATE,
    VERSION_OVERHEAD,
    Event,
    encode_revision,
    version_prefix,
)
from raftkv.server.state.mvcc.quota_accounting import QuotaAccounting, content_bytes
from raftkv.server.state.mvcc.readable_store import ReadableStore, stamp_of_row
from raftkv.server.state.mvcc.response_data import UNLIMITED, ResponseData
from raftkv.server.state.mvcc.sliced_work import SLICE_BYTES, SLICE_ROWS, SlicedWork, begin
from raftkv.server.state.mvcc.txn import run_txn, simple_branch
from raftkv.server.state.mvcc.write_txn import LeaseAttachments, LeaseExists, NoLeaseAttachments, WriteTxn, next_version
from raftkv.server.storage.engine import Rows, Table
from raftkv.server.storage.overlay import Overlay
from raftkv.server.threshold import Threshold

GROUPS_PER_SLICE: Threshold = 64
"""Each group is a transaction of its own, however few keys it has."""

_LIVE, _HISTORY, _REVISIONS = Table.LIVE, Table.HISTORY, Table.REVISIONS

WriteResponse = PutResponse | DeleteRangeResponse | TxnResponse | CompactionResponse


class WriteResult(NamedTuple):
    """The response of a write, and its events in order."""

    response: WriteResponse
    events: Sequence[Event] = ()


def _no_lease(_lease: int) -> bool:
    return False


class MvccStore(ReadableStore):
    """The keys with their versions. Call `load` before anything else, and again after a snapshot was installed."""

    def __init__(
        self, state: Overlay, lease_exists: LeaseExists = _no_lease, attachments: LeaseAttachments | None = None
    ) -> None:
        self._lease_exists = lease_exists
        self._attachments: LeaseAttachments = attachments if attachments is not None else NoLeaseAttachments()
        self._lease_by_key = self._attachments.by_key
        self.quota_accounting: QuotaAccounting | None = None
        """Counts the usage of the live keys; None if there are no quotas."""
        self.needs_previous = True
        """False: events may lack the previous KeyValue, which saves reading it."""
        self._building_bytes = 0
        """The measured size of the large responses that read-only transactions are building."""
        super().__init__(state)

    # --- transactions that only read ----------------------------------------------------------------------------------

    def read_txn(
        self,
        request: TxnRequest,
        pieces: list[bytes] | None = None,
        limit: int = UNLIMITED,
        refusal: type[ResponseTooLargeError] = ResponseTooLargeError,
    ) -> TxnResponse | SlicedWork[TxnResponse]:
        """Executes a Txn request whose operations are all ranges. It does not go through the log.

        Raises `refusal` if it reads more than `limit` bytes. With a limit it needs `pieces`, as for `range`.
        """
        return begin(self._read_txn(request, pieces, ResponseData(limit), refusal))

    def _read_txn(
        self, request: TxnRequest, pieces: list[bytes] | None, data: ResponseData, refusal: type[ResponseTooLargeError]
    ) -> SlicedWork[TxnResponse]:
        transaction = self._transaction()
        response = TxnResponse()
        try:
            yield from run_txn(transaction, request, response, data, self._lease_exists)
            if data.only_measured:
                response = yield from self._build_measured(transaction, request, data)
        finally:
            transaction.release()
        assert not transaction.events, "a read-only transaction has changes"
        if data.exceeded:
            raise refusal
        self._complete(response, data)
        if data.pieces:
            assert pieces is not None, "a limited response needs a place for its pieces"
            pieces += data.pieces
        return response

    def repeat_reads(
        self, request: TxnRequest, revision: int, limit: int, *, succeeded: bool
    ) -> SlicedWork[TxnResponse | None]:
        """The response of a transaction that ran one of its branches at `revision`, built again from history.

        None: the branch does more than read, the revision is compacted, or the response exceeds `limit`.
        """
        reads = TxnRequest(success=request.success if succeeded else request.failure)
        for operation in reads.success:
            if not operation.HasField("request_range"):
                return None
            if operation.request_range.revision <= 0:
                operation.request_range.revision = revision
        try:
            response = yield from self._read_txn(reads, None, ResponseData(limit, min_keep=limit), ResponseTooLargeError)
        except CompactedError, FutureRevisionError, ResponseTooLargeError:
            return None
        response.succeeded, response.header.revision = succeeded, revision
        for result in response.responses:
            result.response_range.header.revision = revision
        return response

    def _build_measured(self, transaction: WriteTxn, request: TxnRequest, data: ResponseData) -> SlicedWork[TxnResponse]:
        """The second pass of a read. It waits for others, so that all together stay within the limit of one response."""
        size, response = data.size, TxnResponse()
        while self._building_bytes and self._building_bytes + size > data.limit:
            yield from transaction.pause()
        data.restart()
        self._building_bytes += size
        try:
            yield from run_txn(transaction, request, response, data, self._lease_exists)
        finally:
            self._building_bytes -= size
        assert data.size == size, "two passes over one view differ"
        return response

    def _complete(self, response: TxnResponse, data: ResponseData) -> None:
        """Counts the operations, and leaves in the message what the pieces lack."""
        self.operations.count_txn(response)
        if data.pieces:
            response.ClearField("responses")

    # --- changes, in the log's order ----------------------------------------------------------------------------------

    def put(self, request: PutRequest) -> WriteResult:
        """Executes a Put request."""
        response = PutResponse()
        return WriteResult(response, [self._put(request, response)])

    def _put(self, request: PutRequest, response: PutResponse) -> Event:
        lease = request.lease
        if lease and not self._lease_exists(lease):
            raise LeaseNotFoundError
        key, main = request.key, self.revision + 1
        previous = self._state.get(_LIVE, key)
        encoded = next_version(request, previous, main)
        if self.quota_accounting is not None:
            self.quota_accounting.put(key, content_bytes(key, encoded), previous)
        self._index.add(key, stamp_of_row(key, encoded))
        self._write(key, encoded, created=previous is None)
        response.header.revision = main
        if request.prev_kv and previous is not None:
            response.prev_kv.MergeFromString(previous)
        if (lease or key in self._lease_by_key) and not request.ignore_lease:
            self._attachments.attach(key, lease)
        return Event(key, main, encoded, previous)

    def put_plain(self, key: bytes, value: bytes, lease: int = 0) -> Event:
        """Puts a key and a value without any option but a lease, which must exist. The response has only the event's revision."""
        accounting = self.quota_accounting
        if accounting is not None and accounting.counts(key):  # it may raise, so it comes first
            accounting.put(key, len(key) + len(value), self._state.get(_LIVE, key))
        main = self.revision + 1
        stamp = self._index.count_put(key, main)
        encoded, previous = self._plain_version(key, value, lease, stamp)
        self._write(key, encoded, created=stamp & MAX_VERSION == 1)
        if lease or key in self._lease_by_key:
            self._attachments.attach(key, lease)
        return Event(key, main, encoded, previous)

    def _plain_version(self, key: bytes, value: bytes, lease: int, stamp: int) -> tuple[bytes, bytes | None]:
        """Returns the KeyValue of a put that the index has counted, and the previous one if it was read."""
        create_revision, version = stamp >> VERSION_BITS, stamp & MAX_VERSION
        previous = self._state.get(_LIVE, key) if stamp == NO_STAMP or (self.needs_previous and version > 1) else None
        if stamp == NO_STAMP:
            assert previous is not None, "a new key has a stamp"
            create_revision, version = create_revision_and_version(previous, key)
            version += 1
        return plain_version(key, value, create_revision, self.revision + 1, version, lease=lease), previous

    def _write(self, key: bytes, encoded: bytes, *, created: bool) -> None:
        """Writes a single put that the index has: its three rows need no staging."""
        state, main = self._state, self.revision + 1
        row = encode_revision(main, 0)
        state.put(_LIVE, key, encoded)
        state.put(_HISTORY, version_prefix(key) + row, encoded)
        state.put(_REVISIONS, row, (CREATE if created else UPDATE) + key)
        if created and self._index.by_create_revision:
            self._index.by_create_revision.update(key, main)
        self.size_in_use += len(key) + len(encoded) + VERSION_OVERHEAD
        self.revision = main
        self.operations.puts += 1

    def delete_range(
        self, request: DeleteRangeRequest, data: ResponseData | None = None
    ) -> WriteResult | SlicedWork[WriteResult]:
        """Executes a DeleteRange request. `data`: as for `txn`."""
        if request.range_end or self.quota_accounting is not None:
            return begin(self._delete_range(request, data or ResponseData()))
        response = DeleteRangeResponse()
        return WriteResult(response, self._delete(request, response))

    def delete_groups(self, groups: Sequence[Sequence[bytes]]) -> SlicedWork[list[Event]]:
        """Deletes groups of live keys, each in a revision of its own, all at once. No key is in two groups."""
        return self._delete_groups(groups, keeps_previous=False)

    def _delete_groups(self, groups: Sequence[Sequence[bytes]], *, keeps_previous: bool) -> SlicedWork[list[Event]]:
        transactions: list[WriteTxn] = []
        try:
            for number, group in enumerate([group for group in groups if group]):
                transaction = self._transaction(self.revision + number)
                transaction.keeps_previous |= keeps_previous
                transaction.previous_bytes = transactions[-1].previous_bytes if transactions else 0
                transactions.append(transaction)
                yield from transaction.delete_keys(group)
                if number % GROUPS_PER_SLICE == GROUPS_PER_SLICE - 1:
                    yield
        finally:
            for transaction in transactions:
                transaction.release()
        events: list[Event] = []
        for transaction in transactions:
            events += transaction.events
        prepared = yield from self._prepare(transactions, len(events))
        if self.needs_previous and not all(transaction.keeps_previous for transaction in transactions):
            return (yield from self._delete_groups(groups, keeps_previous=True))
        self._commit_all(transactions, prepared)
        return events

    def txn_plain(self, txn: PlainTxn | list[PlainPut]) -> tuple[bytes, Sequence[Event]] | None:
        """Executes a plain transaction. Returns the encoded fields of the response after its header, and the changes. None: nothing
        was done, because its lease does not exist, or because the changes need staging.
        """
        if isinstance(txn, list):
            events = self.put_many(txn)
            return None if events is None else (plain_puts_fields(self.revision, len(txn)), events)
        compared = self._state.get(_LIVE, txn.key)
        succeeded = txn.holds(0 if compared is None else compared_number(compared, txn.key, txn.target))
        operation = txn.success if succeeded else txn.failure
        if operation is None:
            return plain_txn_fields(self.revision, None, None, succeeded=succeeded), ()
        key = operation.key
        found = compared if key == txn.key else self._state.get(_LIVE, key)
        event = None
        if operation.kind == PUT:
            if operation.lease and not self._lease_exists(operation.lease):
                return None
            event = self.put_plain(key, operation.value, operation.lease)
        elif operation.kind == DELETE_KEY:
            if self._is_counted(key):
                return None
            event = self._delete_key(key, found)
        else:
            self.operations.ranges += 1
        return plain_txn_fields(self.revision, operation, found, succeeded=succeeded), () if event is None else (event,)

    def txn(self, request: TxnRequest, data: ResponseData | None = None) -> WriteResult | SlicedWork[WriteResult]:
        """Executes a Txn request. `data` limits what it reads for its response, and has no effect on its changes."""
        branch = simple_branch(request, self._state)
        if branch is not None:
            succeeded, operations = branch
            result = (
                self._txn_of_one(operations[0], succeeded=succeeded) if len(operations) == 1 else self._txn_of_puts(operations)
            )
            if result is not None:
                return result
        return begin(self._txn(request, data or ResponseData()))

    def _txn_of_one(self, operation: RequestOp, *, succeeded: bool) -> WriteResult | None:
        """Runs a single put, or the deletion of a single key. None: the operation needs staging."""
        response = TxnResponse(succeeded=succeeded)
        put, delete = operation.request_put, operation.request_delete_range
        if put.key:
            if put.ignore_value or put.ignore_lease:
                return None
            events = [self._put(put, response.responses.add().response_put)]
        elif delete.key and not delete.range_end and self.quota_accounting is None:
            events = self._delete(delete, response.responses.add().response_delete_range)
        else:
            return None
        response.header.revision = self.revision
        return WriteResult(response, events)

    def _txn_of_puts(self, operations: Sequence[RequestOp]) -> WriteResult | None:
        """Runs many plain puts. None: the transaction needs staging."""
        puts = None if self._puts_need_staging(len(operations)) else plain_puts(operations)
        events = None if puts is None else self.put_many(puts)
        if events is None:
            return None
        response = TxnResponse.FromString(plain_puts_fields(self.revision, len(operations)))
        response.header.revision = self.revision
        return WriteResult(response, events)

    def _puts_need_staging(self, count: int) -> bool:
        return not 0 < count <= SLICE_ROWS

    def _is_counted(self, key: bytes) -> bool:
        return self.quota_accounting is not None and self.quota_accounting.counts(key)

    def put_many(self, puts: list[PlainPut], lease: int = 0) -> list[Event] | None:
        """Puts different keys in one revision. None: nothing was done, for the reasons of `txn_plain`."""
        if self._puts_need_staging(len(puts)) or (lease and not self._lease_exists(lease)):
            return None
        if self.quota_accounting is not None and any(self._is_counted(key) for key, _ in puts):
            return None
        index, leases, main = self._index, self._lease_by_key, self.revision + 1
        by_create_revision = index.by_create_revision or None  # without indexed ranges there is nothing to update
        size = 0
        live: Rows = {}
        history: Rows = {}
        revisions: Rows = {}
        events = []
        for sub, (key, value) in enumerate(puts):
            row = encode_revision(main, sub)
            stamp = index.count_put(key, main)
            encoded, previous = self._plain_version(key, value, lease, stamp)
            created = stamp & MAX_VERSION == 1
            revisions[row] = (CREATE if created else UPDATE) + key
            if created and by_create_revision is not None:
                by_create_revision.update(key, main)
            live[key] = history[version_prefix(key) + row] = encoded
            if lease or key in leases:
                self._attachments.attach(key, lease)
            size += len(key) + len(encoded)
            events.append(Event(key, main, encoded, previous))
        self.size_in_use += size + len(puts) * VERSION_OVERHEAD
        self._state.merge({_LIVE: live, _HISTORY: history, _REVISIONS: revisions})
        self.revision = main
        self.operations.puts += len(puts)
        self.operations.txns += len(puts) > 1
        return events

    def _delete(self, request: DeleteRangeRequest, response: DeleteRangeResponse) -> list[Event]:
        """Deletes a single key, which needs no staging."""
        previous = self._state.get(_LIVE, request.key)
        event = self._delete_key(request.key, previous)
        if previous is not None:
            response.deleted = 1
            if request.prev_kv:
                response.prev_kvs.add().MergeFromString(previous)
        response.header.revision = self.revision
        return [] if event is None else [event]

    def _delete_key(self, key: bytes, previous: bytes | None) -> Event | None:
        """Deletes a key whose KeyValue is `previous`. None: there is no such key."""
        self.operations.deletes += 1
        if previous is None:
            return None
        state, main = self._state, self.revision + 1
        row = encode_revision(main, 0)
        state.delete(_LIVE, key)
        state.put(_HISTORY, version_prefix(key) + row, b"")
        state.put(_REVISIONS, row, DELETE + key)
        self._index.clear(key, key + b"\0")
        if self._index.by_create_revision:
            self._index.by_create_revision.update(key, 0)
        if key in self._lease_by_key:
            self._attachments.attach(key, 0)
        self.size_in_use += len(key) + VERSION_OVERHEAD
        self.revision = main
        return Event(key, main, None, previous)

    def bump_revision(self, count: int) -> None:
        """Increases the revision of restored data, because clients may have seen later revisions than the backup has."""
        self.revision += count

    def renumber(self, key: bytes) -> None:
        """Creates a live key again at the next revision, with its value and lease. For restored data: no watcher is notified."""
        old, main = KeyValue.FromString(self._state.get(_LIVE, key) or b""), self.revision + 1
        encoded = plain_version(key, old.value, main, main, 1, lease=old.lease)
        self._index.add(key, stamp_of_row(key, encoded))
        self._write(key, encoded, created=False)

    def create_revision(self, key: bytes) -> int:
        """That of a live key."""
        return create_revision_and_version(self._state.get(_LIVE, key) or b"", key)[0]

    def compact(self, request: CompactionRequest) -> WriteResult:
        """Executes a Compact request: makes all revisions below unreadable. `collect_garbage` deletes their versions."""
        if request.revision <= self.compact_revision:
            raise CompactedError
        if request.revision > self.revision:
            raise FutureRevisionError
        # The cursor of an earlier version may be among the changes at the old revision, which can be deleted now.
        self._gc_cursor = min(self._gc_cursor, (max(0, self.compact_revision), 0))
        self.compact_revision = request.revision
        response = CompactionResponse()
        response.header.revision = self.revision
        return WriteResult(response)

    def collect_garbage(self) -> SlicedWork[None]:
        """Deletes compacted versions until none are left. Every slice is complete in itself, so the tables may be sealed
        between two slices. Only one collection may run at a time.
        """
        while self.gc_pending:
            target = self.compact_revision
            sweep_cost = self.key_count + self.revision - target + self.size_in_use * SLICE_ROWS // SLICE_BYTES
            sweeps = yield from is_sweep_cheaper(self._state, self._gc_cursor, target, sweep_cost)
            yield from self._sweep(target) if sweeps else self._walk(target)
            self.finished_compact_revision, self._gc_cursor = target, (target, 0)
            self.record_metadata()

    def _sweep(self, target: int) -> SlicedWork[None]:
        for freed in sweep(self._state, self.read_view(), target):
            self.size_in_use -= freed
            self.record_metadata()
            yield

    def _walk(self, target: int) -> SlicedWork[None]:
        cursor = self._gc_cursor
        while True:
            following, freed = gc_step(self._state, cursor, target)
            if following is None:
                return
            cursor = following
            # After a crash or a snapshot, the walk may continue with a later target. It must then visit the changes at this one again.
            self._gc_cursor = min(cursor, (target, 0))
            self.size_in_use -= freed
            self.record_metadata()
            yield

    def _delete_range(self, request: DeleteRangeRequest, data: ResponseData) -> SlicedWork[WriteResult]:
        transaction: WriteTxn | None = self._transaction()
        while transaction is not None:
            staged, response = transaction, DeleteRangeResponse()
            try:
                yield from transaction.delete_range(request, response, data)
            finally:
                transaction.release()
            prepared = yield from self._prepare([staged], len(staged.events))
            transaction = self._next_pass(transaction, data)
        self.operations.deletes += 1
        self._commit_all([staged], prepared)
        return WriteResult(response, staged.events)

    def _txn(self, request: TxnRequest, data: ResponseData) -> SlicedWork[WriteResult]:
        transaction: WriteTxn | None = self._transaction()
        while transaction is not None:
            staged, response = transaction, TxnResponse()
            try:
                yield from run_txn(transaction, request, response, data, self._lease_exists)
            finally:
                transaction.release()
            prepared = yield from self._prepare([staged], len(staged.events))
            transaction = self._next_pass(transaction, data)
        self._complete(response, data)
        self._commit_all([staged], prepared)
        return WriteResult(response, staged.events)

    def _next_pass(self, staged: WriteTxn, data: ResponseData) -> WriteTxn | None:
        """A new transaction if the request must be staged again: its response was only measured, or a watcher that needs previous
        KeyValues has arrived between two slices. Each of the two happens once at most.
        """
        if not data.only_measured and (staged.keeps_previous or not self.needs_previous):
            return None
        data.restart()
        transaction = self._transaction()
        transaction.keeps_previous |= staged.keeps_previous
        return transaction

    def _transaction(self, base_revision: int | None = None) -> WriteTxn:
        """A transaction on top of `base_revision`: the newest revision, or a later one if other transactions commit before."""
        base_revision = self.revision if base_revision is None else base_revision
        transaction = WriteTxn(self._state, self._index, base_revision, self.compact_revision, self._lease_by_key)
        transaction.keeps_previous = self.needs_previous
        if self.quota_accounting is not None:
            transaction.txn_usage = self.quota_accounting.txn_usage()
        return transaction

    def _commit(self, transaction: WriteTxn) -> None:
        assert transaction.base_revision == self.revision, "two transactions at the same revision"
        if transaction.events:
            if transaction.txn_usage is not None:
                transaction.txn_usage.commit()
            count = len(transaction.events)
            history, revisions = transaction.history_rows(0, count), transaction.revision_rows(0, count)
            self._state.merge({_LIVE: transaction.staged, _HISTORY: history, _REVISIONS: revisions})
            transaction.update_index(self._index)
            for key, encoded in transaction.staged.items():
                if encoded is not None:
                    self._index.add(key, stamp_of_row(key, encoded))
            if self._index.by_create_revision:
                transaction.update_create_revision_indexes(self._index.by_create_revision)
            for key, lease in transaction.leases.items():
                self._attachments.attach(key, lease)
            self.size_in_use += transaction.size
            self.revision = transaction.revision

    def _prepare(self, transactions: list[WriteTxn], changes: int) -> SlicedWork[PreparedCommit | None]:
        """Call it before the check for a watcher that needs previous KeyValues, because one may arrive between its slices, too."""
        if changes <= MAX_DIRECT_CHANGES:
            return None
        return (yield from prepare_commit(transactions, self._index, self._attachments))

    def _commit_all(self, transactions: list[WriteTxn], prepared: PreparedCommit | None) -> None:
        """A quota may reject only the first transaction."""
        if prepared is None:
            for transaction in transactions:
                self._commit(transaction)
            return
        for transaction in transactions:
            assert transaction.base_revision == self.revision, "two transactions at the same revision"
            if transaction.txn_usage is not None:
                transaction.txn_usage.commit()
            self._state.adopt({_LIVE: transaction.staged}, 2 * transaction.size)
            self.size_in_use += transaction.size
            self.revision = transaction.revision
        self._state.adopt(prepared.versions, 0)  # their size is counted above
        self._index = self._state.live_keys = prepared.live_keys
        if self._index.by_create_revision:
            self._index.by_create_revision.drop_between(prepared.lowest, prepared.highest)
        prepared.attach()
        self._lease_by_key = self._attachments.by_key
