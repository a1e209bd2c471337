"""The problems of a cluster, from the values that the dashboard shows, the most severe first.

The rules are those of `raftkv doctor`, which also compares the data of the members, and has notes that are no problems.
"""

from collections.abc import Iterator
from dataclasses import replace
from math import inf
from typing import Final

from raftkv._cluster import health_rules
from raftkv._cluster.health_rules import Finding, Severity
from raftkv.server.ui.api import Json

SEVERITIES: Final = {Severity.CRITICAL: "bad", Severity.WARNING: "warn"}
"""The style classes of the page."""


def findings(cluster: Json) -> list[Json]:
    """Returns each finding with the fields `severity`, `check`, `subject`, `text` and `advice`."""
    found = [*_cluster(cluster), *_members(cluster)]
    found.sort(key=lambda finding: finding.severity is not Severity.CRITICAL)
    return [
        {
            "severity": SEVERITIES[finding.severity],
            "check": finding.check,
            "subject": finding.subject,
            "text": finding.text,
            "advice": finding.advice,
        }
        for finding in found
    ]


def _cluster(cluster: Json) -> Iterator[Finding]:
    voters = [member for member in cluster["members"] if member["votes"]]
    yield from health_rules.check_quorum(len(voters), sum(member["responds"] for member in voters))
    if not cluster["leader"]:
        yield health_rules.no_leader("there is no leader: the cluster rejects writes")
    responding = [member for member in cluster["members"] if member["responds"]]
    yield from health_rules.check_versions({one["name"] or one["id"]: one["version"] for one in responding if "version" in one})
    for leader in (member for member in responding if member["id"] == cluster["leader"]):
        yield from health_rules.check_jobs(leader.get("jobs_kept", 0), leader.get("max_jobs", 0))
    names = {member["id"]: member["name"] or member["id"] for member in cluster["members"]}
    for alarm in cluster["alarms"]:
        yield health_rules.alarm(names.get(alarm["member"], alarm["member"]), alarm["alarm"])


def _members(cluster: Json) -> Iterator[Finding]:
    committed = max((member.get("committed", 0) for member in cluster["members"] if member["responds"]), default=0)
    for member in cluster["members"]:
        name = member["name"] or member["id"]
        if not member["started"]:
            yield health_rules.not_started(name, int(member["id"], 16))
        elif not member["responds"]:
            yield health_rules.unreachable(name, member["error"] or "does not respond")
        else:
            yield from _member(member, name, committed)


def _member(member: Json, name: str, committed: int) -> Iterator[Finding]:
    if member["learner"]:
        yield health_rules.learner(name, int(member["id"], 16))
    yield from health_rules.check_lag(name, committed - member.get("applied", committed))
    yield from health_rules.check_quota(name, member.get("in_use", 0), member.get("quota", 0))
    if growth := member.get("growth"):
        yield from health_rules.check_growth(name, used=member["in_use"], quota=member["quota"], bytes_per_s=growth)
    if (free := member.get("disk_free")) is not None:
        yield from health_rules.check_disk_space(name, free, member.get("in_use", 0), member.get("quota", 0))
    yield from _latencies(member, name)
    yield from health_rules.check_leader_changes(name, member.get("leader_changes", 0), member.get("uptime_s", 0.0))
    yield from health_rules.check_descriptors(name, member.get("files", 0), member.get("max_files", 0))
    for use, left_s in member.get("certificates", {}).items():
        yield from health_rules.check_certificate(name, use, left_s)
    for use, issuer in member.get("issuers", {}).items():
        yield from health_rules.check_issuer(name, use, issuer["name"], issuer["left_s"])
    for use, left_s in member.get("revocation_lists", {}).items():
        yield from health_rules.check_revocation_list(name, use, left_s)
    skew = max(member.get("clocks", {}).values(), key=abs, default=0.0)
    yield from health_rules.check_clock(name, -skew, "that of another member")


def _latencies(member: Json, name: str) -> Iterator[Finding]:
    """Checks the time since the member's start, as `doctor` does. If that is fine, a slow disk or loop may still be recent."""
    since_start = {what: inf if p99_s is None else p99_s for what, p99_s in member.get("p99_s", {}).items()}
    recent = member["now"]
    recent_sync_ms = recent["sync_p99_ms"] if recent["writes_per_s"] else None
    recent_lag_ms = recent["lag_p99_ms"] if recent["writes_per_s"] is not None else None
    for check, what, recent_ms in (
        (health_rules.check_disk, "sync", recent_sync_ms),
        (health_rules.check_loop, "lag", recent_lag_ms),
        (health_rules.check_commits, "commit", None),
    ):
        yield from list(check(name, since_start.get(what, 0.0))) or [
            replace(finding, display=f"in the last seconds, {finding.text}")
            for finding in check(name, (recent_ms or 0.0) / 1000)
        ]
    timeout_s = member.get("election_timeout_s", 0.0)
    yield from health_rules.check_network(name, since_start.get("round_trip", 0.0), election_timeout_s=timeout_s)
