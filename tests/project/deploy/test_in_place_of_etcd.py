"""Unit files, compose files and static pods for etcd start raftkv if only the program's name is changed."""

import configparser
import re
import shlex
import subprocess
import sysconfig
import urllib.error
import urllib.request
from pathlib import Path
from typing import Any

import pytest
import yaml

from raftkv._cluster.config import ServerConfig
from raftkv.embed.process import Process
from raftkv.testing.ports import Ports
from raftkv_cli.commands.serve import ignored_variables, serve
from raftkv_cli.options.etcd_flags import IGNORED
from tests.harness.certificates import Authority
from tests.harness.raftkv import RaftkvCluster

FILES = Path(__file__).parent / "etcd"
PKI = "/etc/kubernetes/pki/etcd"
START_TIMEOUT_S = 30.0


def command_of(unit: str) -> list[str]:
    parser = configparser.ConfigParser(strict=False, interpolation=None)
    parser.read(FILES / unit)
    program, *arguments = shlex.split(parser["Service"]["ExecStart"].replace("\\\n", " "))
    assert Path(program).name == "etcd"
    return arguments


def test_a_unit_with_flags_starts_raftkv() -> None:
    context = serve.make_context("serve", command_of("flags.service"))
    config = ServerConfig(**context.params)
    assert (config.name, config.directory, config.compaction_retention) == ("infra1", Path("/var/lib/etcd"), 8 * 3600)
    assert list(config.members) == ["infra1", "infra2"]
    assert context.meta[IGNORED] == ["--logger", "--max-snapshots", "--max-wals", "--metrics", "--enable-pprof"]


def test_a_unit_with_variables_starts_raftkv(monkeypatch: pytest.MonkeyPatch) -> None:
    lines = [line for line in (FILES / "variables.env").read_text().splitlines() if not line.startswith("#")]
    variables = dict(shlex.split(line)[0].split("=", 1) for line in lines)
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    context = serve.make_context("serve", command_of("variables.service"))
    config = ServerConfig(**context.params)
    assert (config.name, config.log_level, list(config.members)) == ("infra1", "warn", ["infra1", "infra2"])
    assert context.meta[IGNORED] == ["--max-snapshots"]
    assert list(ignored_variables(variables)) == []


@pytest.mark.parametrize("name", ["etcd0", "etcd1"])
def test_a_compose_file_starts_raftkv(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    service = yaml.safe_load((FILES / "compose.yaml").read_text())["services"][name]
    entrypoint, command = (
        shlex.split(words) if isinstance(words, str) else words for words in (service.get("entrypoint", ""), service["command"])
    )
    program, *arguments = [*entrypoint, *command]
    assert Path(program).name == "etcd"
    for variable, value in service.get("environment", {}).items():
        monkeypatch.setenv(variable, value)
    context = serve.make_context("serve", arguments)
    config = ServerConfig(**context.params)
    assert (config.name, config.directory, list(config.members)) == (name, Path("/etcd-data"), ["etcd0", "etcd1"])
    assert config.advertise_client_urls == f"http://{name}:2379"
    assert IGNORED not in context.meta or context.meta[IGNORED] == []


@pytest.fixture
def pod(tmp_path: Path) -> Any:
    """The static pod with the addresses, ports and folders of this test."""
    ports = Ports()
    authority = Authority(tmp_path, "ca")
    for name in ("server", "peer"):
        pair = authority.issue(name)
        pair.cert.rename(tmp_path / f"{name}.crt")
        pair.key.rename(tmp_path / f"{name}.key")
    authority.cert.rename(tmp_path / "ca.crt")
    text = (FILES / "static-pod.yaml").read_text().replace("https://127.0.0.1:2379,", "")
    changes = {"10.0.0.1": "127.0.0.1", PKI: str(tmp_path), "/var/lib/etcd": str(tmp_path / "data")}
    changes |= {port: str(ports.take()) for port in ("2379", "2380", "2381")}
    yield yaml.safe_load(re.sub("|".join(map(re.escape, changes)), lambda old: changes[old[0]], text))
    ports.release()


def test_a_static_pod_of_kubernetes_starts_raftkv_and_its_probes_succeed(pod: Any, tmp_path: Path) -> None:
    (container,) = pod["spec"]["containers"]
    program, *arguments = container["command"]
    assert program == "etcd"
    log = tmp_path / "log"
    node = Process("static pod", [*RaftkvCluster.program, *arguments], log=log)
    node.start()
    try:
        for probe in ("startupProbe", "livenessProbe", "readinessProbe"):
            get = container[probe]["httpGet"]
            wait_for_response(f"http://{get['host']}:{get['port']}{get['path']}", node)
    finally:
        node.end()
    assert "no effect in raftkv: --feature-gates=LeaseCheckpoint\n" in log.read_text()


def wait_for_response(url: str, node: Process) -> None:
    for _ in range(int(START_TIMEOUT_S / 0.1)):
        try:
            with urllib.request.urlopen(url, timeout=5) as response:
                assert response.status == 200
                return
        except OSError as error:
            if isinstance(error, urllib.error.HTTPError):
                error.close()
            assert not node.ended_within(0.1), node.log_tail()
    pytest.fail(f"{url} does not respond: {node.log_tail()}")


def test_a_link_named_etcd_starts_the_server(tmp_path: Path) -> None:
    (tmp_path / "etcd").symlink_to(Path(sysconfig.get_path("scripts")) / "raftkv")
    done = subprocess.run([tmp_path / "etcd", "--wal-dir=/wal"], capture_output=True, text=True, check=False)
    assert done.stderr.startswith("Error: --wal-dir: not supported by raftkv.")
    assert (
        "API version: 3." in subprocess.run([tmp_path / "etcd", "--version"], capture_output=True, text=True, check=True).stdout
    )
