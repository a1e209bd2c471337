"""Plans the order of puts, without I/O.

Programs rely on the order of create revisions (locks) and of mod revisions (caches). So a key that was changed after its creation is
put twice: at the positions of its create and of its mod revision. Values in between, and versions, are not copied.
"""

from collections.abc import Iterable, Iterator, Sequence
from itertools import groupby
from typing import NamedTuple

from raftkv.pb import kv

MAX_OPERATIONS = 100
"""Maximum number of operations in a transaction; raftkv allows 128 by default, including the marker."""
MAX_BYTES = 1024 * 1024
"""Maximum size of a transaction with more than one operation."""


class KeyRevisions(NamedTuple):
    """A key with its revisions and lease, without its value."""

    key: bytes
    create_revision: int
    mod_revision: int


class PutStep(NamedTuple):
    """The keys to put for one revision of the old cluster."""

    revision: int
    keys: Sequence[bytes]


class KeyChange(NamedTuple):
    """The new state of a key; None: deleted."""

    key: bytes
    kv: kv.KeyValue | None


def put_order(keys: Iterable[KeyRevisions], after: int = 0) -> Iterator[PutStep]:
    """Yields the puts in order, for revisions after `after`."""
    places = [(known.mod_revision, known.key) for known in keys]
    places += [(known.create_revision, known.key) for known in keys if known.create_revision != known.mod_revision]
    places = sorted(place for place in places if place[0] > after)
    for revision, group in groupby(places, key=lambda place: place[0]):
        yield PutStep(revision, [key for _, key in group])


def by_revision(events: Iterable[kv.Event]) -> Iterator[tuple[int, list[KeyChange]]]:
    """Groups watch events by revision."""
    for revision, group in groupby(events, key=lambda event: event.kv.mod_revision):
        yield revision, [KeyChange(event.kv.key, event.kv if event.type == kv.Event.PUT else None) for event in group]


def split_changes(changes: Sequence[KeyChange], *, guarded: bool = False) -> Iterator[list[KeyChange]]:
    """Splits changes into transactions within the limits. A single change may exceed MAX_BYTES. `guarded`: a compare repeats each key."""
    portion: list[KeyChange] = []
    size = 0
    for change in changes:
        cost = len(change.key) * (2 if guarded else 1) + (len(change.kv.value) if change.kv is not None else 0)
        if portion and (len(portion) == MAX_OPERATIONS or size + cost > MAX_BYTES):
            yield portion
            portion, size = [], 0
        portion.append(change)
        size += cost
    if portion:
        yield portion
