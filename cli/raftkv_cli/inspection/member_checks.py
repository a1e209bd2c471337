"""Checks of single members: versions, clocks, disks, networks, certificates, space.

The thresholds for disks and networks are those of etcd's guidance and alerts, because the same algorithm depends on them.
"""

from collections.abc import Iterator, Sequence
from math import inf, isfinite

from raftkv._cluster import health_rules
from raftkv._cluster.health_rules import Finding, Issuer, Severity
from raftkv_cli.inspection.facts import ClusterFacts, MemberFacts
from raftkv_cli.inspection.scrape import Scrape

MAX_FRAGMENTATION = 3.0
MIN_FRAGMENTED_BYTES = 256 * 1024 * 1024
FRAGMENTED_DIRECTORY = (
    "raftkv defrag frees the space of deleted data. The files also hold current values twice, and the Raft log: with large values, "
    "lower --snapshot-count and --snapshot-catchup-entries."
)
ROUND_TRIPS = "etcd_network_peer_round_trip_time_seconds"
FAR_FACTOR = 4
"""Two buckets of that histogram, so the round trips differ by at least a factor of two."""
MIN_FAR_S = 0.015
BUSY_CORE_SHARE = 0.25
"""From this average CPU time on, the compiled build is worth its installation."""
MIN_UPTIME_S = 600.0
"""A younger member counts as being this old, because a start alone needs seconds of CPU time."""


def check_versions(cluster: ClusterFacts) -> Iterator[Finding]:
    """Finds members with different versions. Only the metrics have raftkv's version; the status has that of the API."""
    own = {
        member.name: version
        for member in cluster.responding
        if member.metrics is not None and (version := member.metrics.label("raftkv_version", "version"))
    }
    api = {member.name: member.status.version for member in cluster.members if member.status is not None}
    yield from health_rules.check_versions(own if len(set(own.values())) > 1 else api)


def check_clocks(cluster: ClusterFacts) -> Iterator[Finding]:
    """Finds clock differences. Raft does not depend on clocks, but certificates, tokens and logs do."""
    known = {member.name: ahead for member in cluster.responding if (ahead := member.clock_ahead_s) is not None}
    skews = dict(known)
    for member in cluster.responding:
        for labels, ahead in member.metrics.each("raftkv_peer_clock_ahead_seconds") if member.metrics is not None else ():
            name = cluster.name_of(int(labels["To"], 16))
            # another member measures the same clock, but its own clock may be wrong
            skews[name] = max(skews.get(name, 0.0), ahead + known.get(member.name, 0.0), key=abs)
    for name, ahead in sorted(skews.items()):
        yield from health_rules.check_clock(name, ahead, "the clock of this machine")


def check_latencies(cluster: ClusterFacts) -> Iterator[Finding]:
    """Finds disks, networks and event loops that have been slow since the member was started."""
    for member in cluster.responding:
        metrics = member.metrics
        if metrics is None:
            continue
        yield from health_rules.check_disk(member.name, _p99(metrics, "etcd_disk_wal_fsync_duration_seconds"))
        yield from health_rules.check_loop(member.name, _p99(metrics, "raftkv_loop_lag_seconds"))
        yield from health_rules.check_commits(member.name, _p99(metrics, "etcd_disk_backend_commit_duration_seconds"))
        timeout_s = metrics.value("raftkv_election_timeout_seconds")
        yield from health_rules.check_network(member.name, _p99(metrics, ROUND_TRIPS), election_timeout_s=timeout_s)
    yield from _check_leader_distance(cluster)


def _check_leader_distance(cluster: ClusterFacts) -> Iterator[Finding]:
    leader = cluster.leader
    if leader is None or leader.metrics is None or not leader.metrics.label("raftkv_version", "version"):
        return
    distances = {voter.name: _quorum_round_trip_s(voter, cluster.voters) for voter in cluster.voters}
    own_s = distances.get(leader.name, inf)
    nearer = [name for name, each_s in distances.items() if FAR_FACTOR * each_s <= own_s]
    if nearer and MIN_FAR_S < own_s < inf:
        best_s = min(distances.values())
        yield Finding(
            severity=Severity.NOTE,
            check="far-leader",
            subject=leader.name,
            problem=f"its median round trip to a quorum is up to {1000 * own_s:g} ms, and another member's {1000 * best_s:g} ms",
            advice=f"Start {' and '.join(nearer)} with a higher --leader-priority: see docs/operations/multi-region.md",
        )


def _quorum_round_trip_s(member: MemberFacts, voters: Sequence[MemberFacts]) -> float:
    """The median round trip to the farthest voter of a member's nearest quorum; infinity if it is unknown."""
    if member.metrics is None:
        return inf
    others = [voter for voter in voters if voter is not member and voter.status is not None]
    medians_s = sorted([0.0, *(member.metrics.quantile(ROUND_TRIPS, 0.5, To=f"{voter.id:x}") or inf for voter in others)])
    return medians_s[len(voters) // 2] if len(medians_s) > len(voters) // 2 else inf


def _p99(metrics: Scrape, metric: str) -> float:
    """The 99th percentile of a histogram, or 0 if there are too few samples."""
    return metrics.quantile(metric, 0.99) if metrics.count(metric) >= health_rules.MIN_SAMPLES else 0.0


def check_certificates(cluster: ClusterFacts) -> Iterator[Finding]:
    """Finds certificates and revocation lists that expire soon."""
    for member in cluster.members:
        ends = {"client": member.certificate_ends} if member.certificate_ends is not None else {}
        for labels, end in member.metrics.each("raftkv_certificate_expiry_timestamp_seconds") if member.metrics else ():
            ends.setdefault(labels["use"], end)
        for use, end in sorted(ends.items()):
            assert end is not None
            yield from health_rules.check_certificate(member.name, use, end - cluster.now_s)
        for use, issuer in sorted(_issuers(member).items()):
            yield from health_rules.check_issuer(member.name, use, issuer.name, issuer.ends - cluster.now_s)
        for labels, end in member.metrics.each("raftkv_crl_expiry_timestamp_seconds") if member.metrics else ():
            yield from health_rules.check_revocation_list(member.name, labels["use"], end - cluster.now_s)


def _issuers(member: MemberFacts) -> dict[str, Issuer]:
    """By use. The member and this command may have different copies of a renewed CA, so the earlier expiry counts."""
    issuers = {} if member.issuer is None else {"client": member.issuer}
    for labels, end in member.metrics.each("raftkv_ca_expiry_timestamp_seconds") if member.metrics else ():
        reported = Issuer(ends=end, name=labels["issuer"])
        if labels["use"] == "client" and reported in member.unused_issuers:
            continue
        issuers[labels["use"]] = min(reported, issuers.get(labels["use"], reported))
    return issuers


def check_space(cluster: ClusterFacts) -> Iterator[Finding]:
    """Finds nearly exhausted quotas and file descriptors, and files with much free space."""
    for member in cluster.responding:
        status, metrics = member.status, member.metrics
        assert status is not None
        limit = status.dbSizeQuota or (metrics.value("etcd_server_quota_backend_bytes") if metrics is not None else 0)
        quota = int(limit) if isfinite(limit) else 0  # raftkv without a quota has an infinite one
        yield from health_rules.check_quota(member.name, status.dbSize, quota)
        if metrics is not None and (growth := metrics.value("raftkv_db_growth_bytes_per_second")):
            revision = min(each.status.header.revision for each in cluster.members if each.status)  # one advice for all
            yield from health_rules.check_growth(
                member.name, used=status.dbSize, quota=quota, bytes_per_s=growth, revision=revision
            )
        if metrics is not None and (free := metrics.value("raftkv_disk_free_bytes", default=-1.0)) >= 0:
            yield from health_rules.check_disk_space(member.name, int(free), status.dbSize, quota)
        directory_bytes = metrics.value("raftkv_data_dir_bytes") if metrics is not None else 0
        on_disk = directory_bytes or status.dbSize  # the latter is etcd's file
        if on_disk > max(MIN_FRAGMENTED_BYTES, MAX_FRAGMENTATION * status.dbSizeInUse):
            yield Finding(
                severity=Severity.NOTE,
                check="fragmented",
                subject=member.name,
                problem=f"{on_disk / 2**20:.0f} MiB on disk hold {status.dbSizeInUse / 2**20:.0f} MiB",
                advice=FRAGMENTED_DIRECTORY if directory_bytes else "raftkv defrag frees the rest.",
            )
        if metrics is not None:
            used, most = metrics.value("process_open_fds"), metrics.value("process_max_fds")
            yield from health_rules.check_descriptors(member.name, used, most)


def check_build(cluster: ClusterFacts) -> Iterator[Finding]:
    """Finds busy members that run the interpreted build."""
    for member in cluster.responding:
        metrics = member.metrics
        if metrics is None or metrics.label("raftkv_build_info", "build") != "interpreted":
            continue
        uptime_s = max(cluster.now_s - metrics.value("process_start_time_seconds"), MIN_UPTIME_S)
        share = metrics.value("process_cpu_seconds_total") / uptime_s
        if share > BUSY_CORE_SHARE:
            yield Finding(
                severity=Severity.NOTE,
                check="interpreted",
                subject=member.name,
                problem=f"it runs the interpreted build, and has used {share:.0%} of a core since its start",
                advice="Install the compiled build, which needs less CPU time: see docs/start/install.md",
            )


CHECKS = (check_versions, check_clocks, check_latencies, check_certificates, check_space, check_build)
