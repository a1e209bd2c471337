"""Rules that find problems of a cluster, with advice for the operator. The dashboard and `raftkv doctor` share them.

Each function takes values that both have, and yields a finding if they are out of bounds. The thresholds of disks and networks are
those of etcd's hardware guide, because Raft waits for the same things here.
"""

import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from enum import Enum
from typing import Final


class Severity(Enum):
    """Severity of a finding."""

    CRITICAL = "critical"
    """Something fails now, or data is at risk."""
    WARNING = "warning"
    """It works now, but will fail if nothing is done."""
    NOTE = "note"
    """Not a problem, but worth knowing."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Finding:
    """One problem of a cluster."""

    severity: Severity
    check: str
    """A stable identifier for scripts."""
    subject: str
    """The name of a member, or `cluster`."""
    problem: str
    advice: str
    """What the operator should do."""
    display: str = ""
    """Replaces `problem`, which scripts may read, at a terminal and on the dashboard."""

    @property
    def text(self) -> str:
        """The problem, for people."""
        return self.display or self.problem


@dataclass(frozen=True, slots=True, kw_only=True, order=True)
class Issuer:
    """The certificate of a root or intermediate CA, ordered by expiry."""

    ends: float
    """In seconds since 1970."""
    name: str


MAX_LAG_ENTRIES: Final = 5000
"""etcd rejects writes when a member has so many entries to apply. The indexes of two members are never read at the same time, so a
smaller bound would report members of a busy cluster that are not behind.
"""
_LATENCY_NAMES: Final = {
    "slow-disk": "fsync latency",
    "busy-loop": "event loop lag",
    "slow-commit": "backend commit latency",
    "slow-network": "peer round-trip time",
}
MAX_CLOCK_SKEW_S: Final = 1.0
MAX_QUOTA_SHARE: Final = 0.8
MIN_FREE_BYTES: Final = 2**30
DAY_S: Final = 86_400.0
QUOTA_WARNING_S: Final = 30 * DAY_S
CERTIFICATE_WARNING_S: Final = 30 * DAY_S
CERTIFICATE_CRITICAL_S: Final = 7 * DAY_S
CRL_WARNING_S: Final = 3 * DAY_S
"""Revocation lists often last only a week."""
MAX_SYNC_S: Final = 0.016
MAX_LOOP_LAG_S: Final = 0.128
MAX_COMMIT_S: Final = 0.032
MAX_ROUND_TRIP_S: Final = 0.1024
"""These four bound the 99th percentile. They are bounds of histogram buckets."""
DEFAULT_ELECTION_TIMEOUT_S: Final = 1.0
ROUND_TRIP_SHARE: Final = 0.15
"""Of a longer election timeout. That is tuned to ten round trips, and their 99th percentile needs room for jitter."""
RENEW_ISSUER: Final = (
    "Renew the CA (raftkv cert renew ca, or at your authority), and replace its certificate on all members and clients."
)
MIN_SAMPLES: Final = 20
"""Minimum number of samples for a meaningful quantile."""
MAX_DESCRIPTOR_SHARE: Final = 0.8
MAX_CHANGES_PER_HOUR: Final = 4.0
MIN_CHANGES: Final = 4
"""Leader changes while a cluster starts are normal."""


def not_started(subject: str, member_id: int) -> Finding:
    """A member that was added and has never started."""
    return Finding(
        severity=Severity.WARNING,
        check="not-started",
        subject=subject,
        problem="it was added to the cluster and has never started",
        advice=(
            "Start it: with --initial-cluster-state existing after `member add`, or with new if it is an initial member. "
            f"Or remove it: raftkv member remove {member_id:x}"
        ),
    )


def unreachable(subject: str, error: str) -> Finding:
    """A member that does not respond. `error` is the reason."""
    return Finding(
        severity=Severity.CRITICAL,
        check="unreachable",
        subject=subject,
        problem=error,
        advice="Check its process and its log. If the machine is lost, replace the member.",
    )


def check_quorum(voters: int, responding: int) -> Iterator[Finding]:
    """Whether a quorum of the voters responds, and whether it would survive another failure."""
    quorum = voters // 2 + 1
    if responding < quorum:
        yield Finding(
            severity=Severity.CRITICAL,
            check="quorum-lost",
            subject="cluster",
            problem=f"no quorum: {responding} of {voters} voters respond, and writes need {quorum}",
            advice="Restart the other members. Only if they are lost permanently, start one with --force-new-cluster, then add new ones.",
        )
    elif responding == quorum < voters:
        yield Finding(
            severity=Severity.WARNING,
            check="quorum-margin",
            subject="cluster",
            problem=f"no margin: {responding} of {voters} voters respond, and the next failure stops all writes",
            advice="Restart or replace the missing member before you restart any other.",
        )


def no_leader(problem: str) -> Finding:
    """Members without a leader, or with different ones."""
    return Finding(
        severity=Severity.CRITICAL,
        check="no-leader",
        subject="cluster",
        problem=problem,
        advice="Check again in a few seconds. If it lasts, members cannot reach each other at their peer URLs.",
    )


def check_leader_changes(subject: str, changes: float, uptime_s: float) -> Iterator[Finding]:
    """Slow disks and networks cause frequent changes of the leader."""
    hours = max(uptime_s / 3600, 1.0)
    if changes > MIN_CHANGES and changes / hours > MAX_CHANGES_PER_HOUR:
        yield Finding(
            severity=Severity.WARNING,
            check="leader-changes",
            subject=subject,
            problem=f"it has seen {changes:.0f} leaders in {hours:.1f} hours",
            advice="Look for slow disks, CPU starvation and packet loss; raise --election-timeout on slow networks.",
        )


def check_versions(by_member: Mapping[str, str]) -> Iterator[Finding]:
    """`by_member`: the versions that are known, all of raftkv or all of the API."""
    versions: dict[str, list[str]] = {}
    for name, version in by_member.items():
        versions.setdefault(version, []).append(name)
    if len(versions) > 1:
        oldest_first = sorted(versions, key=lambda version: [int(number) for number in re.findall(r"\d+", version)])
        yield Finding(
            severity=Severity.WARNING,
            check="versions",
            subject="cluster",
            problem="; ".join(f"{version} on {', '.join(versions[version])}" for version in oldest_first),
            advice="Finish the upgrade: restart the members with the newest version, one after the other, the leader last.",
        )


def check_jobs(kept: float, limit: float) -> Iterator[Finding]:
    """`kept`: the jobs with nodes or checkpoints. `limit`: --max-jobs; 0: unknown."""
    if limit and kept >= MAX_QUOTA_SHARE * limit:
        yield Finding(
            severity=Severity.WARNING,
            check="many-jobs",
            subject="cluster",
            problem=f"{kept:.0f} of {limit:.0f} jobs have nodes or checkpoints; at the limit closed jobs lose their checkpoints, "
            "then new jobs are rejected",
            advice="Remove old ones with `raftkv job remove NAME`, or raise --max-jobs on all members.",
        )


def check_descriptors(subject: str, used: float, limit: float) -> Iterator[Finding]:
    """`limit`: the soft limit of open files; 0 or less: unknown or none."""
    if 0 < MAX_DESCRIPTOR_SHARE * limit < used:
        yield Finding(
            severity=Severity.WARNING,
            check="descriptors",
            subject=subject,
            problem="more than four fifths of its file descriptors are open",
            advice="Raise LimitNOFILE (systemd) or ulimit -n; see which clients open so many connections.",
        )


def check_lag(subject: str, entries: int) -> Iterator[Finding]:
    """`entries`: the difference between the committed index of the leader and the applied index of this member."""
    if entries > MAX_LAG_ENTRIES:
        yield Finding(
            severity=Severity.WARNING,
            check="lagging",
            subject=subject,
            problem=f"its state is {entries} entries behind the leader's",
            advice="Check whether its disk, its CPU or its network is slower than that of the others.",
        )


def learner(subject: str, member_id: int) -> Finding:
    """A learner that has not been promoted yet."""
    return Finding(
        severity=Severity.WARNING,
        check="learner",
        subject=subject,
        problem="it is a learner: it replicates all data, but does not count towards the quorum",
        advice=f"When it has caught up: raftkv member promote {member_id:x}",
    )


def alarm(subject: str, name: str) -> Finding:
    """`name`: NOSPACE or CORRUPT."""
    if name == "NOSPACE":
        problem = "NOSPACE: its quota was exceeded, and the cluster rejects writes"
        advice = (
            "See what uses the space with raftkv du. "
            "Delete keys, raftkv compact REVISION, raftkv defrag, or raise --quota-backend-bytes; then raftkv alarm disarm"
        )
    else:
        problem = f"{name}: its data differs from the others', and the cluster rejects writes"
        advice = (
            "Remove the member and add it again with an empty data directory; then raftkv alarm disarm. "
            "If it is the only member, keep its directory, and restore a snapshot"
        )
    return Finding(severity=Severity.CRITICAL, check="alarm", subject=subject, problem=problem, advice=advice)


def check_quota(subject: str, used: int, quota: int) -> Iterator[Finding]:
    """Bytes that count towards the space quota; 0: there is none."""
    if quota and used > MAX_QUOTA_SHARE * quota:
        yield Finding(
            severity=Severity.WARNING,
            check="near-quota",
            subject=subject,
            problem=f"{used / quota:.0%} of its quota of {quota / 2**20:.0f} MiB is used; at 100 % writes stop",
            advice="See what uses the space with `raftkv du`. "
            "Compact (see --auto-compaction-retention), delete keys, or raise --quota-backend-bytes on all members.",
        )


def check_growth(subject: str, *, used: int, quota: int, bytes_per_s: float, revision: int = 0) -> Iterator[Finding]:
    """Forecasts when the quota will be full. `used` and `quota`: as for `check_quota`.

    `revision`: the current one, for the advice. The dashboard omits it, because it announces each change of a finding.
    """
    if not 0 < quota - used < bytes_per_s * QUOTA_WARNING_S:
        return
    left_s = (quota - used) / bytes_per_s
    left = f"{left_s / DAY_S:.0f} days" if left_s > 2 * DAY_S else f"{left_s / 3600:.1f} hours"
    yield Finding(
        severity=Severity.WARNING,
        check="quota-forecast",
        subject=subject,
        problem=f"its data grows by {bytes_per_s * DAY_S / 2**20:.1f} MiB a day; at this rate its quota of {quota / 2**20:.0f} MiB "
        f"is full in {left}, and writes stop",
        advice=f"Discard the old versions of all keys now with `raftkv compact {revision or 'REVISION'}`, and regularly with "
        "--auto-compaction-retention 1h on all members. If it still grows, find the keys with `raftkv du` and delete them, "
        "or raise --quota-backend-bytes.",
    )


def check_disk_space(subject: str, free: int, used: int, quota: int) -> Iterator[Finding]:
    """`free`: bytes of the volume. `used` and `quota`: as for `check_quota`, which stops writes before the disk does if it can."""
    if free < (min(MIN_FREE_BYTES, quota - used) if quota else MIN_FREE_BYTES):
        yield Finding(
            severity=Severity.WARNING,
            check="disk-space",
            subject=subject,
            problem=f"its volume has {free / 2**20:.0f} MiB free; a member exits when its disk is full",
            advice="Free space on the volume or enlarge it, or lower --quota-backend-bytes on all members.",
        )


def check_certificate(subject: str, use: str, left_s: float) -> Iterator[Finding]:
    """`use`: client or peer. `left_s`: the time until the expiry."""
    if left_s < CERTIFICATE_WARNING_S:
        yield Finding(
            severity=Severity.CRITICAL if left_s < CERTIFICATE_CRITICAL_S else Severity.WARNING,
            check="certificate",
            subject=subject,
            problem=f"its certificate for {use}s {_expiry(left_s)}",
            advice="Renew it (raftkv cert renew NAME, or at your authority) and replace the file. The member reloads it without a restart.",
        )


def check_issuer(subject: str, use: str, name: str, left_s: float) -> Iterator[Finding]:
    """As `check_certificate`, for the CA in use that expires first."""
    for finding in check_certificate(subject, use, left_s):
        problem = f"the certificate of its CA for {use}s, {name!r}, {_expiry(left_s)}"
        yield replace(finding, check="certificate-authority", problem=problem, advice=RENEW_ISSUER)


def check_own_certificate(file: str, *, left_s: float, lifetime_s: float) -> Iterator[Finding]:
    """The certificate of `doctor` itself. A short-lived one is always near its expiry, so it gets only a note while it is valid."""
    for finding in check_certificate(file, "client", left_s):
        yield Finding(
            severity=Severity.NOTE if left_s > 0 and lifetime_s <= CERTIFICATE_WARNING_S + DAY_S else finding.severity,
            check="own-certificate",
            subject=file,
            problem=f"this command's certificate (--cert) {_expiry(left_s)}",
            advice="Renew it (raftkv cert renew NAME, or at your authority) and replace the file.",
        )


def check_revocation_list(subject: str, use: str, left_s: float) -> Iterator[Finding]:
    """As `check_certificate`. OpenSSL rejects every certificate whose authority's list has expired."""
    if left_s < CRL_WARNING_S:
        yield Finding(
            severity=Severity.WARNING if left_s > 0 else Severity.CRITICAL,
            check="revocation-list",
            subject=subject,
            problem=f"its revocation list for {use}s {_expiry(left_s)}; from then on, all new connections of {use}s are rejected",
            advice=f"Replace the file of --{use}-crl-file by a current list. The member reloads it without a restart.",
        )


def _expiry(left_s: float) -> str:
    return f"expires in {left_s / DAY_S:.1f} days" if left_s > 0 else f"expired {-left_s / DAY_S:.1f} days ago"


def check_clock(subject: str, ahead_s: float, reference: str) -> Iterator[Finding]:
    """Raft needs no synchronized clocks, but certificates, tokens and logs do. `reference`: the clock that this one is compared
    with.
    """
    if abs(ahead_s) > MAX_CLOCK_SKEW_S:
        yield Finding(
            severity=Severity.WARNING,
            check="clock-skew",
            subject=subject,
            problem=f"its clock is {abs(ahead_s):.1f} s {'ahead of' if ahead_s > 0 else 'behind'} {reference}",
            advice="Check that NTP runs on both machines (chronyc tracking, timedatectl).",
        )


def check_disk(subject: str, sync_p99_s: float) -> Iterator[Finding]:
    """The 99th percentile of synced writes to the log."""
    if sync_p99_s > MAX_SYNC_S:
        yield slow(
            subject,
            "slow-disk",
            "synced writes",
            sync_p99_s,
            bound_s=MAX_SYNC_S,
            advice="Use a dedicated SSD with power-loss protection, and check what else writes to the disk.",
        )


def check_loop(subject: str, lag_p99_s: float) -> Iterator[Finding]:
    """The 99th percentile of how late the event loop runs."""
    if lag_p99_s > MAX_LOOP_LAG_S:
        yield slow(
            subject,
            "busy-loop",
            "turns of the event loop",
            lag_p99_s,
            bound_s=MAX_LOOP_LAG_S,
            advice="Check whether the process gets enough CPU (throttling, swapping), and whether requests are very large.",
        )


def check_commits(subject: str, commit_p99_s: float) -> Iterator[Finding]:
    """The 99th percentile of writes of the state."""
    if commit_p99_s > MAX_COMMIT_S:
        advice = "Check the disk, and what else writes to it."
        yield slow(subject, "slow-commit", "writes of the state", commit_p99_s, bound_s=MAX_COMMIT_S, advice=advice)


def check_network(subject: str, round_trip_p99_s: float, *, election_timeout_s: float = 0.0) -> Iterator[Finding]:
    """The 99th percentile of the round trips to all other members. `election_timeout_s`: the member's; 0: unknown."""
    bound_s = MAX_ROUND_TRIP_S
    if election_timeout_s > DEFAULT_ELECTION_TIMEOUT_S:
        while bound_s < ROUND_TRIP_SHARE * election_timeout_s:
            bound_s *= 2  # the next bucket
    if round_trip_p99_s > bound_s:
        what = "round trips to the other members"
        advice = "Reduce the network distance, or raise --heartbeat-interval and --election-timeout."
        yield slow(subject, "slow-network", what, round_trip_p99_s, bound_s=bound_s, advice=advice)


def bucket_p99(bounds: Sequence[float], counts: Sequence[int]) -> float:
    """Returns the upper bound of the bucket with the 99th percentile; 0 with too few samples. The last count has no bound."""
    total, passed = sum(counts), 0
    for bound, count in zip(bounds, counts, strict=False):
        passed += count
        if passed >= 0.99 * total:
            return bound if total >= MIN_SAMPLES else 0.0
    return float("inf") if total >= MIN_SAMPLES else 0.0


def slow(subject: str, check: str, what: str, p99_s: float, *, bound_s: float, advice: str) -> Finding:
    """Something whose 99th percentile is above its bound."""
    took = "longer than measured" if p99_s == float("inf") else f"up to {p99_s * 1000:.0f} ms"
    return Finding(
        severity=Severity.WARNING,
        check=check,
        subject=subject,
        problem=f"1 in 100 {what} takes {took}; expected: below {bound_s * 1000:.0f} ms",
        display=f"p99 {_LATENCY_NAMES[check]} is {took}; expected: below {bound_s * 1000:.0f} ms",
        advice=advice,
    )
