"""Metrics of the state machine: keys, operations, watches, leases, users and alarms."""

from collections.abc import Iterator
from math import inf

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric

from raftkv._runtime.clock import unix_time
from raftkv.pb.rpc import CORRUPT, NOSPACE, AlarmType
from raftkv.server.metrics.samples import histogram_metric, in_milliseconds
from raftkv.server.metrics.sources import Sources


def state_samples(sources: Sources) -> Iterator[Metric]:
    """Returns all samples."""
    yield from _sizes(sources)
    yield from _operations(sources)
    yield from _watches(sources)
    yield from _leases(sources)
    yield from _compactions(sources)
    yield from _corruption_check(sources)
    yield from _alarms(sources)
    yield from _recorded_responses(sources)
    yield GaugeMetricFamily("etcd_debugging_auth_revision", "Auth revision.", sources.replica.machine.auth.revision)


def _recorded_responses(sources: Sources) -> Iterator[Metric]:
    requests = sources.replica.machine.requests
    yield GaugeMetricFamily(
        "raftkv_recorded_response_bytes", "Large responses that are kept for retries.", requests.large_bytes
    )
    largest = max(requests.bytes_by_account.values(), default=0)
    yield GaugeMetricFamily("raftkv_recorded_response_largest_share_bytes", "The part of the user that has most.", largest)


def _sizes(sources: Sources) -> Iterator[Metric]:
    store = sources.replica.store
    # etcd's alerts compare the first one with the quota, which counts stored versions here, not compressed files
    yield GaugeMetricFamily(
        "etcd_mvcc_db_total_size_in_bytes", "Size of all stored versions, which the quota limits.", store.size_in_use
    )
    yield GaugeMetricFamily("etcd_mvcc_db_total_size_in_use_in_bytes", "Size of all stored versions.", store.size_in_use)
    yield GaugeMetricFamily(
        "raftkv_db_growth_bytes_per_second", "Lasting growth of all stored versions.", sources.growth.bytes_per_s
    )
    quota_bytes = inf if sources.quota_bytes is None else sources.quota_bytes
    yield GaugeMetricFamily("etcd_server_quota_backend_bytes", "Space quota; infinite without one.", quota_bytes)
    yield GaugeMetricFamily(
        "raftkv_data_dir_bytes", "Size of the data directory, including the Raft log.", sources.size_on_disk()
    )
    yield GaugeMetricFamily("raftkv_disk_free_bytes", "Free space of the data directory's volume.", sources.free_on_disk())
    yield GaugeMetricFamily("etcd_debugging_mvcc_keys_total", "Number of keys.", store.key_count)
    yield GaugeMetricFamily("etcd_debugging_mvcc_current_revision", "Current revision.", store.revision)
    yield GaugeMetricFamily("etcd_debugging_mvcc_compact_revision", "Compacted revision.", store.compact_revision)


def _operations(sources: Sources) -> Iterator[Metric]:
    done = sources.replica.store.operations
    yield CounterMetricFamily("etcd_mvcc_range_total", "Ranges read.", done.ranges)
    yield CounterMetricFamily("etcd_mvcc_put_total", "Keys set.", done.puts)
    yield CounterMetricFamily("etcd_mvcc_delete_total", "Ranges deleted.", done.deletes)
    yield CounterMetricFamily("etcd_mvcc_txn_total", "Transactions of more than one operation.", done.txns)


def _watches(sources: Sources) -> Iterator[Metric]:
    hub = sources.replica.watches
    yield GaugeMetricFamily("etcd_debugging_mvcc_watch_stream_total", "Watch streams.", len(hub.streams))
    yield GaugeMetricFamily("etcd_debugging_mvcc_watcher_total", "Watches.", hub.watchers)
    yield GaugeMetricFamily(
        "etcd_debugging_mvcc_slow_watcher_total", "Watches that are behind and read history.", hub.slow_watchers
    )
    yield GaugeMetricFamily("etcd_debugging_mvcc_pending_events_total", "Events that wait to be sent.", hub.pending_events)
    yield CounterMetricFamily("etcd_debugging_mvcc_events_total", "Events sent.", hub.events_sent)


def _leases(sources: Sources) -> Iterator[Metric]:
    machine, primary_lessor = sources.replica.machine, sources.leases
    counts = machine.leases
    yield CounterMetricFamily("etcd_debugging_lease_granted_total", "Leases granted.", counts.granted)
    yield CounterMetricFamily("etcd_debugging_lease_renewed_total", "Leases renewed by this leader.", primary_lessor.renewed)
    yield CounterMetricFamily("etcd_debugging_lease_revoked_total", "Leases revoked or expired.", counts.revoked)
    yield CounterMetricFamily("etcd_debugging_server_lease_expired_total", "Leases expired.", counts.expired)
    yield histogram_metric("etcd_debugging_lease_ttl_total", "TTLs of granted leases.", primary_lessor.ttl_s)
    yield GaugeMetricFamily("raftkv_leases", "Number of leases.", len(machine.lessor.leases))


def _compactions(sources: Sources) -> Iterator[Metric]:
    metrics = sources.replica.metrics
    name = "etcd_debugging_mvcc_db_compaction"
    steps, all_of_it = in_milliseconds(metrics.gc_step_s), in_milliseconds(metrics.gc_s)
    yield histogram_metric(f"{name}_pause_duration_milliseconds", "Duration of one step of a compaction.", steps)
    yield histogram_metric(f"{name}_total_duration_milliseconds", "Duration of a compaction.", all_of_it)


def _corruption_check(sources: Sources) -> Iterator[Metric]:
    metrics = sources.replica.metrics
    age_s = sources.replica.clock.now() - metrics.compared_at
    yield GaugeMetricFamily(
        "raftkv_corruption_check_timestamp_seconds",
        "When this member last completed a comparison of the members' data; 0: not since its start.",
        round(unix_time() - age_s) if metrics.compared_members else 0,
    )
    yield GaugeMetricFamily("raftkv_corruption_check_members", "Members in that comparison.", metrics.compared_members)


def _alarms(sources: Sources) -> Iterator[Metric]:
    raised = sources.replica.machine.alarms.copy()
    family = GaugeMetricFamily("etcd_debugging_server_alarms", "Active alarms.", labels=["server_id", "alarm_type"])
    for member in [0, *sources.replica.members]:
        for alarm in (NOSPACE, CORRUPT):
            if member or (member, alarm) in raised:
                family.add_metric([f"{member:x}", AlarmType.Name(alarm)], int((member, alarm) in raised))
    yield family
