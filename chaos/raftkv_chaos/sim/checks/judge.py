"""Checks the history of a run against the committed log, with the checkers of raftkv_jepsen.

The log is the one that the invariants recorded. Entries without a client's request (expired leases, keys of waiting lock clients)
count as the cluster's own.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace

from raftkv_chaos.sim.checks.invariants import SimInvariants
from raftkv_chaos.sim.checks.settling import Commits, false_failures, settle
from raftkv_chaos.sim.checks.translation import CommittedLogReader
from raftkv_chaos.sim.checks.violation import Violation
from raftkv_jepsen.checkers import check_leases, check_list_append, check_locks, check_reads, check_watches
from raftkv_jepsen.history import Event, Operation, freeze, pair
from raftkv_jepsen.linearizability import check_linearizable
from raftkv_jepsen.linearizability.budget import Budget
from raftkv_jepsen.models import EtcdModel
from raftkv_jepsen.replay import Replay
from raftkv_jepsen.settle import CLUSTER
from raftkv_jepsen.store import KINDS
from raftkv_jepsen.verdict import Finding, Validity, Verdict

MAX_STEPS = 300_000
"""The limit of the search; beyond it the verdict is unknown."""
UNLIMITED_S = 1e6
"""No limit for late expiry, because no lease expires without a quorum. The liveness checks make sure that leases expire in the
end.
"""


@dataclass(frozen=True, slots=True)
class Verdicts:
    """The verdict of each checker."""

    verdicts: dict[str, Verdict]

    @property
    def violations(self) -> list[Violation]:
        """The findings of all checkers."""
        return [
            Violation(f"{name}: {finding.name}", finding.text, operations=finding.operations)
            for name, verdict in self.verdicts.items()
            if verdict.validity is Validity.VIOLATION
            for finding in verdict.findings
        ]

    @property
    def unknown(self) -> list[str]:
        """Checkers that reached their limit."""
        return [name for name, verdict in self.verdicts.items() if verdict.validity is Validity.UNKNOWN]


def judge(
    events: Sequence[Event],
    lists: Sequence[Event],
    fenced: Sequence[Event],
    invariants: SimInvariants,
    *,
    drift: float,
    ahead_s: float,
) -> Verdicts:
    """Runs all checkers. `drift` and `ahead_s` are the largest errors of any clock, in rate and in seconds: the nodes measure
    leases with their own clocks.
    """
    log = CommittedLogReader()
    entries = [invariants.committed[index] for index in sorted(invariants.committed)]
    replay = Replay(log.read(entries))
    times = [invariants.committed_at[index] for index in log.indexes]
    recorded = [replace(event, value=freeze(event.value)) for event in events]
    history = pair(recorded)
    requests = [_without_ttl(each) for each in history.operations if each.f in KINDS or each.f == "txn"]
    ends = [
        Event("receive", CLUSTER, "lease", (("id", lease),), time=invariants.committed_at[index])
        for index, lease in log.expired
    ]
    ends += [_with_shortest_grace(event, drift, ahead_s) for event in recorded if event.f == "lease_disconnect"]
    leased = [_with_fastest_clock(operation, drift, ahead_s) for operation in history.operations]
    locks = [_with_create_revision(operation, replay) for operation in history.operations]
    locks += pair(replace(event, value=freeze(event.value)) for event in fenced).operations
    listed = pair(replace(event, value=freeze(event.value)) for event in lists)
    return Verdicts(
        {
            "store": _check_store(Commits(log.steps, times, replay, recorded), requests, recorded),
            "reads": check_reads(requests, replay),
            "watch": _check_watches(recorded, replay),
            "lease": check_leases(leased, ends, grace_s=UNLIMITED_S),
            "lock": check_locks(locks, recorded, replay),
            "list-append": check_list_append(listed.operations, listed.events),
        }
    )


def _check_store(commits: Commits, requests: list[Operation], events: Sequence[Event]) -> Verdict:
    """Searches for an order of all requests that explains all responses."""
    settled = settle(requests, commits)
    settled.violations += false_failures(events, commits)
    if settled.violations:
        findings = [Finding(violation.found_by, violation.text, violation.operations) for violation in settled.violations]
        return Verdict(Validity.VIOLATION, findings)
    return check_linearizable(settled.operations, EtcdModel(), Budget(max_steps=MAX_STEPS))


def _check_watches(events: Sequence[Event], replay: Replay) -> Verdict:
    """The checker cannot know whether a watch that is behind at the end only needs more time. Here it had enough."""
    verdict = check_watches(events, replay)
    if verdict.validity is not Validity.UNKNOWN:
        return verdict
    text = f"{verdict.counts['behind']} open watches lack events, seconds after the cluster has recovered"
    return Verdict(Validity.VIOLATION, [Finding("stalled", text)])


def _without_ttl(operation: Operation) -> Operation:
    """Removes the TTL of a grant, which the lease checker checks."""
    if operation.f != "lease_grant" or not isinstance(operation.outcome, tuple):
        return operation
    return replace(operation, outcome=tuple(each for each in operation.outcome if each[0] != "ttl"))


def _with_fastest_clock(operation: Operation, drift: float, ahead_s: float) -> Operation:
    """Shortens a lease's TTL to what it may be with the fastest clock."""
    if (
        not (drift or ahead_s)
        or operation.f not in {"lease_grant", "lease_keepalive"}
        or not isinstance(operation.outcome, tuple)
    ):
        return operation
    response = dict(operation.outcome)
    if "ttl" in response:
        response["ttl"] = max(0.001, response["ttl"] / (1 + drift) - ahead_s) if response["ttl"] > 0 else response["ttl"]
    return replace(operation, outcome=freeze(response))


def _with_shortest_grace(event: Event, drift: float, ahead_s: float) -> Event:
    """Returns a lease's grace period by the same clock."""
    response = dict(event.value)
    return replace(event, value=freeze({**response, "grace": max(0.0, response["grace"] / (1 + drift) - ahead_s)}))


def _with_create_revision(operation: Operation, replay: Replay) -> Operation:
    """Adds the key's create revision, which the response to a lock lacks, from the log."""
    if operation.f != "lock" or not isinstance(operation.outcome, tuple):
        return operation
    response = dict(operation.outcome)
    row = replay.at(response["key"], response["revision"])
    response["create"] = 0 if row is None else row.create
    return replace(operation, outcome=freeze(response))
