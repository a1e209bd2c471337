"""The settings of a node, validated on creation. Names and most defaults are etcd's (server/embed/config.go).

Each field is a flag of `raftkv serve`, a variable RAFTKV_<FIELD> or ETCD_<FIELD>, and a key of the configuration file.
"""

import os
import re
from collections.abc import Iterator
from dataclasses import dataclass, field, fields
from pathlib import Path
from typing import Any, ClassVar, NamedTuple
from urllib.parse import urlsplit

from raftkv._cluster.tls.names import is_host
from raftkv._cluster.tls.settings import TLSSettings
from raftkv._runtime.setting_text import duration_s, is_printable, not_a_duration
from raftkv.errors import ConfigError

MAX_LEADER_PRIORITY = 1000
MAX_ELECTION_TIMEOUT_MS = 50_000
MIN_ELECTION_TICKS = 5
MIN_PROGRESS_INTERVAL_S = 0.1
MIN_BCRYPT_COST, MAX_BCRYPT_COST = 4, 31
MILLION = 1_000_000
DEFAULT_COLLECTOR = "localhost:4317"
DEFAULT_QUOTA_BYTES = 2 * 1024 * 1024 * 1024
_BARE_IPV6 = re.compile(r"(?i)(?P<scheme>https?://)?(?P<host>(?:[0-9a-f]*:){2,}?[0-9a-f]*?)(?::(?P<port>[0-9]{4,5}))?/?")


class Url(NamedTuple):
    """An http or https URL without a path. `host` has no brackets."""

    scheme: str
    host: str
    port: int

    @property
    def address(self) -> str:
        """`host:port`, with brackets around an IPv6 address."""
        host = f"[{self.host}]" if ":" in self.host else self.host
        return f"{host}:{self.port}"

    def __str__(self) -> str:
        return f"{self.scheme}://{self.address}"


WILDCARDS = frozenset({"0.0.0.0", "::"})  # noqa: S104 (for comparison)
"""Addresses to listen on, which other machines cannot connect to."""


def parse_url(text: str, flag: str) -> Url:
    """Parses one URL of a flag.

    Raises:
        ConfigError: the text is not an http or https URL with a host and a port.
    """
    if text.count("://") > 1:
        raise ConfigError(f"--{flag}: {text!r} has several URLs: separate them with commas")
    if bare := _BARE_IPV6.fullmatch(text.strip()):
        example = f"{bare['scheme'] or 'http://'}[{bare['host']}]:{bare['port']}" if bare["port"] else "http://[fd00::1]:2379"
        raise ConfigError(f"--{flag}: {text!r}: an IPv6 address stands in brackets, before the port, as in {example}")
    try:
        parts = urlsplit(text.strip())
        port = parts.port
    except ValueError as error:
        raise ConfigError(f"--{flag}: {text!r} is not a URL: write http://host:port, with a port up to 65535") from error
    if parts.scheme not in {"http", "https"} or not parts.hostname or port is None:
        raise ConfigError(f"--{flag}: {text!r} must look like http://host:port")
    if not is_host(parts.hostname):
        raise ConfigError(f"--{flag}: {text!r} has no valid host name")
    if parts.path not in {"", "/"} or parts.query or parts.fragment or parts.username:
        raise ConfigError(f"--{flag}: {text!r} must not have more than scheme, host and port")
    return Url(parts.scheme, parts.hostname, port)


def parse_urls(text: str, flag: str) -> tuple[Url, ...]:
    """Parses at least one URL, separated by commas."""
    urls = tuple(parse_url(item, flag) for item in parse_words(text))
    if not urls:
        raise ConfigError(f"--{flag}: at least one URL is needed")
    return urls


def parse_duration(text: str, flag: str) -> float:
    """Returns the seconds in a duration such as `1h30m`, `500ms` or `0`. Raises ConfigError for other texts."""
    seconds = duration_s(text)
    if seconds is None:
        raise ConfigError(f"--{flag}: {not_a_duration(text)}")
    return seconds


def parse_cluster(text: str, flag: str = "initial-cluster") -> dict[str, tuple[str, ...]]:
    """Parses `a=http://h1:2380,b=http://h2:2380`; returns the peer URLs by name. A member with several URLs has several items."""
    members: dict[str, tuple[str, ...]] = {}
    for item in parse_words(text):
        name, equals, url = item.partition("=")
        if not equals or not name:
            raise ConfigError(f"--{flag}: {item!r} must look like name=http://host:port")
        members[name] = (*members.get(name, ()), str(parse_url(url, flag)))
    seen: set[str] = set()
    for url in (url for urls in members.values() for url in urls):
        if url in seen:
            raise ConfigError(f"--{flag}: {url} is given twice")
        seen.add(url)
    return members


def parse_words(text: str) -> tuple[str, ...]:
    """Splits a comma-separated list, which may be empty."""
    return tuple(word for item in text.split(",") if (word := item.strip()))


def _option(default: Any, description: str, *aliases: str) -> Any:
    """Declares a setting with its help text. `aliases` are further names of its flag, those of etcd."""
    return field(default=default, metadata={"help": description, "aliases": aliases})


@dataclass(frozen=True, slots=True, kw_only=True)
class ServerConfig:
    """The settings of one node."""

    name: str = _option("default", "Human-readable name of this member, unique in the cluster.")
    data_dir: Path | None = _option(None, "Data directory. Default: <name>.raftkv in the working directory.")
    listen_client_urls: str = _option(
        "http://127.0.0.1:2379",
        "Comma-separated URLs to serve clients on. 0.0.0.0 and [::] each mean all addresses, of IPv4 and of IPv6.",
    )
    listen_client_http_urls: str = _option(
        "",
        "Comma-separated URLs to serve HTTP on: JSON, dashboard, health and metrics. --listen-client-urls then serve "
        "gRPC only.",
    )
    listen_metrics_urls: str = _option(
        "", "Comma-separated URLs to serve /metrics, /health, /livez and /readyz on, in addition to the client URLs."
    )
    advertise_client_urls: str = _option(
        "", "Comma-separated URLs that the cluster hands to clients. Default: the listen URLs."
    )
    listen_peer_urls: str = _option("http://127.0.0.1:2380", "Comma-separated URLs to serve other members on.")
    initial_advertise_peer_urls: str = _option(
        "", "Comma-separated URLs that other members connect to. Default: the listen URLs."
    )
    initial_cluster: str = _option(
        "", "Members of a new cluster, as name=peer-url,... Ignored by a member that has data. Default: this member alone."
    )
    initial_cluster_state: str = _option(
        "",
        "Only for a member without data. Default: form a cluster once all members respond without data. `new`: once a majority "
        "does, as in etcd. `existing`: join the cluster that this member was added to. "
        "`auto`: as the default, but if the cluster exists, join it, in place of a member that had these peer URLs.",
    )
    initial_cluster_token: str = _option(
        "etcd-cluster", "Part of the cluster's id: clusters with different tokens cannot mix, even at the same addresses."
    )
    form_with_majority: bool = _option(
        False,
        "A majority of --initial-cluster forms the cluster, as with `new`. Only for a first start: if the missing "
        "members have data, the result is a second cluster.",
    )
    instance_id: str = _option(
        "",
        "With `auto`: an id that survives restarts but changes on redeployment, such as a pod's UID. A removed member that gets "
        "another one renames its data directory and joins again. Default: a removed member always exits.",
    )
    force_new_cluster: bool = _option(
        False,
        "Continue as the only member, with this member's data. For disaster recovery after a permanent loss of the quorum. "
        "It acts once, and only while no other member runs.",
    )
    strict_reconfig_check: bool = _option(True, "Reject membership changes that would cost the cluster its quorum.")
    max_learners: int = _option(1, "Maximum number of learners in the cluster.", "experimental-max-learners")
    experimental_initial_corrupt_check: bool = _option(
        True, "Compare this member's data with that of the others after a start, and stop it if it differs."
    )
    corrupt_check_time: str = _option(
        "1h",
        "Interval at which the leader compares the data of all members; 0 disables the check.",
        "experimental-corrupt-check-time",
    )
    compact_hash_check_enabled: bool = _option(
        True, "Also compare the data of all members after each compaction.", "experimental-compact-hash-check-enabled"
    )
    compact_hash_check_time: str = _option(
        "1m",
        "Interval between two comparisons of the data at the latest compaction. The default is extended so that they take at most 2 % of a core.",
        "experimental-compact-hash-check-time",
    )
    heartbeat_interval: int = _option(100, "Milliseconds between heartbeats of the leader.")
    election_timeout: int = _option(1000, "Milliseconds without a heartbeat after which a follower starts an election.")
    leader_priority: int = _option(
        0, "Leadership moves to the voter with the highest priority, from 0 to 1000, once it has been caught up for a minute."
    )
    snapshot_count: int = _option(
        10_000, "Number of applied entries after which the Raft log is compacted; earlier if it has 1 GiB."
    )
    snapshot_catchup_entries: int = _option(
        5_000,
        "Number of applied entries to keep in the Raft log for slow followers, up to 512 MiB.",
        "experimental-snapshot-catchup-entries",
    )
    quota_backend_bytes: int = _option(
        DEFAULT_QUOTA_BYTES, "Size of the stored versions above which writes are rejected; 0: the default, negative: no quota."
    )
    max_request_bytes: int = _option(
        1536 * 1024,
        "Maximum size of a client request in bytes. A value is limited to 32 MiB and a request to 60 MiB in any case.",
    )
    max_response_bytes: int = _option(
        256 * 1024 * 1024,
        "Maximum size of the keys and values that a transaction, a delete or an update returns.",
    )
    max_range_bytes: int = _option(
        0,
        "Maximum size of the keys and values that a read returns; through the JSON gateway, a sixth of it. 0: half of the "
        "memory that is available at the start, and at least 256 MiB. A response is limited to 2 GiB in any case.",
    )
    max_txn_ops: int = _option(128, "Maximum number of operations in a transaction.")
    max_jobs: int = _option(10_000, "Maximum number of training jobs that the cluster keeps; the same on all members.")
    auto_compaction_mode: str = _option("periodic", "`periodic` or `revision`.")
    auto_compaction_retention: str = _option(
        "0",
        "History to keep: a duration for `periodic` (hours if it has no unit), a number of revisions for `revision`; 0 "
        "disables auto-compaction.",
    )
    cert_file: Path | None = _option(None, "Certificate chain for clients, PEM. Needed for https:// URLs.")
    key_file: Path | None = _option(None, "Private key of --cert-file, PEM.")
    trusted_ca_file: Path | None = _option(
        None, "CA bundle, PEM. Clients must present a certificate signed by one of these authorities."
    )
    client_cert_auth: bool = _option(
        False, "Require client certificates signed by --trusted-ca-file, and use their common names as user names."
    )
    client_cert_allowed_hostname: str = _option(
        "", "Comma-separated host names. A client's certificate must be valid for one of them."
    )
    client_crl_file: Path | None = _option(None, "Revocation lists of the authorities in --trusted-ca-file, PEM or DER.")
    cors: str = _option(
        "", "Comma-separated origins, as http://host:port, whose web pages may use the JSON API; `*` allows all. Default: none."
    )
    host_whitelist: str = _option(
        "",
        "Comma-separated host names that HTTP requests without TLS may use, beside addresses, localhost and this member's own names; "
        "`*` allows all. Default: only listeners on loopback check the name.",
    )
    enable_grpc_gateway: bool = _option(True, "Serve the JSON API under /v3/. The dashboard needs it for changes.")
    auto_tls: bool = _option(False, "Serve clients with a self-signed certificate, which encrypts but does not authenticate.")
    peer_cert_file: Path | None = _option(None, "Certificate chain for other members, PEM.")
    peer_key_file: Path | None = _option(None, "Private key of --peer-cert-file, PEM.")
    peer_trusted_ca_file: Path | None = _option(
        None, "CA bundle, PEM. Members must present certificates signed by one of these authorities, in both directions."
    )
    peer_client_cert_auth: bool = _option(False, "Require certificates signed by --peer-trusted-ca-file from other members.")
    peer_cert_allowed_cn: str = _option("", "Comma-separated common names. A member's certificate must have one of them.")
    peer_cert_allowed_hostname: str = _option(
        "", "Comma-separated host names. A member's certificate must be valid for one of them."
    )
    peer_crl_file: Path | None = _option(None, "Revocation lists of the authorities in --peer-trusted-ca-file, PEM or DER.")
    peer_always_tls: bool = _option(
        False,
        "Connect to members with TLS even if their peer URLs begin with http://. If all members restart with it and listen at "
        "https://, their stored URLs can stay.",
    )
    peer_auto_tls: bool = _option(
        False, "Encrypt connections between members with self-signed certificates, which do not authenticate."
    )
    self_signed_cert_validity: int = _option(1, "Years for which self-signed certificates are valid.")
    tls_min_version: str = _option("TLS1.2", "Minimum TLS version: TLS1.2 or TLS1.3.")
    tls_max_version: str = _option("", "Maximum TLS version: TLS1.2 or TLS1.3. Default: the newest.")
    cipher_suites: str = _option(
        "",
        "Comma-separated cipher suites for TLS 1.2, by IANA's names; those of TLS 1.3 are always enabled. Default: all "
        "that HTTP/2 allows.",
    )
    max_connections: int = _option(10_000, "Maximum number of client connections; further ones are closed.")
    max_concurrent_streams: int = _option(10_000, "Maximum number of concurrent calls on one connection.")
    max_concurrent_calls: int = _option(
        100_000,
        "Maximum number of concurrent calls on all connections, including streams; further ones fail with `too many requests`.",
    )
    grpc_keepalive_min_time: str = _option(
        "5s",
        "Minimum interval between pings of a client; the connection is closed if it pings more often. 0 allows any.",
    )
    grpc_keepalive_interval: str = _option(
        "2h", "Time without data from a client after which the member pings it; 0 disables pings."
    )
    grpc_keepalive_timeout: str = _option(
        "20s", "Time after which the connection is closed if a client does not respond to a ping; 0 disables pings."
    )
    auth_token: str = _option(
        "simple", "Kind of authentication tokens: `simple`, or `jwt,sign-method=RS256,pub-key=FILE,priv-key=FILE,ttl=5m`."
    )
    auth_token_ttl: int = _option(300, "Seconds after its last use for which a simple token is valid.")
    root_password_file: Path | None = _option(
        None,
        "File with the password of root. The member serves no client until authentication is enabled, and enables it with this "
        "password if it is not.",
    )
    bcrypt_cost: int = _option(10, "Cost of hashing a password, from 4 to 31; each step doubles the time.")
    watch_progress_notify_interval: str = _option(
        "10m",
        "Interval between progress notifications to watches that request them; at least 100ms.",
        "experimental-watch-progress-notify-interval",
    )
    log_level: str = _option("info", "debug, info, warn or error; panic and fatal mean error.")
    log_format: str = _option("console", "console or json.")
    log_outputs: str = _option(
        "stderr", "Comma-separated destinations of the log: stderr, stdout, and files, which are appended to."
    )
    audit_log: Path | None = _option(
        None, "File to which every write through this member is appended as JSON Lines, with user, address, key and revision."
    )
    warning_apply_duration: str = _option(
        "100ms",
        "Applying a log entry is counted and logged as slow if it takes longer.",
        "experimental-warning-apply-duration",
    )
    warning_unary_request_duration: str = _option(
        "300ms",
        "A request is logged with its stages if it takes longer.",
        "experimental-warning-unary-request-duration",
    )
    tracing_endpoint: str = _option(
        "",
        "OTLP endpoint of the trace collector, as host:4317 or https://host:4317. Needs raftkv[tracing].",
        "distributed-tracing-address",
        "experimental-distributed-tracing-address",
    )
    tracing_sample_ratio: float = _option(
        0.0, "Ratio of requests to trace, from 0 to 1, among those without a trace context; the others follow their context."
    )
    tracing_service_name: str = _option(
        "raftkv",
        "Service name in the spans.",
        "distributed-tracing-service-name",
        "experimental-distributed-tracing-service-name",
    )
    enable_distributed_tracing: bool = _option(
        False,
        "Trace requests; the default of --tracing-endpoint is then localhost:4317.",
        "experimental-enable-distributed-tracing",
    )
    distributed_tracing_sampling_rate: int = _option(
        0, "The same as --tracing-sample-ratio, in requests per million.", "experimental-distributed-tracing-sampling-rate"
    )

    CHOICES: ClassVar[dict[str, tuple[str, ...]]] = {
        "initial_cluster_state": ("new", "existing", "auto"),
        "auto_compaction_mode": ("periodic", "revision"),
        "log_level": ("debug", "info", "warn", "error", "panic", "fatal"),
        "log_format": ("console", "json"),
    }

    DURATIONS: ClassVar[tuple[str, ...]] = (
        "corrupt_check_time",
        "compact_hash_check_time",
        "grpc_keepalive_min_time",
        "grpc_keepalive_interval",
        "grpc_keepalive_timeout",
        "watch_progress_notify_interval",
        "warning_apply_duration",
        "warning_unary_request_duration",
    )
    """Settings that `seconds` reads."""

    UNITS: ClassVar[dict[str, str]] = {
        "heartbeat_interval": "ms",
        "election_timeout": "ms",
        "auth_token_ttl": "s",
        "self_signed_cert_validity": "y",
        "quota_backend_bytes": "B",
        "max_request_bytes": "B",
        "max_response_bytes": "B",
        "max_range_bytes": "B",
    }
    """Times and sizes that are whole numbers, with their units. As text they may have other units."""

    POSITIVE: ClassVar[tuple[str, ...]] = (
        "snapshot_count",
        "snapshot_catchup_entries",
        "auth_token_ttl",
        "max_request_bytes",
        "max_response_bytes",
        "max_txn_ops",
        "max_jobs",
        "max_learners",
        "self_signed_cert_validity",
        "max_connections",
        "max_concurrent_streams",
        "max_concurrent_calls",
    )

    def __post_init__(self) -> None:
        """Validates the settings. Errors name the flag."""
        for setting in fields(self):
            value = getattr(self, setting.name)
            if isinstance(value, str | Path) and not is_printable(str(value)):
                raise ConfigError(
                    f"--{_flag(setting.name)}: {str(value)!r} has characters that cannot be printed: remove them; for a no-break space, write a space"
                )
        for option, choices in self.CHOICES.items():
            if getattr(self, option) not in {*choices, self.__dataclass_fields__[option].default}:
                raise ConfigError(f"--{_flag(option)}: {getattr(self, option)!r} is not one of {', '.join(choices)}")
        if not self.name or any(character in self.name for character in ",="):
            raise ConfigError(f"--name: {self.name!r} must be a word without ',' and '='")
        for flag, path in (("name", self.directory), ("log-outputs", self.log_outputs), ("audit-log", self.audit_log or "")):
            try:
                os.fsencode(path)
            except UnicodeEncodeError:
                raise ConfigError(
                    f"--{flag}: the locale of this process cannot encode the path {path}: set LC_ALL=C.UTF-8"
                ) from None
        self._check_times()
        self._check_telemetry()
        self._check_limits()
        for setting in fields(self):
            if setting.name.endswith("_urls") and getattr(self, setting.name):
                parse_urls(getattr(self, setting.name), _flag(setting.name))
        self._check_tls()
        _ = self.compaction_retention

    def unlikely_values(self) -> Iterator[str]:
        """Yields a warning for each valid number that was probably meant in another unit."""
        if 0 < (size := self.quota_backend_bytes) <= 16_384:
            yield f"--quota-backend-bytes: {size} means {size} bytes; did you mean {size}{'GiB' if size < 100 else 'MiB'}?"
        if (size := self.max_request_bytes) < 100:
            yield f"--max-request-bytes: {size} means {size} bytes; did you mean {size}MiB?"
        if (size := self.max_response_bytes) <= 2048:
            yield f"--max-response-bytes: {size} means {size} bytes; did you mean {size}MiB?"
        if 0 < (size := self.max_range_bytes) <= 2048:
            yield f"--max-range-bytes: {size} means {size} bytes; did you mean {size}MiB?"
        if (timeout := self.election_timeout) < 50:
            yield f"--election-timeout: {timeout} means {timeout} milliseconds; did you mean {timeout}s?"
        if self.auto_compaction_mode == "periodic" and (kept := self.auto_compaction_retention).isdigit() and int(kept) >= 1000:
            yield f"--auto-compaction-retention: {kept} means {kept} hours; did you mean {kept}s, or --auto-compaction-mode revision?"

    def _check_telemetry(self) -> None:
        if not 0.0 <= self.tracing_sample_ratio <= 1.0:
            raise ConfigError(f"--tracing-sample-ratio: must be from 0 to 1, not {self.tracing_sample_ratio}")
        if not 0 <= self.distributed_tracing_sampling_rate <= MILLION:
            raise ConfigError(
                f"--distributed-tracing-sampling-rate: must be from 0 to {MILLION}, not {self.distributed_tracing_sampling_rate}"
            )
        for duration in ("warning_apply_duration", "warning_unary_request_duration"):
            if self.seconds(duration) <= 0:
                raise ConfigError(f"--{_flag(duration)}: must be positive, not {getattr(self, duration)}")

    def _check_times(self) -> None:
        flag = "watch-progress-notify-interval"
        if parse_duration(self.watch_progress_notify_interval, flag) < MIN_PROGRESS_INTERVAL_S:
            raise ConfigError(f"--{flag}: {self.watch_progress_notify_interval} is less than 100ms")
        if self.heartbeat_interval <= 0:
            raise ConfigError(f"--heartbeat-interval: must be positive, not {self.heartbeat_interval}")
        if self.election_timeout < MIN_ELECTION_TICKS * self.heartbeat_interval:
            raise ConfigError(
                f"--election-timeout: {self.election_timeout} ms should be at least {MIN_ELECTION_TICKS} times "
                f"--heartbeat-interval ({self.heartbeat_interval} ms)"
                + (
                    f"; for seconds write {self.election_timeout}s"
                    if self.election_timeout <= MAX_ELECTION_TIMEOUT_MS // 1000
                    else ""
                )
            )
        if self.election_timeout > MAX_ELECTION_TIMEOUT_MS:
            raise ConfigError(
                f"--election-timeout: {self.election_timeout} ms is more than the {MAX_ELECTION_TIMEOUT_MS} ms allowed"
            )

    def _check_limits(self) -> None:
        if not 0 <= self.leader_priority <= MAX_LEADER_PRIORITY:
            raise ConfigError(f"--leader-priority: must be from 0 to {MAX_LEADER_PRIORITY}, not {self.leader_priority}")
        for limit in self.POSITIVE:
            if getattr(self, limit) <= 0:
                raise ConfigError(f"--{_flag(limit)}: must be positive, not {getattr(self, limit)}")
        if self.max_range_bytes < 0:
            raise ConfigError(f"--max-range-bytes: must not be negative, not {self.max_range_bytes}")
        for duration in self.DURATIONS:
            _ = self.seconds(duration)
        self._check_auth()

    def _check_auth(self) -> None:
        kind, comma, _ = self.auth_token.partition(",")
        if (kind, comma) not in {("simple", ""), ("jwt", ",")}:
            raise ConfigError(f"--auth-token: {self.auth_token!r} is neither 'simple' nor 'jwt,...'")
        if not MIN_BCRYPT_COST <= self.bcrypt_cost <= MAX_BCRYPT_COST:
            raise ConfigError(f"--bcrypt-cost: must be from {MIN_BCRYPT_COST} to {MAX_BCRYPT_COST}, not {self.bcrypt_cost}")

    def _check_tls(self) -> None:
        for flag, urls in self.listen_urls.items():
            prefix = "peer-" if flag == "listen-peer-urls" else ""
            settings = self.peer_tls if prefix else self.client_tls
            if settings is None and any(url.scheme == "https" for url in urls):
                raise ConfigError(f"--{flag}: https:// needs --{prefix}cert-file and --{prefix}key-file, or --{prefix}auto-tls")
        for prefix, flags in (("", ("listen-client-urls", "listen-client-http-urls")), ("peer-", ("listen-peer-urls",))):
            schemes = {url.scheme for flag in flags for url in self.listen_urls.get(flag, ())}
            if getattr(self, _setting(f"{prefix}client-cert-auth")) and "https" not in schemes:
                raise ConfigError(
                    f"--{prefix}client-cert-auth: anyone could connect, because http:// checks no certificate. Write https:// in "
                    f"--{flags[0]}, or remove this flag"
                )

    @property
    def listen_urls(self) -> dict[str, tuple[Url, ...]]:
        """Every URL that this node listens on, by the flag that names it."""
        flags = ("listen-client-urls", "listen-peer-urls", "listen-client-http-urls", "listen-metrics-urls")
        return {flag: parse_urls(text, flag) for flag in flags if (text := getattr(self, _setting(flag)))}

    def seconds(self, setting: str) -> float:
        """Returns the seconds of one of DURATIONS."""
        return parse_duration(getattr(self, setting), _flag(setting))

    def check_initial_cluster(self) -> None:
        """Checks what matters only to a node without data, because etcd's settings often keep the members of the first start.

        Raises:
            ConfigError: --initial-cluster does not fit this node.
        """
        members = self.members
        if self.peer_tls is None:
            for url in (url for urls in members.values() for url in urls if url.startswith("https://")):
                raise ConfigError(f"--initial-cluster: {url} needs --peer-cert-file and --peer-key-file, or --peer-auto-tls")
        if self.name not in members:
            raise ConfigError(f"--initial-cluster: does not name this member, {self.name!r}")
        mine = {str(url) for url in self.peer_urls}
        if set(members[self.name]) != mine:
            raise ConfigError(
                f"--initial-cluster: has {', '.join(members[self.name])} for {self.name!r}, but "
                f"--initial-advertise-peer-urls has {', '.join(sorted(mine))}"
            )

    @property
    def directory(self) -> Path:
        """The data directory."""
        return self.data_dir if self.data_dir is not None else Path(f"{self.name}.raftkv")

    @property
    def client_urls(self) -> tuple[Url, ...]:
        """The URLs that the cluster hands to clients."""
        text, flag = self.advertise_client_urls, "advertise-client-urls"
        return parse_urls(text or self.listen_client_urls, flag if text else "listen-client-urls")

    @property
    def peer_urls(self) -> tuple[Url, ...]:
        """The URLs that the other members connect to. If --initial-cluster writes localhost for 127.0.0.1 or the reverse, so does
        this.
        """
        text, flag = self.initial_advertise_peer_urls, "initial-advertise-peer-urls"
        urls = parse_urls(text or self.listen_peer_urls, flag if text else "listen-peer-urls")
        named = tuple(parse_url(url, "initial-cluster") for url in parse_cluster(self.initial_cluster).get(self.name, ()))
        return named if {*map(_with_address, named)} == {*map(_with_address, urls)} else urls

    @property
    def client_tls(self) -> TLSSettings | None:
        """TLS for clients at https:// URLs; None: no certificate is configured."""
        return self._tls("", self.auto_tls, hosts=self.client_cert_allowed_hostname, crl_file=self.client_crl_file)

    @property
    def peer_tls(self) -> TLSSettings | None:
        """TLS between members, in both directions; None: no certificate is configured."""
        return self._tls(
            "peer-",
            self.peer_auto_tls,
            names=self.peer_cert_allowed_cn,
            hosts=self.peer_cert_allowed_hostname,
            crl_file=self.peer_crl_file,
        )

    def _tls(self, flags: str, auto: bool, *, names: str = "", hosts: str, crl_file: Path | None) -> TLSSettings | None:  # noqa: FBT001 (the value of two flags)
        cert_file, key_file, ca_file, cert_auth = (
            getattr(self, _setting(flags + name)) for name in ("cert-file", "key-file", "trusted-ca-file", "client-cert-auth")
        )
        if (cert_file is None) != (key_file is None):
            raise ConfigError(f"--{flags}cert-file and --{flags}key-file must be given together")
        self_signed = cert_file is None
        if self_signed and not auto:
            return None
        folder = self.directory / "auto-tls"
        name = "peer" if flags else "client"
        return TLSSettings(
            cert_file=cert_file or folder / f"{name}.pem",
            key_file=key_file or folder / f"{name}.key.pem",
            trusted_ca_file=ca_file,
            crl_file=crl_file,
            client_cert_auth=cert_auth,
            allowed_names=parse_words(names),
            allowed_hosts=parse_words(hosts),
            self_signed=self_signed,
            min_version=self.tls_min_version,
            max_version=self.tls_max_version,
            ciphers=parse_words(self.cipher_suites),
            always=bool(flags) and self.peer_always_tls,
            flags=flags,
        )

    @property
    def members(self) -> dict[str, tuple[str, ...]]:
        """The members of a new cluster: peer URLs by name."""
        if self.initial_cluster:
            return parse_cluster(self.initial_cluster)
        return {self.name: tuple(str(url) for url in self.peer_urls)}

    @property
    def collector(self) -> str:
        """The endpoint of the trace collector; empty: tracing is off."""
        return self.tracing_endpoint or (DEFAULT_COLLECTOR if self.enable_distributed_tracing else "")

    @property
    def sample_ratio(self) -> float:
        """The ratio of requests without a trace context to trace."""
        return max(self.tracing_sample_ratio, self.distributed_tracing_sampling_rate / MILLION)

    @property
    def quota_bytes(self) -> int | None:
        """The quota in bytes; None: no quota."""
        if self.quota_backend_bytes < 0:
            return None
        return self.quota_backend_bytes or DEFAULT_QUOTA_BYTES

    @property
    def compaction_retention(self) -> float:
        """Seconds (periodic) or revisions (revision) that auto-compaction keeps; 0: off."""
        text = self.auto_compaction_retention
        if self.auto_compaction_mode == "revision" or text.isdigit():
            if not text.isdigit():
                raise ConfigError(f"--auto-compaction-retention: {text!r} is not a number of revisions")
            return float(text) if self.auto_compaction_mode == "revision" else float(text) * 3600.0
        return parse_duration(text, "auto-compaction-retention")


def _with_address(url: Url) -> Url:
    return url._replace(host="127.0.0.1") if url.host == "localhost" else url


def _flag(name: str) -> str:
    return name.replace("_", "-")


def _setting(flag: str) -> str:
    return flag.replace("-", "_")
