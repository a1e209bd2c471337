"""The Raft log in the storage engine: entries in LOG, the hard state and the start of the log in META.

    LOG    index (8 bytes, big-endian) -> checksum (u32) | term (u64) | kind (u8) | data
    META   b"hard_state" -> raftkv.raft.HardState      b"log_start" -> raftkv.raft.LogStart

The checksum covers index, term, kind and data, so it also detects an intact row of another index or an earlier time. A damaged,
missing or misplaced entry raises a StorageError with its index, and the node stops: truncating the log there would break
promises made to other nodes.

As `LogReader` requires, only entries on disk are visible. Changes are added to a batch first, and become visible by `saved`
when that is synced; what they remove is hidden at once. Only one batch with a `save` or `reset` may be in flight (Raft has one
Persist in flight). All methods run on the event loop's thread, except `open`, which blocks.

`compact` removes a prefix by one range deletion. Reads start after the prefix and so never pass its remains, which RocksDB's
compactions drop.
"""

import struct
from bisect import bisect_left
from collections.abc import Sequence

from google.protobuf.message import DecodeError
from zlib_ng.zlib_ng import crc32

from raftkv._net.wire import varint
from raftkv.errors import CompactedLogError, StorageError, UnavailableLogError
from raftkv.pb import raft as pb
from raftkv.server.encoding.tags import tag
from raftkv.server.raft.messages import NO_NODE, Entry, EntryKind, HardState, SnapshotMetadata
from raftkv.server.raft.terms import TermRuns
from raftkv.server.storage.engine import Batch, Engine, Reader, Table

_HARD_STATE_KEY = b"hard_state"
_START_KEY = b"log_start"

_COMMIT_TAG = tag(pb.HardState, "commit")
"""The last field."""

_KEY = struct.Struct(">Q")
_ROW = struct.Struct(">IQB")
_CHECKED = struct.Struct(">QQB")
_KINDS = {kind.value: kind for kind in EntryKind}


class LogStore:
    """The log of one node. Raft reads it as a LogReader, the driver writes it."""

    def __init__(self, engine: Engine, *, hard_state: HardState, runs: TermRuns, offsets: list[int]) -> None:
        self._engine = engine
        self._hard_state = hard_state
        self._promised_hard_state = hard_state
        self._encoded_vote: tuple[int, int, bytes] | None = None  # the last term and vote, and their encoding
        self._runs = runs  # of all entries up to _promised
        self._start = runs.starts[0]
        self._offsets = offsets  # where the data of each entry from _start to _promised ends, as if the log were one file
        self._last = self._start + len(offsets) - 1  # the last visible entry on disk
        self._promised = self._last  # the last entry on disk or in a batch

    @classmethod
    def open(cls, engine: Engine) -> LogStore:
        """Reads and checks the whole log: checksums, indexes without gaps, terms that never decrease.

        Raises:
            StorageError: the log is damaged.
        """
        start_index, start_term = read_start(engine)
        hard_state = read_hard_state(engine)
        runs = TermRuns(start_index, start_term)
        last, offsets = start_index, [0]
        for key, row in engine.scan(Table.LOG):
            entry = decode_entry(last + 1, key, row)
            if entry.term < runs.terms[-1]:
                raise StorageError(f"log entry {entry.index} has term {entry.term}, below {runs.terms[-1]} before it")
            runs.append(entry.index, entry.term)
            offsets.append(offsets[-1] + len(entry.data))
            last = entry.index
        if hard_state.commit > last:
            raise StorageError(f"the log ends at entry {last}, but {hard_state.commit} was committed")
        if hard_state.term < runs.terms[-1]:
            raise StorageError(f"the log has term {runs.terms[-1]}, but the node's term is {hard_state.term}")
        return cls(engine, hard_state=hard_state, runs=runs, offsets=offsets)

    # --- LogReader --------------------------------------------------------------------------------------------------------

    @property
    def hard_state(self) -> HardState:
        """The hard state on disk."""
        return self._hard_state

    @property
    def start(self) -> tuple[int, int]:
        """Index and term of the last compacted entry; (0, 0) in a new log."""
        return self._start, self._runs.terms[0]

    def first_index(self) -> int:
        """The index of the first entry that is not compacted."""
        return self._start + 1

    def last_index(self) -> int:
        """The index of the last entry on disk."""
        return self._last

    def term(self, index: int) -> int:
        """The term of an entry. Does not read the disk."""
        self._check_range(index + 1, index + 1)
        return self._runs.at(index)

    def entries(self, first: int, end: int, max_bytes: int) -> list[Entry]:
        """The entries in [first, end), up to `max_bytes` of data but at least one."""
        self._check_range(first, end)
        entries: list[Entry] = []
        room = max_bytes
        for index, (key, row) in enumerate(self._engine.scan(Table.LOG, _KEY.pack(first), _KEY.pack(end)), first):
            room -= len(row) - _ROW.size
            if room < 0 and entries:
                return entries
            entries.append(decode_entry(index, key, row))
        if first + len(entries) != end:
            raise StorageError(f"log entry {first + len(entries)} is missing")
        return entries

    # --- sizes, which include the entries in a batch ----------------------------------------------------------------------

    def size_bytes(self) -> int:
        """The size of the data of all entries."""
        return self._offsets[-1] - self._offsets[0]

    def bytes_after(self, index: int) -> int:
        """The size of the data of the entries after `index`."""
        return self._offsets[-1] - self._offsets[max(0, min(index, self._promised) - self._start)]

    def start_within(self, max_bytes: int) -> int:
        """The lowest index after which the entries have at most `max_bytes` of data."""
        return self._start + bisect_left(self._offsets, self._offsets[-1] - max_bytes)

    # --- writes -----------------------------------------------------------------------------------------------------------

    def save(self, batch: Batch, hard_state: HardState | None, entries: Sequence[Entry]) -> None:
        """Adds entries to a batch, in place of existing ones from the first new index on, and the hard state."""
        if hard_state is not None:
            batch.put(Table.META, _HARD_STATE_KEY, self._encode_hard_state(hard_state))
            self._promised_hard_state = hard_state
        if not entries:
            return
        first = entries[0].index
        assert self._start < first <= self._promised + 1, f"entry {first} does not fit {self._start} .. {self._promised}"
        if first <= self._promised:
            batch.truncate(Table.LOG, _KEY.pack(first), _KEY.pack(self._promised + 1))
            self._runs.truncate(first)
            del self._offsets[first - self._start :]
            self._last = min(self._last, first - 1)
        rows = batch.rows.setdefault(Table.LOG, {})
        append_run, offsets = self._runs.append, self._offsets
        for entry in entries:
            append_run(entry[0], entry[1])
            offsets.append(offsets[-1] + len(entry[3]))
            rows[_KEY.pack(entry[0])] = encode_entry(entry)
        self._promised = entries[-1].index
        assert len(offsets) == self._promised - self._start + 1, "the entries have no gaps"

    def saved(self) -> None:
        """The batch of the last `save` or `reset` is synced."""
        self._hard_state = self._promised_hard_state
        self._last = self._promised

    def compact(self, batch: Batch, index: int) -> None:
        """Deletes the entries up to `index`. The state must contain them, through earlier writes or this batch."""
        if index <= self._start:
            return
        term = self.term(index)
        batch.truncate(Table.LOG, _KEY.pack(self._start + 1), _KEY.pack(index + 1))
        batch.put(Table.META, _START_KEY, encode_start(index, term))
        self._runs.forget_before(index)
        del self._offsets[: index - self._start]
        self._start = index

    def reset(self, batch: Batch, snapshot: SnapshotMetadata) -> None:
        """Deletes all entries, including those in this batch, and starts the log after a snapshot. The batch is for
        `Staging.commit`.
        """
        batch.rows.pop(Table.LOG, None)
        batch.truncate(Table.LOG, _KEY.pack(0), _KEY.pack(self._promised + 1))
        batch.put(Table.META, _START_KEY, encode_start(snapshot.index, snapshot.term))
        self._runs = TermRuns(snapshot.index, snapshot.term)
        self._offsets = [0]
        self._start = self._last = self._promised = snapshot.index

    def _encode_hard_state(self, hard_state: HardState) -> bytes:
        """As `encode_hard_state`, but encodes term and vote again only if they have changed: the commit index changes with nearly
        every batch.
        """
        term, vote, commit = hard_state
        if self._encoded_vote is None or self._encoded_vote[:2] != (term, vote):
            self._encoded_vote = term, vote, encode_hard_state(HardState(term, vote))
        return self._encoded_vote[2] + _COMMIT_TAG + varint(commit) if commit else self._encoded_vote[2]

    def _check_range(self, first: int, end: int) -> None:
        if first <= self._start:
            raise CompactedLogError(first)
        if end > self._last + 1:
            raise UnavailableLogError(end - 1)


def init_log(batch: Batch, *, index: int, term: int, current_term: int = 0) -> None:
    """Initializes a log that starts after an entry that the state contains. The node has not voted in `current_term`, by
    default the entry's term.
    """
    batch.put(Table.META, _START_KEY, encode_start(index, term))
    batch.put(Table.META, _HARD_STATE_KEY, encode_hard_state(HardState(current_term or term, NO_NODE, index)))


def encode_entry(entry: Entry) -> bytes:
    """Encodes an entry as a row of LOG."""
    index, term, kind, data = entry
    return _ROW.pack(crc32(data, crc32(_CHECKED.pack(index, term, kind))), term, kind) + data


def decode_entry(index: int, key: bytes, row: bytes) -> Entry:
    """Decodes the row of entry `index`.

    Raises:
        StorageError: the row has another key, or is damaged.
    """
    if key != _KEY.pack(index):
        raise StorageError(f"log entry {index} is missing; found {key.hex()}")
    if len(row) < _ROW.size:
        raise StorageError(f"log entry {index} is damaged: {len(row)} bytes")
    checksum, term, kind = _ROW.unpack_from(row)
    data = row[_ROW.size :]
    if crc32(data, crc32(_CHECKED.pack(index, term, kind))) != checksum or kind not in _KINDS:
        raise StorageError(f"log entry {index} is damaged: its checksum does not match")
    return Entry(index, term, _KINDS[kind], data)


def encode_hard_state(hard_state: HardState) -> bytes:
    """Encodes the hard state as a row of META."""
    return pb.HardState(term=hard_state.term, vote=hard_state.vote, commit=hard_state.commit).SerializeToString()


def read_hard_state(reader: Reader) -> HardState:
    """The hard state on disk, or that of a new node."""
    row = reader.get(Table.META, _HARD_STATE_KEY)
    if row is None:
        return HardState()
    try:
        message = pb.HardState.FromString(row)
    except DecodeError as error:
        raise StorageError("the hard state is damaged") from error
    return HardState(message.term, message.vote, message.commit)


def encode_start(index: int, term: int) -> bytes:
    """Encodes the start of the log as a row of META."""
    return pb.LogStart(index=index, term=term).SerializeToString()


def read_start(reader: Reader) -> tuple[int, int]:
    """Index and term of the last compacted entry; (0, 0) if there is none."""
    row = reader.get(Table.META, _START_KEY)
    if row is None:
        return 0, 0
    try:
        message = pb.LogStart.FromString(row)
    except DecodeError as error:
        raise StorageError("the start of the log is damaged") from error
    return message.index, message.term
