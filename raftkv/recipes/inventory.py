"""Finds the recipes that are in use and reads their state, for the command line and the dashboard.

    names of keys --find--> Recipe --summarize--> Summary --with_values, read_items--> details

It only reads keys (raftkv.recipes.key_names), through a function that the caller passes: of a client, or of the member's own store.
"""

from collections import Counter, defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from dataclasses import dataclass
from math import inf
from typing import Final, NamedTuple

from raftkv.pb.kv import KeyValue
from raftkv.pb.rpc import RangeRequest, RangeResponse
from raftkv.recipes import key_names
from raftkv.recipes.contenders import Contender
from raftkv.recipes.key_names import DOUBLE_BARRIER, ELECTION, LOCK, PARTY, QUEUE, READ_WRITE, SEMAPHORE
from raftkv.recipes.requests import ALL_KEYS, one, prefix_end

PAGE_KEYS: Final = 500
_CLIENT_FOLDERS: Final = {READ_WRITE: (b"read/", b"write/"), SEMAPHORE: (b"held/", b"line/"), QUEUE: (b"claims/", b"line/")}
_HOLDER_STATES: Final = {ELECTION: "leads", PARTY: "member", QUEUE: "works", DOUBLE_BARRIER: "inside"}

Read = Callable[[RangeRequest], Awaitable[RangeResponse]]


class Reader:
    """Reads keys in pages.

    Args:
        read: Executes a request.
        one_revision: Read everything at the revision of the first response. Live views do without, because a read of a past
            revision also passes all deleted keys, of which a busy lock has many.
        page_keys: Keys in one response.
        value_bytes: After values of this total size, `value` returns None.
    """

    def __init__(self, read: Read, *, one_revision: bool = False, page_keys: int = PAGE_KEYS, value_bytes: float = inf) -> None:
        self._read = read
        self._one_revision = one_revision
        self._page_keys = page_keys
        self._value_bytes = value_bytes
        self._revision = 0

    async def _range(self, request: RangeRequest) -> RangeResponse:
        request.revision = self._revision
        response = await self._read(request)
        if self._one_revision:
            self._revision = self._revision or response.header.revision
        return response

    async def get(self, key: bytes) -> KeyValue | None:
        """Reads one key."""
        return next(iter((await self._range(one(key))).kvs), None)

    async def value(self, key: bytes) -> bytes | None:
        """Reads a value that may be large."""
        if self._value_bytes <= 0 or (found := await self.get(key)) is None:
            return None
        self._value_bytes -= len(found.value)
        return found.value

    async def keys(self, prefix: bytes, *, nested: bool = False) -> AsyncIterator[KeyValue]:
        """Yields the keys directly under a prefix, without values. `nested`: also those in its folders."""
        first, end = prefix or ALL_KEYS, prefix_end(prefix)
        while True:
            page = await self._range(RangeRequest(key=first, range_end=end, limit=self._page_keys, keys_only=True))
            for each in page.kvs:
                slash = -1 if nested else each.key.find(b"/", len(prefix))
                if slash < 0:
                    first = each.key + b"\0"
                    yield each
                else:
                    first = prefix_end(each.key[: slash + 1])
            if not page.more:
                return


# --- finding


class Recipe(NamedTuple):
    """What the names of its keys show. Elections and double barriers still have the kind LOCK."""

    prefix: bytes
    """Its name and a slash."""
    kind: str
    items: int | None = None
    dead: int | None = None


class KeyCounts:
    """Counts the keys of recipes, by prefix and by kind or folder."""

    def __init__(self) -> None:
        self.by_prefix: defaultdict[bytes, Counter[str]] = defaultdict(Counter)

    def add(self, key: bytes, lease: int = 0, *, name: bytes | None = None) -> None:
        """`name`: the name that a user has given. So `db/write` is a lock, and not the writers of `db`."""
        if part := key_names.queue_part_of(key):
            self.by_prefix[part[0]][part[1].decode()] += 1
        elif lease and (belongs := key_names.queue_of(key, lease)):
            prefix, kind = belongs
            folder = key.rpartition(b"/")[0]
            if folder == name and kind != PARTY:
                prefix, kind = folder + b"/", LOCK
            self.by_prefix[prefix]["line" if folder == prefix + b"line" else kind] += 1


def recipes_at(prefix: bytes, counts: Counter[str]) -> Iterator[Recipe]:
    """Yields the recipes with one name. Those of different kinds may share it, such as a party and its election."""
    yield from (Recipe(prefix, kind) for kind in (LOCK, READ_WRITE, SEMAPHORE, PARTY) if counts[kind])
    if counts["items"] or counts["claims"] or counts["dead"] or (counts["line"] and not counts[SEMAPHORE]):
        yield Recipe(prefix, QUEUE, counts["items"], counts["dead"])


async def find(reader: Reader, prefix: bytes, *, max_keys: float = inf) -> tuple[list[Recipe], bool]:
    """Returns the recipes whose keys start with a prefix, by name, and whether the search was complete within `max_keys`."""
    counts, complete = KeyCounts(), True
    async for each in reader.keys(prefix, nested=True):
        if (max_keys := max_keys - 1) < 0:
            complete = False
            break
        counts.add(each.key, each.lease)
    return [recipe for name in sorted(counts.by_prefix) for recipe in recipes_at(name, counts.by_prefix[name])], complete


async def find_named(reader: Reader, name: bytes) -> list[Summary]:
    """Returns the recipes with exactly this name."""
    prefix, counts = name + b"/", KeyCounts()
    for folder in (b"", b"read/", b"write/", b"held/", b"line/", b"items/", b"claims/", b"dead/", b"in/"):
        async for each in reader.keys(prefix + folder):
            counts.add(each.key, each.lease, name=name)
    found = [await summarize(reader, recipe) for at, parts in counts.by_prefix.items() for recipe in recipes_at(at, parts)]
    return [summary for summary in found if summary.name == name]


# --- state


@dataclass(frozen=True, slots=True)
class Summary:
    """A recipe with its clients."""

    name: bytes
    kind: str
    clients: Sequence[Contender]
    """The holders, then the waiting clients, each in order, without values. Members of a party and claims of a queue hold."""
    items: int | None = None
    dead: int | None = None
    leader: bytes | None = None

    @property
    def holders(self) -> list[Contender]:
        """The clients that do not wait."""
        return [each for each in self.clients if each.holds]

    @property
    def waiting(self) -> int:
        """The number of the other clients."""
        return len(self.clients) - len(self.holders)

    def state_of(self, client: Contender) -> str:
        """What a client does, in the words of this kind of recipe."""
        if self.kind == READ_WRITE:
            verb = "read" if client.key.startswith(self.name + b"/read/") else "write"
            return f"{verb}s" if client.holds else f"waits to {verb}"
        return _HOLDER_STATES.get(self.kind, "holds") if client.holds else "waits"


async def summarize(reader: Reader, recipe: Recipe) -> Summary:
    """Reads the clients of a recipe, and its exact kind."""
    prefix, name, kind, leader = recipe.prefix, recipe.prefix[:-1], recipe.kind, None
    folders = _CLIENT_FOLDERS.get(kind, (b"",))
    keys = [each for folder in folders async for each in reader.keys(prefix + folder) if _is_client(each, kind)]
    keys.sort(key=lambda each: each.create_revision)
    holders = key_names.owner_keys(kind, prefix, keys)
    if kind == LOCK and keys and (oldest := await reader.get(keys[0].key)) is not None and not key_names.is_plain_lock(oldest):
        if oldest.value == key_names.AT_BARRIER:
            name, kind = name.removesuffix(b"/in"), DOUBLE_BARRIER
            holders = set() if await reader.get(name + b"/ready") is None else {each.key for each in keys}
        else:
            kind, leader = ELECTION, oldest.value
    clients = [Contender(each.key, b"", each.create_revision, each.lease, each.key in holders) for each in keys]
    return Summary(name, kind, sorted(clients, key=lambda each: not each.holds), recipe.items, recipe.dead, leader)


def _is_client(found: KeyValue, kind: str) -> bool:
    if key_names.queue_part_of(found.key):
        return kind == QUEUE and not _is_pause(found)
    belongs = key_names.queue_of(found.key, found.lease) if found.lease else None
    return belongs is not None and (belongs[1] == PARTY) == (kind == PARTY)


def _is_pause(claim: KeyValue) -> bool:
    """After a failed attempt, the worker writes its claim again, with a lease that lasts until the next attempt."""
    return claim.version > 1


async def with_values(reader: Reader, summary: Summary, limit: int) -> list[Contender]:
    """Returns the first clients, with the proposal of a candidate, the data of a member, or the id of a worker's item."""
    clients = []
    for client in summary.clients[:limit]:
        value: bytes | None = b""
        if summary.kind in {ELECTION, PARTY}:
            value = await reader.value(client.key)
        elif summary.kind == QUEUE and client.holds:
            value = client.key.rpartition(b"/")[2]
        clients.append(client._replace(value=b"(not read)" if value is None else value))
    return clients


class QueueItem(NamedTuple):
    """An item or a dead letter."""

    key: bytes
    id: str
    state: str
    """`ready`, `claimed`, `retry later` or `dead`."""
    priority: int
    attempts: int | None
    """Including the current one. None for a dead letter, which does not record them."""
    value: bytes | None
    """None: not read; see `Reader`."""


async def read_items(reader: Reader, name: bytes, limit: int) -> list[QueueItem]:
    """Returns the first `limit` items of a queue in order, and then as many dead letters."""
    items: list[QueueItem] = []
    for folder in (b"/items/", b"/dead/"):
        end = len(items) + limit
        async for each in reader.keys(name + folder):
            if len(items) == end:
                break
            if key_names.queue_part_of(each.key):
                items.append(await _read_item(reader, name, each))
    return items


async def _read_item(reader: Reader, name: bytes, item: KeyValue) -> QueueItem:
    folder, _, item_id = item.key.rpartition(b"/")
    state, attempts = "dead", None
    if folder.endswith(b"/items"):
        state, attempts = "ready", item.version - 1
        if attempts and (claim := await reader.get(name + b"/claims/" + item_id)) is not None:
            state = "retry later" if _is_pause(claim) else "claimed"
        if attempts and (undelivered := await reader.get(name + b"/undelivered/" + item_id)) is not None:
            attempts -= int(undelivered.value) if undelivered.value.isdigit() else 0
    priority = int(item_id[:8], 16) - 2**31
    return QueueItem(
        item.key, item_id.decode(errors="backslashreplace"), state, priority, attempts, await reader.value(item.key)
    )
