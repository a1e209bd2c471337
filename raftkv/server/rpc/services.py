"""All gRPC services of a node."""

from collections.abc import Callable
from random import Random

from raftkv.server.replica.backend_quota import BackendQuota
from raftkv.server.replica.pending_quorum_calls import PendingQuorumCalls
from raftkv.server.replica.replica import Replica
from raftkv.server.rpc.audit.interceptor import audited
from raftkv.server.rpc.audit.log import AuditLog
from raftkv.server.rpc.auth import AuthService
from raftkv.server.rpc.authentication import Authentication
from raftkv.server.rpc.clients import ClientsService
from raftkv.server.rpc.cluster import ClusterService
from raftkv.server.rpc.election import ElectionService
from raftkv.server.rpc.health import HealthService
from raftkv.server.rpc.interceptors import with_interceptors
from raftkv.server.rpc.job_steps import JobStepsService
from raftkv.server.rpc.kv import KVService, Limits
from raftkv.server.rpc.lease import LeaseService
from raftkv.server.rpc.lighthouse import LighthouseService
from raftkv.server.rpc.lock import LockService
from raftkv.server.rpc.loopback import LoopbackClient
from raftkv.server.rpc.maintenance import MaintenanceService
from raftkv.server.rpc.method import ConnectedClient, RpcMethod
from raftkv.server.rpc.owners import OwnersService
from raftkv.server.rpc.quota_limiter import QuotaLimiter, with_quota_limits
from raftkv.server.rpc.quotas import QuotasService
from raftkv.server.rpc.range_stream import RangeStreamService
from raftkv.server.rpc.reflection import reflection_services
from raftkv.server.rpc.rendezvous import RendezvousService
from raftkv.server.rpc.space import SpaceService
from raftkv.server.rpc.updates import PATH as UPDATE_PATH
from raftkv.server.rpc.updates import UpdatesService, check_update
from raftkv.server.rpc.watch import WatchService, WatchSettings


def services(
    replica: Replica,
    health: HealthService,
    quota: BackendQuota,
    limits: Limits,
    *,
    authentication: Authentication,
    watch: WatchSettings,
    quota_limiter: QuotaLimiter,
    lighthouse: PendingQuorumCalls,
    rng: Random,
    max_connections: int = 10_000,
    leader_ahead_s: Callable[[], float] = lambda: 0.0,
    connected_clients: Callable[[], list[ConnectedClient]] = list,
    audit: AuditLog | None = None,
) -> list[RpcMethod]:
    """Returns all methods, wrapped in the interceptors."""
    authorizer = authentication.authorizer
    keys = KVService(replica, quota, limits, authorizer)
    range_streams = RangeStreamService(replica, keys, authorizer)
    watches = WatchService(replica, watch, lambda request, call: authorizer.check_stream(call, request), quota_limiter, audit)
    cluster = ClusterService(replica)
    by_path: dict[str, RpcMethod] = {}
    loopback = LoopbackClient(replica, authorizer, by_path)
    replica.machine.auth.changed = quota_limiter.recount = replica.watches.recheck
    methods = [
        *keys.methods(),
        *range_streams.methods(),
        *LockService(loopback).methods(),
        *ElectionService(loopback).methods(),
        *OwnersService(replica, authorizer).methods(),
        *AuthService(replica, authorizer, authentication.passwords, authentication.issuer).methods(),
        *watches.methods(),
        *UpdatesService(replica, quota, limits).methods(),
        *LeaseService(replica, quota, authorizer, election_timeout_s=watch.election_timeout_s, rng=rng).methods(),
        *RendezvousService(
            replica,
            quota,
            authorizer,
            election_timeout_s=watch.election_timeout_s,
            max_connections=max_connections,
            leader_ahead_s=leader_ahead_s,
        ).methods(),
        *JobStepsService(replica, authorizer).methods(),
        *LighthouseService(lighthouse, authorizer).methods(),
        *QuotasService(replica, quota_limiter, authorizer).methods(),
        *SpaceService(replica, authorizer).methods(),
        *cluster.methods(),
        *ClientsService(replica, connected_clients).methods(),
        *MaintenanceService(replica, quota, authorizer).methods(),
        *health.methods(),
    ]
    methods += reflection_services(methods)
    methods = [audited(method, audit, replica) for method in methods]
    if audit is not None:
        audit.learn(methods)
        replica.request_tracer.describe = audit.describe
    checks = {**keys.checks(), **range_streams.checks(), **cluster.checks(), UPDATE_PATH: check_update}
    served = [
        with_interceptors(with_quota_limits(method, quota_limiter), replica, authorizer, checks.get(method.path))
        for method in methods
    ]
    by_path.update((method.path, method) for method in served)
    return served
