"""A simple model of etcd's store: the effect of each request and its response. It shares no code with the server.

A `Store` is a value: `apply` returns a new one and leaves the old one unchanged. Keys and values are text.
"""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any, NamedTuple

from raftkv_jepsen.errors import HistoryError
from raftkv_jepsen.history import as_json, freeze

Response = dict[str, Any]
FROM_KEY_ON = "\0"
TARGETS = frozenset({"value", "create", "mod", "version", "lease"})


class Row(NamedTuple):
    """A key as etcd reports it, with its create revision, mod revision and version."""

    key: str
    value: str
    create: int
    mod: int
    version: int
    lease: int


@dataclass(frozen=True, slots=True)
class Range:
    """`revision` 0 is the current one. A `serializable` read may be stale; `max_staleness_s` limits by how much."""

    key: str
    range_end: str = ""
    revision: int = 0
    limit: int = 0
    count_only: bool = False
    serializable: bool = False
    max_staleness_s: float | None = None


@dataclass(frozen=True, slots=True)
class Put:
    """Writes a key."""

    key: str
    value: str = ""
    lease: int = 0
    ignore_value: bool = False
    ignore_lease: bool = False


@dataclass(frozen=True, slots=True)
class Delete:
    """Deletes a key or a range."""

    key: str
    range_end: str = ""


@dataclass(frozen=True, slots=True)
class Compare:
    """A comparison. Target: value, create, mod, version or lease. Result: one of = != < >."""

    key: str
    target: str
    result: str
    operand: Any
    range_end: str = ""


@dataclass(frozen=True, slots=True)
class Txn:
    """Applies `success` if all comparisons hold, otherwise `failure`, at one revision."""

    compare: tuple[Compare, ...]
    success: tuple[Request, ...]
    failure: tuple[Request, ...]


@dataclass(frozen=True, slots=True)
class Compact:
    """Drops versions before a revision."""

    revision: int


@dataclass(frozen=True, slots=True)
class LeaseGrant:
    """Creates a lease."""

    id: int
    ttl: float = 0


@dataclass(frozen=True, slots=True)
class LeaseRevoke:
    """Ends a lease, by request or by expiry. Its keys are deleted at one revision."""

    id: int


@dataclass(frozen=True, slots=True)
class Gap:
    """Other clients have raised the revision to `revision`, with writes to keys that the history does not use."""

    revision: int


Request = Range | Put | Delete | Txn | Compact | LeaseGrant | LeaseRevoke | Gap
KINDS: dict[str, type[Any]] = {
    "range": Range,
    "put": Put,
    "delete": Delete,
    "compact": Compact,
    "lease_grant": LeaseGrant,
    "lease_revoke": LeaseRevoke,
    "lease_expire": LeaseRevoke,
    "gap": Gap,
}


def parse_request(f: str, value: Any) -> Request:
    """Returns a request from its name and its fields (a mapping, or the pairs that `freeze` makes of one).

    Raises:
        HistoryError: unknown request or field.
    """
    try:
        fields = {str(name): freeze(each) for name, each in dict(value).items()}
        if f != "txn":
            request: Request = KINDS[f](**fields)
            return request
        branches = [tuple(_nested(step) for step in fields.pop(name, ())) for name in ("success", "failure")]
        compare = tuple(Compare(*condition) for condition in fields.pop("compare", ()))
        return Txn(compare, *branches, **fields)
    except (TypeError, ValueError, KeyError) as error:
        raise HistoryError(f"invalid request: {f} {as_json(value):.80} ({error})") from error


def _nested(step: tuple[str, Any]) -> Request:
    """Returns an operation of a transaction: (name, fields)."""
    f, value = step
    return parse_request(f, value)


def writes(request: Request) -> bool:
    """Returns whether the request can change the store."""
    if isinstance(request, Txn):
        return any(writes(step) for step in (*request.success, *request.failure))
    return not isinstance(request, Range)


class Store:
    """The state: revision, compacted revision, rows by key, and existing leases. Immutable."""

    __slots__ = ("_hash", "compacted", "leases", "revision", "rows")

    def __init__(self, revision: int, compacted: int, rows: Mapping[str, Row], leases: frozenset[int]) -> None:
        self.revision = revision
        self.compacted = compacted
        self.rows = rows
        self.leases = leases
        self._hash = 0

    def __eq__(self, other: object) -> bool:
        return (
            isinstance(other, Store)
            and self.revision == other.revision
            and self.compacted == other.compacted
            and self.leases == other.leases
            and self.rows == other.rows
        )

    def __hash__(self) -> int:
        if not self._hash:
            self._hash = hash((self.revision, self.compacted, frozenset(self.rows.values()), self.leases))
        return self._hash

    def __repr__(self) -> str:
        """For the report, which shows only the beginning: the keys that changed last come first."""
        rows = sorted(self.rows.values(), key=lambda row: -row.mod)
        values = ", ".join(f"{row.key}={row.value}" for row in rows)
        return f"revision {self.revision}: {{{values}}}, leases {sorted(self.leases)}, compacted {self.compacted}"


EMPTY = Store(1, 0, {}, frozenset())


def within(key: str, begin: str, end: str) -> bool:
    """Returns whether a key is in a range of etcd: an empty end selects one key, a zero byte all keys from `begin`."""
    if not end:
        return key == begin
    return key >= begin and (end == FROM_KEY_ON or key < end)


def select(rows: Mapping[str, Row], begin: str, end: str) -> list[Row]:
    """Returns the rows in a range, sorted by key."""
    if not end:
        return [rows[begin]] if begin in rows else []
    return [rows[key] for key in sorted(rows) if within(key, begin, end)]


def apply(store: Store, request: Request) -> tuple[Store, Response]:
    """Returns the store after the request, and the response. A rejection is a response with `error` and changes nothing."""
    if isinstance(request, Compact):
        return _compact(store, request)
    if isinstance(request, LeaseGrant):
        return _grant(store, request)
    if isinstance(request, LeaseRevoke):
        return _revoke(store, request)
    if isinstance(request, Gap):
        return Store(request.revision, store.compacted, store.rows, store.leases), {"revision": request.revision}
    draft = Draft(store)
    try:
        response = draft.run(request)
    except RejectedError as error:
        return store, {"error": str(error)}
    after = draft.finished()
    response["revision"] = after.revision
    return after, response


def _compact(store: Store, request: Compact) -> tuple[Store, Response]:
    if request.revision <= store.compacted:
        return store, {"error": "compacted"}
    if request.revision > store.revision:
        return store, {"error": "future revision"}
    return Store(store.revision, request.revision, store.rows, store.leases), {"revision": store.revision}


def _grant(store: Store, request: LeaseGrant) -> tuple[Store, Response]:
    if request.id in store.leases:
        return store, {"error": "lease exists"}
    granted = Store(store.revision, store.compacted, store.rows, store.leases | {request.id})
    return granted, {"revision": store.revision, "id": request.id}


def _revoke(store: Store, request: LeaseRevoke) -> tuple[Store, Response]:
    if request.id not in store.leases:
        return store, {"error": "lease not found"}
    left = {key: row for key, row in store.rows.items() if row.lease != request.id}
    revision = store.revision + (len(left) < len(store.rows))
    return Store(revision, store.compacted, left, store.leases - {request.id}), {"revision": revision}


class RejectedError(Exception):
    """Ends a request whose response is an error."""


class Draft:
    """Applies one request: all its writes have one revision, and its reads see them."""

    def __init__(self, store: Store) -> None:
        self._before = store
        self._rows = store.rows
        self._changed = False
        self._path: dict[int, bool] = {}

    def finished(self) -> Store:
        """Returns the store afterwards. The revision only grows if something changed."""
        if not self._changed:
            return self._before
        return Store(self._before.revision + 1, self._before.compacted, self._rows, self._before.leases)

    def run(self, request: Request) -> Response:
        if isinstance(request, Range):
            return self._range(request)
        if isinstance(request, Put):
            return self._put(request)
        if isinstance(request, Delete):
            return self._delete(request)
        if isinstance(request, Txn):
            self._choose(request)
            return self._txn(request)
        raise RejectedError("not allowed in a transaction")

    def _change(self) -> dict[str, Row]:
        if not self._changed:
            self._rows = dict(self._rows)
            self._changed = True
        assert isinstance(self._rows, dict)
        return self._rows

    def _range(self, request: Range) -> Response:
        before = self._before
        if request.revision > before.revision + self._changed:
            raise RejectedError("future revision")
        if 0 < request.revision < before.compacted:
            raise RejectedError("compacted")
        if 0 < request.revision < before.revision:
            return {"past": True}
        was = before.rows if request.revision == before.revision else self._rows  # which this request may have changed
        rows = select(was, request.key, request.range_end)
        kept = [] if request.count_only else rows[: request.limit or None]
        return {"kvs": tuple(kept), "count": len(rows), "more": not request.count_only and len(kept) < len(rows)}

    def _put(self, request: Put) -> Response:
        old = self._rows.get(request.key)
        if (request.ignore_value or request.ignore_lease) and old is None:
            raise RejectedError("key not found")
        value = old.value if request.ignore_value and old is not None else request.value
        lease = old.lease if request.ignore_lease and old is not None else request.lease
        if request.lease and request.lease not in self._before.leases:
            raise RejectedError("lease not found")
        revision = self._before.revision + 1
        create, version = (revision, 1) if old is None else (old.create, old.version + 1)
        self._change()[request.key] = Row(request.key, value, create, revision, version, lease)
        return {"prev": old}

    def _delete(self, request: Delete) -> Response:
        removed = select(self._rows, request.key, request.range_end)
        if removed:
            rows = self._change()
            for row in removed:
                del rows[row.key]
        return {"deleted": len(removed), "prev": tuple(removed)}

    def _choose(self, request: Txn) -> None:
        """All comparisons, also those of nested transactions, read the store before the transaction."""
        holds = all(self._holds(condition) for condition in request.compare)
        self._path[id(request)] = holds
        for step in request.success if holds else request.failure:
            if isinstance(step, Txn):
                self._choose(step)

    def _holds(self, condition: Compare) -> bool:
        rows: Iterable[Row] = select(self._before.rows, condition.key, condition.range_end)
        if not rows:
            if condition.target == "value":
                return False
            rows = [Row(condition.key, "", 0, 0, 0, 0)]
        return all(_compared(getattr(row, condition.target), condition) for row in rows)

    def _txn(self, request: Txn) -> Response:
        holds = self._path[id(request)]
        steps = request.success if holds else request.failure
        responses = tuple(self._txn(step) if isinstance(step, Txn) else self.run(step) for step in steps)
        return {"succeeded": holds, "responses": responses}


def _compared(found: Any, condition: Compare) -> bool:
    if condition.result == "=":
        return bool(found == condition.operand)
    if condition.result == "!=":
        return bool(found != condition.operand)
    return bool(found < condition.operand if condition.result == "<" else found > condition.operand)


def matches(expected: Response, recorded: Any) -> bool:
    """Returns whether all recorded fields of a response have the expected values. Fields that were not recorded are ignored."""
    if "past" in expected:
        return True
    if recorded is None:
        return "error" not in expected
    response = dict(recorded)
    if (response.get("error") is not None) != ("error" in expected):
        return False
    return all(_matches(name, expected.get(name), value) for name, value in response.items())


def _matches(name: str, expected: Any, recorded: Any) -> bool:
    if name == "responses":
        return len(expected) == len(recorded) and all(map(matches, expected, recorded, strict=False))
    return bool(expected == recorded)


def changes(before: Store, after: Store) -> Iterator[tuple[str, Row | None, Row | None]]:
    """Returns (key, new row or None, old row or None) for each changed key, sorted by key."""
    for key in sorted(before.rows.keys() | after.rows.keys()):
        old, new = before.rows.get(key), after.rows.get(key)
        if old != new:
            yield key, new, old
