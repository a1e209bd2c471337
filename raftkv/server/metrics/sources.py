"""The components of a node from which metrics and the dashboard read their values."""

from collections.abc import Callable
from dataclasses import dataclass

from raftkv.server.metrics.calls import CallCounts
from raftkv.server.metrics.certificates import Certificates
from raftkv.server.metrics.growth import Growth
from raftkv.server.metrics.health import HealthCounts
from raftkv.server.metrics.jobs import JobTimes
from raftkv.server.metrics.loop_lag import LoopLag
from raftkv.server.metrics.queues import QueueDepths
from raftkv.server.peer.tcp import TcpTransport
from raftkv.server.replica.leader.primary_lessor import PrimaryLessor
from raftkv.server.replica.leader.quorum_coordinator import QuorumCoordinator
from raftkv.server.replica.peer_prober import PeerProber
from raftkv.server.replica.pending_quorum_calls import PendingQuorumCalls
from raftkv.server.replica.replica import Replica
from raftkv.server.rpc.audit.log import AuditLog
from raftkv.server.rpc.quota_limiter import QuotaLimiter


@dataclass(frozen=True, slots=True, kw_only=True)
class Sources:
    """See the module's docstring."""

    replica: Replica
    peers: TcpTransport
    probes: PeerProber
    calls: CallCounts
    health: HealthCounts
    certificates: Certificates
    growth: Growth
    queues: QueueDepths
    lag: LoopLag
    leases: PrimaryLessor
    job_times: JobTimes
    lighthouse: QuorumCoordinator
    lighthouse_callers: PendingQuorumCalls
    quota_limiter: QuotaLimiter
    audit: AuditLog
    size_on_disk: Callable[[], int]
    free_on_disk: Callable[[], int]
    open_views: Callable[[], int]
    """Returns the number of open database views."""
    quota_bytes: int | None
    version: str
    """The version of raftkv."""

    @property
    def own(self) -> str:
        """This member's id as a label."""
        return f"{self.replica.settings.node_id:x}"

    @property
    def others(self) -> list[int]:
        """The ids of the other members."""
        return [member for member in self.replica.members if member != self.replica.settings.node_id]
