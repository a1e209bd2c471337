"""Runs the checkers on the results of a run."""

import json
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from raftkv._runtime.clock import Clock
from raftkv_chaos.live.change_recorder import Changes
from raftkv_chaos.live.committed_log import CommittedLog
from raftkv_chaos.live.compactions import judge_past_reads
from raftkv_chaos.live.responses import stale_responses
from raftkv_jepsen.checkers import check_etcd, check_leases, check_list_append, check_locks, check_reads, check_watches
from raftkv_jepsen.errors import JepsenError
from raftkv_jepsen.formats.json_events import read_events
from raftkv_jepsen.history import Event, History, pair
from raftkv_jepsen.linearizability import check_linearizable
from raftkv_jepsen.linearizability.budget import Budget
from raftkv_jepsen.models import MODELS
from raftkv_jepsen.verdict import Finding, Validity, Verdict, judged

MIN_RESPONSES = 10
"""Workloads with fewer responses are void."""
OBSERVATIONS = {
    "register": ("reads",),
    "append": ("keys",),
    "watch": ("events",),
    "lease": ("seen alive", "seen ended"),
    "lock": ("ownerships",),
    "election": ("ownerships",),
    "compaction": ("past reads",),
}
"""The counts of what could show a violation. A workload without any is void, too: writes that no client reads prove nothing."""
BROKEN_TIMEOUT_S = 5.0
"""The timeout of the search if the history is already known to be wrong."""
LEASE_GRACE_S = 6.0
"""The delay with which a lease may expire, in addition to times without a leader: because of slow clocks, and of many leases that expire
together.
"""


@dataclass(frozen=True, slots=True)
class Evidence:
    """The recorded data of a run."""

    folder: Path
    """Of the histories."""
    committed: CommittedLog
    """Empty if the run could not record it up to the last write."""
    copies: Mapping[str, Changes]
    """The changes that each node reports at the end."""
    first_copied: int
    """The first revision that is not compacted."""
    longest_gap_s: float
    """The longest time without an acknowledged write."""
    logs: Mapping[str, Path]
    """The output of the members that the run has started."""
    forbidden_output: Sequence[str]
    known_violations: Mapping[str, str]
    """Known violations of the target, which are only counted."""
    timeout_s: float
    clock: Clock


def judge(evidence: Evidence) -> dict[str, Verdict]:
    """Returns all verdicts by the name of the check."""
    has_log = bool(evidence.committed.last)
    verdicts = {"log": _log(evidence)} if has_log else {}
    if has_log and evidence.logs:
        verdicts["nodes"] = _nodes(evidence)
    if evidence.logs:
        verdicts["output"] = _output(evidence)
    for name, check in (CHECKS if has_log else CHECKS_WITHOUT_LOG).items():
        history = read(evidence.folder / f"{name}.jsonl")
        if history is not None:
            verdicts[name] = _run_check(check, history, evidence, OBSERVATIONS.get(name, ()))
    return verdicts


def read(path: Path) -> History | None:
    """Returns a history of the run; None if it has no events."""
    return pair(read_events(path.read_text(encoding="utf-8"), skipped=[])) if path.exists() else None


def _run_check(check: Check, history: History, evidence: Evidence, observations: Sequence[str]) -> Verdict:
    try:
        verdict = check(history, evidence)
    except JepsenError as error:
        return Verdict(Validity.UNKNOWN, [Finding("not checked", str(error))])
    _count_known_violations(verdict, evidence.known_violations)
    responses = sum(each.end is not None for each in history.operations) or _count_received(history.events)
    verdict.counts = {"answered": responses, **verdict.counts}
    if responses < MIN_RESPONSES and verdict.validity is Validity.OK:
        verdict.validity = Validity.UNKNOWN
        verdict.findings.append(Finding("void", f"only {responses} responses"))
    if observations and verdict.validity is Validity.OK and not any(verdict.counts[each] for each in observations):
        verdict.validity = Validity.UNKNOWN
        verdict.findings.append(Finding("void", f"only responses that prove nothing, with 0 {' or '.join(observations)}"))
    return verdict


def _count_known_violations(verdict: Verdict, known_violations: Mapping[str, str]) -> None:
    """Removes and counts the known violations of the target."""
    remaining = [finding for finding in verdict.findings if finding.name not in known_violations]
    if len(remaining) < len(verdict.findings):
        verdict.counts["known of this version"] = len(verdict.findings) - len(remaining)
        verdict.validity = Validity.VIOLATION if remaining else Validity.OK
        verdict.findings = remaining


def _count_received(events: Sequence[Event]) -> int:
    return sum(event.type == "receive" and event.f == "watch" and dict(event.value)["kind"] == "events" for event in events)


def _log(evidence: Evidence) -> Verdict:
    return judged(
        evidence.committed.findings(), {"revisions": len(evidence.committed.changes) + (not evidence.committed.replay.gaps)}
    )


def _nodes(evidence: Evidence) -> Verdict:
    """Checks that all nodes report the same history."""
    committed = evidence.committed.changes
    expected = {revision: _encoded(events) for revision, events in committed.items() if revision >= evidence.first_copied}
    findings, behind = [], []
    for name, changes in evidence.copies.items():
        reported = {revision: _encoded(events) for revision, events in changes.items() if revision <= evidence.committed.last}
        if not reported or max(reported) < evidence.committed.last:
            behind.append(Finding("behind", f"{name} did not report its history up to revision {evidence.committed.last}"))
        different = [revision for revision in reported if reported[revision] != expected.get(revision)]
        missing = [revision for revision in expected if reported and revision <= max(reported) and revision not in reported]
        if different or missing:
            text = f"{name} reports another history from revision {min(different + missing)}"
            findings.append(Finding("another history", text))
    verdict = judged(findings, {"nodes": len(evidence.copies)})
    if behind and not findings:
        verdict = Verdict(Validity.UNKNOWN, behind, verdict.counts)
    return verdict


def _encoded(events: Sequence[Any]) -> list[bytes]:
    return [event.SerializeToString(deterministic=True) for event in events]


def _output(evidence: Evidence) -> Verdict:
    """Checks that no node has printed one of the forbidden texts."""
    lines = 0
    findings = []
    for name, path in evidence.logs.items():
        for line in _lines(path):
            lines += 1
            if any(words in line for words in evidence.forbidden_output):
                findings.append(Finding("output", f"{name}: {line.strip()[:300]}"))
    return judged(findings, {"lines": lines})


def _lines(path: Path) -> Iterator[str]:
    if path.exists():
        with path.open(errors="replace") as text:
            yield from text


def _budget(evidence: Evidence) -> Budget:
    return Budget(timeout_s=evidence.timeout_s, clock=evidence.clock)


def _store(history: History, evidence: Evidence) -> Verdict:
    """Checks the linearizability of the whole store with its revisions, and compares reads with the log."""
    stale, replay = stale_responses(history.operations), evidence.committed.replay
    seconds = BROKEN_TIMEOUT_S if stale else evidence.timeout_s  # proving that no order exists can take very long
    verdict = check_etcd(history.operations, Budget(timeout_s=seconds, clock=evidence.clock), replay)
    reads = check_reads(history.operations, replay)
    findings = [*stale, *reads.findings]
    if findings:
        verdict.validity = Validity.VIOLATION
    verdict.findings += findings
    verdict.counts |= reads.counts
    return verdict


def _register(history: History, evidence: Evidence) -> Verdict:
    verdict = check_linearizable(history.operations, MODELS["cas-register"](), _budget(evidence))
    verdict.counts["reads"] = sum(each.f in {"read", "cas"} and each.end is not None for each in history.operations)
    return verdict


def _lock(history: History, evidence: Evidence) -> Verdict:
    return check_locks(history.operations, history.events, evidence.committed.replay)


def _compaction(history: History, evidence: Evidence) -> Verdict:
    """Reads of old revisions compared with the log, and rejected if they were compacted."""
    verdict = check_reads(history.operations, evidence.committed.replay)
    past_reads = judge_past_reads(history.operations)
    compactions = sum(each.f == "compact" and each.end is not None for each in history.operations)
    return judged([*verdict.findings, *past_reads], {"compactions": compactions, "past reads": verdict.counts["past"]})


Check = Callable[[History, Evidence], Verdict]
CHECKS: dict[str, Check] = {
    "store": _store,
    "register": _register,
    "append": lambda history, _: check_list_append(history.operations, history.events),
    "watch": lambda history, evidence: check_watches(history.events, evidence.committed.replay),
    "lease": lambda history, evidence: check_leases(history.operations, history.events, LEASE_GRACE_S + evidence.longest_gap_s),
    "lock": _lock,
    "election": _lock,
    "compaction": _compaction,
}
CHECKS_WITHOUT_LOG: dict[str, Check] = {
    "store": lambda history, _: judged(stale_responses(history.operations), {}),
    **{name: CHECKS[name] for name in ("register", "append", "lease")},
}


def add_create_revisions(path: Path, committed: CommittedLog) -> None:
    """Adds the create revisions of lock keys that were deleted before their holders read them. Each key is used only once."""
    if not path.exists():
        return
    creates = {change.key: change.revision for change in committed.replay.changes if change.is_create}
    lines = []
    for line in path.read_text(encoding="utf-8").splitlines():
        fields = json.loads(line)
        value = fields["value"]
        if isinstance(value, dict) and value.get("create") == 0:
            value["create"] = creates.get(value["key"], 0)
        lines.append(json.dumps(fields, separators=(",", ":")))
    path.write_text("".join(f"{line}\n" for line in lines), encoding="utf-8")


def add_lease_deletions(path: Path, ends: Mapping[int, float]) -> None:
    """Adds the time at which the deletion of each lease's key was reported."""
    if path.exists():
        with path.open("a", encoding="utf-8") as lines:
            for identity, time in ends.items():
                fields = {"type": "receive", "process": "recorder", "f": "lease", "value": {"id": identity}, "time": time}
                lines.write(json.dumps(fields, separators=(",", ":")) + "\n")
