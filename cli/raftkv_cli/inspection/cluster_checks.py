"""Checks of the whole cluster: responding members, leader, voters, equal data."""

from collections import Counter
from collections.abc import Iterator
from dataclasses import replace

from raftkv._cluster import health_rules
from raftkv._cluster.health_rules import Finding, Severity
from raftkv.pb import rpc
from raftkv_cli.inspection.facts import EXPIRED_CHAIN, ClusterFacts, MemberFacts

EXPIRED_CRL = 'A member whose revocation list (--client-crl-file) has expired rejects all clients, and logs "CRL has expired": replace that file.'
TLS_ADVICE = (
    (
        "mismatch",
        "Use a name or address of its certificate in --endpoints, or issue one for this name: raftkv cert member --host",
    ),
    (
        EXPIRED_CHAIN,
        "Renew its certificate (raftkv cert renew NAME), and replace the file; no restart is needed.",
    ),
    ("name its authority", "Give --cacert the certificate of the authority that has signed the member's."),
    ("the server speaks", "Write the endpoint as shown, in --endpoints or in the member's --advertise-client-urls."),
    ("", "Check --cacert, --cert and --key. " + EXPIRED_CRL),
)
"""By a part of the error's text; the first match applies."""


def check_responding(cluster: ClusterFacts) -> Iterator[Finding]:
    """Finds members and endpoints that do not respond, and members that have never started."""
    for member in cluster.members:
        if member.status is not None:
            continue
        if member.other_cluster:
            yield Finding(
                severity=Severity.CRITICAL,
                check="other-cluster",
                subject=member.name,
                problem=f"{member.error}: clients that use both read different data",
                advice="Correct --endpoints. If it should be a member, as after a restore of this member alone: stop it, move its "
                "data directory away, and start it with --initial-cluster-state auto. Writes that it accepted stay in that directory.",
            )
        elif member.denied:
            yield Finding(
                severity=Severity.WARNING,
                check="unread",
                subject=member.name,
                problem=f"it responds, but rejects this command, so it was not checked: {member.error}",
                advice="Run it again as a user with the role root: --user NAME, or --cert and --key.",
            )
        elif "TLS" in member.error or "certificate" in member.error:
            yield replace(
                health_rules.unreachable(member.name, _failure("TLS fails", member)),
                advice=_tls_advice(member, cluster.now_s),
            )
        elif member.never_started:
            yield health_rules.not_started(member.name, member.id)
        else:
            yield health_rules.unreachable(member.name, _failure("it does not respond", member))
    for endpoint in cluster.dead_endpoints:
        yield Finding(
            severity=Severity.NOTE,
            check="dead-endpoint",
            subject=endpoint.name,
            problem=_failure("it is not a member's client URL, and does not respond", endpoint),
            advice="Correct it in --endpoints and in the settings of clients, or remove it there. `raftkv member list` shows the URLs.",
        )


def _tls_advice(member: MemberFacts, now_s: float) -> str:
    if member.issuer is not None and member.issuer.ends <= now_s:
        return health_rules.RENEW_ISSUER
    return next(advice for cause, advice in TLS_ADVICE if cause in member.error)


def _failure(what: str, member: MemberFacts) -> str:
    """Names the address once, although the error has it too, and so has the name of an unknown member."""
    reason = member.error.rpartition(f"{member.endpoint.rpartition('://')[2]}: ")[2]
    return f"{what}: {reason}" if member.name == member.endpoint else f"{what} at {member.endpoint}: {reason}"


def check_unread(cluster: ClusterFacts) -> Iterator[Finding]:
    """Reports facts that could not be read, because other checks depend on them."""
    for subject, unread in [("cluster", cluster.unread), *((member.name, member.unread) for member in cluster.responding)]:
        for what, why in unread.items():
            yield Finding(
                severity=Severity.WARNING,
                check="unread",
                subject=subject,
                problem=f"{what} could not be read, so it was not checked: {why}",
                advice="Check the network between this machine and the member, and whether --user has the role root.",
            )


def check_quorum(cluster: ClusterFacts) -> Iterator[Finding]:
    """Checks how many further members may fail."""
    voters = cluster.voters
    if not voters:
        return
    yield from health_rules.check_quorum(len(voters), sum(member.status is not None for member in voters))
    if len(voters) % 2 == 0:
        yield Finding(
            severity=Severity.NOTE,
            check="even-voters",
            subject="cluster",
            problem=f"{len(voters)} voters tolerate no more failures than {len(voters) - 1}",
            advice="Add a member or remove one.",
        )
    elif len(voters) == 1:
        yield Finding(
            severity=Severity.NOTE,
            check="single-voter",
            subject="cluster",
            problem="with one voter, any failure stops the cluster, and a disk failure loses the data",
            advice="Add two members, and save snapshots until then.",
        )


def check_leader(cluster: ClusterFacts) -> Iterator[Finding]:
    """Checks whether all members know the same leader."""
    if not cluster.responding:
        return
    without = [member.name for member in cluster.responding if member.status and not member.status.leader]
    leaders = {member.status.leader for member in cluster.responding if member.status and member.status.leader}
    if without:
        yield health_rules.no_leader("no leader is known to " + ", ".join(without))
    elif len(leaders) > 1:
        yield health_rules.no_leader("members report different leaders")


def check_leader_changes(cluster: ClusterFacts) -> Iterator[Finding]:
    """Finds frequent leader changes, which slow disks and networks cause."""
    for member in cluster.responding:
        if member.metrics is None:
            continue
        changes = member.metrics.value("etcd_server_leader_changes_seen_total")
        started = member.metrics.value("process_start_time_seconds", default=cluster.now_s)
        yield from health_rules.check_leader_changes(member.name, changes, cluster.now_s - started)


def check_lag(cluster: ClusterFacts) -> Iterator[Finding]:
    """Finds members that are far behind the leader."""
    leader = cluster.leader
    if leader is None or leader.status is None:
        return
    for member in cluster.responding:
        assert member.status is not None
        if member is not leader:
            yield from health_rules.check_lag(member.name, leader.status.raftIndex - member.status.raftAppliedIndex)


def check_learners(cluster: ClusterFacts) -> Iterator[Finding]:
    """Finds learners that have not been promoted."""
    for member in cluster.responding:
        if member.is_learner:
            yield health_rules.learner(member.name, member.id)


def check_alarms(cluster: ClusterFacts) -> Iterator[Finding]:
    """Reports active alarms."""
    for alarm in cluster.alarms:
        subject = cluster.name_of(alarm.memberID) if alarm.memberID else "cluster"
        yield health_rules.alarm(subject, rpc.AlarmType.Name(alarm.alarm))


def check_jobs(cluster: ClusterFacts) -> Iterator[Finding]:
    """Checks how close the training jobs are to --max-jobs."""
    if cluster.leader is None or (metrics := cluster.leader.metrics) is None:
        return
    yield from health_rules.check_jobs(metrics.value("raftkv_jobs_kept"), metrics.value("raftkv_jobs_limit"))


def check_hashes(cluster: ClusterFacts) -> Iterator[Finding]:
    """Finds members whose data differs from that of the majority."""
    by_revision: dict[int, list[MemberFacts]] = {}
    for member in cluster.members:
        if member.hashed is not None:
            by_revision.setdefault(member.hashed.compact_revision, []).append(member)
    for members in by_revision.values():
        counted = Counter(member.hashed.hash for member in members if member.hashed is not None)
        common, count = counted.most_common(1)[0]
        if len(counted) == 1:
            continue
        known = 2 * count > len(members)
        others = [member.name for member in members if member.hashed is not None and member.hashed.hash != common]
        yield Finding(
            severity=Severity.CRITICAL,
            check="divergent",
            subject=", ".join(others) if known else "cluster",
            problem="its data differs from the others'" if known else "the members' data differs, and none is in the majority",
            advice="Stop all writers and save a snapshot of each member. Remove the member with the wrong data, and add it again with an empty directory.",
        )


CHECKS = (
    check_responding,
    check_unread,
    check_quorum,
    check_leader,
    check_leader_changes,
    check_lag,
    check_learners,
    check_alarms,
    check_jobs,
    check_hashes,
)
