"""Checks the responses of the whole store without a search: against the log, and against earlier responses."""

from collections.abc import Iterator, Sequence

from raftkv_chaos.live.committed_log import CommittedLog
from raftkv_jepsen.history import Operation
from raftkv_jepsen.settle_observed import puts, revision_of, writers_of, writes
from raftkv_jepsen.verdict import Finding


def lost_writes(operations: Sequence[Operation], committed: CommittedLog) -> list[Finding]:
    """Returns acknowledged writes that are not in the log at their revision."""
    found, writers = [], writers_of(committed.replay)
    for operation in operations:
        if operation.end is None or not writes(operation):
            continue
        revision = revision_of(operation)
        if any(revision not in writers.get(put, ()) for put in puts(operation)):
            found.append(Finding("lost write", f"{operation} is not in the log at revision {revision}", (operation,)))
    return found


def stale_responses(operations: Sequence[Operation]) -> list[Finding]:
    """Returns responses that are older than one that a client had before the request. Serializable reads are excluded."""
    marks = [(place, each) for each in _ordered(operations) for place in ((each.call, 0), (each.end or 0, 1))]
    return list(_walk(sorted(marks, key=lambda mark: mark[0])))


def _walk(marks: list[tuple[tuple[int, int], Operation]]) -> Iterator[Finding]:
    newest = 0
    source: tuple[Operation, ...] = ()
    known: dict[int, tuple[int, tuple[Operation, ...]]] = {}
    for (_, ended), operation in marks:
        if not ended:
            known[operation.call] = (newest, source)
            continue
        before, whose = known.pop(operation.call)
        if revision_of(operation) < before + writes(operation):
            text = f"{operation}, although revision {before} had been returned before ({''.join(map(str, whose))[:120]})"
            yield Finding("stale", text, (*whose, operation))
        if revision_of(operation) > newest:
            newest, source = revision_of(operation), (operation,)


def _ordered(operations: Sequence[Operation]) -> Iterator[Operation]:
    for operation in operations:
        if operation.end is not None and not dict(operation.argument).get("serializable"):
            yield operation
