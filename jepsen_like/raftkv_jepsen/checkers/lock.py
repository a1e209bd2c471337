"""Checks locks and elections, with fencing.

A lock cannot guarantee mutual exclusion in real time: a client that is paused for longer than its lease believes that it still
holds the lock, and this is not the server's fault. Therefore there are three separate checks (Kleppmann, 2016):

(a) In the order of the log: each owner held the lock at the revision of its response, no two ownerships overlap, and no client
    deleted another one's key. Violations are findings.
(b) At the protected resource: a write with an old token (the create revision) must be rejected after one with a newer token.
    Violations are findings.
(c) In real time: how often two clients believed at once that they held the lock. A client believes that until it begins to
    release or abandons the lock, or its lease may have ended. If the history has the ends of both leases, an overlap without a
    fault is a finding.

Operations: `lock` and `campaign` {"name"} -> {"key", "create", "revision"}; `unlock` and `resign` {"key", "create"} ->
{"revision"}; `proclaim` {"key", "create", "value"} -> {"revision"}; `protected_write` {"resource", "token"} -> true or false; and
`receive` events with f `observe`, value {"name", "key", "create", "mod"}. The response to `lock` or `campaign` may have
"until", the time up to which the lease is certain to last. A `receive` event with f `abandon`, value {"key"}, ends a hold without a release.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from math import inf
from typing import Any

from raftkv_jepsen.errors import HistoryError
from raftkv_jepsen.history import Event, FaultPeriod, Operation, Process, fault_periods, message_at
from raftkv_jepsen.replay import Replay
from raftkv_jepsen.verdict import Finding, Verdict, judged

ACQUIRE = frozenset({"lock", "campaign"})
RELEASE = frozenset({"unlock", "resign"})
FOREVER = 1 << 60


@dataclass(frozen=True, slots=True)
class Ownership:
    """An ownership: its key, the revision of the response, and the revision at which the key was deleted."""

    name: str
    key: str
    create: int
    granted: int
    deleted: int
    operation: Operation


@dataclass(frozen=True, slots=True)
class Belief:
    """A client believes that it holds a lock: between two positions in the history, but only up to the time `until`."""

    ownership: Ownership
    begin: int
    end: int
    until: float


def check_locks(operations: Sequence[Operation], events: Iterable[Event], replay: Replay) -> Verdict:
    """Checks locks and elections.

    Raises:
        HistoryError: an operation lacks a field.
    """
    events = list(events)
    try:
        ownerships = [_ownership(each, replay) for each in operations if each.f in ACQUIRE and _succeeded(each)]
        findings = [finding for each in ownerships for finding in _check_grant(each, replay)]
        findings += _overlaps(ownerships)
        findings += [
            finding for each in operations if each.f in RELEASE and _succeeded(each) for finding in _check_release(each, replay)
        ]
        findings += [
            f for each in operations if each.f == "proclaim" and _succeeded(each) for f in _check_proclamation(each, replay)
        ]
        findings += _check_fencing([each for each in operations if each.f == "protected_write"])
        observed = [message_at(n, event) for n, event in enumerate(events) if event.type == "receive" and event.f == "observe"]
        findings += _check_observations(observed, replay)
        believed, unexplained = _check_beliefs(_beliefs(ownerships, operations, events), list(fault_periods(events)))
        findings += unexplained
    except (KeyError, ValueError, TypeError) as error:
        raise HistoryError(f"missing or invalid field of a lock operation: {error}") from error
    counts = {
        "ownerships": len(ownerships),
        "protected writes": sum(each.f == "protected_write" for each in operations),
        "observations": len(observed),
    }
    rates = {"believed by two at once": believed / len(ownerships) if ownerships else 0.0}
    return judged(findings, counts, rates)


def _succeeded(operation: Operation) -> bool:
    return operation.end is not None and isinstance(operation.outcome, tuple) and dict(operation.outcome).get("error") is None


def _ownership(operation: Operation, replay: Replay) -> Ownership:
    name = str(dict(operation.argument)["name"])
    response: dict[str, Any] = dict(operation.outcome)
    deleted = replay.deleted_at(response["key"], response["create"])
    return Ownership(
        name, response["key"], response["create"], response["revision"], FOREVER if deleted is None else deleted, operation
    )


def _check_grant(ownerships: Ownership, replay: Replay) -> list[Finding]:
    """Checks that the key exists at the revision of the response, and is the oldest."""
    row = replay.at(ownerships.key, ownerships.granted)
    if row is None or row.create != ownerships.create:
        text = f"{ownerships.key!r} (created at {ownerships.create}) was granted {ownerships.name!r} at {ownerships.granted}, when the key did not exist"
        return [Finding("granted without key", text, (ownerships.operation,))]
    first = replay.holders(f"{ownerships.name}/", ownerships.granted)[:1]
    if not first or first[0].key != ownerships.key:
        text = f"{ownerships.key!r} was granted {ownerships.name!r} at {ownerships.granted}, when {first[0].key if first else None!r} held it"
        return [Finding("granted out of turn", text, (ownerships.operation,))]
    return []


def _overlaps(ownerships: list[Ownership]) -> list[Finding]:
    """Ownerships of one name by different processes must not overlap in revisions."""
    findings = []
    holder: dict[str, Ownership] = {}
    for each in sorted(ownerships, key=lambda one: (one.granted, one.create)):
        before = holder.get(each.name)
        if before is not None and each.granted < before.deleted and each.operation.process != before.operation.process:
            text = f"{each.name!r}: {before.key!r} from {before.granted} to {before.deleted}, {each.key!r} from {each.granted}"
            findings.append(Finding("two owners", text, (before.operation, each.operation)))
        if before is None or each.deleted >= before.deleted:
            holder[each.name] = each
    return findings


def _check_release(operation: Operation, replay: Replay) -> list[Finding]:
    """Checks that unlocking deletes the client's own key, not that of a successor with the same name."""
    argument, response = dict(operation.argument), dict(operation.outcome)
    for change in replay.between(response["revision"], response["revision"]):
        if change.key == argument["key"] and change.row is None and change.previous is not None:
            create = change.previous.create
            if create != argument["create"]:
                text = (
                    f"{operation.f} of {argument['key']!r} created at {argument['create']} deleted the one created at {create}"
                )
                return [Finding("deleted another's key", text, (operation,))]
    return []


def _check_proclamation(operation: Operation, replay: Replay) -> list[Finding]:
    argument, response = dict(operation.argument), dict(operation.outcome)
    row = replay.at(argument["key"], response["revision"])
    if row is not None and row.create == argument["create"]:
        return []
    text = (
        f"{argument['key']!r} created at {argument['create']} proclaimed at {response['revision']}, when the key did not exist"
    )
    return [Finding("proclaimed after loss", text, (operation,))]


def _check_fencing(writes: list[Operation]) -> list[Finding]:
    """Checks (b): a write must be rejected if a newer token was accepted before its call."""
    newest: dict[Any, tuple[int, Operation]] = {}
    threshold: dict[int, tuple[int, Operation] | None] = {}
    findings = []
    for _, begins, write in _calls_and_ends(writes):
        fields = dict(write.argument)
        resource, token = fields["resource"], fields["token"]
        if begins:
            threshold[write.call] = newest.get(resource)
            continue
        before = threshold[write.call]
        if before is not None and token < before[0]:
            text = f"{resource!r}: token {token} was accepted after {before[0]}"
            findings.append(Finding("old token accepted", text, (before[1], write)))
        known = newest.get(resource)
        if known is None or token > known[0]:
            newest[resource] = (token, write)
    return findings


def _calls_and_ends(writes: list[Operation]) -> list[tuple[int, bool, Operation]]:
    accepted = [write for write in writes if write.end is not None and isinstance(write.outcome, int) and write.outcome]
    marks = [(write.call, True, write) for write in accepted]
    marks += [(write.end or 0, False, write) for write in accepted]
    return sorted(marks, key=lambda mark: mark[0])


def _check_observations(events: list[Operation], replay: Replay) -> list[Finding]:
    """Observers must see leaders in the order of their election, and each only while it led."""
    findings = []
    latest: dict[tuple[Process, str], tuple[int, int]] = {}
    for event in events:
        fields = dict(event.argument)
        name, key, create, mod = fields["name"], fields["key"], fields["create"], fields["mod"]
        before = latest.get((event.process, name), (0, 0))
        if (create, mod) < before:
            text = f"{name!r}: created at {create}, modified at {mod}, after created at {before[0]}, modified at {before[1]}"
            findings.append(Finding("observed out of order", text, (event,)))
        latest[event.process, name] = max(before, (create, mod))
        row = replay.at(key, mod)
        if row is None or (row.create, row.mod) != (create, mod):
            findings.append(
                Finding("observed unknown key", f"{name!r}: {key!r} at {mod}, created at {create}, is not in the log", (event,))
            )
        elif not _was_leader(replay, name, key, create, mod):
            findings.append(
                Finding(
                    "observed a follower",
                    f"{name!r}: {key!r} at {mod}, which was not the leader before its next change",
                    (event,),
                )
            )
    return findings


def _was_leader(replay: Replay, name: str, key: str, create: int, mod: int) -> bool:
    """Returns whether the key, from its change at `mod` on, was ever the oldest."""
    deleted = replay.deleted_at(key, create) or replay.revision + 1
    rivals = [row for row in replay.holders(f"{name}/", mod) if row.create < create]
    return all((replay.deleted_at(row.key, row.create) or FOREVER) < deleted for row in rivals)


def _beliefs(ownerships: list[Ownership], operations: Sequence[Operation], events: Sequence[Event]) -> list[Belief]:
    """Returns them in the order of their grants. A release counts even if it fails, and then only the events have it."""
    ends = [(each.call, each.argument) for each in operations if each.f in RELEASE]
    ends += [
        (place, event.value)
        for place, event in enumerate(events)
        if (event.type == "invoke" and event.f in RELEASE) or (event.type == "receive" and event.f == "abandon")
    ]
    places: dict[str, list[int]] = {}
    for place, argument in ends:
        places.setdefault(dict(argument)["key"], []).append(place)
    beliefs = []
    for each in ownerships:
        begin = each.operation.end or 0
        end = min((place for place in places.get(each.key, ()) if place > begin), default=FOREVER)
        beliefs.append(Belief(each, begin, end, float(dict(each.operation.outcome).get("until", inf))))
    return sorted(beliefs, key=lambda belief: belief.begin)


def _check_beliefs(beliefs: list[Belief], faults: list[FaultPeriod]) -> tuple[int, list[Finding]]:
    """Checks (c). Also returns the number of grants during the belief of another client."""
    count, findings = 0, []
    believers: dict[str, list[Belief]] = {}
    for new in beliefs:
        name, grant = new.ownership.name, new.ownership.operation
        now = grant.end_time or 0.0
        if new.until <= now:
            continue
        others = [
            old
            for old in believers.get(name, ())
            if old.end > new.begin and old.until > now and old.ownership.operation.process != grant.process
        ]
        believers[name] = [*others, new]
        count += bool(others)
        for old in others:
            earlier = old.ownership.operation
            explained = any(fault.begin < new.begin and (fault.end is None or fault.end > earlier.call) for fault in faults)
            if max(old.until, new.until) < inf and grant.end_time is not None and not explained:
                text = f"{name!r} was granted to {new.ownership.key!r} at {now} s; {old.ownership.key!r} had it until {old.until} s"
                findings.append(Finding("two holders at once", text, (earlier, grant)))
    return count, findings
