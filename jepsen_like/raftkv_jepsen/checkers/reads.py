"""Compares reads with the log: linearizable, serializable, of bounded staleness, and of old revisions.

A response has its revision, and the log has the content of the store at that revision. What remains to be checked is the age of
the revision: a linearizable read must not be older than any response before its call; with bounded staleness, that much earlier.
A serializable read may have any age. No read may be from the future.
"""

from bisect import bisect_left
from collections.abc import Sequence
from typing import Any

from raftkv_jepsen.errors import HistoryError
from raftkv_jepsen.history import UNKNOWN, Operation
from raftkv_jepsen.replay import Replay
from raftkv_jepsen.store import Range, parse_request
from raftkv_jepsen.verdict import Finding, Verdict, judged


class Acknowledged:
    """The highest revision in any response, by position in the history and by time."""

    def __init__(self, operations: Sequence[Operation]) -> None:
        response = [(o.end, o.end_time, revision) for o in operations if o.end is not None and (revision := _revision(o))]
        response.sort(key=lambda item: item[0])
        self._ends = [end for end, _, _ in response]
        self._times = [time for _, time, _ in response if time is not None]
        self._highest = []
        highest = 0
        for _, _, revision in response:
            highest = max(highest, revision)
            self._highest.append(highest)
        self._timed = len(self._times) == len(response) and self._times == sorted(self._times)

    def before(self, place: int) -> int:
        """Returns the highest revision that was returned before a position in the history."""
        count = bisect_left(self._ends, place)
        return self._highest[count - 1] if count else 0

    def before_time(self, time: float) -> int:
        """Returns the highest revision that was returned before a time.

        Raises:
            HistoryError: the events have no times, or not in ascending order.
        """
        if not self._timed:
            raise HistoryError("checking bounded staleness needs ascending times on all events")
        count = bisect_left(self._times, time)
        return self._highest[count - 1] if count else 0


def _revision(operation: Operation) -> int:
    """Returns the revision in a response; 0 if there is none."""
    if not isinstance(operation.outcome, tuple):
        return 0
    return int(dict(operation.outcome).get("revision") or 0)


def check_reads(operations: Sequence[Operation], replay: Replay) -> Verdict:
    """Checks all reads with a response.

    Raises:
        HistoryError: a read is invalid.
    """
    acknowledged = Acknowledged(operations)
    findings: list[Finding] = []
    counts = {"linearizable": 0, "serializable": 0, "bounded": 0, "past": 0}
    for operation in operations:
        if operation.f != "range" or operation.end is None or operation.outcome is UNKNOWN:
            continue
        request = parse_request(operation.f, operation.argument)
        assert isinstance(request, Range)
        response = dict(operation.outcome or ())
        if response.get("error") is None:
            counts[_kind(request)] += 1
            findings.extend(_check(operation, request, response, replay, acknowledged))
    return judged(findings, counts)


def _kind(request: Range) -> str:
    if request.revision:
        return "past"
    if request.max_staleness_s is not None:
        return "bounded"
    return "serializable" if request.serializable else "linearizable"


def _check(
    operation: Operation, request: Range, response: dict[str, Any], replay: Replay, acknowledged: Acknowledged
) -> list[Finding]:
    label = response.get("revision")
    if label is None:
        raise HistoryError(f"{operation}: the response lacks its revision")
    if max(label, request.revision) > replay.revision:
        return [Finding("future read", f"{operation}: the log ends at {replay.revision}", (operation,))]
    found = _difference(request, response, replay, request.revision or label)
    if found:
        return [Finding("wrong read", f"{operation}: {found}", (operation,))]
    needed = _needed(operation, request, acknowledged)
    if label < needed:
        return [
            Finding("stale read", f"{operation}: revision {label}, although {needed} had been returned before", (operation,))
        ]
    return []


def _needed(operation: Operation, request: Range, acknowledged: Acknowledged) -> int:
    if request.max_staleness_s is not None:
        if operation.call_time is None:
            raise HistoryError("checking bounded staleness needs ascending times on all events")
        return acknowledged.before_time(operation.call_time - request.max_staleness_s)
    return 0 if request.serializable else acknowledged.before(operation.call)


def _difference(request: Range, response: dict[str, Any], replay: Replay, revision: int) -> str:
    """Returns a description of the first difference from the log; empty if there is none."""
    rows = replay.range(request.key, request.range_end, revision)
    if "count" in response and response["count"] != len(rows):
        return f"{response['count']} keys at revision {revision}, but {len(rows)} in the log"
    kept = () if request.count_only else tuple(rows[: request.limit or None])
    if "kvs" in response and response["kvs"] != kept:
        return f"at revision {revision} the log has {kept}"
    return ""
