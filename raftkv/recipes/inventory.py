"""Finds the recipes that are in use and reads their state, for the command line and the dashboard.

    names of keys --find--> Recipe --summarize--> Summary --with_values, read_items--> details

It only reads keys (raftkv.recipes.key_names), through a function that the caller passes: of a client, or of the member's own store.
"""

from collections import Counter, defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from math import inf
from typing import Final, NamedTuple

from raftkv.pb.kv import KeyValue
from raftkv.pb.rpc import RangeRequest, RangeResponse
from raftkv.recipes import key_names
from raftkv.recipes.contenders import Contender
from raftkv.recipes.key_names import DOUBLE_BARRIER, ELECTION, LOCK, PARTY, QUEUE, READ_WRITE, SEMAPHORE
from raftkv.recipes.queue_keys import ITEM, Failure, QueueKeys, id_of, name_of, priority_of, put_time_of
from raftkv.recipes.requests import ALL_KEYS, prefix_end
from raftkv.recipes.slot_keys import Holder, first_keys, holder_of, limit_key, limit_of

PAGE_KEYS: Final = 500
_CLIENT_FOLDERS: Final = {READ_WRITE: (b"read/", b"write/"), SEMAPHORE: (b"held/", b"line/"), QUEUE: (b"claims/", b"line/")}
_HOLDER_STATES: Final = {ELECTION: "leads", PARTY: "member", QUEUE: "works", DOUBLE_BARRIER: "inside"}
_AFTER_PRIORITY: Final = slice(8, None)
"""Of an item name. This part orders items by age."""
_LIMIT_SUFFIX: Final = limit_key(b"")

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

    async def get(self, key: bytes, *, keys_only: bool = False) -> KeyValue | None:
        """Reads one key."""
        return next(iter((await self._range(RangeRequest(key=key, keys_only=keys_only))).kvs), None)

    async def value(self, key: bytes) -> bytes | None:
        """Reads a value that may be large."""
        if self._value_bytes <= 0 or (found := await self.get(key)) is None:
            return None
        self._value_bytes -= len(found.value)
        return found.value

    async def keys(self, prefix: bytes, *, nested: bool = False, keys_only: bool = True) -> AsyncIterator[KeyValue]:
        """Yields the keys directly under a prefix. `nested`: also those in its folders."""
        first, end = prefix or ALL_KEYS, prefix_end(prefix)
        while True:
            page = await self._range(RangeRequest(key=first, range_end=end, limit=self._page_keys, keys_only=keys_only))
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
    oldest: bytes | None = None
    """The name of a queue's oldest item."""


class KeyCounts:
    """Counts the keys of recipes, by prefix and by kind or folder."""

    def __init__(self) -> None:
        self.by_prefix: defaultdict[bytes, Counter[str]] = defaultdict(Counter)
        self.oldest: dict[bytes, bytes] = {}

    def add(self, key: bytes, lease: int = 0, *, name: bytes | None = None) -> None:
        """`name`: the name that a user has given. So `db/write` is a lock, and not the writers of `db`."""
        if part := key_names.queue_part_of(key):
            self.by_prefix[part[0]][part[1].decode()] += 1
            if part[1] == b"items":
                item = name_of(key)
                if item[_AFTER_PRIORITY] <= self.oldest.get(part[0], item)[_AFTER_PRIORITY]:
                    self.oldest[part[0]] = item
        elif key.endswith(_LIMIT_SUFFIX):
            self.by_prefix[key.removesuffix(_LIMIT_SUFFIX) + b"/"][SEMAPHORE] += 1
        elif lease and (belongs := key_names.queue_of(key, lease)):
            prefix, kind = belongs
            folder = key.rpartition(b"/")[0]
            if folder == name and kind != PARTY:
                prefix, kind = folder + b"/", LOCK
            self.by_prefix[prefix]["line" if folder == prefix + b"line" else kind] += 1

    def recipes(self) -> Iterator[Recipe]:
        """Yields all recipes, by name."""
        for prefix in sorted(self.by_prefix):
            yield from recipes_at(prefix, self.by_prefix[prefix], self.oldest.get(prefix))


def recipes_at(prefix: bytes, counts: Counter[str], oldest: bytes | None = None) -> Iterator[Recipe]:
    """Yields the recipes with one name. Those of different kinds may share it, such as a party and its election."""
    yield from (Recipe(prefix, kind) for kind in (LOCK, READ_WRITE, SEMAPHORE, PARTY) if counts[kind])
    if counts["items"] or counts["claims"] or counts["dead"] or (counts["line"] and not counts[SEMAPHORE]):
        yield Recipe(prefix, QUEUE, counts["items"], counts["dead"], oldest)


async def find(reader: Reader, prefix: bytes, *, max_keys: float = inf) -> tuple[list[Recipe], bool]:
    """Returns the recipes whose keys start with a prefix, by name, and whether the search was complete within `max_keys`."""
    counts, complete = KeyCounts(), True
    async for each in reader.keys(prefix, nested=True):
        if (max_keys := max_keys - 1) < 0:
            complete = False
            break
        counts.add(each.key, each.lease)
    return list(counts.recipes()), complete


async def find_named(reader: Reader, name: bytes) -> list[Summary]:
    """Returns the recipes with exactly this name."""
    prefix, counts = name + b"/", KeyCounts()
    for folder in (b"", b"read/", b"write/", b"held/", b"line/", b"items/", b"claims/", b"dead/", b"in/"):
        async for each in reader.keys(prefix + folder):
            counts.add(each.key, each.lease, name=name)
    found = [await summarize(reader, recipe) for recipe in counts.recipes()]
    return [summary for summary in found if summary.name == name]


# --- state


class Slots(NamedTuple):
    """The limit of a semaphore, and what its clients hold or wait for."""

    limit: int | None
    """The stored one, or else that of the oldest client. None: all clients are of 0.9."""
    is_stored: bool
    held: int
    by_key: Mapping[bytes, Holder]
    """Without the clients of 0.9."""
    keys: Sequence[KeyValue]
    """Those of all clients, including the further keys of those with several slots."""

    def of(self, client: Contender) -> Holder:
        """A client of 0.9 has one slot without a number."""
        return self.by_key.get(client.key, Holder(limit=0, size=1))

    def text_of(self, client: Contender) -> str:
        """The numbers of its slots, or else their count."""
        holder = self.of(client)
        return ",".join(map(str, holder.slots)) or f"({holder.size} {'slot' if holder.size == 1 else 'slots'})"

    @property
    def usage(self) -> str:
        """The held slots and the limit, for people."""
        limit = "" if self.limit is None else f" of {self.limit}"
        return f"{self.held}{limit}{' (stored limit)' if self.is_stored else ''}"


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
    oldest_put_time: datetime | None = None
    """Of the items of a queue."""
    slots: Slots | None = None
    """Of a semaphore."""

    @property
    def holders(self) -> list[Contender]:
        """The clients that do not wait."""
        return [each for each in self.clients if each.holds]

    @property
    def waiting(self) -> int:
        """The number of the other clients."""
        return len(self.clients) - len(self.holders)

    def keys_of(self, client: Contender) -> list[bytes]:
        """A client of a semaphore has a key for each slot."""
        if self.slots is None:
            return [client.key]
        return [each.key for each in self.slots.keys if (each.create_revision, each.lease) == (client.token, client.lease)]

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
    found = [each for folder in folders async for each in reader.keys(prefix + folder, keys_only=kind != SEMAPHORE)]
    keys = sorted((each for each in found if _is_client(each, kind)), key=lambda each: each.create_revision)
    slots = None
    if kind == SEMAPHORE:
        stored = next((limit_of(each.value) for each in found if each.key == limit_key(name)), None)
        slots, keys = _slots(prefix, keys, stored), first_keys(keys)
    holders = key_names.owner_keys(kind, prefix, keys)
    if kind == LOCK and keys and (oldest := await reader.get(keys[0].key)) is not None and not key_names.is_plain_lock(oldest):
        if oldest.value == key_names.AT_BARRIER:
            name, kind = name.removesuffix(b"/in"), DOUBLE_BARRIER
            holders = set() if await reader.get(name + b"/ready") is None else {each.key for each in keys}
        else:
            kind, leader = ELECTION, oldest.value
    clients = [Contender(each.key, b"", each.create_revision, each.lease, each.key in holders) for each in keys]
    clients.sort(key=lambda each: not each.holds)
    return Summary(name, kind, clients, recipe.items, recipe.dead, leader, put_time_of(recipe.oldest or b""), slots)


def _slots(prefix: bytes, keys: Sequence[KeyValue], stored_limit: int | None) -> Slots:
    by_key = {each.key: holder for each in keys if (holder := holder_of(each.value)) is not None}
    holds = key_names.owner_keys(SEMAPHORE, prefix, first_keys(keys))
    held = sum(by_key[key].size if key in by_key else 1 for key in holds)
    limit = stored_limit or next((holder.limit for holder in by_key.values()), None)
    return Slots(limit, stored_limit is not None, held, by_key, keys)


def _is_client(found: KeyValue, kind: str) -> bool:
    if key_names.queue_part_of(found.key):
        return kind == QUEUE and not is_pause(found)
    belongs = key_names.queue_of(found.key, found.lease) if found.lease else None
    return belongs is not None and (belongs[1] == PARTY) == (kind == PARTY)


def is_pause(claim: KeyValue) -> bool:
    """After a failed attempt, the worker writes its claim again, with a lease that lasts until the next attempt."""
    return claim.version > 1


async def with_values(reader: Reader, summary: Summary, limit: int) -> list[Contender]:
    """Returns the first clients, each with its proposal, its data as a member, its label, or the name of its item."""
    clients = []
    for client in summary.clients[:limit]:
        value: bytes | None = b""
        if summary.kind in {ELECTION, PARTY}:
            value = await reader.value(client.key)
        elif summary.slots is not None:
            value = summary.slots.of(client).label.encode(errors="backslashreplace")
        elif summary.kind == QUEUE and client.holds:
            value = name_of(client.key)
        clients.append(client._replace(value=b"(not read)" if value is None else value))
    return clients


# --- items of queues


class QueueItem(NamedTuple):
    """An item or a dead letter."""

    key: bytes
    state: str
    """`ready`, `claimed`, `retry later` or `dead`."""
    attempts: int | None
    """Including the current one. None for a dead letter without a `failure`."""
    value: bytes | None
    """None: not read; see `Reader`."""
    failure: Failure | None = None
    """None for an item, and for a dead letter of 0.9."""

    @property
    def name(self) -> str:
        """Its item name."""
        return name_of(self.key).decode(errors="backslashreplace")

    @property
    def id(self) -> str | None:
        """The id with which it was put."""
        return id_of(name_of(self.key))

    @property
    def priority(self) -> int:
        """Smaller ones come out first."""
        return priority_of(name_of(self.key))

    @property
    def put_time(self) -> datetime | None:
        """None: 0.9 has put it."""
        return put_time_of(name_of(self.key))


async def item_keys(reader: Reader, folder: bytes) -> AsyncIterator[KeyValue]:
    """Yields the keys in a folder of a queue that belong to items, without values."""
    async for each in reader.keys(folder):
        if ITEM.fullmatch(each.key, len(folder)):
            yield each


async def find_item(reader: Reader, keys: QueueKeys, name_or_id: str) -> KeyValue | None:
    """Returns the key of an item or dead letter, without its value. An item name has precedence over an equal id."""

    async def named(name: bytes) -> KeyValue | None:
        if not ITEM.fullmatch(name):
            return None
        return await reader.get(keys.items + name, keys_only=True) or await reader.get(keys.dead + name, keys_only=True)

    if (found := await named(name_or_id.encode())) is not None:
        return found
    index = await reader.get(keys.index(name_or_id))
    return None if index is None else await named(index.value)


async def read_items(reader: Reader, name: bytes, limit: int) -> list[QueueItem]:
    """Returns the first `limit` items of a queue in order, and then as many dead letters."""
    keys = QueueKeys(name)
    items: list[QueueItem] = []
    for folder in (keys.items, keys.dead):
        end = len(items) + limit
        async for each in item_keys(reader, folder):
            if len(items) == end:
                break
            items.append(await read_item(reader, keys, each))
    return items


async def read_item(reader: Reader, keys: QueueKeys, item: KeyValue) -> QueueItem:
    """Reads the value and the state of an item or dead letter."""
    name, value = name_of(item.key), await reader.value(item.key)
    if item.key.startswith(keys.dead):
        record = await reader.get(keys.errors + name)
        failure = _failure(record.value) if record is not None and record.mod_revision == item.mod_revision else None
        return QueueItem(item.key, "dead", None if failure is None else failure.attempts, value, failure)
    state, attempts = "ready", item.version - 1
    if attempts and (claim := await reader.get(keys.claims + name)) is not None:
        state = "retry later" if is_pause(claim) else "claimed"
    undelivered = await reader.get(keys.undelivered + name) if attempts else None
    if undelivered is not None and undelivered.mod_revision > item.create_revision and undelivered.value.isdigit():
        attempts -= int(undelivered.value)
    return QueueItem(item.key, state, attempts, value)


def _failure(value: bytes) -> Failure | None:
    """None: another program has written the key. Escapes surrogates, such as those of a file name, which no output can encode."""
    try:
        failure = Failure.decode(value)
    except ValueError, KeyError, TypeError:
        return None
    return failure._replace(error=str(failure.error).encode(errors="backslashreplace").decode())
