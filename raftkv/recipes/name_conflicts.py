"""Rejects a lock or election whose name a read-write lock uses, and the reverse. They have separate queues, so both would hold.

    name/694d81-2            a lock or election
    name/write/694d7e-02     a writer; the leading zero distinguishes it from the lock `name/write`

The client with the younger key fails, so of two that arrive together one holds. A lock reads all older keys below its name anyway
before it holds. A reader or writer adds one read to the transaction that puts its key.
"""

import re
from collections.abc import Iterable
from typing import Final

from raftkv.errors import NameConflictError
from raftkv.pb import kv, rpc
from raftkv.recipes.protocol import UnaryKV
from raftkv.recipes.requests import prefix_end
from raftkv.recipes.waiters import EnterResult, Waiters

READERS: Final = b"read/"
WRITERS: Final = b"write/"
FIRST_PAGE = 16
"""Few enough keys for a response that the cluster keeps for retries."""
MAX_PAGE = 1024

_LOCK: Final = "a lock or election"
_READ_WRITE: Final = "a read-write lock"
_LEASE_AND_NUMBER: Final = re.compile(rb"[-0-9a-f]*")


def marked(key: bytes) -> bytes:
    """The key of a reader or writer, for a key from `Session.key`."""
    folder, _, own = key.rpartition(b"/")
    lease, _, number = own.partition(b"-")
    return b"%s/%s-0%s" % (folder, lease, number or b"1")


def _is_marked(key: bytes) -> bool:
    return b"-0" in key.rpartition(b"/")[2]


class OtherKind:
    """The clients that must not use `name` before the client with `key`. For other recipes than these two kinds there are none."""

    def __init__(self, name: str, key: bytes) -> None:
        self._name = name
        self._prefix = name.encode() + b"/"
        folder = key[len(self._prefix) : key.rindex(b"/") + 1]
        self._is_lock = not folder
        self.first_read = self._read(self._prefix + b"1", FIRST_PAGE) if folder in {READERS, WRITERS} else None
        """For `enter`."""

    def reject(self, older: Iterable[kv.KeyValue]) -> None:
        """Raises NameConflictError if one of these keys belongs to the other kind."""
        if self._is_lock:
            others = Waiters(self._prefix + READERS, self._prefix + WRITERS).members(older)
            if any(_is_marked(each.key) for each in others):
                raise NameConflictError(self._name, _LOCK, _READ_WRITE)
        elif self.first_read is not None and not all(_is_marked(each.key) for each in Waiters(self._prefix).members(older)):
            raise NameConflictError(self._name, _READ_WRITE, _LOCK)

    async def check(self, store: UnaryKV, entry: EnterResult) -> None:
        """Rejects by the keys that `enter` has read. Reads further ones only if data has filled the first page."""
        revision, page = entry.place.revision, entry.also_read
        self.reject(each for each in (entry.front if page is None else page.kvs) if each.create_revision < revision)
        while page is not None and page.more:
            page = await store.range(self._read(self._after(page.kvs[-1].key), min(2 * len(page.kvs), MAX_PAGE)))
            self.reject(each for each in page.kvs if each.create_revision < revision)

    def _read(self, first: bytes, limit: int) -> rpc.RangeRequest:
        """Covers the keys that begin like a lease id. In key order, because a server would read all of them to sort them."""
        return rpc.RangeRequest(key=first, range_end=self._prefix + b"g", limit=limit, keys_only=True)

    def _after(self, key: bytes) -> bytes:
        """Where the next lock may be. After `name/chunks/7` it skips all that begins with `name/ch`."""
        own = _LEASE_AND_NUMBER.match(key, len(self._prefix))
        assert own is not None, "the pattern matches an empty text"
        return key + b"\0" if own.end() == len(key) else prefix_end(key[: own.end() + 1])
