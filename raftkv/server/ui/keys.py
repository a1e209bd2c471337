"""Keys as a tree, in pages, and the versions of a key.

    prefix "jobs/"      jobs/a/1  jobs/a/2  jobs/b  ->  a/ (2 keys)  b

A folder takes a count and a search for the next one, both in the index in memory, so a page costs the same for two keys as for a
million. Keys are bytes; one without a slash after the prefix is a leaf.
"""

from collections.abc import Iterator
from itertools import islice
from typing import Final

from raftkv.pb.kv import KeyValue
from raftkv.recipes.requests import prefix_end
from raftkv.server.replica.replica import Replica
from raftkv.server.rpc.method import Call
from raftkv.server.state.mvcc.layout import decode_revision, encode_revision, version_prefix
from raftkv.server.state.mvcc.read_view import ReadView
from raftkv.server.state.mvcc.sliced_work import SLICE_ROWS, SlicedWork
from raftkv.server.storage.engine import Table
from raftkv.server.ui.api import Json, QueryAuthorizer, QueryParameters, encoded

SEPARATOR: Final = b"/"
MAX_READ_BYTES: Final = 1 << 20
"""A page ends with the value that exceeds this."""
PREVIEW_BYTES: Final = 256
"""Bytes of a value in a list."""
MAX_VERSION_BYTES: Final = 16 * 1024
"""Bytes of a value in a history."""


class KeysView:
    """Queries about keys, from local state."""

    def __init__(self, replica: Replica, authorizer: QueryAuthorizer) -> None:
        self._replica = replica
        self._authorizer = authorizer

    async def children(self, call: Call, parameters: QueryParameters) -> Json:
        """Returns `limit` folders and keys directly below `prefix`, from the one after `after` on. Also returns the one
        that leads to the key `reveal`, which may be many pages away.
        """
        prefix, after, reveal = parameters.data("prefix"), parameters.data("after"), parameters.data("reveal")
        limit = parameters.limit()
        self._authorizer.check_range(call, prefix, prefix_end(prefix))
        response: Json = await self._replica.read_local(lambda: self._children(prefix, after, limit, reveal))
        return response

    async def find(self, call: Call, parameters: QueryParameters) -> Json:
        """Returns the first `limit` readable keys whose names contain `part`, or only the key with exactly this name."""
        part, limit = parameters.data("part"), parameters.limit(50)
        found: list[bytes] = await self._replica.read_local(lambda: self._find(call, part, limit + 1))
        return {"keys": [encoded(key) for key in found[:limit]], "more": len(found) > limit}

    async def history(self, call: Call, parameters: QueryParameters) -> Json:
        """Returns the stored versions of `key`, the newest first, optionally only those `before` a revision."""
        key, limit = parameters.data("key"), parameters.limit(50)
        before = parameters.number("before", 0, most=2**62) or 2**62
        self._authorizer.check_range(call, key)
        response: Json = await self._replica.read_local(lambda: self._history(key, before, limit))
        return response

    def _find(self, call: Call, part: bytes, limit: int) -> SlicedWork[list[bytes]]:
        if self._replica.store.read_view().count(part, part + b"\0") and self._authorizer.may_read(call, part):
            return [part]
        found: list[bytes] = []
        for keys in key_slices(self._replica):
            found += (key for key in keys if part in key and self._authorizer.may_read(call, key))
            if len(found) >= limit:
                break
            yield
        return found

    def _children(self, prefix: bytes, after: bytes, limit: int, reveal: bytes) -> Json:
        read_view = self._replica.store.read_view()
        end = prefix_end(prefix)
        bound = None if end == b"\0" else end
        rows: list[Json] = []
        more, read = False, 0
        for key, folder in children(read_view, prefix, after, bound):
            if len(rows) == limit or read > MAX_READ_BYTES:
                more = True
                break
            rows.append(_folder(read_view, key) if folder else _leaf(read_view, key))
            read += rows[-1].get("size", 0)
        return {
            "revision": read_view.revision,
            "count": read_view.count(prefix, bound),
            "more": more,
            "rows": rows,
            "revealed": _child_towards(read_view, prefix, reveal),
        }

    def _history(self, key: bytes, before: int, limit: int) -> Json:
        read_view = self._replica.store.read_view()
        compacted = max(read_view.compact_revision, 0)
        versions: list[Json] = []
        read, more = 0, False
        for revision, value in stored_versions(read_view, key, before, compacted):
            if len(versions) == limit or read > MAX_READ_BYTES:
                more = True
                break
            versions.append(_version(revision, value))
            read += len(value)
        return {"revision": read_view.revision, "compacted": compacted, "versions": versions, "more": more}


def key_slices(replica: Replica) -> Iterator[list[bytes]]:
    """Yields the names of all keys in slices, between which the store may change."""
    position = b""
    while keys := list(islice(replica.store.read_view().index.keys(position, None), SLICE_ROWS)):
        yield keys
        position = keys[-1] + b"\0"


def _child_towards(read_view: ReadView, prefix: bytes, key: bytes) -> Json | None:
    if not key.startswith(prefix) or not read_view.count(key, key + b"\0"):
        return None
    slash = key.find(SEPARATOR, len(prefix))
    return _leaf(read_view, key) if slash < 0 else _folder(read_view, key[: slash + 1])


def children(read_view: ReadView, prefix: bytes, after: bytes, end: bytes | None) -> Iterator[tuple[bytes, bool]]:
    """Yields each child of a prefix in order, and whether it is a folder. The index must not change meanwhile."""
    position = max(prefix, _first_key_after(after, folder=after.endswith(SEPARATOR)))
    while True:
        key = next(read_view.index.keys(position, end), None)
        if key is None:
            return
        slash = key.find(SEPARATOR, len(prefix))
        folder = slash >= 0
        child = key[: slash + 1] if folder else key
        yield child, folder
        position = _first_key_after(child, folder=folder)


def _first_key_after(child: bytes, *, folder: bool) -> bytes:
    """Returns the first possible key after a child, or an empty one if there is no child."""
    if folder:
        return prefix_end(child)
    return child + b"\0" if child else b""


def stored_versions(read_view: ReadView, key: bytes, before: int, compacted: int) -> Iterator[tuple[int, bytes]]:
    """Yields versions from new to old with their encoded KeyValues, which are empty for deletions. Of the versions up to the
    compacted revision only the newest is valid; others may not be deleted yet.
    """
    first = version_prefix(key)
    for row, value in read_view.reader().scan(Table.HISTORY, first, first + encode_revision(before, 0), reverse=True):
        revision, _ = decode_revision(row)
        if value or revision > compacted:
            yield revision, value
        if revision <= compacted:
            return


def _folder(read_view: ReadView, key: bytes) -> Json:
    return {"key": encoded(key), "folder": True, "count": read_view.count(key, prefix_end(key))}


def _leaf(read_view: ReadView, key: bytes) -> Json:
    found = KeyValue.FromString(read_view.get(key) or b"")
    return {
        "key": encoded(key),
        "folder": False,
        "size": len(found.value),
        "value": encoded(found.value[:PREVIEW_BYTES]),
        "mod_revision": found.mod_revision,
        "create_revision": found.create_revision,
        "version": found.version,
        "lease": f"{found.lease:x}" if found.lease else "",
    }


def _version(revision: int, encoded_kv: bytes) -> Json:
    if not encoded_kv:
        return {"revision": revision, "deleted": True}
    found = KeyValue.FromString(encoded_kv)
    return {
        "revision": revision,
        "deleted": False,
        "size": len(found.value),
        "value": encoded(found.value[:MAX_VERSION_BYTES]),
        "version": found.version,
        "create_revision": found.create_revision,
        "lease": f"{found.lease:x}" if found.lease else "",
    }
