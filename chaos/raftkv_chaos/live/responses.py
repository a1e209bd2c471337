"""Checks the responses of the whole store without a search, against earlier responses."""

from collections.abc import Iterator, Sequence

from raftkv_jepsen.history import Operation
from raftkv_jepsen.settle_observed import revision_of, writes
from raftkv_jepsen.verdict import Finding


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
