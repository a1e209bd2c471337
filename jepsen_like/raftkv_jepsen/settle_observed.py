"""Settles operations from an observed log, which has the effects of requests in place of the requests: a watch recorded it.

Values must be unique, so that they identify the write:

* an open write that is in the log took place at its revision, with an unknown response;
* an open write that is not in the log did not take place;
* revisions without a client's request (locks, expired leases) are the cluster's own, but see `unmatched_writes`.

The revision in a response fixes the position of a request. A write that is only known from the log ended before the next write
with a response did.
"""

from bisect import bisect_left
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any

from raftkv_jepsen.history import Operation, freeze
from raftkv_jepsen.replay import Replay
from raftkv_jepsen.settle import CLUSTER
from raftkv_jepsen.store import LeaseGrant
from raftkv_jepsen.verdict import Finding

Writers = Mapping[tuple[str, str], list[int]]
"""For each (key, value) the revisions that wrote it."""


def settle_observed(operations: Sequence[Operation], replay: Replay) -> list[Operation]:
    """Returns the operations for the search: none is open, and every write has its revision."""
    last = 1 + max((max(each.call, each.end or 0) for each in operations), default=0)
    answered = [each for each in operations if each.end is not None]
    ends, writers = _ends(answered, replay.revision), writers_of(replay)
    found = [_with_response_from_log(each, writers) for each in operations if each.end is None]
    opened = [_with_end(each, ends, last) for each in found if each is not None]
    claimed = {revision_of(each) for each in (*answered, *opened) if writes(each)}
    own = (_with_end(each, ends, last) for each in _operations_of_cluster(replay, claimed))
    return sorted((*answered, *opened, *own, *_grants(replay)), key=lambda operation: operation.call)


def unmatched_writes(operations: Sequence[Operation], replay: Replay) -> Iterator[Finding]:
    """Yields acknowledged writes that the log lacks, and changes of the clients' keys that neither a request nor a lease explains."""
    writers = writers_of(replay)
    requested: set[tuple[int, str]] = set()
    for operation in operations:
        settled = _with_response_from_log(operation, writers) if operation.end is None else operation
        if settled is not None and writes(settled):
            revision = revision_of(settled)
            requested.update((revision, key) for key, _ in puts(settled))
            if any(revision not in writers.get(put, ()) for put in puts(settled)):
                yield Finding("lost write", f"{operation} is not in the log at revision {revision}", (operation,))
    senders = {put: (operation,) for operation in operations for put in puts(operation)}
    keys = {key for key, _ in senders}
    for change in replay.changes:
        row = change.row or change.previous
        if row and change.key in keys and (change.revision, change.key) not in requested and (change.row or not row.lease):
            text = f"revision {change.revision} {'puts' if change.row else 'deletes'} {change.key!r} = {row.value!r:.60}"
            yield Finding("unrequested write", text, senders.get((change.key, row.value), ()))


def writers_of(replay: Replay) -> Writers:
    """Indexes the puts of a log."""
    found: dict[tuple[str, str], list[int]] = {}
    for change in replay.changes:
        if change.row is not None:
            found.setdefault((change.key, change.row.value), []).append(change.revision)
    return found


def _ends(answered: Sequence[Operation], last_revision: int) -> list[tuple[int, int]]:
    """Returns, in order, the revision of each write with a response, and the earliest end of it and all later ones."""
    ends = sorted(
        (revision_of(each), each.end or 0) for each in answered if writes(each) and revision_of(each) <= last_revision
    )
    for place in range(len(ends) - 2, -1, -1):
        ends[place] = (ends[place][0], min(ends[place][1], ends[place + 1][1]))
    return ends


def _with_end(operation: Operation, ends: Sequence[tuple[int, int]], last: int) -> Operation:
    """Sets the end of a write that is only known from the log."""
    place = bisect_left(ends, (revision_of(operation) + 1, 0))
    end = ends[place][1] if place < len(ends) else last
    return replace(operation, end=end if end > operation.call else last)


def _with_response_from_log(operation: Operation, writers: Writers) -> Operation | None:
    """Returns an open operation with the response that follows from the log; None if it did not take place or changed nothing."""
    for key, value in puts(operation):
        revisions = writers.get((key, value), ())
        if revisions:
            answer: dict[str, Any] = {"revision": revisions[0]}
            if operation.f == "txn":
                answer["succeeded"] = True
            return replace(operation, outcome=freeze(answer))
    return None


def puts(operation: Operation) -> Iterator[tuple[str, str]]:
    """Yields the keys and values that a request puts if it succeeds."""
    fields = dict(operation.argument)
    if operation.f == "put":
        yield fields["key"], fields["value"]
    for f, step in fields.get("success", ()):
        if f == "put":
            yield dict(step)["key"], dict(step)["value"]


def writes(operation: Operation) -> bool:
    """Whether an operation with a response has put anything."""
    return any(True for _ in puts(operation)) and bool(dict(operation.outcome).get("succeeded", True))


def revision_of(operation: Operation) -> int:
    """The revision in its response."""
    revision: int = dict(operation.outcome)["revision"]
    return revision


def _grants(replay: Replay) -> Iterator[Operation]:
    """Returns the grants of all leases. They come before all else, because the store's model only needs to know that they
    exist.
    """
    for entry in replay.entries:
        if isinstance(entry.request, LeaseGrant):
            yield Operation(CLUSTER, "lease_grant", freeze({"id": entry.request.id}), None, -2, -1)


def _operations_of_cluster(replay: Replay, claimed: set[int]) -> Iterator[Operation]:
    for entry, response in zip(replay.entries, replay.responses, strict=True):
        if entry.observed is not None and response["revision"] not in claimed:
            f, value = entry.observed
            yield Operation(CLUSTER, f, freeze(value), freeze({"revision": response["revision"]}), 0, None)
