"""Settings: etcd's defaults, and one clear line for what cannot be."""

from pathlib import Path
from typing import Any

import pytest

from raftkv._cluster.config import ServerConfig, parse_cluster, parse_duration, parse_url, parse_urls
from raftkv._runtime.setting_text import clean_text
from raftkv.errors import ConfigError
from raftkv.server.node.component_settings import server_options


def test_defaults_are_a_single_node() -> None:
    config = ServerConfig()
    assert config.members == {"default": ("http://127.0.0.1:2380",)}
    assert config.directory == Path("default.raftkv")
    assert [str(url) for url in config.client_urls] == ["http://127.0.0.1:2379"]
    assert config.quota_bytes == 2 << 30
    assert config.compaction_retention == 0


@pytest.mark.parametrize(
    ("settings", "complaint"),
    [
        ({"name": "a,b"}, "--name: 'a,b' must be a word"),
        ({"heartbeat_interval": 0}, "--heartbeat-interval: must be positive"),
        ({"election_timeout": 300}, "--election-timeout: 300 ms should be at least 5 times"),
        ({"election_timeout": 60_000}, "--election-timeout: 60000 ms is more than the 50000 ms"),
        ({"auth_token": "none"}, "--auth-token: 'none' is neither 'simple' nor 'jwt,...'"),
        ({"bcrypt_cost": 3}, "--bcrypt-cost: must be from 4 to 31, not 3"),
        ({"auth_token_ttl": 0}, "--auth-token-ttl: must be positive, not 0"),
        ({"max_txn_ops": 0}, "--max-txn-ops: must be positive, not 0"),
        ({"listen_client_urls": "127.0.0.1:2379"}, "--listen-client-urls: '127.0.0.1:2379' must look like http://host:port"),
        ({"listen_client_urls": "http://h:99999"}, "--listen-client-urls: 'http://h:99999' is not a URL"),
        ({"listen_peer_urls": "http://127.0.0.1:1/x"}, "must not have more than scheme, host and port"),
        ({"initial_cluster": "default"}, "--initial-cluster: 'default' must look like name=http://host:port"),
        ({"initial_cluster": "x=http://h:1"}, "--initial-cluster: does not name this member, 'default'"),
        ({"initial_cluster": "default=http://h:1"}, "--initial-cluster: has http://h:1 for 'default', but"),
        ({"initial_cluster": "default=http://h:1,b=http://h:1"}, "--initial-cluster: http://h:1 is given twice"),
        ({"initial_cluster_state": "old"}, "--initial-cluster-state: 'old' is not one of new, existing"),
        ({"log_level": "loud"}, "--log-level: 'loud' is not one of debug, info, warn, error"),
        ({"auto_compaction_retention": "1x"}, "--auto-compaction-retention: '1x' is not a duration"),
        ({"auto_compaction_mode": "revision", "auto_compaction_retention": "1h"}, "is not a number of revisions"),
    ],
    ids=lambda value: None if isinstance(value, str) else ",".join(map(str, value.items())),
)
def test_invalid_settings_are_rejected_with_their_flag(settings: dict[str, Any], complaint: str) -> None:
    with pytest.raises(ConfigError) as caught:
        ServerConfig(**settings).check_initial_cluster()
    assert complaint in str(caught.value)


def test_members_may_have_several_urls() -> None:
    assert parse_cluster("a=http://h1:1,b=http://h2:2,a=http://h1:3") == {
        "a": ("http://h1:1", "http://h1:3"),
        "b": ("http://h2:2",),
    }


@pytest.mark.parametrize("between", [",", ", ", ",\n  "])
def test_lists_are_read_as_files_and_shells_lay_them_out(between: str) -> None:
    assert [str(url) for url in parse_urls(between.join(["http://h1:1", "http://h2:2"]), "x")] == ["http://h1:1", "http://h2:2"]
    assert parse_cluster(between.join(["node1 a=http://h1:1", "b=http://h2:2"])) == {
        "node1 a": ("http://h1:1",),
        "b": ("http://h2:2",),
    }


@pytest.mark.parametrize("between", [" ", "\n", ";"])
def test_only_commas_separate_urls(between: str) -> None:
    with pytest.raises(ConfigError, match="separate them with commas"):
        parse_cluster(f"a=http://h1:1{between}b=http://h2:2")


@pytest.mark.parametrize(("named", "given"), [("localhost", "127.0.0.1"), ("127.0.0.1", "localhost")])
def test_localhost_is_the_same_host_as_its_address(named: str, given: str) -> None:
    config = ServerConfig(initial_cluster=f"default=http://{named}:2380", initial_advertise_peer_urls=f"http://{given}:2380")
    assert [str(url) for url in config.peer_urls] == [f"http://{named}:2380"]


def test_urls_have_hosts_that_can_be_looked_up() -> None:
    with pytest.raises(ConfigError, match="has no valid host name"):
        parse_url("http://.example.org:2380", "initial-cluster")


def test_urls_keep_ipv6_hosts_apart_from_ports() -> None:
    url = parse_url("http://[::1]:2379", "listen-client-urls")
    assert (url.host, url.port, str(url)) == ("::1", 2379, "http://[::1]:2379")


@pytest.mark.parametrize(
    ("text", "seconds"),
    [
        ("1h30m", 5400.0),
        ("500ms", 0.5),
        ("1.5s", 1.5),
        ("0s", 0.0),
        ("0", 0.0),
        ("250us", 0.00025),
        ("1m.5s", 60.5),
        ("3000000000ns", 3.0),
    ],
)
def test_durations_are_parsed_as_in_go(text: str, seconds: float) -> None:
    assert parse_duration(text, "x") == seconds


@pytest.mark.parametrize(
    ("mode", "text", "kept"), [("periodic", "2", 7200.0), ("periodic", "90s", 90.0), ("revision", "7", 7.0)]
)
def test_retention_depends_on_the_mode(mode: str, text: str, kept: float) -> None:
    assert ServerConfig(auto_compaction_mode=mode, auto_compaction_retention=text).compaction_retention == kept


def test_quota_zero_is_the_default_and_negative_is_none() -> None:
    assert ServerConfig(quota_backend_bytes=0).quota_bytes == 2 << 30
    assert ServerConfig(quota_backend_bytes=-1).quota_bytes is None


@pytest.mark.parametrize(
    ("text", "clean"),
    [
        ("data\r", "data"),
        ("\ufeffdata\r\n", "data"),
        ('"data" ', "data"),
        ("'data'", "data"),
        ("\"'data'\"", "data"),
        ("\u201cdata\u201d", "data"),
        ("my data", "my data"),
        ('say "data"', 'say "data"'),
        ("a=http://h:1,\r\n  b=http://h:2,\n", "a=http://h:1,b=http://h:2,"),
        ('""', ""),
    ],
    ids=repr,
)
def test_settings_are_cleaned_of_quotes_and_line_ends(text: str, clean: str) -> None:
    assert clean_text(text) == clean


@pytest.mark.parametrize("name", ["name", "data_dir", "initial_cluster_token", "log_outputs"])
def test_settings_with_unprintable_characters_are_rejected(name: str) -> None:
    with pytest.raises(ConfigError, match=f"--{name.replace('_', '-')}: .* cannot be printed"):
        ServerConfig(**{name: "a\rb"})


@pytest.mark.parametrize("setting", ["grpc_keepalive_interval", "grpc_keepalive_timeout"])
def test_pings_can_be_disabled_as_in_etcd(setting: str) -> None:
    options = server_options(ServerConfig(**{setting: "0"}))
    assert options.keepalive_interval_seconds >= 365 * 86_400
    assert options.keepalive_timeout_seconds == 20
