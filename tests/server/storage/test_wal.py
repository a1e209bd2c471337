"""What of a write-ahead log is kept, on logs written here by the format's description. `test_rocks` has the logs that RocksDB writes."""

import random
import struct
from pathlib import Path

import google_crc32c
import pytest

from raftkv.errors import StorageError
from raftkv.server.storage.wal import Manifest, _masked, cut_unfinished_end

BLOCK = 32 * 1024
FULL, FIRST, MIDDLE, LAST = 1, 2, 3, 4
IDENTITY = b"d3b07384-d113-4ec6-a5d2-0123456789ab"
MARK = b"\x01\x06synced\x24" + IDENTITY


def record(kind: int, payload: bytes) -> bytes:
    return struct.pack("<IHB", _masked(google_crc32c.value(bytes([kind]) + payload)), len(payload), kind) + payload


def log_of(*payloads: bytes, first: int = 1) -> tuple[bytes, list[int]]:
    """A log as RocksDB writes it, one batch for each payload, and where each begins: batches in blocks, larger ones in pieces."""
    log, starts = b"", []
    for number, payload in enumerate(payloads, first):
        rest, begun = struct.pack("<QI", number, 1) + payload, False
        while rest or not begun:
            room = BLOCK - len(log) % BLOCK
            if room < 7:
                log += bytes(room)
                continue
            if not begun:
                starts.append(len(log))
            part, rest = rest[: room - 7], rest[room - 7 :]
            kind = (LAST if begun else FULL) if not rest else (MIDDLE if begun else FIRST)
            log += record(kind, part)
            begun = True
    return log, starts


@pytest.fixture
def noise() -> bytes:
    return random.Random(1).randbytes(100_000)


def kept(tmp_path: Path, *logs: bytes, first_log: int = 0) -> list[int]:
    """How much of each log file is left."""
    (tmp_path / "IDENTITY").write_bytes(IDENTITY)
    files = [tmp_path / f"{number:06d}.log" for number in range(len(logs))]
    for file, data in zip(files, logs, strict=True):
        file.write_bytes(data)
    removed = cut_unfinished_end(tmp_path, Manifest(1, first_log))
    left = [file.read_bytes() for file in files]
    assert all(data.startswith(part) for data, part in zip(logs, left, strict=True))
    assert removed == sum(map(len, logs)) - sum(map(len, left))
    return [len(part) for part in left]


@pytest.mark.parametrize("tail", [0, 3, 100_000])
def test_whole_log_is_kept_with_the_space_behind_it(tmp_path: Path, noise: bytes, tail: int) -> None:
    log, _ = log_of(noise[:100], noise[:90_000], bytes(2000), MARK)
    assert kept(tmp_path, log + bytes(tail)) == [len(log) + tail]


def test_empty_log_is_kept(tmp_path: Path) -> None:
    assert kept(tmp_path) == []
    assert kept(tmp_path, b"", bytes(100)) == [0, 100]


@pytest.mark.parametrize("lost", [1, 500, 1000, 1018])
def test_cut_batch_is_removed_whole(tmp_path: Path, noise: bytes, lost: int) -> None:
    log, starts = log_of(noise[:40_000], noise[:1000])
    assert kept(tmp_path, log[:-lost]) == [starts[1]]


def test_batch_that_ends_at_the_border_of_a_block_is_removed_whole(tmp_path: Path, noise: bytes) -> None:
    log, starts = log_of(noise[:1000], noise)
    for blocks in (1, 2, 3):
        assert kept(tmp_path, log[: blocks * BLOCK]) == [starts[1]]
        assert kept(tmp_path, log[: blocks * BLOCK] + bytes(5000)) == [starts[1]]


def test_hole_in_unsynced_batches_ends_the_log_though_whole_ones_follow(tmp_path: Path, noise: bytes) -> None:
    log, starts = log_of(noise[:1000], *[noise[:3000]] * 40)
    for hole in (8192, 40960, BLOCK):
        damaged = log[:hole] + bytes(4096) + log[hole + 4096 :]
        assert kept(tmp_path, damaged, log) == [max(start for start in starts if start < hole), 0]


def test_page_with_marks_of_a_deleted_log_proves_nothing(tmp_path: Path, noise: bytes) -> None:
    old, _ = log_of(*[MARK + noise[:500]] * 150)
    log, starts = log_of(*[noise[:3000]] * 30, first=1000)
    page = slice(BLOCK + 4096, BLOCK + 8192)
    damaged = log[: page.start] + old[page] + log[page.stop :]
    assert kept(tmp_path, damaged) == [max(start for start in starts if start < page.start)]


def test_missing_batches_in_front_of_a_mark_are_damage(tmp_path: Path, noise: bytes) -> None:
    log, starts = log_of(*[noise[:1000]] * 100, MARK, noise[:1000])
    (tmp_path / "IDENTITY").write_bytes(IDENTITY)
    for first, end in ((0, BLOCK), (8192, 12288), (starts[5], starts[6]), (starts[40], BLOCK * 2)):
        (tmp_path / "000001.log").write_bytes(log[:first] + bytes(end - first) + log[end:])
        with pytest.raises(StorageError, match="synced writes are missing"):
            cut_unfinished_end(tmp_path, Manifest(2))


def test_mark_in_a_clients_value_is_none(tmp_path: Path, noise: bytes) -> None:
    log, starts = log_of(noise[:5000], noise[:5000], MARK.replace(b"d3b0", b"0000") + noise[:500])
    assert kept(tmp_path, log[:8192] + bytes(512) + log[8704:]) == [starts[1]]


@pytest.mark.parametrize("place", [0, 3, 6, 7, 500, 1018, 40_000, 90_000])
def test_flipped_bit_in_the_last_batch_is_damage_and_left_to_rocksdb(tmp_path: Path, noise: bytes, place: int) -> None:
    log, starts = log_of(MARK, noise)
    damaged = bytearray(log)
    damaged[starts[1] + place] ^= 16
    assert kept(tmp_path, bytes(damaged)) == [len(log)]


def test_random_bytes_are_cut_off(tmp_path: Path, noise: bytes) -> None:
    chance = random.Random(7)
    log, _ = log_of(noise[:100])
    for _ in range(300):
        assert kept(tmp_path, log + chance.randbytes(chance.randrange(1, 40)) + b"\1") == [len(log)]


@pytest.mark.parametrize("whole_batches", [0, 1, 2, 3])
def test_a_file_is_kept_only_if_it_continues_the_previous_one(tmp_path, whole_batches):
    older, _ = log_of(*[MARK, b"second", b"third"][:whole_batches])
    newer, _ = log_of(b"fourth", first=4)
    assert kept(tmp_path, older, newer) == [len(older), len(newer) if whole_batches == 3 else 0]


def test_a_gap_before_a_mark_is_damage_unless_the_older_file_is_obsolete(tmp_path):
    older, _ = log_of(MARK)
    newer, _ = log_of(b"synced", MARK, first=9)
    assert kept(tmp_path, older, newer, first_log=1) == [len(older), len(newer)]
    with pytest.raises(StorageError, match="synced writes are missing between"):
        kept(tmp_path, older, newer)
