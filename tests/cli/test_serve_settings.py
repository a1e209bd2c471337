"""Where `raftkv serve` finds its settings: its own variables, etcd's, and what `raftkv member add` prints."""

import shlex
from pathlib import Path
from typing import Any

import pytest

from raftkv._cluster.config import ServerConfig
from raftkv.errors import ConfigError
from raftkv.pb import rpc
from raftkv_cli.commands.serve import ignored_variables, serve
from raftkv_cli.formats.member import MemberAdded
from raftkv_cli.formats.printable import OutputStyle


@pytest.fixture
def settings(monkeypatch: pytest.MonkeyPatch) -> Any:
    """What a node is started with, given these variables and flags."""

    def read(*flags: str, **variables: str) -> ServerConfig:
        for name, value in variables.items():
            monkeypatch.setenv(name, value)
        return ServerConfig(**serve.make_context("serve", list(flags)).params)

    return read


def test_what_member_add_prints_starts_that_member(settings: Any) -> None:
    added = rpc.Member(ID=2, peerURLs=["http://h2:2380"])
    response = rpc.MemberAddResponse(member=added, members=[rpc.Member(ID=1, name="a", peerURLs=["http://h1:2380"]), added])
    printed = [line.decode() for line in MemberAdded("b", response).lines(OutputStyle()) if b"=" in line]
    for variables in (
        dict(line.split("=", 1) for line in printed),
        dict(shlex.split(line)[0].split("=", 1) for line in printed),
    ):
        config = settings(**variables)
        assert (config.name, config.initial_cluster_state) == ("b", "existing")
        assert config.members == {"a": ("http://h1:2380",), "b": ("http://h2:2380",)}


@pytest.mark.parametrize(
    ("flags", "variables", "name"),
    [
        ([], {"ETCD_NAME": "etcd"}, "etcd"),
        ([], {"ETCD_NAME": "etcd", "RAFTKV_NAME": "own"}, "own"),
        ([], {"ETCD_NAME": "etcd", "RAFTKV_NAME": ""}, "etcd"),
        (["--name=flag"], {"ETCD_NAME": "etcd", "RAFTKV_NAME": "own"}, "flag"),
    ],
    ids=["etcd's", "both", "an empty one", "a flag"],
)
def test_flags_take_precedence_over_raftkv_variables_and_those_over_etcd_variables(
    settings: Any, flags: list[str], variables: dict[str, str], name: str
) -> None:
    assert settings(*flags, **variables).name == name


def test_experimental_names_of_etcd_are_variables_too(settings: Any) -> None:
    assert settings(ETCD_EXPERIMENTAL_CORRUPT_CHECK_TIME="5m").corrupt_check_time == "5m"


def test_values_are_cleaned_from_every_source(settings: Any, tmp_path: Path) -> None:
    file = tmp_path / "node.toml"
    file.write_bytes(b"\xef\xbb\xbfinitial-cluster-token = 'file\t'\r\n")
    variables = {"RAFTKV_DATA_DIR": "data\r", "ETCD_SNAPSHOT_COUNT": '"7"\r', "RAFTKV_AUTO_TLS": "'true'\r"}
    config = settings("--name=a\r", RAFTKV_CONFIG_FILE=f"{file}\r", **variables)
    assert (config.name, config.data_dir, config.snapshot_count, config.auto_tls) == ("a", Path("data"), 7, True)
    assert config.initial_cluster_token == "file"


def test_unknown_variables_are_reported_with_suggestions() -> None:
    lines = list(ignored_variables({"ETCD_QUOTA": "1", "ETCD_INITIAL_CLUSTR": "x", "RAFTKV_DATADIR": "x"}))
    assert lines == [
        "ETCD_INITIAL_CLUSTR is ignored: raftkv has no such setting; did you mean ETCD_INITIAL_CLUSTER?",
        "ETCD_QUOTA is ignored: raftkv has no such setting",
        "RAFTKV_DATADIR is ignored: raftkv has no such setting; did you mean RAFTKV_DATA_DIR?",
    ]


@pytest.mark.parametrize(
    "name",
    [
        "ETCDCTL_API",
        "ETCD_SERVICE_HOST",
        "ETCD_SERVICE_PORT_CLIENT",
        "ETCD_PORT",
        "ETCD_PORT_2379_TCP_ADDR",
        "ETCD_CLIENT_PORT_2379_TCP",
        "ETCD_VERSION",
        "ETCD_LOCK_KEY",
        "ETCD_WATCH_KEY",
        "ETCD_NAME",
        "RAFTKV_ENDPOINTS",
        "RAFTKV_CERT",
        "RAFTKV_MAX_NODES",
        "RAFTKV_SERVICE_HOST",
    ],
)
def test_variables_of_other_programs_cause_no_warning(name: str) -> None:
    assert not list(ignored_variables({name: "tcp://10.0.0.1:2379"}))


def test_an_empty_path_counts_as_not_set(settings: Any, tmp_path: Path) -> None:
    (tmp_path / "raftkv.toml").write_text("data-dir = ''")
    for flags in (["--data-dir=", "--cert-file="], [f"--config-file={tmp_path / 'raftkv.toml'}"]):
        config = settings("--name=a", *flags)
        assert (str(config.directory), config.cert_file) == ("a.raftkv", None)


@pytest.mark.parametrize("flags", [[], ["--compact-hash-check-time=1m"]])
def test_a_given_interval_of_checks_differs_from_the_default_that_is_prolonged(monkeypatch, flags):
    started = []
    monkeypatch.setattr("raftkv.server.node.run", started.append)
    monkeypatch.setattr("raftkv.server.storage.data_dir.hide_new_files", lambda: None)
    serve.main(flags, standalone_mode=False)
    assert started[0].seconds("compact_hash_check_time") == 60
    assert (started[0].compact_hash_check_time != ServerConfig().compact_hash_check_time) == bool(flags)


def test_a_variable_of_etcd_must_not_contradict_the_file(settings, tmp_path):
    file = tmp_path / "etcd.yml"
    file.write_text("data-dir: /data\nquota-backend-bytes: 1024\n")
    flag = f"--config-file={file}"
    config = settings(flag, ETCD_DATA_DIR="/data/", ETCD_QUOTA_BACKEND_BYTES="1KiB", ETCD_MAX_TXN_OPS="7")
    assert (config.data_dir, config.max_txn_ops) == (Path("/data"), 7)
    with pytest.raises(ConfigError, match=r"ETCD_DATA_DIR='/other' contradicts .*etcd.yml.* RAFTKV_DATA_DIR"):
        settings(flag, ETCD_DATA_DIR="/other")
    assert settings(flag, "--data-dir=/flag").data_dir == Path("/flag")
    assert settings(flag, RAFTKV_DATA_DIR="/own").data_dir == Path("/own")


@pytest.mark.parametrize("name", ["NAME", "DATA_DIR"])
def test_a_variable_of_etcd_must_not_move_the_default_directory_of_the_file(settings, tmp_path, name):
    (file := tmp_path / "etcd.yml").write_text("data-dir:\nmax-txn-ops: 7\n")
    with pytest.raises(ConfigError, match=f"ETCD_{name}='a' contradicts .* the default"):
        settings(f"--config-file={file}", **{f"ETCD_{name}": "a"})
    assert settings(f"--config-file={file}", **{f"RAFTKV_{name}": "a"}).directory.stem == "a"
