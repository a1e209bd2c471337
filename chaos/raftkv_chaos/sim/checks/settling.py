"""Matches the history of the store with the committed log before the search: the log shows when an operation took place.

A request that occurs once in the history and once in the log took place when its entry was committed:

* if the response came earlier, it was sent before the commit;
* if the response reported success and the log has no entry, the write is lost;
* if the client has raised an error that means "no effect", the log must not have it;
* without a response, the log decides whether the operation took place, and with which result.

Entries without a request in the history are the cluster's own. The search only has to order reads and requests that occur several
times.
"""

from bisect import bisect_left
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace

from raftkv_chaos.sim.checks.translation import LoggedRequest
from raftkv_chaos.sim.checks.violation import Violation
from raftkv_jepsen.history import Event, Operation, Process, freeze, message_at
from raftkv_jepsen.replay import Replay
from raftkv_jepsen.settle import CLUSTER
from raftkv_jepsen.store import Request, parse_request, writes

POSITIONS_PER_EVENT = 1 << 20
"""The distance between two events of the history, so that the commits between them have positions of their own."""


@dataclass(slots=True)
class SettledHistory:
    """Operations to search, and the violations that are already known."""

    operations: list[Operation] = field(default_factory=list)
    violations: list[Violation] = field(default_factory=list)


class Commits:
    """The requests of the log, each with its position among the events of the history."""

    def __init__(self, steps: Sequence[LoggedRequest], times: Sequence[float], replay: Replay, events: Sequence[Event]) -> None:
        event_times = [event.time or 0.0 for event in events]
        self.steps = steps
        self.replay = replay
        self.positions = [
            bisect_left(event_times, time) * POSITIONS_PER_EVENT
            - POSITIONS_PER_EVENT // 2
            + number % (POSITIONS_PER_EVENT // 2)
            for number, time in enumerate(times)
        ]
        self.by_request: dict[Request, list[int]] = {}
        self.expired: list[int] = []
        """The entries with expired leases. The cluster proposes them, but they look like a client's `lease_revoke`."""
        for number, entry in enumerate(replay.entries):
            (self.expired if entry.expired else self.by_request.setdefault(entry.request, [])).append(number)

    def operation(self, number: int) -> Operation:
        """Returns an entry of the cluster as an operation."""
        f, fields = self.steps[number]
        name = "lease_revoke" if f == "lease_expire" else f
        return self.at(Operation(CLUSTER, name, freeze(fields), freeze(self.replay.responses[number]), 0, 0), number)

    def at(self, operation: Operation, number: int) -> Operation:
        """Returns the operation, at the time when its entry was committed."""
        return replace(operation, call=2 * self.positions[number], end=2 * self.positions[number] + 1)


def settle(operations: Sequence[Operation], commits: Commits) -> SettledHistory:
    """Matches each request with the log."""
    settled = SettledHistory()
    requests = [parse_request(operation.f, operation.argument) for operation in operations]
    counts = Counter(requests)
    for operation, request in zip(operations, requests, strict=True):
        logged = commits.by_request.get(request, [])
        unique = counts[request] == 1 and len(logged) <= 1 and writes(request)
        spread = replace(
            operation,
            call=2 * POSITIONS_PER_EVENT * operation.call,
            end=None if operation.end is None else 2 * POSITIONS_PER_EVENT * operation.end,
        )
        settled.operations.extend(_settle_one(spread, logged, commits, settled.violations) if unique else [spread])
    unrequested = [numbers for request, numbers in commits.by_request.items() if request not in counts]
    settled.operations.extend(commits.operation(number) for numbers in (*unrequested, commits.expired) for number in numbers)
    settled.operations.sort(key=lambda operation: operation.call)
    return settled


def false_failures(events: Sequence[Event], commits: Commits) -> Iterator[Violation]:
    """Finds the writes that are in the log although all calls that made them have failed."""
    invoked: dict[Process, Request] = {}
    calls: Counter[Request] = Counter()
    errors: dict[Request, Event] = {}
    for event in events:
        if event.f in {"put", "delete", "txn", "lease_grant"} and event.type == "invoke":
            request = invoked[event.process] = parse_request(event.f, event.value)
            calls[request] += 1
        elif event.f in {"put", "delete", "txn", "lease_grant"} and event.type == "fail":
            calls[invoked[event.process]] -= 1
            errors[invoked[event.process]] = event
    for request, event in errors.items():
        if not calls[request] and request in commits.by_request and writes(request):
            yield Violation(
                "false failure",
                f"{event.process} got {event.error!r}, but the log has {request}",
                operations=(message_at(0, event),),
            )


def _settle_one(operation: Operation, logged: list[int], commits: Commits, violations: list[Violation]) -> Iterator[Operation]:
    if not logged:
        if operation.end is None:
            return
        if "error" not in dict(operation.outcome):
            violations.append(
                Violation("lost write", f"{operation} was acknowledged but is not in the log", operations=(operation,))
            )
        yield operation
        return
    committed = commits.at(operation, logged[0])
    if operation.end is None:
        yield replace(committed, outcome=freeze(commits.replay.responses[logged[0]]))
        return
    if operation.end < committed.call:
        violations.append(
            Violation("early response", f"{operation} was acknowledged before it was committed", operations=(operation,))
        )
    yield committed if operation.call < committed.call else operation
