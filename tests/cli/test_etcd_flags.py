"""Every flag of etcd is sorted: it has its meaning here, or no effect, or is refused with the reason."""

import re

import pytest

from raftkv.errors import ConfigError
from raftkv_cli.commands.serve import serve
from raftkv_cli.options.etcd_flags import ETCD_FLAGS, IGNORED, Support

NAMES = [name for flags in ETCD_FLAGS for name in flags.names]


def test_every_listed_flag_is_accepted() -> None:
    assert {f"--{name}" for name in NAMES} - {name for option in serve.params for name in option.opts} == set()


@pytest.mark.parametrize(
    ("flag", "reason"),
    [
        ("--discovery-srv=example.org", "--discovery-srv: not supported by raftkv. Use `--initial-cluster`"),
        ("--wal-dir=/wal", "--wal-dir: not supported by raftkv. Log and state are in one database"),
    ],
)
def test_unsupported_flags_are_rejected_with_the_reason(flag: str, reason: str) -> None:
    with pytest.raises(ConfigError, match=re.escape(reason)):
        serve.make_context("serve", [flag])


def test_a_rejected_variable_names_its_flag(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ETCD_DISCOVERY", "http://example.org/token")
    with pytest.raises(ConfigError, match="--discovery: not supported"):
        serve.make_context("serve", [])


def test_rejected_flags_accept_values_without_effect() -> None:
    refused = [flags for flags in ETCD_FLAGS if flags.support is Support.REFUSED]
    arguments = [f"--{name}={value}" for flags in refused for name in flags.names for value in flags.harmless]
    assert IGNORED not in serve.make_context("serve", arguments).meta


def test_empty_quotes_in_environment_files_count_as_empty(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ETCD_DISCOVERY", '""\r')
    assert IGNORED not in serve.make_context("serve", []).meta


def test_feature_gates_are_the_settings_that_they_replaced() -> None:
    context = serve.make_context("serve", ["--feature-gates", "InitialCorruptCheck=false,CompactHashCheck=True,AllBeta=false"])
    assert context.params["experimental_initial_corrupt_check"] is False
    assert context.params["compact_hash_check_enabled"] is True
    assert context.meta[IGNORED] == ["--feature-gates=AllBeta"]
    with pytest.raises(ConfigError, match="--feature-gates: 'CompactHashCheck' must look like CompactHashCheck=true"):
        serve.make_context("serve", ["--feature-gates=CompactHashCheck"])
