"""The counters of the multi-version store, and its reads: ranges, hashes and events.

    revision          the newest revision; 1 in an empty store
    compact_revision  reads below it fail; -1 before the first compaction

    finished_compact_revision <= compact_revision <= revision

`MvccStore` adds writes and transactions.
"""

from collections.abc import Callable, Generator

from raftkv.errors import CompactedError, RangeTooLargeError
from raftkv.pb.kv import KeyValue
from raftkv.pb.rpc import RangeRequest, RangeResponse
from raftkv.pb.space import MeasureSpaceRequest, MeasureSpaceResponse
from raftkv.server.encoding.kv import create_revision_and_version, plain_get_response
from raftkv.server.state.mvcc.events import EventSelector, read_events
from raftkv.server.state.mvcc.hashing import KeyValueHash, hash_history, hash_tables
from raftkv.server.state.mvcc.index import LiveKeyIndex, stamp_of
from raftkv.server.state.mvcc.layout import METADATA_ROW, Event, StoreMetadata, bounds, decode_revision
from raftkv.server.state.mvcc.operation_counts import OperationCounts
from raftkv.server.state.mvcc.quota_accounting import measure
from raftkv.server.state.mvcc.ranges import read_few, read_key, read_range
from raftkv.server.state.mvcc.read_view import MeteredView, ReadView, take_rows
from raftkv.server.state.mvcc.response_data import UNLIMITED, ResponseData
from raftkv.server.state.mvcc.sliced_work import SLICE_ROWS, SlicedWork, begin
from raftkv.server.state.mvcc.space import measure_space
from raftkv.server.storage.engine import Table
from raftkv.server.storage.overlay import Overlay

_STATE, _LIVE, _REVISIONS = Table.STATE, Table.LIVE, Table.REVISIONS

UNMEASURED_SHARE = 16
"""A range is measured before it holds more than its limit divided by this. So ranges that are refused take little memory."""


def stamp_of_row(key: bytes, encoded: bytes) -> int:
    """The index's stamp for an encoded KeyValue."""
    create_revision, version = create_revision_and_version(encoded, key)
    return stamp_of(create_revision, version)


def _no_read_ahead() -> int:
    return 0


class ReadableStore:
    """The tables of keys and versions, with the index of live keys."""

    def __init__(self, state: Overlay) -> None:
        self._state = state
        self.operations = OperationCounts()
        self._index = LiveKeyIndex()
        self._restore(StoreMetadata())

    # --- counters -----------------------------------------------------------------------------------------------------

    @property
    def key_count(self) -> int:
        """The number of live keys."""
        return len(self._index)

    @property
    def gc_pending(self) -> bool:
        """Whether compacted versions may remain in the tables."""
        return self.finished_compact_revision != self.compact_revision

    def load(self) -> SlicedWork[None]:
        """Reads the index from the tables in slices, then replaces it and the counters at once."""
        index, rows = LiveKeyIndex(), self._state.scan(_LIVE)
        while batch := take_rows(rows, 2 * SLICE_ROWS)[0]:
            index.extend([key for key, _ in batch], [stamp_of_row(key, encoded) for key, encoded in batch])
            yield
        row = self._state.get(_STATE, METADATA_ROW)
        self._restore(StoreMetadata() if row is None else StoreMetadata.decode(row))
        self._index = self._state.live_keys = index

    def record_metadata(self) -> None:
        """Writes the counters to the overlay. Call it before the overlay is sealed."""
        metadata = StoreMetadata(
            self.revision, self.compact_revision, self.size_in_use, self.finished_compact_revision, *self._gc_cursor
        )
        self._state.put(_STATE, METADATA_ROW, metadata.encode())

    def _restore(self, metadata: StoreMetadata) -> None:
        self.revision = metadata.revision
        self.compact_revision = metadata.compact_revision
        self.size_in_use = metadata.size
        """The size of all retained versions: keys, encoded KeyValues, and VERSION_OVERHEAD for each."""
        self.finished_compact_revision = metadata.finished_compact_revision
        """The last compaction whose versions are all deleted."""
        self._gc_cursor = (metadata.cursor_main, metadata.cursor_sub)

    # --- reads --------------------------------------------------------------------------------------------------------

    def range(
        self, request: RangeRequest, pieces: list[bytes] | None = None, limit: int = UNLIMITED
    ) -> RangeResponse | SlicedWork[RangeResponse]:
        """Executes a Range request on the current state.

        If `pieces` is given, the keys of a long response are encoded and appended to it, slice by slice. The result has
        all other fields. The pieces followed by the encoded result are the encoded response.

        Raises RangeTooLargeError if a range of keys has more than `limit` bytes. With a limit it needs `pieces`.
        """
        self.operations.ranges += 1
        read_view = self.read_view()
        response = RangeResponse()
        if not request.range_end:
            read_key(read_view, request, response, ResponseData())
            return response
        if self.size_in_use <= limit:
            limit = UNLIMITED  # no range is larger than the store, so none is read twice
        data = ResponseData(limit, min_keep=limit)
        if not read_few(read_view, request, response, data):
            return begin(_range(read_view, request, pieces, limit))
        if data.exceeded:
            raise RangeTooLargeError
        return response

    def estimate_rows(self, request: RangeRequest) -> int:
        """About how many keys the response to a Range request has."""
        if not request.range_end or request.count_only or request.limit == 1:
            return 1
        first, end = bounds(request.key, request.range_end)
        count = self._index.count(first, end)
        return min(count, request.limit) if request.limit > 0 else count

    def range_cost(self, request: RangeRequest) -> SlicedWork[tuple[int, int]]:
        """Executes a Range request, and returns the rows and bytes that it has read instead of a response."""
        view = MeteredView(self._state, self._index, self.revision, self.compact_revision)
        data = ResponseData(UNLIMITED - 1)  # with a limit, a large response is only measured
        if request.range_end:
            view.pin()  # as in a long transaction, which has no index by create revision
            yield from _released(view, read_range(view, request, RangeResponse(), data))
        else:
            read_key(view, request, RangeResponse(), data)
        return view.read_rows, view.read_bytes

    def get_plain(self, key: bytes) -> bytes:
        """Executes a Range request that has only a key. Returns the encoded response without its header."""
        self.operations.ranges += 1
        return plain_get_response(self._state.get(_LIVE, key))

    def value(self, key: bytes) -> bytes | None:
        """The value of a live key; None if the key does not exist."""
        encoded = self._state.get(_LIVE, key)
        return None if encoded is None else KeyValue.FromString(encoded).value

    def value_bytes(self, key: bytes) -> int:
        """The length of a live key's value; 0 if the key does not exist."""
        return len(self.value(key) or b"")

    def exists(self, key: bytes) -> bool:
        """Whether a key is live. Reads no row."""
        return key in self._index

    def count(self, first: bytes, end: bytes | None) -> int:
        """The number of live keys in [first, end). Reads no row."""
        return self._index.count(first, end)

    def first_keys(self, first: bytes, end: bytes | None, count: int) -> list[bytes]:
        """The first `count` live keys of [first, end). Reads no row."""
        return self._index.take(first, end, count)

    def hash(self, revision: int) -> KeyValueHash | SlicedWork[KeyValueHash]:
        """A checksum of all retained versions up to a revision (0: of all). It is the same on every replica."""
        read_view = self.read_view()
        return begin(_released(read_view, hash_history(read_view, read_view.resolve(revision))))

    def hash_all(self) -> int | SlicedWork[int]:
        """A checksum of all replicated rows as this node has them."""
        read_view = self.read_view()
        return begin(_released(read_view, hash_tables(read_view)))

    def newest_stored_revision(self) -> int:
        """The revision of the last change in the tables; 0: there is none. In a sound store it never exceeds `revision`."""
        row = next(self._state.scan(_REVISIONS, reverse=True), None)
        return 0 if row is None else decode_revision(row[0])[0]

    def measure(self, first: bytes, end: bytes | None) -> SlicedWork[tuple[int, int]]:
        """The bytes and the number of the live keys in [first, end). Values count, revisions do not."""
        read_view = self.read_view()
        return _released(read_view, measure(read_view, first, end))

    def measure_space(self, request: MeasureSpaceRequest) -> MeasureSpaceResponse | SlicedWork[MeasureSpaceResponse]:
        """One page of the sizes of a range by directory, as `size_in_use` counts them."""
        read_view = self.read_view()
        return begin(_released(read_view, measure_space(read_view, request)))

    def read_view(self) -> ReadView:
        """The store at the current revision, for reads that no request expresses. Use it at once, or pin it, and release it in the end."""
        return ReadView(self._state, self._index, self.revision, self.compact_revision)

    def changes(
        self,
        first: int,
        last: int,
        *,
        previous: bool = False,
        selector: EventSelector | None = None,
        wanted_bytes: Callable[[], int] = _no_read_ahead,
    ) -> Generator[list[Event]]:
        """The events of revisions `first` to `last` in order, in lists that are a slice of work each. The first list may be
        empty.

        The state is frozen by this call, so a later compaction has no effect. `previous`: with the previous KeyValues;
        `selector` decides for each event instead. `wanted_bytes` returns how much to read ahead.
        """
        if first < self.compact_revision:
            raise CompactedError
        changes = self._changes(
            max(0, first), min(last, self.revision), selector or (lambda _key, _revision: previous), wanted_bytes
        )
        next(changes)  # pins the view now; dropping the generator releases it
        return changes

    def _changes(
        self, first: int, last: int, selector: EventSelector, wanted_bytes: Callable[[], int]
    ) -> Generator[list[Event]]:
        read_view = self.read_view()
        try:
            read_view.pin()
            yield []
            yield from read_events(read_view, first, last, selector, wanted_bytes)
        finally:
            read_view.release()


def _released[T](read_view: ReadView, work: SlicedWork[T]) -> SlicedWork[T]:
    try:
        return (yield from work)
    finally:
        read_view.release()


def _range(read_view: ReadView, request: RangeRequest, pieces: list[bytes] | None, limit: int) -> SlicedWork[RangeResponse]:
    assert pieces is not None or limit == UNLIMITED, "a limited response needs a place for its pieces"
    response, data = RangeResponse(), ResponseData(limit, pieces=pieces)
    measured: ResponseData | None = None
    paused = False
    try:
        for _ in read_range(read_view, request, response, data):
            paused = True
            yield
            if measured is None and data.size > limit // UNMEASURED_SHARE:
                measured = ResponseData(limit)
                yield from read_range(read_view, request, RangeResponse(), measured)
                if measured.exceeded:
                    raise RangeTooLargeError
    finally:
        read_view.release()
    if data.exceeded:
        raise RangeTooLargeError
    if pieces and not paused:
        response.MergeFromString(b"".join(pieces))
        pieces.clear()
    return response
