"""Reads a database. A damaged file raises SnapshotFileError; nothing in it can make the reader loop or use much memory."""

import fcntl
import os
from collections.abc import Iterator
from pathlib import Path
from types import TracebackType
from typing import Self

from raftkv.errors import SnapshotFileError
from raftkv.server.replica.backup.bbolt.layout import (
    BRANCH,
    BRANCH_ELEMENT,
    BUCKET,
    BUCKET_HEADER,
    HEADER,
    LEAF,
    LEAF_ELEMENT,
    META_BYTES,
    Meta,
)

_PAGE_SIZES = [1024 << shift for shift in range(8)]
_MAX_DEPTH = 32
"""No tree is as deep, because branches have at least two children."""


class Database:
    """A database file, for reading. Bytes behind its last page are ignored."""

    def __init__(self, path: Path) -> None:
        self.path = path
        try:
            self._file = path.open("rb")
        except OSError as error:
            raise SnapshotFileError(f"{path}: {error.strerror}") from error
        try:
            self._lock()
            self.size = os.fstat(self._file.fileno()).st_size
            self._meta = self._read_meta()
            self._buckets = {name: value for flags, name, value in self._walk(self._meta.root) if flags & BUCKET}
        except BaseException:
            self._file.close()
            raise

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        self._file.close()

    @property
    def buckets(self) -> list[bytes]:
        """The names of all buckets, in order."""
        return list(self._buckets)

    def rows(self, bucket: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Keys and values of a bucket in ascending order; none if there is no such bucket."""
        value = self._buckets.get(bucket)
        if value is None:
            return
        if len(value) < BUCKET_HEADER.size:
            raise self._damaged("a bucket")
        root, _ = BUCKET_HEADER.unpack_from(value)
        elements = self._walk(root) if root else self._elements(value[BUCKET_HEADER.size :], LEAF)
        for _, key, row in elements:
            yield key, row

    def _lock(self) -> None:
        """Locks the file as bbolt does, where the file system has locks."""
        try:
            fcntl.flock(self._file, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError as error:
            raise SnapshotFileError(f"{self.path}: in use by another process, such as a running etcd: stop it first") from error
        except OSError:
            return

    def _read_meta(self) -> Meta:
        """Returns the newest valid meta page. If the first one is damaged, the page size is unknown, so all sizes are tried."""
        found = [Meta.decode(os.pread(self._file.fileno(), META_BYTES, offset)) for offset in (0, *_PAGE_SIZES)]
        valid = [meta for meta in found if meta is not None and meta.page_size in _PAGE_SIZES]
        if not valid:
            raise SnapshotFileError(f"{self.path}: not a snapshot of raftkv or etcd, or damaged in its first pages")
        newest = max(valid, key=lambda meta: meta.transaction)
        if newest.pages * newest.page_size > self.size:
            raise SnapshotFileError(
                f"{self.path}: truncated: {newest.pages * newest.page_size} bytes expected, {self.size} found"
            )
        return newest

    def _walk(self, root: int) -> Iterator[tuple[int, bytes, bytes]]:
        """The elements of all leaves below a page: flags, key, value. Keys must ascend, so no page is visited twice."""
        path = [iter([root])]
        last = b""
        while path:
            page_id = next(path[-1], None)
            if page_id is None:
                path.pop()
                continue
            page = self._page(page_id)
            flags = HEADER.unpack_from(page)[1]
            if flags == BRANCH and len(path) < _MAX_DEPTH:
                path.append(iter([child for child, _, _ in self._elements(page, BRANCH)]))
            elif flags == LEAF:
                for element in self._elements(page, LEAF):
                    if element[1] <= last:
                        raise self._damaged(f"page {page_id}")
                    last = element[1]
                    yield element
            else:
                raise self._damaged(f"page {page_id}")

    def _page(self, page_id: int) -> bytes:
        """A page with its overflow pages."""
        size = self._meta.page_size
        if page_id < self._meta.pages:
            page = os.pread(self._file.fileno(), size, page_id * size)
            found, _, _, overflow = HEADER.unpack_from(page)
            if found == page_id and page_id + overflow < self._meta.pages:
                return page + os.pread(self._file.fileno(), overflow * size, (page_id + 1) * size) if overflow else page
        raise self._damaged(f"page {page_id}")

    def _elements(self, page: bytes, kind: int) -> Iterator[tuple[int, bytes, bytes]]:
        """In a leaf: element flags, key, value. In a branch: page id of the child, its first key, nothing."""
        if len(page) < HEADER.size:
            raise self._damaged("a bucket")
        page_id, _, count, _ = HEADER.unpack_from(page)
        if HEADER.size + count * LEAF_ELEMENT.size > len(page):
            raise self._damaged(f"page {page_id}")
        for at in range(HEADER.size, HEADER.size + count * LEAF_ELEMENT.size, LEAF_ELEMENT.size):
            if kind == LEAF:
                number, position, key_bytes, value_bytes = LEAF_ELEMENT.unpack_from(page, at)
            else:
                position, key_bytes, number = BRANCH_ELEMENT.unpack_from(page, at)
                value_bytes = 0
            first, end = at + position, at + position + key_bytes
            if end + value_bytes > len(page):
                raise self._damaged(f"page {page_id}")
            yield number, page[first:end], page[end : end + value_bytes]

    def _damaged(self, what: str) -> SnapshotFileError:
        return SnapshotFileError(f"{self.path}: the database is damaged at {what}")
