r"""Locks, elections and semaphores: owners, fencing tokens and waiting clients.

A lock is only a set of keys (raftkv.recipes.waiters), so there is no list of locks. They are recognized by their names, which end
with the lease of the key:

    NAME/694d81                       a lock; with a value, an election (or a party, which looks the same)
    NAME/read/694d81  NAME/write/...  a read-write lock
    NAME/held/694d81  NAME/line/...   a semaphore; only NAME/line/: a queue, or a semaphore without owners

Locks of etcd's clients have the same names. All keys with leases are searched in slices, at most once a second for all pages. The
queues are read only for the rows of a page.
"""

from base64 import b64decode
from collections.abc import Callable, Iterable
from typing import Final, NamedTuple

from raftkv.pb.kv import KeyValue
from raftkv.pb.owners import FindOwnersRequest, KeyOwners
from raftkv.pb.rpc import RangeRequest
from raftkv.recipes.requests import prefix_end
from raftkv.server.peer.rpc import PeerMethod
from raftkv.server.replica.replica import Replica
from raftkv.server.rpc.method import Call
from raftkv.server.state.mvcc.sliced_work import SLICE_ROWS, SlicedWork, finish
from raftkv.server.ui.api import Json, QueryAuthorizer, QueryParameters, encoded
from raftkv.server.ui.leases import RESPONSE_TIMEOUT_S, LeasesView, settle

SEARCH_INTERVAL_S: Final = 1.0
MAX_ENTRIES: Final = 100
"""Entries of a queue in a response."""
MAX_READ: Final = 10_000
"""Keys that are read to find these entries among those of other queues."""
MAX_TIMES: Final = 10
"""Entries whose remaining TTLs are requested."""
PREVIEW_BYTES: Final = 256

LOCK, ELECTION, READ_WRITE, SEMAPHORE, QUEUE = "lock", "election", "read-write lock", "semaphore", "queue"
_KIND_OF_PART: Final = {b"read": READ_WRITE, b"write": READ_WRITE, b"held": SEMAPHORE, b"line": SEMAPHORE}


class LockQueue(NamedTuple):
    """A lock, election or similar."""

    name: bytes
    """The prefix of its keys, with the slash."""
    kind: str
    size: int
    """Number of keys."""


class LocksView:
    """Queries about locks and elections."""

    def __init__(self, replica: Replica, authorizer: QueryAuthorizer, leases: LeasesView, now: Callable[[], float]) -> None:
        self._replica = replica
        self._authorizer = authorizer
        self._leases = leases
        self._now = now
        self._found: list[LockQueue] = []
        self._found_at = float("-inf")

    async def page(self, call: Call, parameters: QueryParameters) -> Json:
        """Returns `limit` locks from `offset` on, by name; with `find`, only names that contain it."""
        limit, offset, find = parameters.limit(50), parameters.number("offset", 0, most=2**31), parameters.text("find").encode()
        queues = [queue for queue in await self._queues() if find in queue.name]
        readable: list[LockQueue] = await self._replica.read_local(lambda: self._readable(call, queues))
        rows = [self._row(queue) for queue in readable[offset : offset + limit]]
        await self._add_processes([row["holder"] for row in rows if row["holder"]])
        return {"found": len(readable), "hidden": len(queues) - len(readable), "locks": rows}

    async def details(self, call: Call, parameters: QueryParameters) -> Json:
        """Returns the lock with this `name` and its first entries in order."""
        name = parameters.data("name")
        queue = next((queue for queue in await self._queues() if queue.name == name), None)
        self._authorizer.check_range(call, name, prefix_end(name))
        if queue is None:
            return {"lock": None}
        kind = self._exact_kind(queue)
        key_values = self._oldest(name, MAX_ENTRIES)
        holders = owner_keys(kind, name, key_values)
        left = await self._leases.times_left([found.lease for found in key_values[:MAX_TIMES]])
        entries = [{**_entry(found), "holds": found.key in holders, "left": left.get(found.lease)} for found in key_values]
        await self._add_processes(entries)
        return {"lock": {**self._row(queue), "entries": entries}}

    # --- search ---------------------------------------------------------------------------------------------------------

    async def _queues(self) -> list[LockQueue]:
        if self._now() - self._found_at > SEARCH_INTERVAL_S:
            self._found = await self._replica.read_local(self._search)
            self._found_at = self._now()
        return self._found

    def _search(self) -> SlicedWork[list[LockQueue]]:
        """Returns all locks. Those that appear or disappear meanwhile may be missing."""
        kinds: dict[bytes, str] = {}
        sizes: dict[bytes, int] = {}
        for number, (key, lease) in enumerate(list(self._replica.machine.lessor.by_key.items()), start=1):
            if number % SLICE_ROWS == 0:
                yield
            belongs = queue_of(key, lease)
            if belongs is not None:
                name, kind = belongs
                kinds[name] = kind
                sizes[name] = sizes.get(name, 0) + 1
        return [LockQueue(name, kinds[name], sizes[name]) for name in sorted(sizes)]

    def _readable(self, call: Call, queues: list[LockQueue]) -> SlicedWork[list[LockQueue]]:
        """Returns the locks that the user may read."""
        readable: list[LockQueue] = []
        for number, queue in enumerate(queues, start=1):
            if self._authorizer.may_read(call, queue.name, prefix_end(queue.name)):
                readable.append(queue)
            if number % SLICE_ROWS == 0:
                yield
        return readable

    # --- responses ------------------------------------------------------------------------------------------------------

    async def _add_processes(self, entries: list[Json]) -> None:
        """Adds the owner to each entry, as far as the leader knows it and responds in time."""
        if not entries:
            return
        by_key = {b64decode(entry["key"]): entry for entry in entries}
        reply = self._replica.call_leader(PeerMethod.FIND_OWNERS, FindOwnersRequest(keys=list(by_key)).SerializeToString())
        await settle([reply], RESPONSE_TIMEOUT_S)
        if reply.done() and not reply.cancelled() and reply.exception() is None:
            for owner in KeyOwners.FromString(reply.result()).owners:
                entry = by_key[owner.key]
                entry["process"] = {"host": owner.host, "pid": owner.pid, "program": owner.program}
                if owner.HasField("age_ms") and owner.holds == entry.get("holds", True):
                    entry["age"] = owner.age_ms // 1000

    def _row(self, queue: LockQueue) -> Json:
        oldest = self._oldest(queue.name, 1)
        kind = self._exact_kind(queue, oldest)
        row: Json = {"name": encoded(queue.name), "kind": kind, "size": queue.size, "holder": None, "held": 1}
        if kind == SEMAPHORE:
            row["held"] = self._count(queue.name + b"held/")
            oldest = self._oldest(queue.name + b"held/", 1)
        elif kind == QUEUE:
            row["held"], oldest = 0, []
        elif kind == READ_WRITE:
            row["held"] = self._count_readers(queue.name)
        if oldest:
            row["holder"] = _entry(oldest[0])
        return {**row, "waiting": max(0, queue.size - row["held"])}

    def _exact_kind(self, queue: LockQueue, oldest: "list[KeyValue] | None" = None) -> str:
        if queue.kind == SEMAPHORE and not self._count(queue.name + b"held/") and self._count(queue.name + b"items/"):
            return QUEUE
        if queue.kind == LOCK:
            first = oldest if oldest is not None else self._oldest(queue.name, 1)
            return ELECTION if first and first[0].value else LOCK
        return queue.kind

    def _count_readers(self, name: bytes) -> int:
        """Returns how many readers hold the lock together: those before the first writer, or 1 if a writer holds it."""
        writers = self._oldest(name + b"write/", 1)
        if not writers:
            return self._count(name + b"read/")
        readers = self._oldest(name + b"read/", MAX_ENTRIES)
        return max(1, sum(reader.create_revision < writers[0].create_revision for reader in readers))

    def _count(self, prefix: bytes) -> int:
        return self._replica.store.read_view().count(prefix, prefix_end(prefix))

    def _oldest(self, prefix: bytes, limit: int) -> list[KeyValue]:
        """Returns the keys with a prefix that were created first, without those of other locks, such as `job/7/` below `job/`."""
        read = limit
        while True:
            request = RangeRequest(
                key=prefix,
                range_end=prefix_end(prefix),
                sort_target=RangeRequest.CREATE,
                sort_order=RangeRequest.ASCEND,
                limit=read,
            )
            response = finish(self._replica.store.range(request))
            found = [each for each in response.kvs if _is_entry_of(each, prefix)]
            if len(found) >= limit or not response.more or read >= MAX_READ:
                return found[:limit]
            read *= 10


def queue_of(key: bytes, lease: int) -> tuple[bytes, str] | None:
    """Returns the prefix and the apparent kind of the lock to which a key with this lease belongs."""
    prefix, slash, place = key.rpartition(b"/")
    own = b"%x" % lease
    if not slash or not (place == own or place.startswith(own + b"-")):
        return None
    name, _, part = prefix.rpartition(b"/")
    if name and part in _KIND_OF_PART:
        return name + b"/", _KIND_OF_PART[part]
    return prefix + b"/", LOCK


def _is_entry_of(found: KeyValue, prefix: bytes) -> bool:
    """Returns whether a key is an entry of the queue `prefix`, or of one part of it (`NAME/read/`)."""
    queue = queue_of(found.key, found.lease)
    return queue is not None and (queue[0] == prefix or found.key.rpartition(b"/")[0] + b"/" == prefix)


def owner_keys(kind: str, name: bytes, entries: Iterable[KeyValue]) -> set[bytes]:
    """Returns the keys of the owners. `entries` must be in the order of creation."""
    keys = [found.key for found in entries]
    if kind == SEMAPHORE:
        return {key for key in keys if key.startswith(name + b"held/")}
    if kind == QUEUE:
        return set()
    if kind == READ_WRITE and keys and keys[0].startswith(name + b"read/"):
        writer = next((place for place, key in enumerate(keys) if not key.startswith(name + b"read/")), len(keys))
        return set(keys[:writer])
    return set(keys[:1])


def _entry(found: KeyValue) -> Json:
    return {
        "key": encoded(found.key),
        "token": found.create_revision,
        "lease": f"{found.lease:x}",
        "value": encoded(found.value[:PREVIEW_BYTES]),
        "process": None,
        "age": None,
    }
