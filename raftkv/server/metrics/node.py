"""All metrics of a node. Metrics with etcd's meaning have etcd's names, so that its dashboards and alerts work.

Values are read at each scrape, in a thread beside the event loop. Two of them may therefore belong to different times. They are
replaced as a whole or only increase.

The number of series is bounded: keys, users and lease ids are no labels, and at most a hundred jobs and a hundred queues have
samples. All other labels have few values: methods, status codes, members, alarms and health checks.
"""

from collections.abc import Iterator
from platform import python_version

from prometheus_client import CollectorRegistry, ProcessCollector, generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from raftkv import build
from raftkv.server.metrics.jobs import job_samples
from raftkv.server.metrics.lighthouse import lighthouse_samples
from raftkv.server.metrics.network import network_samples
from raftkv.server.metrics.quotas import quota_samples
from raftkv.server.metrics.samples import histogram_metric, info
from raftkv.server.metrics.sources import Sources
from raftkv.server.metrics.state import state_samples
from raftkv.server.rpc.downgrades import API_VERSION, STORAGE_VERSION

_NAMING_LABELS = frozenset({"training_job", "prefix", "role", "queue"})


class _WithoutNames(Collector):
    def __init__(self, registry: CollectorRegistry) -> None:
        self._registry = registry

    def collect(self) -> Iterator[Metric]:
        for family in self._registry.collect():
            if all(_NAMING_LABELS.isdisjoint(sample.labels) for sample in family.samples):
                yield family


class NodeMetrics(Collector):
    """The Prometheus registry of a node and its process."""

    def __init__(self, sources: Sources) -> None:
        self._sources = sources
        self._registry = CollectorRegistry(auto_describe=False)
        self._registry.register(self)
        ProcessCollector(registry=self._registry)

    def text(self) -> bytes:
        """Returns the response to a scrape. Takes milliseconds, so it must not run on the event loop."""
        return generate_latest(self._registry)

    def text_without_names(self) -> bytes:
        """As `text`, without the series that name jobs, queues, prefixes or roles."""
        return generate_latest(_WithoutNames(self._registry))

    def describe(self) -> list[Metric]:
        """Returns nothing, so that the registry does not collect metrics when it is created."""
        return []

    def collect(self) -> Iterator[Metric]:
        """Returns all samples."""
        sources = self._sources
        yield from self._identity()
        yield from self._raft()
        yield from self._proposals_and_reads()
        yield from self._disk()
        yield from state_samples(sources)
        yield from network_samples(sources)
        machine = sources.replica.machine
        yield from job_samples(machine.rendezvous.jobs, sources.job_times, machine.rendezvous.rules.max_jobs)
        yield from lighthouse_samples(machine.lighthouses.jobs, sources.lighthouse, sources.lighthouse_callers)
        yield from quota_samples(sources)
        yield from sources.queues.samples()
        yield from sources.calls.samples()
        yield CounterMetricFamily("raftkv_audit_dropped_lines_total", "Lines that --audit-log has lost.", sources.audit.dropped)
        yield from sources.health.samples()
        yield from sources.certificates.samples()
        yield histogram_metric("raftkv_loop_lag_seconds", "Delay of timers of the event loop.", sources.lag.seconds)

    def _identity(self) -> Iterator[Metric]:
        sources = self._sources
        yield info("etcd_server_id", "Id of this member.", server_id=sources.own)
        yield info("etcd_server_version", "Version of etcd's API.", server_version=API_VERSION)
        agreed = sources.replica.machine.cluster_version or STORAGE_VERSION
        yield info("etcd_cluster_version", "Version of the cluster.", cluster_version=agreed)
        yield info("raftkv_version", "raftkv's version.", version=sources.version)
        yield info("raftkv_build_info", "Whether the server is compiled.", build=build(), python_version=python_version())

    def _raft(self) -> Iterator[Metric]:
        replica = self._sources.replica
        metrics = replica.metrics
        yield GaugeMetricFamily("etcd_server_has_leader", "Whether there is a leader.", int(replica.leader != 0))
        yield GaugeMetricFamily("etcd_server_is_leader", "Whether this member is the leader.", int(replica.is_leader))
        yield GaugeMetricFamily("etcd_server_is_learner", "Whether this member is a learner.", int(replica.is_learner))
        yield GaugeMetricFamily("raftkv_is_voter", "Whether this member counts in the quorum.", int(replica.is_voter))
        yield CounterMetricFamily("etcd_server_leader_changes_seen_total", "Leader changes.", metrics.leader_changes)
        yield CounterMetricFamily("etcd_server_heartbeat_send_failures_total", "Heartbeats sent late.", metrics.late_heartbeats)
        yield GaugeMetricFamily("raftkv_election_timeout_seconds", "--election-timeout.", replica.settings.election_timeout_s)
        yield GaugeMetricFamily("raftkv_raft_term", "Current Raft term.", replica.term)
        yield GaugeMetricFamily("raftkv_raft_log_entries", "Committed entries in the log.", replica.log_entries)

    def _proposals_and_reads(self) -> Iterator[Metric]:
        replica = self._sources.replica
        metrics, reads = replica.metrics, replica.read_index_waiters
        yield GaugeMetricFamily("etcd_server_proposals_committed_total", "Committed index.", replica.commit_index)
        yield GaugeMetricFamily("etcd_server_proposals_applied_total", "Applied index.", replica.machine.applied_index)
        yield GaugeMetricFamily("etcd_server_proposals_pending", "Pending proposals.", replica.pending_proposals)
        yield CounterMetricFamily("etcd_server_proposals_failed_total", "Failed proposals.", metrics.proposals_failed)
        yield CounterMetricFamily("etcd_server_slow_apply_total", "Entries that were applied slowly.", metrics.slow_applies)
        yield CounterMetricFamily("etcd_server_slow_read_indexes_total", "ReadIndex rounds that were repeated.", reads.slow)
        yield CounterMetricFamily("etcd_server_read_indexes_failed_total", "Failed ReadIndex requests.", reads.failed)
        yield CounterMetricFamily("raftkv_slow_requests_total", "Slow requests in the log.", replica.request_tracer.slow)
        yield GaugeMetricFamily("raftkv_reads_pending", "Pending linearizable reads.", replica.pending_reads)
        yield histogram_metric("raftkv_batch_entries", "Log entries in one synced write.", metrics.batch_entries)
        yield histogram_metric("raftkv_apply_pass_seconds", "Duration of applying the entries of one turn.", metrics.apply_s)

    def _disk(self) -> Iterator[Metric]:
        replica = self._sources.replica
        metrics = replica.metrics
        yield histogram_metric("etcd_disk_wal_fsync_duration_seconds", "Duration of synced writes to the log.", metrics.sync_s)
        yield histogram_metric(
            "etcd_disk_backend_commit_duration_seconds", "Duration of writes of the state.", metrics.commit_s
        )
        yield CounterMetricFamily("etcd_disk_wal_write_bytes_total", "Bytes written to the log.", metrics.log_bytes)
        yield histogram_metric(
            "etcd_disk_backend_snapshot_duration_seconds", "Duration of snapshots for clients.", metrics.archive_s
        )
        yield histogram_metric("etcd_disk_backend_defrag_duration_seconds", "Defragmentations.", metrics.defragment_s)
        yield GaugeMetricFamily(
            "etcd_disk_defrag_inflight", "Whether a defragmentation is in progress.", int(replica.maintenance.defragmenting)
        )
        yield GaugeMetricFamily("etcd_mvcc_db_open_read_transactions", "Open database views.", self._sources.open_views())
