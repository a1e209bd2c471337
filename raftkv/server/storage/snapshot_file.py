r"""raftkv's own format of snapshot files, which `raftkv snapshot save` requests.

    "raftkv snapshot 2\n" | frame ... frame | padding | SHA-256 of everything before it

A frame is four bytes of length, big-endian, and a message: a SnapshotHead, SnapshotRows of one table each, and an empty
SnapshotRows with the checksum of them all (raftkv/server/storage/snapshot.py). Zeros pad the file to a multiple of 512, because
etcd's tools recognize a file with a checksum by its size. The 2 is the version of this format. Table LIVE is not in the file, because
HISTORY has its rows, too: each value would be there twice. Version 1 has LIVE. From 0.10 on, the head has the ids of the members' data directories.

The file has rows, not files of RocksDB, so every version of raftkv that knows the tables can read it.
"""

import hashlib
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import BinaryIO, NamedTuple

from google.protobuf.message import DecodeError

from raftkv.errors import SnapshotFileError
from raftkv.pb import raft as pb
from raftkv.server.raft.messages import SnapshotMetadata
from raftkv.server.storage.engine import Reader, Table
from raftkv.server.storage.identity import read_directory_ids
from raftkv.server.storage.snapshot import snapshot_messages

MAGIC = b"raftkv snapshot 2\n"
_MAGIC_1 = b"raftkv snapshot 1\n"
BLOB_BYTES = 256 * 1024
"""The largest blob of one response. etcd sends 32 KiB, but each response has a fixed cost, and gRPC's clients accept 4 MiB."""
CHUNK_BYTES = 128 * 1024
"""Keys and values in one frame."""
SECTOR_BYTES = 512
DIGEST_BYTES = hashlib.sha256().digest_size
_LENGTH_BYTES = 4

Progress = Callable[[int, int], None]
"""Called with the bytes done and the bytes in total."""


class Blob(NamedTuple):
    """A piece of a snapshot file. The last one is the SHA-256 of the others."""

    data: bytes
    last: bool = False


def snapshot_file_blobs(view: Reader, snapshot: SnapshotMetadata) -> Iterator[Blob]:
    """The file of the state in `view`, which is the state at `snapshot`. Each step reads the disk."""
    return file_blobs(_pieces(view, snapshot))


def file_blobs(pieces: Iterable[bytes]) -> Iterator[Blob]:
    """Returns each piece of a file as a blob, a long one as several, and then the SHA-256 of all of them. An empty piece gives an empty
    blob, so that no step takes more than one piece.
    """
    digest = hashlib.sha256()
    for piece in pieces:
        for first in range(0, len(piece) or 1, BLOB_BYTES):
            blob = piece[first : first + BLOB_BYTES]
            digest.update(blob)
            yield Blob(blob)
    yield Blob(digest.digest(), last=True)


def _pieces(view: Reader, snapshot: SnapshotMetadata) -> Iterator[bytes]:
    length = len(MAGIC)
    yield MAGIC
    for message in snapshot_messages(view, snapshot, chunk_bytes=CHUNK_BYTES, omitted=Table.LIVE):
        if isinstance(message, pb.SnapshotHead):
            message.directory_ids.extend(read_directory_ids(view).values())
        frame = message.SerializeToString()
        length += _LENGTH_BYTES + len(frame)
        yield len(frame).to_bytes(_LENGTH_BYTES, "big") + frame
    yield bytes(-length % SECTOR_BYTES)


def check_sha256(path: Path, progress: Progress) -> None:
    """Compares a snapshot file, of either format, with the checksum at its end.

    Raises:
        SnapshotFileError: it differs, or there is none.
    """
    size = path.stat().st_size
    if size % SECTOR_BYTES != DIGEST_BYTES:
        raise SnapshotFileError(
            f"{path}: the checksum at the end is missing: the file is truncated, or was not saved as a snapshot"
        )
    digest, end = hashlib.sha256(), size - DIGEST_BYTES
    with path.open("rb") as file:
        while (done := file.tell()) < end:
            digest.update(file.read(min(CHUNK_BYTES, end - done)))
            progress(done, end)
        if file.read() != digest.digest():
            raise SnapshotFileError(f"{path}: checksum mismatch: the file is damaged")


def has_own_format(path: Path) -> bool:
    """Whether a file begins as raftkv's own snapshots do, of any version."""
    try:
        with path.open("rb") as file:
            return file.read(len(MAGIC)).startswith(b"raftkv snapshot ")
    except OSError as error:
        raise SnapshotFileError(f"{path}: {error.strerror}") from error


class SnapshotFile:
    """A snapshot in raftkv's own format, for reading.

    Raises SnapshotFileError if the file has another format or is damaged.
    """

    def __init__(self, path: Path) -> None:
        self.path = path
        self.size = path.stat().st_size
        with path.open("rb") as file:
            magic = file.read(len(MAGIC))
        if magic not in {MAGIC, _MAGIC_1}:
            raise SnapshotFileError(f"{path}: not a snapshot of raftkv, or one of a later version")
        self.has_live = magic == _MAGIC_1
        """Whether the file has table LIVE. Otherwise the reader takes its rows from HISTORY."""

    def messages(self, progress: Progress) -> Iterator[pb.SnapshotHead | pb.SnapshotRows]:
        """The head, then the rows; the last SnapshotRows is empty and has the checksum of all rows."""
        with self.path.open("rb") as file:
            file.seek(len(MAGIC))
            try:
                yield pb.SnapshotHead.FromString(self._frame(file))
                while (rows := pb.SnapshotRows.FromString(self._frame(file))).keys:
                    yield rows
                    progress(file.tell(), self.size)
                yield rows
            except DecodeError as error:
                raise SnapshotFileError(f"{self.path}: damaged before byte {file.tell()}") from error

    def _frame(self, file: BinaryIO) -> bytes:
        # Only the size of the file limits a frame: earlier versions had no limit for values.
        length = int.from_bytes(file.read(_LENGTH_BYTES), "big")
        frame = file.read(length) if length <= self.size - file.tell() else b""
        if len(frame) != length:
            raise SnapshotFileError(f"{self.path}: truncated or damaged before byte {file.tell()}")
        return frame
