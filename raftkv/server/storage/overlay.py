"""State changes that are not on disk yet, but readable at once: the event loop applies them, and the storage thread writes
them.

    put, delete, merge -> pending rows --seal--> sealed layers --written--> (in the engine)
                          one layer, grows       oldest first, frozen       dropped here

A read checks the pending rows, then the sealed layers from the newest to the oldest, then the engine. All of that happens on
the event loop; the storage thread only reads the frozen rows that `seal` returned. Each `seal` is followed by one `written`, in
the same order.

A read collects the layers before it reads the engine. The storage thread may finish writing a sealed layer in between: then the
read sees its rows twice, which is harmless. In the other order it could miss them: not in the engine's state yet, and no longer
among the layers.

Rows recently put into LIVE stay in memory for a while after they are on disk (`_Recent`), because keys are often read and
compared soon after they were written. Lists use them, too, because RocksDB steps over the earlier values of such keys. A view
uses them until the next layer with rows of LIVE is written.
"""

from bisect import bisect_left
from collections import deque
from collections.abc import Iterator
from itertools import islice
from typing import NamedTuple, Protocol

from raftkv.server.storage.engine import Engine, Reader, Row, Rows, Table, View
from raftkv.server.threshold import Threshold

RECENT_BYTES: Threshold = 16 * 1024 * 1024
"""Size of one generation of the rows that stay in memory. There are two."""
ROW_OVERHEAD = 128
"""The memory that a row needs in addition to its bytes."""

_SEEK_STEPS = 4
"""A seek in the engine costs as much as so many steps from row to row."""
_STEP_BYTES = 1024
"""Reading so many bytes from it costs as much as one step."""

_ADOPTED_RATIO = 4
"""Moving a pending row under adopted ones costs as much as copying so many of those."""

MAX_REMEMBERED_ROWS: Threshold = 4096
"""Rows of one batch to keep. Keeping a million deletions would block the event loop, so beyond this all are dropped."""


class _Layer(NamedTuple):
    """The rows of one `seal`."""

    rows: dict[Table, Rows]
    """Without tables that have no changes."""
    changes: int
    size: int


class _Recent:
    """Recently written or read rows, as they are on disk: two generations, of which the older is dropped as a whole."""

    __slots__ = ("_new", "_old", "_size", "writes")

    def __init__(self) -> None:
        self._new: Rows = {}
        self._old: Rows = {}
        self._size = 0
        self.writes = 0
        """Increases whenever rows on disk have changed."""

    def get(self, key: bytes) -> bytes | None:
        """The value on disk; None if there is none, or if it is not known."""
        value = self._new.get(key)
        return value if value is not None or key in self._new else self._old.get(key)

    def __contains__(self, key: bytes) -> bool:
        return key in self._new or key in self._old

    def keep(self, key: bytes, value: bytes | None) -> None:
        """Keeps the value that is on disk."""
        self._new[key] = value
        self._size += len(key) + len(value or b"") + ROW_OVERHEAD
        if self._size > RECENT_BYTES:
            self._old, self._new, self._size = self._new, {}, 0

    def find(self, keys: list[bytes]) -> Rows:
        """Rows of these keys. It ends where too many are missing, because each gap costs the reader below a seek instead of a step."""
        found: Rows = {}
        new, old, saved_steps = self._new, self._old, 2 * _SEEK_STEPS
        for key in keys:
            value = new[key] if key in new else old.get(key)
            if value is not None:
                found[key] = value
                saved_steps += 1 + len(value) // _STEP_BYTES
            elif saved_steps >= _SEEK_STEPS:
                saved_steps -= _SEEK_STEPS
            else:
                break
        return found

    def written(self, rows: Rows) -> None:
        """These rows are on disk now."""
        if len(rows) > MAX_REMEMBERED_ROWS:
            self.clear()
        elif rows:
            self.writes += 1
            for key, value in rows.items():
                self.keep(key, value)

    def clear(self) -> None:
        self._old, self._new, self._size = {}, {}, 0
        self.writes += 1


class _Layered:
    """Reads through layers of rows over a reader."""

    def __init__(self, base: Reader, stacks: dict[Table, list[Rows]], recent: _Recent) -> None:
        self._recent = recent
        self._below = base
        self._base_get = base.get
        self._base_scan = base.scan
        self._stacks = stacks
        """The layers of each table, the newest first."""
        self._orders: dict[Table, list[list[bytes]]] = {table: [[] for _ in stack] for table, stack in stacks.items()}
        """The keys of each layer in order, as far as scans have needed them."""

    def get(self, table: Table, key: bytes) -> bytes | None:
        """The value at `key`, or None."""
        for rows in self._stacks[table]:
            if key in rows:
                return rows[key]
        return self._base_get(table, key)

    def scan(
        self, table: Table, first: bytes = b"", end: bytes | None = None, *, reverse: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        """The rows in [first, end) as of this call, even if they change while they are read."""
        changes = self._changes(table, first, end)
        below = self._base_scan(table, first, end, reverse=reverse)
        if not changes:
            return below
        return _merged(below, [(key, changes[key]) for key in sorted(changes, reverse=reverse)], reverse=reverse)

    def first_row(self, table: Table, first: bytes, end: bytes | None, *, reverse: bool = False) -> Row | None:
        """The first row that `scan` would return."""
        row = self._below.first_row(table, first, end, reverse=reverse)
        if row is None:
            changes = self._changes(table, first, end)
        else:
            changes = self._changes(table, row[0], end) if reverse else self._changes(table, first, row[0] + b"\0")
        if not changes:
            return row
        key = max(changes) if reverse else min(changes)
        value = changes[key]
        return next(self.scan(table, first, end, reverse=reverse), None) if value is None else (key, value)

    def get_many(self, table: Table, keys: list[bytes], *, reverse: bool = False) -> Iterator[bytes]:
        """The values of keys that all exist, given in key order."""
        layers = self._stacks[table]
        if table is Table.LIVE and self._recent_is_valid():
            layers = [*layers, self._recent.find(keys)]
        return get_many_through(layers, self._below, table, keys, reverse=reverse)

    def _recent_is_valid(self) -> bool:
        """Whether the recent rows are those of the reader below."""
        return True

    def _changes(self, table: Table, first: bytes, end: bytes | None) -> Rows:
        """The rows of all layers in [first, end)."""
        changes: Rows = {}
        stack, orders = self._stacks[table], self._orders[table]
        for depth in range(len(stack) - 1, -1, -1):
            rows = stack[depth]
            if rows:
                for key in _keys_between(rows, orders[depth], first, end):
                    changes[key] = rows[key]
        return changes


class Keys(Protocol):
    """A set of keys."""

    def __contains__(self, key: bytes) -> bool: ...


class Overlay(_Layered):
    """The state as the state machine reads and writes it. `base` is the engine; without views, a plain reader is enough."""

    def __init__(self, base: Reader | Engine) -> None:
        self._base = base
        self._pending: dict[Table, Rows] = {table: {} for table in Table}
        self._pending_changes = 0
        self._pending_size = 0
        self._sealed: deque[_Layer] = deque()
        self._sealed_changes = 0
        self._sealed_size = 0
        self.live_keys: Keys | None = None
        """All keys in LIVE, if the state machine has such a set: it answers reads of absent keys at a tenth of the cost of the
        disk.
        """
        super().__init__(base, {table: [rows] for table, rows in self._pending.items()}, _Recent())

    def get(self, table: Table, key: bytes) -> bytes | None:
        """The value at `key`, or None."""
        for rows in self._stacks[table]:
            if key in rows:
                return rows[key]
        if table is not Table.LIVE:
            return self._base_get(table, key)
        value = self._recent.get(key)
        if value is not None or key in self._recent:
            return value
        if self.live_keys is not None and key not in self.live_keys:
            return None
        value = self._base_get(table, key)
        self._recent.keep(key, value)
        return value

    @property
    def pending_rows(self) -> int:
        """The number of changes that are not on disk yet, for flow control. A row that changed twice counts twice."""
        return self._pending_changes + self._sealed_changes

    @property
    def pending_bytes(self) -> int:
        """The size of their keys and values."""
        return self._pending_size + self._sealed_size

    def put(self, table: Table, key: bytes, value: bytes) -> None:
        """Puts a row."""
        self._pending[table][key] = value
        self._pending_changes += 1
        self._pending_size += len(key) + len(value)

    def delete(self, table: Table, key: bytes) -> None:
        """Deletes a row, which need not exist."""
        self._pending[table][key] = None
        self._pending_changes += 1
        self._pending_size += len(key)

    def merge(self, rows: dict[Table, Rows]) -> None:
        """Adds all changes of a finished transaction."""
        for table, changes in rows.items():
            self._pending[table].update(changes)
            size = 0
            for key, value in changes.items():  # compiled, this takes half the time of sum and map
                size += len(key) + len(value) if value is not None else len(key)
            self._pending_changes += len(changes)
            self._pending_size += size

    def adopt(self, rows: dict[Table, Rows], size: int) -> None:
        """As `merge`, without visiting the rows, which belong to the overlay afterwards. `size`: about that of their keys and values."""
        for table, changes in rows.items():
            pending = self._pending[table]
            self._pending_changes += len(changes)
            if len(changes) <= _ADOPTED_RATIO * len(pending):
                pending.update(changes)
                continue
            for key, value in pending.items():
                changes.setdefault(key, value)
            self._pending[table] = self._stacks[table][0] = changes
            self._orders[table][0] = []
        self._pending_size += size

    def seal(self) -> dict[Table, Rows]:
        """Freezes the pending rows and returns them for the next batch.

        The caller may add tables to the result, but must not change rows, because readers use them.
        """
        rows = {table: changes for table, changes in self._pending.items() if changes}
        for table in rows:
            fresh: Rows = {}
            self._pending[table] = fresh
            self._stacks[table].insert(0, fresh)
            self._orders[table].insert(0, [])
        self._sealed.append(_Layer(rows, self._pending_changes, self._pending_size))
        self._sealed_changes += self._pending_changes
        self._sealed_size += self._pending_size
        self._pending_changes = self._pending_size = 0
        return rows.copy()

    def written(self) -> None:
        """The oldest sealed layer is on disk, and readable there."""
        rows, changes, size = self._sealed.popleft()
        self._sealed_changes -= changes
        self._sealed_size -= size
        for table in rows:
            self._stacks[table].pop()
            self._orders[table].pop()
        self._recent.written(rows.get(Table.LIVE, {}))

    def clear(self) -> None:
        """Drops all pending and sealed rows, because a snapshot has replaced the state. No layer may be on its way
        to the disk.
        """
        self._sealed.clear()
        self._recent.clear()
        self.live_keys = None
        self._pending_changes = self._pending_size = self._sealed_changes = self._sealed_size = 0
        for table in Table:
            fresh: Rows = {}
            self._pending[table] = fresh
            self._stacks[table] = [fresh]
            self._orders[table] = [[]]

    def view(self) -> OverlayView:
        """A view of the current state, for reads that are answered in slices. Release it."""
        stacks = {table: [stack[0].copy(), *stack[1:]] for table, stack in self._stacks.items()}
        return OverlayView(self._base, stacks, self._recent)


class OverlayView(_Layered):
    """The state at one time: copies of the layers over a view of the engine, which is created after them."""

    def __init__(self, base: Reader | Engine, stacks: dict[Table, list[Rows]], recent: _Recent) -> None:
        freeze = getattr(base, "view", None)
        self._frozen: View | None = freeze() if freeze is not None else None
        super().__init__(self._frozen or base, stacks, recent)
        self._writes = recent.writes

    def _recent_is_valid(self) -> bool:
        return self._recent.writes == self._writes

    def release(self) -> None:
        """Ends reading, so that the engine need not keep this state."""
        if self._frozen is not None:
            self._frozen.release()


def get_many_through(layers: list[Rows], base: Reader, table: Table, keys: list[bytes], *, reverse: bool) -> Iterator[bytes]:
    """`Reader.get_many` through layers of changed rows, the newest first."""
    changes: Rows = {}
    for rows in reversed(layers):
        if rows:
            for key in keys:
                if key in rows:
                    changes[key] = rows[key]
    if not changes:
        return base.get_many(table, keys, reverse=reverse)
    others = [key for key in keys if key not in changes] if len(changes) < len(keys) else []
    return _with_changes(keys, changes, base.get_many(table, others, reverse=reverse) if others else iter(()))


def _with_changes(keys: list[bytes], changes: Rows, others: Iterator[bytes]) -> Iterator[bytes]:
    for key in keys:
        value = changes[key] if key in changes else next(others)
        assert value is not None, f"the row {key!r} is deleted"
        yield value


def _keys_between(rows: Rows, order: list[bytes], first: bytes, end: bytes | None) -> list[bytes]:
    """The keys of `rows` in [first, end), sorted. `order` has the keys that were sorted before.

    Keys are only ever added to a layer, and a dict lists them in that order. So the keys that are not in `order` yet are the
    dict's last ones, and sorting them into a list that is sorted except for its tail is nearly linear.
    """
    if len(order) != len(rows):
        order.extend(islice(rows, len(order), None))
        order.sort()
    low = bisect_left(order, first)
    high = len(order) if end is None else bisect_left(order, end)
    return order[low:high]


def _merged(
    below: Iterator[tuple[bytes, bytes]], changes: list[tuple[bytes, bytes | None]], *, reverse: bool
) -> Iterator[tuple[bytes, bytes]]:
    """Merges changes into the rows below them. Both are in the order of the scan."""
    row = next(below, None)
    for key, value in changes:
        while row is not None and (row[0] > key if reverse else row[0] < key):
            yield row
            row = next(below, None)
        if row is not None and row[0] == key:
            row = next(below, None)
        if value is not None:
            yield key, value
    if row is not None:
        yield row
        yield from below
