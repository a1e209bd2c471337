"""A replica and the other components in the same process: leader-only tasks, authentication, metrics."""

import asyncio
from collections.abc import Callable, Mapping

import structlog

from raftkv import __version__
from raftkv._cluster.config import ServerConfig
from raftkv._cluster.tls import ClientTLS, ServerTLS
from raftkv._runtime.clock import unix_time
from raftkv.server.metrics.jobs import JobTimes
from raftkv.server.metrics.loop_lag import LoopLag
from raftkv.server.node.component_settings import auth_options, ensure_certificate, replica_settings
from raftkv.server.node.lone_member import LoneMember
from raftkv.server.peer.directory_ids import DirectoryIds
from raftkv.server.peer.tcp import LocalNode, TcpTransport
from raftkv.server.replica.bootstrap import token_hash
from raftkv.server.replica.components import ReplicaComponents
from raftkv.server.replica.leader.job_timers import JobTimers
from raftkv.server.replica.leader.primary_lessor import LeaseSettings, PrimaryLessor
from raftkv.server.replica.leader.quorum_coordinator import QuorumCoordinator
from raftkv.server.replica.peer_prober import PeerProber
from raftkv.server.replica.pending_quorum_calls import PendingQuorumCalls
from raftkv.server.replica.replica import Replica
from raftkv.server.rpc.audit.log import AuditLog
from raftkv.server.rpc.authentication import authentication
from raftkv.server.rpc.health import HealthService
from raftkv.server.rpc.quota_limiter import QuotaLimiter
from raftkv.server.state.jobs import Job
from raftkv.server.storage.identity import Identity, read_directory_ids, write_directory_ids
from raftkv.server.storage.rocks import RocksEngine

log = structlog.get_logger(__name__)


class Node:
    """Creates the components that start and stop together, and makes them available as attributes."""

    def __init__(
        self,
        config: ServerConfig,
        identity: Identity,
        components: ReplicaComponents,
        engine: RocksEngine,
        tasks: asyncio.TaskGroup,
    ) -> None:
        loop = asyncio.get_running_loop()
        self.engine = engine
        self.storage = components.storage
        self.clock = clock = components.clock
        self.rng = components.rng
        self.replica = replica = Replica(replica_settings(config, identity), components, loop, tasks)
        directories = load_directory_ids(identity.node_id, components, replica.fail)
        self.peers = _peers(config, identity, directories, lambda: replica.machine.applied_index, tasks)
        self.lone = LoneMember(config, components, replica)
        self.peers.on_unknown_member(self.lone.unknown_member_connected)
        self.health = HealthService()
        self.authentication = authentication(replica, clock, auth_options(config))
        self.quota_limiter = QuotaLimiter(replica.machine.quotas, clock.now)
        self.probes = PeerProber(replica, clock, unix_time, __version__)
        self.leases = PrimaryLessor(replica, clock, loop, LeaseSettings(election_timeout_s=config.election_timeout / 1000))
        self.jobs = JobTimers(replica, clock, loop, unix_time, is_disconnected=self.leases.is_disconnected)
        replica.machine.rendezvous.on_dropped = _log_dropped_job
        self.lighthouse = QuorumCoordinator(replica, clock, loop, unix_time)
        self.pending_quorum_calls = PendingQuorumCalls(replica, clock, loop)
        self.audit = AuditLog(replica, unix_time, config.audit_log)
        self.lag = LoopLag()
        self.job_times = JobTimes(lambda: replica.machine.rendezvous.groups.unfinished, self.jobs.stragglers.summaries)

    def start(self) -> None:
        """Starts everything except the replica, which starts when its peers listen."""
        for part in (self.leases, self.jobs, self.lighthouse, self.pending_quorum_calls):
            part.start()

    def measure(self) -> None:
        """Starts metrics that must not include the startup."""
        self.lag.start()
        self.job_times.start()

    def stop(self) -> None:
        """Stops everything, including the replica."""
        for part in (
            self.lag,
            self.job_times,
            self.leases,
            self.jobs,
            self.lighthouse,
            self.pending_quorum_calls,
            self.authentication.passwords,
        ):
            part.stop()
        self.replica.stop()


def _log_dropped_job(job: Job, reason: str) -> None:
    checkpoints = len(job.checkpoints.complete)
    (log.warning if checkpoints else log.info)("job removed", job=job.name, reason=reason, checkpoint_records=checkpoints)


def _peers(
    config: ServerConfig,
    identity: Identity,
    directories: DirectoryIds,
    applied_index: Callable[[], int],
    tasks: asyncio.TaskGroup,
) -> TcpTransport:
    tls = ensure_certificate(config.peer_tls, config)
    return TcpTransport(
        LocalNode(identity.cluster_id, identity.node_id, __version__, token_hash(config.initial_cluster_token)),
        tasks,
        server_tls=ServerTLS(tls) if tls else None,
        client_tls=ClientTLS(tls) if tls else None,
        directories=directories,
        applied_index=applied_index,
    )


def load_directory_ids(node_id: int, components: ReplicaComponents, failed: Callable[[BaseException], None]) -> DirectoryIds:
    """Loads the ids of the members' data directories, and gives this one an id if it has none. Call it before the replica starts."""
    engine = components.engine
    known = read_directory_ids(engine)
    if node_id not in known:
        known[node_id] = components.rng.randrange(1, 1 << 64)
        write_directory_ids(engine, known)

    def saved(error: BaseException | None) -> None:
        if error is not None:
            failed(error)

    def save(ids: Mapping[int, int]) -> None:
        components.storage.submit(lambda: write_directory_ids(engine, ids), saved)

    return DirectoryIds(node_id, known, save)
