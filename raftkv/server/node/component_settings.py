"""Converts the flags to the settings of each component."""

from pathlib import Path

from raftkv import __version__
from raftkv._cluster.config import ServerConfig, parse_duration
from raftkv._cluster.tls import TLSSettings
from raftkv._runtime.clock import unix_time
from raftkv._runtime.memory import available_bytes
from raftkv.server.http2.options import ServerOptions
from raftkv.server.raft.config import Config as RaftConfig
from raftkv.server.replica.components import ReplicaSettings
from raftkv.server.rpc.authentication import AuthOptions
from raftkv.server.rpc.kv import Limits
from raftkv.server.rpc.watch import WatchSettings
from raftkv.server.storage.identity import Identity

MESSAGE_OVERHEAD_BYTES = 512 * 1024
"""How much larger a gRPC message may be than the limit of the request, as in etcd."""
MAX_APPENDS = 2
"""Unacknowledged Appends to one follower: one that the follower handles while the next one is sent. More make smaller batches,
and every batch costs a sync, a message and a turn on each node: with 100 clients, 2 had 15 % more throughput than 4, and 4 needed a
fifth less CPU than 512. Slow links get more (raftkv.server.replica.flow_control).
"""
MAX_APPEND_BYTES = 256 * 1024
"""With MAX_APPENDS, this limits what a leader reads from disk at once for a follower that is behind to some milliseconds."""
MIN_DEFAULT_RANGE_BYTES = 256 * 1024 * 1024
"""Memory may be short only during the start. With this limit, the largest value still passes the gateway."""
NEVER_S = 365 * 86_400.0
"""The keepalive interval if pings are disabled."""
REQUEST_TIMEOUT_S = 5.0
"""How long a request may wait for the cluster, in addition to two election timeouts; as in etcd."""


def raft_config(config: ServerConfig, node_id: int) -> RaftConfig:
    """Returns the settings of Raft."""
    return RaftConfig(
        node_id,
        election_ticks=config.election_timeout // config.heartbeat_interval,
        max_append_bytes=MAX_APPEND_BYTES,
        max_inflight_bytes=MAX_APPENDS * MAX_APPEND_BYTES,
        max_inflight_messages=MAX_APPENDS,
    )


def replica_settings(config: ServerConfig, identity: Identity) -> ReplicaSettings:
    """Returns the settings of the replica."""
    return ReplicaSettings(
        cluster_id=identity.cluster_id,
        node_id=identity.node_id,
        started_unix_s=unix_time(),
        tick_s=config.heartbeat_interval / 1000,
        election_timeout_s=config.election_timeout / 1000,
        leader_priority=config.leader_priority,
        snapshot_count=config.snapshot_count,
        catch_up_entries=config.snapshot_catchup_entries,
        timeout_s=REQUEST_TIMEOUT_S + 2 * config.election_timeout / 1000,
        max_response_bytes=config.max_response_bytes,
        strict_reconfig=config.strict_reconfig_check,
        max_learners=config.max_learners,
        max_jobs=config.max_jobs,
        slow_request_s=config.seconds("warning_unary_request_duration"),
        slow_apply_s=config.seconds("warning_apply_duration"),
    )


def limits(config: ServerConfig) -> Limits:
    """Returns the limits of requests."""
    return Limits(
        max_request_bytes=config.max_request_bytes,
        max_txn_ops=config.max_txn_ops,
        max_range_bytes=config.max_range_bytes or _default_range_bytes(),
    )


def _default_range_bytes() -> int:
    try:
        return max(MIN_DEFAULT_RANGE_BYTES, available_bytes() // 2)
    except OSError:  # without /proc
        return Limits().max_range_bytes


def watch_settings(config: ServerConfig) -> WatchSettings:
    """Returns the settings of watches."""
    return WatchSettings(
        progress_interval_s=parse_duration(config.watch_progress_notify_interval, "watch-progress-notify-interval"),
        fragment_bytes=config.max_request_bytes + MESSAGE_OVERHEAD_BYTES,
        election_timeout_s=config.election_timeout / 1000,
    )


def auth_options(config: ServerConfig) -> AuthOptions:
    """Returns the settings of authentication."""
    return AuthOptions(token=config.auth_token, token_ttl_s=config.auth_token_ttl, bcrypt_cost=config.bcrypt_cost)


def server_options(config: ServerConfig) -> ServerOptions:
    """Returns the limits of client connections."""
    interval_s, timeout_s = config.seconds("grpc_keepalive_interval"), config.seconds("grpc_keepalive_timeout")
    return ServerOptions(
        max_connections=config.max_connections,
        max_calls=config.max_concurrent_calls,
        max_concurrent_streams=config.max_concurrent_streams,
        max_message_bytes=config.max_request_bytes + MESSAGE_OVERHEAD_BYTES,
        keepalive_interval_seconds=interval_s if interval_s and timeout_s else NEVER_S,
        keepalive_timeout_seconds=timeout_s or ServerOptions().keepalive_timeout_seconds,
        min_ping_interval_seconds=config.seconds("grpc_keepalive_min_time"),
        trust_common_names=config.client_cert_auth,
        headers=(("raftkv-version", __version__),),
    )


def certificate_files(config: ServerConfig) -> dict[str, Path]:
    """Returns the node's certificates by use."""
    settings = {"client": config.client_tls, "peer": config.peer_tls}
    return {use: tls.cert_file for use, tls in settings.items() if tls is not None}


def trusted_ca_files(config: ServerConfig) -> dict[str, Path]:
    """Returns the node's CA bundles by use."""
    settings = {"client": config.client_tls, "peer": config.peer_tls}
    return {use: tls.trusted_ca_file for use, tls in settings.items() if tls is not None and tls.trusted_ca_file is not None}


def revocation_lists(config: ServerConfig) -> dict[str, Path]:
    """Returns the node's revocation lists by use."""
    settings = {"client": config.client_tls, "peer": config.peer_tls}
    return {use: tls.crl_file for use, tls in settings.items() if tls is not None and tls.crl_file is not None}


def ensure_certificate(settings: TLSSettings | None, config: ServerConfig) -> TLSSettings | None:
    """Creates the certificate of `settings` if it is self-signed and missing. Returns the settings.

    Raises:
        ConfigError: it cannot be written.
    """
    if settings is not None and settings.self_signed:
        from raftkv._cluster.tls.self_signed import ensure_certificate  # noqa: PLC0415 (rarely needed, and slow to load)

        urls = {*config.client_urls, *config.peer_urls}.union(*config.listen_urls.values())
        years = config.self_signed_cert_validity
        hosts = {url.host for url in urls}
        ensure_certificate(settings.cert_file, settings.key_file, hosts, years=years, now_s=unix_time())
    return settings
