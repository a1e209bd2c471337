"""Removes the unfinished end of RocksDB's write-ahead log before the database is opened.

A power loss may lose any page that was written after the last sync, in any order: the end of the log can be missing, have holes
of zeros, or contain older data. None of it was acknowledged. Everything before it was, and a node that continued without a part
of that could vote or commit twice. RocksDB cannot distinguish the two cases (WALRecoveryMode in its include/rocksdb/options.h):
`kTolerateCorruptedTailRecords` and `kPointInTimeRecovery` also drop acknowledged records after a damaged one, and
`kAbsoluteConsistency` rejects every unfinished end. So the engine writes marks to the log, this module removes broken batches
after the last mark, and RocksDB then opens with `kAbsoluteConsistency`.

    batch  batch  |mark batch  batch  |mark batch  batch ...
      synced      ^  synced           ^ unknown: cut at the first incomplete batch

A mark is a row at the beginning of a batch: everything before that batch was synced. The last synced batch has no mark after it
until the next write, which follows within milliseconds. If it is damaged by then, only a single flipped bit can be
distinguished from an unfinished write.

The log has several files, and RocksDB begins a new one without syncing the last (its issue 12488). So an older file can lose whole
batches while a newer one survives, which only their sequence numbers show:

    7.log: 100 101 (102 is lost)    8.log: 103 104          8.log is removed
    7.log: 100 101 (102 is lost)    8.log: 103 |mark 104    an error: 102 was synced, so a file was deleted or shortened

The manifest shows where the log must begin, and `wal_end` how far it must reach.

RocksDB reuses log files only with the recovery modes that may drop records. So the files grow, and each sync also writes their size.

Format (RocksDB wiki, "Write Ahead Log File Format"; db/log_format.h; db/write_batch.cc): blocks of 32 KiB contain records,
which do not cross blocks: masked CRC-32C of type and payload (u32, little-endian), length of the payload (u16), type (u8),
payload. A batch is one record or several (first, middle ..., last). It starts with its sequence number (u64) and the number of
its rows (u32); the next batch's sequence number is the sum of both. Fewer than 7 bytes left in a block are zeros, and so is
preallocated space.
"""

import os
import struct
from pathlib import Path
from typing import NamedTuple

import google_crc32c

from raftkv.errors import StorageError
from raftkv.server.storage.files import log_file, log_files, number_of
from raftkv.server.storage.wal_end import WalPosition, read_wal_end

MARK_KEY = b"synced"

_BLOCK = 32 * 1024
_RECORD = struct.Struct("<IHB")
_BATCH = struct.Struct("<QI")
_FULL, _FIRST, _MIDDLE, _LAST = 1, 2, 3, 4


class _Scan(NamedTuple):
    """The result of reading one log file."""

    broken: tuple[int, int] | None
    """The offset of the first batch that is incomplete or does not continue the previous one, and that of the record that shows this."""
    next_sequence: int | None
    """Of the batch after the last whole one; None if there is none."""


class Manifest(NamedTuple):
    """What RocksDB's manifest states about the log."""

    number: int
    """That of the manifest's own file."""
    first_log: int = 0
    """Log files with lower numbers are obsolete."""
    last_sequence: int = 0
    """The highest one in the table files. RocksDB syncs the log before it writes them."""


def mark_value(directory: Path) -> bytes:
    """The value of the database's marks: its random id, so that no value of a client can be taken for a mark."""
    try:
        return (directory / "IDENTITY").read_bytes().strip()
    except FileNotFoundError:  # RocksDB writes it again, from its manifest
        return b""


def cut_unfinished_end(directory: Path, manifest: Manifest) -> int:
    """Truncates the log at the first incomplete batch after the last mark. Returns the number of removed bytes.

    The database must be closed.

    Raises:
        StorageError: synced batches are missing. RocksDB detects any other damage of them, but takes zeros for the unused end of a
            block and continues after them.
    """
    logs = [log for log in log_files(directory) if number_of(log) >= manifest.first_log]
    end = max(_checked_end(directory, manifest), _last_mark(logs, mark_value(directory)))
    expected: int | None = None
    for number, log in enumerate(logs):
        data = log.read_bytes()
        previous = logs[number - 1] if number else None
        if _has_batches(data) and not _continues(log, data, previous, expected, manifest):
            if number_of(log) <= end.file:
                raise StorageError(f"Corruption: {_describe_gap(previous, log, manifest)}")
            _check_flushed(previous or log, expected, manifest)
            return _cut(logs[number:], 0)
        synced = _synced_bytes(log, data, end)
        broken, next_sequence = _scan(data, synced, end.offset if number_of(log) == end.file else 0)
        expected = next_sequence or expected
        if broken is None:
            continue
        start, record = broken
        if start < synced:
            raise StorageError(f"Corruption: synced writes are missing in {log} at offset {start}")
        _check_flushed(log, expected, manifest)
        return 0 if _has_flipped_bit(data, record) else _cut(logs[number:], start)
    if logs:
        _check_flushed(logs[-1], expected, manifest)
    return 0


def _checked_end(directory: Path, manifest: Manifest) -> WalPosition:
    """The recorded end of the synced writes. Raises StorageError unless the log reaches it."""
    end = read_wal_end(directory)
    log = log_file(directory, end.file)
    if not end.offset or end.file < manifest.first_log:
        return WalPosition()
    if not log.exists():
        raise StorageError(f"Corruption: {log} is missing, although MANIFEST-{manifest.number:06d} needs it")
    if log.stat().st_size < end.offset:
        raise StorageError(f"Corruption: {log} has {log.stat().st_size} bytes, but {end.offset} were synced")
    return end


def _synced_bytes(log: Path, data: bytes, end: WalPosition) -> int:
    if number_of(log) == end.file:
        return end.offset
    return len(data) if number_of(log) < end.file else 0


def _has_batches(data: bytes) -> bool:
    """False for a file that is empty, or broken at its beginning."""
    return (_size_of_record(data, 0, checked=True) or 0) >= _RECORD.size + _BATCH.size


def _continues(log: Path, data: bytes, previous: Path | None, expected: int | None, manifest: Manifest) -> bool:
    """Whether no batch is missing before this file.

    A flush records the number of the first file. A start records only a lower bound, but creates that file before the manifest.
    """
    if previous is None:
        return number_of(log) <= max(manifest.first_log, manifest.number)
    return _sequence(data, 0) == expected


def _describe_gap(previous: Path | None, log: Path, manifest: Manifest) -> str:
    if previous is not None:
        return f"synced writes are missing between {previous} and {log.name}: a file was deleted or shortened"
    first = log_file(log.parent, max(manifest.first_log, manifest.number - 1))
    return f"{first} is missing before {log.name}, although MANIFEST-{manifest.number:06d} needs it"


def _check_flushed(log: Path, next_sequence: int | None, manifest: Manifest) -> None:
    """Raises StorageError if some tables have writes from after the end of the log, which the others lack."""
    if next_sequence is not None and next_sequence <= manifest.last_sequence:
        raise StorageError(f"Corruption: the table files have writes that are missing in the log, which ends with {log}")


def _last_mark(logs: list[Path], value: bytes) -> WalPosition:
    """The position of the last batch with a mark; the beginning if there is none."""
    mark = b"\x01" + bytes([len(MARK_KEY)]) + MARK_KEY + bytes([len(value)]) + value  # a put to the default column family
    for log in reversed(logs if value else []):
        data = log.read_bytes()
        for offset in _batches_with(mark, data):
            if _size_of_record(data, offset, checked=True) is not None:
                return WalPosition(number_of(log), offset)
    return WalPosition()


def _batches_with(mark: bytes, data: bytes) -> list[int]:
    """The offsets of the batches that start with `mark`, the newest first. Preallocated blocks may contain older batches, even
    those of a deleted log file, so the sequence number decides and not the offset.
    """
    found: list[tuple[int, int]] = []
    place = data.find(mark)
    while place >= 0:
        offset = place - _BATCH.size - _RECORD.size
        if (
            offset // _BLOCK == place // _BLOCK
        ):  # otherwise the batch's beginning is split over two records, and an earlier mark must do
            found.append((-_sequence(data, offset), offset))
        place = data.find(mark, place + len(mark))
    return [offset for negative, offset in sorted(found) if -negative >= _sequence(data, 0)]


def _sequence(data: bytes, offset: int) -> int:
    sequence: int = _BATCH.unpack_from(data, offset + _RECORD.size)[0]
    return sequence


def _scan(data: bytes, synced: int, least: int) -> _Scan:
    """Up to `synced`, RocksDB checks the checksums. Zeros before `least` are no unused space."""
    written = len(data.rstrip(b"\0"))
    offset = start = 0
    head = b""
    inside = False  # whether a batch started in an earlier record
    expected: int | None = None
    while True:
        if _BLOCK - offset % _BLOCK < _RECORD.size:
            offset += _BLOCK - offset % _BLOCK
        if offset >= max(written, least):
            return _Scan((start, offset), expected) if inside else _Scan(None, expected)
        if not inside:
            start, head = offset, b""
        size = _size_of_record(data, offset, checked=offset >= synced)
        kind = data[offset + _RECORD.size - 1] if size else 0
        if not size or (kind in {_FULL, _FIRST}) == inside:
            return _Scan((start, offset), expected)
        inside = kind in {_FIRST, _MIDDLE}
        head += data[offset + _RECORD.size : offset + size][: _BATCH.size - len(head)]
        if not inside:
            if len(head) < _BATCH.size:
                return _Scan((start, offset), expected)
            sequence, count = _BATCH.unpack(head)
            if expected not in {None, sequence}:
                return _Scan((start, offset), expected)
            expected = sequence + count
        offset += size


def _size_of_record(data: bytes, offset: int, *, checked: bool) -> int | None:
    """The size of the record at `offset` with its header; None if it is damaged."""
    if offset + _RECORD.size > len(data):
        return None
    checksum, length, kind = _RECORD.unpack_from(data, offset)
    end: int = offset + _RECORD.size + length
    if not _FULL <= kind <= _LAST or end > len(data):
        return None
    if checked and _masked(google_crc32c.value(data[offset + _RECORD.size - 1 : end])) != checksum:  # from the type on
        return None
    return end - offset


def _has_flipped_bit(data: bytes, offset: int) -> bool:
    """Whether the record at `offset` is complete except for one flipped bit. Then it was fully written, and is not the result
    of a power loss.

    A CRC is linear: flipping a bit of the data changes it in a way that depends only on the bit's position. So the difference of the
    checksums is taken back byte by byte to where the bit would be in the last byte.
    """
    if offset + _RECORD.size > len(data):
        return False
    checksum, length, _ = _RECORD.unpack_from(data, offset)
    checked = data[offset + _RECORD.size - 1 : offset + _RECORD.size + length]
    actual = google_crc32c.value(checked)
    if (_masked(actual) ^ checksum).bit_count() == 1:
        return True
    difference = actual ^ _unmasked(checksum)
    changes = {_TABLE[1 << bit] for bit in range(8)}
    for _ in checked:
        if difference in changes:
            return True
        byte = _BYTES[difference >> 24]
        difference = (difference ^ _TABLE[byte]) << 8 | byte
    return False


def _cut(logs: list[Path], end: int) -> int:
    """Truncates the first log file at `end`, and the others to nothing, the last one first: so a crash in between leaves no
    gap.
    """
    removed = 0
    for log, size in reversed([(logs[0], end), *((log, 0) for log in logs[1:])]):
        removed += log.stat().st_size - size
        with log.open("r+b") as file:
            file.truncate(size)
            os.fsync(file.fileno())
    return removed


def _masked(checksum: int) -> int:
    """RocksDB stores checksums rotated and shifted, because its files may contain files with checksums."""
    return ((checksum >> 15 | checksum << 17) + 0xA282EAD8) & 0xFFFFFFFF


def _unmasked(masked: int) -> int:
    rotated = (masked - 0xA282EAD8) & 0xFFFFFFFF
    return (rotated >> 17 | rotated << 15) & 0xFFFFFFFF


_TABLE = tuple(google_crc32c.extend(0xFFFFFFFF, bytes([byte])) ^ 0xFFFFFFFF for byte in range(256))
"""The CRC-32C of each byte, without the inversions at the beginning and the end."""
_BYTES = {entry >> 24: byte for byte, entry in enumerate(_TABLE)}
"""The table's inverse: the highest byte of an entry is different for each."""
