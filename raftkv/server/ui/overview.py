"""The overview of a member, which members request from each other while a dashboard is open.

It is JSON, because its fields differ between versions; nothing but the dashboard depends on it. Numbers are totals since the
start of the member. raftkv.server.ui.rates computes recent rates from them.
"""

import json
import resource
from typing import Final

from prometheus_client import ProcessCollector

from raftkv._cluster.health_rules import bucket_p99
from raftkv._runtime.clock import unix_time
from raftkv.errors import MalformedRequestError
from raftkv.server.metrics.sources import Sources
from raftkv.server.replica.metrics import Histogram
from raftkv.server.reply import Reply
from raftkv.server.rpc.downgrades import API_VERSION
from raftkv.server.ui.api import Json

_PROCESS: Final = ProcessCollector(registry=None)
MAX_BYTES: Final = 64 * 1024
"""Longer overviews of other members are rejected."""


def overview(sources: Sources, uptime_s: float) -> Json:
    """Returns the overview of this member."""
    return {**_raft(sources), **_state(sources), **_process(sources, uptime_s), **_health(sources)}


def _raft(sources: Sources) -> Json:
    replica = sources.replica
    metrics = replica.metrics
    return {
        "version": sources.version,
        "api": API_VERSION,
        "leader": f"{replica.leader:x}" if replica.leader else "",
        "term": replica.term,
        "committed": replica.commit_index,
        "applied": replica.machine.applied_index,
        "log_entries": replica.log_entries,
        "writes_pending": replica.pending_proposals,
        "reads_pending": replica.pending_reads,
        "leader_changes": metrics.leader_changes,
        "slow_applies": metrics.slow_applies,
        "failed_writes": metrics.proposals_failed,
        "match": {f"{member:x}": index for member, index in sources.probes.match_indexes.items()} if replica.is_leader else {},
        "clocks": {f"{member:x}": round(probe.clock_ahead_s, 4) for member, probe in sources.probes.last.items()},
        "connected": [f"{member:x}" for member in sources.peers.connected],
    }


def _state(sources: Sources) -> Json:
    store, machine, hub = sources.replica.store, sources.replica.machine, sources.replica.watches
    return {
        "revision": store.revision,
        "compacted": max(store.compact_revision, 0),
        "keys": store.key_count,
        "leases": len(machine.lessor.leases),
        "jobs": len(machine.rendezvous.jobs),
        "watches": hub.watchers,
        "slow_watches": hub.slow_watchers,
        "size": sources.size_on_disk(),
        "disk_free": sources.free_on_disk(),
        "in_use": store.size_in_use,
        "quota": sources.quota_bytes or 0,
        "ranges": store.operations.ranges,
    }


def _process(sources: Sources, uptime_s: float) -> Json:
    used = {metric.name: int(metric.samples[0].value) for metric in _PROCESS.collect()}  # only on Linux
    return {
        "uptime_s": round(uptime_s, 1),
        "memory": used.get("process_resident_memory_bytes", 0),
        "files": used.get("process_open_fds", 0),
        "sync": _histogram(sources.replica.metrics.sync_s),
        "lag": _histogram(sources.lag.seconds),
    }


def _health(sources: Sources) -> Json:
    """Returns the values that only the findings need. `raftkv doctor` reads the same ones from the metrics."""
    metrics, jobs = sources.replica.metrics, sources.replica.machine.rendezvous
    round_trips = [sources.probes.round_trip_s.get(member) for member in sources.others]
    return {
        "p99_s": {
            "sync": _p99(metrics.sync_s),
            "lag": _p99(sources.lag.seconds),
            "commit": _p99(metrics.commit_s),
            "round_trip": _p99(*(histogram for histogram in round_trips if histogram is not None)),
        },
        "growth": sources.growth.bytes_per_s,
        "max_files": resource.getrlimit(resource.RLIMIT_NOFILE)[0],
        "jobs_kept": sum(bool(job.nodes.members or job.checkpoints.complete) for job in jobs.jobs.values()),
        "max_jobs": jobs.rules.max_jobs,
        "election_timeout_s": sources.replica.settings.election_timeout_s,
        "issuers": {
            use: {"name": each.name, "left_s": each.ends - unix_time()} for use, each in sources.certificates.issuers()
        },
        **sources.certificates.seconds_left(unix_time()),
    }


def _p99(*histograms: Histogram) -> float | None:
    """Of histograms with the same bounds together. None: above the highest bound, because JSON has no infinity."""
    counts = [sum(bucket) for bucket in zip(*(histogram.counts for histogram in histograms), strict=True)]
    found = bucket_p99(histograms[0].bounds if histograms else (), counts)
    return found if found < float("inf") else None


def _histogram(histogram: Histogram) -> Json:
    return {"bounds": list(histogram.bounds), "counts": list(histogram.counts)}


def pack(values: Json) -> bytes:
    """Encodes an overview."""
    return json.dumps(values, separators=(",", ":")).encode()


def unpack(data: bytes) -> Json:
    """Decodes the overview of another member.

    Raises:
        MalformedRequestError: it is not a JSON object.
    """
    try:
        values = json.loads(data[:MAX_BYTES])
    except ValueError:
        raise MalformedRequestError from None
    if not isinstance(values, dict):
        raise MalformedRequestError
    return values


def encoded_reply(values: Json) -> Reply[bytes]:
    """Returns an encoded overview as a completed reply."""
    reply: Reply[bytes] = Reply()
    reply.set_result(pack(values))
    return reply
