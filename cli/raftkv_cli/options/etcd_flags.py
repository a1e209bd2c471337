"""ETCD_FLAGS lists every flag of etcd 3.5, 3.6 and 3.7, and what `raftkv serve` does with it.

It applies to the variables ETCD_<FLAG> and to the keys of a configuration file, too. docs/reference/etcd-differences.md has the table.
"""

from collections.abc import Iterator, Mapping
from enum import Enum
from typing import Any, NamedTuple

import click

from raftkv._runtime.setting_text import clean_text
from raftkv.errors import ConfigError

IGNORED = "raftkv_cli.ignored_flags"
GATES = "raftkv_cli.feature_gates"
"""Keys in the context's `meta`: given flags without effect, and settings from --feature-gates."""


class Support(Enum):
    """The treatment of a flag."""

    SAME = "same meaning"
    IGNORED = "accepted, without effect"
    REFUSED = "refused"


class EtcdFlags(NamedTuple):
    """Flags of etcd with the same treatment and the same reason."""

    support: Support
    names: tuple[str, ...]
    note: str = ""
    """The reason, or the difference from etcd."""
    harmless: tuple[str, ...] = ()
    """Values of a refused flag that request nothing, and are accepted."""


def _same(*names: str, note: str = "") -> EtcdFlags:
    return EtcdFlags(Support.SAME, names, note)


def _ignored(*names: str, note: str) -> EtcdFlags:
    return EtcdFlags(Support.IGNORED, names, note)


def _refused(*names: str, note: str, harmless: tuple[str, ...] = ("",)) -> EtcdFlags:
    return EtcdFlags(Support.REFUSED, names, note, harmless)


ETCD_FLAGS = (
    # Member
    _same("name", "heartbeat-interval", "election-timeout", "quota-backend-bytes", "max-txn-ops", "max-request-bytes"),
    _same("version"),
    _same("config-file", note="Flags and variables take precedence over the file; etcd ignores them."),
    _same(
        "data-dir",
        note="Default: `<name>.raftkv`. A directory with data of etcd is refused.",
    ),
    _same("snapshot-count", note="Default: 10000, as from etcd 3.6 on."),
    _same("snapshot-catchup-entries", "experimental-snapshot-catchup-entries"),
    _same("listen-peer-urls", "listen-client-urls", note="No `unix://` URLs."),
    _same("listen-client-http-urls", "enable-grpc-gateway"),
    _same("max-concurrent-streams", note="Default: 10000."),
    _same("grpc-keepalive-min-time", "grpc-keepalive-interval", "grpc-keepalive-timeout"),
    _refused(
        "wal-dir",
        note="Log and state are in one database. Put `--data-dir` on the fast disk.",
    ),
    _ignored("max-snapshots", "max-wals", note="RocksDB deletes its old files itself."),
    _ignored(
        *("backend-bbolt-freelist-type", "backend-batch-interval", "backend-batch-limit"),
        *("experimental-txn-mode-write-with-shared-buffer",),
        note="Concerns bbolt; raftkv uses RocksDB.",
    ),
    _ignored("memory-mlock", "experimental-memory-mlock", note="Concerns the memory map of bbolt; raftkv uses RocksDB."),
    _ignored(
        *("bootstrap-defrag-threshold-megabytes", "experimental-bootstrap-defrag-threshold-megabytes"),
        note="RocksDB compacts its files while the member runs.",
    ),
    _ignored("experimental-stop-grpc-service-on-defrag", note="A defragmentation does not block requests."),
    _ignored("socket-reuse-port", "socket-reuse-address", note="`SO_REUSEADDR` is always set, `SO_REUSEPORT` never."),
    _ignored("raft-read-timeout", "raft-write-timeout", note="Connections between members follow `--election-timeout`."),
    _ignored(
        *("initial-election-tick-advance", "pre-vote"),
        note="Candidates always run a pre-vote, so a restarted member cannot disturb the others.",
    ),
    # Clustering
    _same("initial-cluster", "initial-cluster-token", "strict-reconfig-check"),
    _same("initial-cluster-state", note="Also `auto`."),
    _same(
        *("initial-advertise-peer-urls", "advertise-client-urls"),
        note="Default: the listen URLs.",
    ),
    _same("auto-compaction-mode", "auto-compaction-retention", "max-learners", "experimental-max-learners"),
    _refused(
        *("discovery", "discovery-token", "discovery-endpoints", "discovery-srv"),
        note="Use `--initial-cluster`.",
    ),
    _ignored(
        *("discovery-srv-name", "discovery-proxy", "discovery-fallback", "discovery-dial-timeout", "discovery-request-timeout"),
        *("discovery-keepalive-time", "discovery-keepalive-timeout", "discovery-insecure-transport"),
        *("discovery-insecure-skip-tls-verify", "discovery-cert", "discovery-key", "discovery-cacert", "discovery-user"),
        *("discovery-password",),
        note="Concerns the discovery service, which raftkv does not use.",
    ),
    _ignored("experimental-set-member-localaddr", note="Members verify certificates, not source addresses."),
    # Security
    _same("cert-file", "key-file", "client-cert-auth", "trusted-ca-file", "client-crl-file", "client-cert-allowed-hostname"),
    _same("peer-cert-file", "peer-key-file", "peer-client-cert-auth", "peer-trusted-ca-file", "peer-crl-file"),
    _same("peer-cert-allowed-cn", "peer-cert-allowed-hostname", "auto-tls", "peer-auto-tls", "self-signed-cert-validity"),
    _same("tls-min-version", "tls-max-version", "cipher-suites"),
    _ignored(
        *("client-cert-file", "client-key-file"),
        note="Concerns the connection between etcd's JSON gateway and its gRPC port, which raftkv does not need.",
    ),
    _refused(
        *("peer-client-cert-file", "peer-client-key-file"),
        note="`--peer-cert-file` is used in both directions, so it must be valid for clients and servers.",
    ),
    _refused(
        *("peer-skip-client-san-verification", "experimental-peer-skip-client-san-verification"),
        note="A member's certificate must name the host of its peer URL.",
        harmless=("", "false"),
    ),
    _same("host-whitelist", note="Listeners on loopback check `Host` by default; etcd's default is `*`."),
    _same("cors", note="Default: none; etcd's is `*`."),
    # Authentication
    _same("auth-token", "auth-token-ttl", "bcrypt-cost"),
    # Monitoring and logs
    _same("listen-metrics-urls", note="The same certificate as for `--listen-client-urls`."),
    _same("log-level", note="`panic` and `fatal` mean `error`."),
    _same("log-format", note="Default: `console`; etcd's is `json`."),
    _same("log-outputs", note="`default` and `systemd/journal` mean standard error, which systemd sends to its journal."),
    _same("warning-apply-duration", "experimental-warning-apply-duration"),
    _same("warning-unary-request-duration", "experimental-warning-unary-request-duration"),
    _same("enable-distributed-tracing", "experimental-enable-distributed-tracing", note="Needs `raftkv[tracing]`."),
    _same("distributed-tracing-address", "experimental-distributed-tracing-address"),
    _same("distributed-tracing-sampling-rate", "experimental-distributed-tracing-sampling-rate"),
    _same(
        *("distributed-tracing-service-name", "experimental-distributed-tracing-service-name"),
        note="Default: `raftkv`.",
    ),
    _ignored(
        *("distributed-tracing-instance-id", "experimental-distributed-tracing-instance-id"),
        note="The member id is used.",
    ),
    _ignored("logger", note="There is one logger."),
    _ignored("debug", "log-package-levels", note="Removed in etcd 3.5, but still found in files. Use `--log-level`."),
    _ignored("metrics", note="All metrics are always enabled, including `grpc_server_handling_seconds`."),
    _ignored("enable-pprof", note="Concerns the Go runtime."),
    _refused(
        "enable-log-rotation",
        note="Use logrotate: a member reopens its log files on SIGHUP.",
        harmless=("", "false"),
    ),
    _ignored("log-rotation-config-json", note="See `--enable-log-rotation`."),
    # Checks and features
    _same(
        "experimental-initial-corrupt-check",
        note="Default: `true`. The check runs after the start, and stops the member if its data differs.",
    ),
    _same("corrupt-check-time", "experimental-corrupt-check-time", note="Default: `1h`; etcd's is `0s`, never."),
    _same("experimental-compact-hash-check-enabled", note="Default: `true`."),
    _same("compact-hash-check-time", "experimental-compact-hash-check-time"),
    _same("watch-progress-notify-interval", "experimental-watch-progress-notify-interval"),
    _same("feature-gates", note="`InitialCorruptCheck` and `CompactHashCheck`; the others have no effect."),
    _ignored(
        *("compaction-batch-limit", "experimental-compaction-batch-limit", "compaction-sleep-interval"),
        *("experimental-compaction-sleep-interval",),
        note="Compaction yields to requests after each slice of work.",
    ),
    _ignored(
        *("experimental-enable-lease-checkpoint", "experimental-enable-lease-checkpoint-persist"),
        note="Always on: leases of more than five minutes are checkpointed.",
    ),
    _ignored("downgrade-check-time", "experimental-downgrade-check-time", note="A downgrade is only a stored flag."),
    _ignored(
        *("experimental-health-check-interval", "experimental-health-check-timeout", "experimental-health-check-apply-lag"),
        *("experimental-health-check-failure-threshold", "experimental-health-check-success-threshold"),
        note="The gRPC health service reports SERVING until the member stops.",
    ),
    # The v2 API, which ended with etcd 3.5
    _refused("enable-v2", note="There is no v2 API.", harmless=("", "false")),
    _refused("experimental-enable-v2v3", note="There is no v2 API."),
    _refused("proxy", note="There is no v2 proxy.", harmless=("", "off")),
    _ignored(
        *("v2-deprecation", "proxy-failure-wait", "proxy-refresh-interval", "proxy-dial-timeout", "proxy-write-timeout"),
        *("proxy-read-timeout",),
        note="Concerns the v2 API and its proxy.",
    ),
    # Unsafe
    _same("force-new-cluster"),
    _ignored("unsafe-no-fsync", note="Every acknowledged write is synced to disk."),
)

FEATURE_GATES: Mapping[str, str] = {
    "InitialCorruptCheck": "experimental_initial_corrupt_check",
    "CompactHashCheck": "compact_hash_check_enabled",
}
"""Settings that have feature gates in etcd 3.6 and later."""


class UnsupportedFlag(click.Option):
    """A flag of etcd without a setting in raftkv: it is either recorded as ignored, or refused with the reason."""

    def __init__(self, name: str, flags: EtcdFlags) -> None:
        super().__init__(
            [f"--{name}"],
            hidden=True,
            expose_value=False,
            is_flag=False,
            flag_value="true",
            envvar=[f"ETCD_{name.upper().replace('-', '_')}"],
            callback=self._check,
        )
        self._flag = name
        self._flags = flags

    def _check(self, context: click.Context, _option: click.Parameter, value: Any) -> None:
        if value is None:
            return
        if self._flags.support is Support.REFUSED:
            if clean_text(str(value)).lower() not in self._flags.harmless:
                raise ConfigError(f"--{self._flag}: not supported by raftkv. {self._flags.note}")
        else:
            context.meta.setdefault(IGNORED, []).append(f"--{self._flag}")


def unsupported_flags() -> Iterator[click.Option]:
    """Yields hidden options for the flags without a setting."""
    for flags in ETCD_FLAGS:
        if flags.support is not Support.SAME:
            yield from (UnsupportedFlag(name, flags) for name in flags.names)


def read_feature_gates(context: click.Context, _option: click.Parameter, value: str | None) -> None:
    """Callback of --feature-gates: stores the settings in the context for `apply_feature_gates`."""
    for item in (value or "").split(","):
        gate, _, state = item.strip().partition("=")
        if gate and state.lower() not in {"true", "false"}:
            raise ConfigError(f"--feature-gates: {item.strip()!r} must look like {gate}=true or {gate}=false")
        if gate in FEATURE_GATES:
            context.meta.setdefault(GATES, {})[FEATURE_GATES[gate]] = state.lower() == "true"
        elif gate:
            context.meta.setdefault(IGNORED, []).append(f"--feature-gates={gate}")


def apply_feature_gates(context: click.Context) -> None:
    """Applies the settings of --feature-gates, which take precedence over the flags with the same meaning."""
    context.params.update(context.meta.get(GATES, {}))
