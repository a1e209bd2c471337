"""Checks leases: they must not expire early or late, and must not exist again.

All times are from the recorder's clock. The server starts the TTL between the client's call and the response, therefore:

* **early**: a lease was ended before the *call* of the last successful grant or keepalive, plus the TTL;
* **late**: a lease existed after the *response* to the last grant or keepalive, plus the TTL, plus `grace_s`. An election gives
  each lease its full TTL again: `receive` events with f `election` record them; without these events, the grace must include it;
* **alive again**: a keepalive succeeded that was called after the lease was ended;
* **twice**: an id was granted while a lease with that id certainly existed.

A lease is known to be ended by `receive` events with f `lease` and value {"id"}, by `lease_time_to_live` with ttl -1, and by
`lease_keepalive` with ttl 0. A positive ttl shows that it exists. Grants and keepalives without a response may have extended it
at any later time, so afterwards no expiry is too late.

A lease may be bound to its client's connection. `receive` events with f `lease_disconnect` and value {"id", "grace"} record when
that connection closed: the lease then exists for at most `grace` more seconds. A keepalive that is called with {"bound": false}
keeps its whole TTL.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from math import inf
from typing import Any

from raftkv_jepsen.errors import HistoryError
from raftkv_jepsen.history import Event, Operation
from raftkv_jepsen.verdict import Finding, Verdict, judged

GRANT, KEEPALIVE, REVOKE, QUERY = "lease_grant", "lease_keepalive", "lease_revoke", "lease_time_to_live"
DEFAULT_GRACE_S = 10.0


@dataclass(frozen=True, slots=True)
class Renewal:
    """A successful grant or keepalive: the times of its call and its response, and the TTL."""

    called: float
    answered: float
    ttl: float
    operation: Operation


@dataclass(frozen=True, slots=True)
class Observation:
    """An observation: the lease existed, or was ended, at some time between call and response."""

    called: float
    answered: float
    alive: bool
    operation: Operation | None


@dataclass(slots=True)
class LeaseRecords:
    """The records of one lease id."""

    id: int
    renewals: list[Renewal] = field(default_factory=list)
    observations: list[Observation] = field(default_factory=list)
    revokes: list[float] = field(default_factory=list)
    """The calls of revocations, after which the lease may be ended."""
    disconnects: list[tuple[float, float]] = field(default_factory=list)
    """(time at which a connection closed to which the lease was bound, end of its grace period)"""
    unknown_from: float | None = None
    """The first call of a grant or keepalive without a response."""


def check_leases(operations: Sequence[Operation], events: Iterable[Event], grace_s: float = DEFAULT_GRACE_S) -> Verdict:
    """Checks all leases in a history.

    Raises:
        HistoryError: an operation on a lease lacks its id or its times.
    """
    events = list(events)
    leases = _gather(operations, events)
    elections = [event.time for event in events if event.type == "receive" and event.f == "election" and event.time is not None]
    findings = [finding for lease in leases.values() for finding in _check(lease, elections, grace_s)]
    counts = {
        "leases": len(leases),
        "promises": sum(len(lease.renewals) for lease in leases.values()),
        "seen ended": sum(not observation.alive for lease in leases.values() for observation in lease.observations),
        "seen alive": sum(observation.alive for lease in leases.values() for observation in lease.observations),
    }
    return judged(findings, counts)


def _gather(operations: Sequence[Operation], events: Iterable[Event]) -> dict[int, LeaseRecords]:
    leases: dict[int, LeaseRecords] = {}
    for operation in operations:
        if operation.f in {GRANT, KEEPALIVE, REVOKE, QUERY}:
            identity = _fields(operation.argument).get("id") or _fields(operation.outcome).get("id")
            if identity is None:
                if operation.end is None:
                    continue  # a grant with an unknown id
                raise HistoryError(f"{operation}: a lease needs an id")
            _record(leases.setdefault(identity, LeaseRecords(identity)), operation)
    for event in events:
        if event.type == "receive" and event.f == "lease" and event.time is not None:
            identity = _fields(event.value)["id"]
            records = leases.setdefault(identity, LeaseRecords(identity))
            records.observations.append(Observation(event.time, event.time, alive=False, operation=None))
        elif event.type == "receive" and event.f == "lease_disconnect" and event.time is not None:
            fields = _fields(event.value)
            records = leases.setdefault(fields["id"], LeaseRecords(fields["id"]))
            records.disconnects.append((event.time, event.time + fields["grace"]))
    return leases


def _fields(value: Any) -> dict[str, Any]:
    return dict(value) if isinstance(value, tuple) else {}


def _record(lease: LeaseRecords, operation: Operation) -> None:
    called = operation.call_time
    if called is None:
        raise HistoryError(f"{operation}: leases need a time on every event")
    if operation.f == REVOKE:
        if not operation.is_refused:
            lease.revokes.append(called)
        return
    if operation.end is None:
        if operation.f != QUERY:
            lease.unknown_from = called if lease.unknown_from is None else min(lease.unknown_from, called)
        return
    answered = operation.end_time
    if answered is None:
        raise HistoryError(f"{operation}: leases need a time on every event")
    response = _fields(operation.outcome)
    if response.get("error") is not None or (operation.f == QUERY and not response):
        return
    ttl = float(response.get("ttl", _fields(operation.argument).get("ttl", 0)))
    if operation.f == QUERY or ttl <= 0:
        alive = ttl > 0 or (
            operation.f == QUERY and ttl == 0
        )  # the remaining TTL is in whole seconds; -1 means that the lease is ended
        lease.observations.append(Observation(called, answered, alive, operation))
    else:
        lease.renewals.append(Renewal(called, answered, ttl, operation))


def _check(lease: LeaseRecords, elections: Sequence[float], grace_s: float) -> list[Finding]:
    lease.renewals.sort(key=lambda renewal: renewal.called)
    return [*_ended_early(lease), *_ended_late(lease, elections, grace_s), *_alive_again(lease), *_granted_twice(lease)]


def _operations(*found: Operation | None) -> tuple[Operation, ...]:
    return tuple(operation for operation in found if operation is not None)


def _valid_until(lease: LeaseRecords, renewal: Renewal) -> float:
    """Returns the time until which a promise holds."""
    if _fields(renewal.operation.argument).get("bound") is False:
        return renewal.called + renewal.ttl
    return min(renewal.called + renewal.ttl, *(until for closed, until in lease.disconnects if closed >= renewal.called), inf)


def _ended_early(lease: LeaseRecords) -> list[Finding]:
    findings = []
    for observation in lease.observations:
        if observation.alive or any(called <= observation.answered for called in lease.revokes):
            continue
        # A successful call that began before the lease was seen ended took place while it existed.
        kept_until = [(_valid_until(lease, p), p) for p in lease.renewals if p.called < observation.called]
        if kept_until:
            until, renewal = max(kept_until, key=lambda item: item[0])
            if observation.answered < until:
                text = f"lease {lease.id} was ended at {observation.answered:.3f} s, but was granted until {until:.3f} s"
                findings.append(Finding("early", text, _operations(renewal.operation, observation.operation)))
    return findings


def _ended_late(lease: LeaseRecords, elections: Sequence[float], grace_s: float) -> list[Finding]:
    findings = []
    longest = max((renewal.ttl for renewal in lease.renewals), default=0.0)
    for observation in lease.observations:
        if not observation.alive or (lease.unknown_from is not None and lease.unknown_from <= observation.answered):
            continue
        ends = [
            (renewal.answered + renewal.ttl, renewal) for renewal in lease.renewals if renewal.called <= observation.answered
        ]
        if ends:
            end, renewal = max(ends, key=lambda item: item[0])
            elected = max((time for time in elections if time <= observation.answered), default=0.0)
            end = max(end, elected + longest)
            if observation.called > end + grace_s:
                text = f"lease {lease.id} existed at {observation.called:.3f} s, but was granted until {end:.3f} s"
                findings.append(Finding("late", text, _operations(renewal.operation, observation.operation)))
    return findings


def _alive_again(lease: LeaseRecords) -> list[Finding]:
    ended = min((observation.answered for observation in lease.observations if not observation.alive), default=None)
    if ended is None:
        return []
    renewed = [p for p in lease.renewals if p.called > ended and p.operation.f == KEEPALIVE]
    granted = [p.called for p in lease.renewals if p.called > ended and p.operation.f == GRANT]
    return [
        Finding(
            "alive again",
            f"lease {lease.id} was ended at {ended:.3f} s but renewed at {renewal.called:.3f} s",
            (renewal.operation,),
        )
        for renewal in renewed
        if not any(called <= renewal.called for called in granted)
    ]


def _granted_twice(lease: LeaseRecords) -> list[Finding]:
    grants = [renewal for renewal in lease.renewals if renewal.operation.f == GRANT]
    findings = []
    for number, later in enumerate(grants):
        for earlier in grants[:number]:
            held = earlier.answered < later.called and later.answered < earlier.called + earlier.ttl
            if held and not any(called <= later.answered for called in lease.revokes):
                text = f"lease {lease.id} was granted at {later.called:.3f} s, while it existed"
                findings.append(Finding("twice", text, (earlier.operation, later.operation)))
    return findings
