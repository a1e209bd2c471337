"""Locks, elections, semaphores and queues: owners, fencing tokens and waiting clients.

They are recognized by their keys (raftkv.recipes.key_names). All keys with leases are searched in slices, at most once a second for
all pages. The items of queues have no leases, so finding them takes all keys, which are searched less often if there are many. The
entries are read only for the rows of a page.
"""

from base64 import b64decode
from collections.abc import Callable
from itertools import islice
from typing import Final, NamedTuple

from raftkv.pb.kv import KeyValue
from raftkv.pb.owners import FindOwnersRequest, KeyOwners
from raftkv.pb.rpc import RangeRequest
from raftkv.recipes.key_names import ELECTION, LOCK, QUEUE, READ_WRITE, SEMAPHORE, owner_keys, queue_of, queue_part_of
from raftkv.recipes.requests import prefix_end
from raftkv.server.peer.rpc import PeerMethod
from raftkv.server.replica.replica import Replica
from raftkv.server.rpc.method import Call
from raftkv.server.state.mvcc.sliced_work import SLICE_ROWS, SlicedWork, finish
from raftkv.server.ui.api import Json, QueryAuthorizer, QueryParameters, encoded
from raftkv.server.ui.leases import RESPONSE_TIMEOUT_S, LeasesView, settle

SEARCH_INTERVAL_S: Final = 1.0
SEARCHED_KEYS_PER_S: Final = 100_000
"""Limits the search for queues to a few percent of a core."""
MAX_ENTRIES: Final = 100
"""Entries of a queue in a response."""
MAX_READ: Final = 10_000
"""Keys that are read to find these entries among those of other queues."""
MAX_TIMES: Final = 10
"""Entries whose remaining TTLs are requested."""
PREVIEW_BYTES: Final = 256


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
        self._work_queues: set[bytes] = set()
        self._work_queues_at = float("-inf")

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
        key_values = self._oldest(name + b"line/" if kind == QUEUE else name, MAX_ENTRIES)
        holders = owner_keys(kind, name, key_values)
        left = await self._leases.times_left([found.lease for found in key_values[:MAX_TIMES]])
        entries = [{**_entry(found), "holds": found.key in holders, "left": left.get(found.lease)} for found in key_values]
        await self._add_processes(entries)
        return {"lock": {**self._row(queue), "entries": entries}}

    # --- search ---------------------------------------------------------------------------------------------------------

    async def _queues(self) -> list[LockQueue]:
        if self._now() - self._work_queues_at > max(SEARCH_INTERVAL_S, self._replica.store.key_count / SEARCHED_KEYS_PER_S):
            self._work_queues = await self._replica.read_local(self._search_work_queues)
            self._work_queues_at = self._now()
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
        kinds.update(dict.fromkeys(self._work_queues, QUEUE))
        return [LockQueue(name, kinds[name], sizes.get(name, 0)) for name in sorted(kinds)]

    def _search_work_queues(self) -> SlicedWork[set[bytes]]:
        """Returns the prefixes of the queues that have items or dead letters."""
        found: set[bytes] = set()
        position = b""
        while keys := list(islice(self._replica.store.read_view().index.keys(position, None), SLICE_ROWS)):
            found.update(belongs[0] for key in keys if (belongs := queue_part_of(key)))
            position = keys[-1] + b"\0"
            yield
        return found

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
        oldest = [] if queue.kind == QUEUE else self._oldest(queue.name, 1)
        kind = self._exact_kind(queue, oldest)
        row: Json = {"name": encoded(queue.name), "kind": kind, "size": queue.size, "holder": None, "held": 1}
        if kind == SEMAPHORE:
            row["held"] = self._count(queue.name + b"held/")
            oldest = self._oldest(queue.name + b"held/", 1)
        elif kind == QUEUE:
            counts = {part: self._count(queue.name + part.encode() + b"/") for part in ("items", "claims", "dead")}
            return {**row, **counts, "held": 0, "waiting": queue.size}
        elif kind == READ_WRITE:
            row["held"] = self._count_readers(queue.name)
        if oldest:
            row["holder"] = _entry(oldest[0])
        return {**row, "waiting": max(0, queue.size - row["held"])}

    def _exact_kind(self, queue: LockQueue, oldest: "list[KeyValue] | None" = None) -> str:
        if queue.kind == SEMAPHORE and not self._count(queue.name + b"held/"):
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


def _is_entry_of(found: KeyValue, prefix: bytes) -> bool:
    """Returns whether a key is an entry of the queue `prefix`, or of one part of it (`NAME/read/`)."""
    queue = queue_of(found.key, found.lease)
    return queue is not None and (queue[0] == prefix or found.key.rpartition(b"/")[0] + b"/" == prefix)


def _entry(found: KeyValue) -> Json:
    return {
        "key": encoded(found.key),
        "token": found.create_revision,
        "lease": f"{found.lease:x}",
        "value": encoded(found.value[:PREVIEW_BYTES]),
        "process": None,
        "age": None,
    }
