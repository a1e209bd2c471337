"""Replays the committed log, so that reads and watches can be compared with the content of the store at each revision.

A log is a file of JSON lines, `{"f": "put", "value": {"key": "a", "value": "1"}}`, in the order of the committed log.
`lease_expire` is the entry that the cluster proposes when a lease expires. An incomplete last line is ignored.
A log with `gap` entries covers only some keys of a store that other clients write and compact.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from raftkv_jepsen.errors import HistoryError
from raftkv_jepsen.formats.json_events import read_json_lines
from raftkv_jepsen.history import read_text
from raftkv_jepsen.store import (
    EMPTY,
    Compact,
    Gap,
    LeaseRevoke,
    Request,
    Row,
    apply,
    changes,
    parse_request,
    within,
)


@dataclass(frozen=True, slots=True)
class CommittedRequest:
    """A committed request. `expired`: whether a lease ended by expiry."""

    request: Request
    expired: bool = False
    observed: tuple[str, Any] | None = None
    """`f` and `value` of an entry that only has the effect of the request that was committed."""


@dataclass(frozen=True, slots=True)
class Change:
    """The change of a key at a revision. `row` is None for a deletion; `by_lease`: whether the end of a lease deleted the key."""

    revision: int
    key: str
    row: Row | None
    previous: Row | None
    by_lease: bool

    @property
    def is_create(self) -> bool:
        """Whether the key did not exist before."""
        return self.previous is None


@dataclass(frozen=True, slots=True)
class Compaction:
    """A compaction to `compacted`, applied when the store was at `revision`."""

    revision: int
    compacted: int


def read_log(path: Path) -> list[CommittedRequest]:
    """Reads a log.

    Raises:
        HistoryError: the file cannot be read, or a line is invalid.
    """
    text = read_text(path)
    try:
        return read_json_lines(text, _entry)
    except HistoryError as error:
        raise HistoryError(f"{path}: {error}") from error


def _entry(fields: Any, number: int) -> CommittedRequest:
    try:
        return committed_request(fields)
    except HistoryError as error:
        raise HistoryError(f"line {number}: {error}") from error
    except (ValueError, KeyError, TypeError) as error:
        raise HistoryError(f"line {number} is not a request with f and value") from error


def committed_request(line: dict[str, Any]) -> CommittedRequest:
    """Converts a line of a log. Raises HistoryError, KeyError."""
    f, value = line["f"], line["value"]
    return CommittedRequest(parse_request(f, value), f == "lease_expire", (f, value) if line.get("observed") else None)


class Replay:
    """Applies the log to an empty store."""

    def __init__(self, entries: Iterable[CommittedRequest]) -> None:
        self.entries = list(entries)
        self.responses: list[dict[str, Any]] = []
        self.changes: list[Change] = []
        self.compactions: list[Compaction] = []
        self.gaps: dict[int, int] = {}
        """For each revision that a gap follows, the last revision of the gap. Empty if the log covers the whole store."""
        self._revisions: list[int] = []
        self._versions: dict[str, tuple[list[int], list[Row | None]]] = {}
        store = EMPTY
        for entry in self.entries:
            after, response = apply(store, entry.request)
            self.responses.append(response)
            if isinstance(entry.request, Gap):
                self.gaps[store.revision] = after.revision
            by_lease = isinstance(entry.request, LeaseRevoke)
            for key, row, previous in changes(store, after) if after.rows is not store.rows else ():
                self._add(Change(after.revision, key, row, previous, by_lease))
            if isinstance(entry.request, Compact) and "error" not in response:
                self.compactions.append(Compaction(after.revision, after.compacted))
            store = after
        self.store = store

    def _add(self, change: Change) -> None:
        self.changes.append(change)
        self._revisions.append(change.revision)
        revisions, rows = self._versions.setdefault(change.key, ([], []))
        revisions.append(change.revision)
        rows.append(change.row)

    @property
    def revision(self) -> int:
        """The last revision."""
        return self.store.revision

    def between(self, first: int, last: int) -> list[Change]:
        """Returns the changes from revision `first` to `last`, inclusive."""
        return self.changes[bisect_left(self._revisions, first) : bisect_right(self._revisions, last)]

    def at(self, key: str, revision: int) -> Row | None:
        """Returns a key at a revision; None if it did not exist."""
        if key not in self._versions:
            return None
        revisions, rows = self._versions[key]
        place = bisect_right(revisions, revision)
        return rows[place - 1] if place else None

    def range(self, begin: str, end: str, revision: int) -> list[Row]:
        """Returns a range at a revision, sorted by key."""
        names = [begin] if not end else sorted(key for key in self._versions if within(key, begin, end))
        found = (self.at(key, revision) for key in names)
        return [row for row in found if row is not None]

    def deleted_at(self, key: str, create: int) -> int | None:
        """Returns the revision at which this incarnation of the key was deleted; None if it still exists or never did."""
        revisions, rows = self._versions.get(key, ([], []))
        lived = False
        for revision, row in zip(revisions, rows, strict=True):
            if row is not None and row.create == create:
                lived = True
            elif lived:
                return revision
        return None

    def holders(self, prefix: str, revision: int) -> list[Row]:
        """Returns the rows below a prefix at a revision, oldest first: the first one holds the lock or is the leader."""
        rows = (self.at(key, revision) for key in self._versions if key.startswith(prefix))
        return sorted((row for row in rows if row is not None), key=lambda row: (row.create, row.mod))
