"""The files in deploy/ start `raftkv serve` with valid flags, and the Kubernetes manifests match the schemas."""

import configparser
import re
import shlex
import subprocess
import tomllib
from pathlib import Path

import kubernetes_validate
import pytest
import yaml

from raftkv import __version__
from raftkv._cluster.config import ServerConfig
from raftkv_cli.root import raftkv
from tests.project.deploy.manifests import DEPLOY, KUBERNETES, MANIFESTS, documents, find

SCRIPTS = [DEPLOY / "backup" / "raftkv-backup", DEPLOY / "rolling" / "rolling-restart", DEPLOY / "slurm" / "training.sbatch"]


def settings_of(arguments: list[str], **environment: str) -> ServerConfig:
    """Returns the settings that `raftkv serve` gets from a command line. Raises an error if a flag is invalid."""
    command = raftkv.get_command(raftkv.make_context("raftkv", ["serve"], resilient_parsing=True), "serve")
    assert command is not None
    context = command.make_context("serve", [*arguments, *(f"--{name}={value}" for name, value in environment.items())])
    return ServerConfig(**context.params)


@pytest.mark.parametrize("version", KUBERNETES)
def test_manifests_match_the_schemas(version: str) -> None:
    kinds = [kubernetes_validate.validate(one, version, strict=True) and one["kind"] for one in documents(*MANIFESTS)]
    assert len(kinds) >= 6


def test_the_job_of_the_kubeflow_runtime_matches_the_schema() -> None:
    (runtime,) = documents(DEPLOY / "kubeflow" / "runtime.yaml")
    (replicated,) = runtime["spec"]["template"]["spec"]["replicatedJobs"]
    kubernetes_validate.validate(
        {"apiVersion": "batch/v1", "kind": "Job", **replicated["template"]}, KUBERNETES[-1], strict=True
    )


def test_the_stateful_set_and_its_services_match() -> None:
    stateful, headless = find("StatefulSet", "raftkv")["spec"], find("Service", "raftkv-peers")["spec"]
    labels = stateful["template"]["metadata"]["labels"]
    budget = find("PodDisruptionBudget", "raftkv")["spec"]
    assert stateful["serviceName"] == "raftkv-peers"
    assert headless["clusterIP"] == "None"
    assert headless["publishNotReadyAddresses"] is True
    assert labels == headless["selector"] == budget["selector"]["matchLabels"] == stateful["selector"]["matchLabels"]
    assert budget["maxUnavailable"] == 1


def test_every_pod_starts_as_a_member_with_tls_and_a_login() -> None:
    stateful = find("StatefulSet", "raftkv")["spec"]
    (container,) = stateful["template"]["spec"]["containers"]
    for ordinal in range(stateful["replicas"]):
        program, serve, *arguments = [argument.replace("$(POD)", f"raftkv-{ordinal}") for argument in container["command"]]
        config = settings_of(arguments)
        assert (program, serve, config.name) == ("raftkv", "serve", f"raftkv-{ordinal}")
        assert len(config.members) == stateful["replicas"]
        assert {url.scheme for url in (*config.client_urls, *config.peer_urls)} == {"https"}
        assert config.root_password_file
        assert str(config.data_dir).startswith(container["volumeMounts"][0]["mountPath"])
    assert stateful["template"]["spec"]["enableServiceLinks"] is False


def test_probes_request_existing_pages() -> None:
    (container,) = find("StatefulSet", "raftkv")["spec"]["template"]["spec"]["containers"]
    ports = {port["name"]: port["containerPort"] for port in container["ports"]}
    probes = {name: container[name]["httpGet"] for name in ("startupProbe", "livenessProbe", "readinessProbe")}
    assert [probe["path"] for probe in probes.values()] == ["/livez", "/livez", "/readyz"]
    (port,) = {ports[probe["port"]] for probe in probes.values()}
    assert f"--listen-metrics-urls=http://0.0.0.0:{port}" in container["command"]


def test_the_chart_has_the_version_of_raftkv() -> None:
    (chart,) = documents(DEPLOY / "helm" / "raftkv" / "Chart.yaml")
    assert chart["version"] == chart["appVersion"] == __version__


def test_backups_use_the_local_image_as_members_do() -> None:
    (member,) = find("StatefulSet", "raftkv")["spec"]["template"]["spec"]["containers"]
    (backup,) = find("CronJob", "raftkv-backup-tls")["spec"]["jobTemplate"]["spec"]["template"]["spec"]["containers"]
    assert (backup["image"], backup["imagePullPolicy"]) == (member["image"], "IfNotPresent")


def test_compose_starts_three_members() -> None:
    composed = yaml.safe_load((DEPLOY / "docker" / "compose.yaml").read_text())
    for name, service in composed["services"].items():
        variables = {
            key.removeprefix("RAFTKV_").lower().replace("_", "-"): value for key, value in service["environment"].items()
        }
        config = settings_of(service["command"][1:], **variables)
        assert config.name == name == service["hostname"]
        assert service["volumes"] == [f"{name}:{config.data_dir}"]
        assert [port.rsplit(":", 2)[0] for port in service["ports"]] == ["${PUBLISH_ADDRESS:-127.0.0.1}"]
        assert config.host_whitelist
    assert set(composed["volumes"]) == set(composed["services"])


def test_the_image_starts_a_valid_command() -> None:
    dockerfile = (DEPLOY / "docker" / "Dockerfile").read_text()
    (entry,) = re.findall(r"^ENTRYPOINT (.*)$", dockerfile, re.MULTILINE)
    (command,) = re.findall(r"^CMD (.*)$", dockerfile, re.MULTILINE)
    (copied,) = re.findall(r"^COPY (deploy/\S+)", dockerfile, re.MULTILINE)
    assert yaml.safe_load(entry) == ["raftkv"]
    assert settings_of(yaml.safe_load(command)[1:]).data_dir == Path("/var/lib/raftkv")
    assert (DEPLOY.parent / copied).exists()


def test_units_start_valid_commands() -> None:
    unit = configparser.ConfigParser(strict=False, interpolation=None)
    unit.optionxform = str  # type: ignore[assignment,method-assign]  # names of units have capitals
    unit.read(DEPLOY / "systemd" / "raftkv.service")
    program, serve, option, file = shlex.split(unit["Service"]["ExecStart"])
    assert (Path(program).name, serve, option) == ("raftkv", "serve", "--config-file")
    settings = tomllib.loads((DEPLOY / "systemd" / Path(file).name).read_text())
    config = settings_of([f"--{name}={value}" for name, value in settings.items()])
    assert config.data_dir == Path("/var/lib") / unit["Service"]["StateDirectory"]
    assert {url.scheme for url in (*config.client_urls, *config.peer_urls)} == {"https"}
    assert config.root_password_file
    assert unit["Service"]["LogsDirectory"] == "raftkv"
    unit.clear()
    unit.read(DEPLOY / "systemd" / "raftkv-backup.service")
    assert shlex.split(unit["Service"]["ExecStart"])[:3] == [program, "snapshot", "backup"]
    assert "StateDirectory" not in unit["Service"]  # systemd would set the mode of the data directory at each backup


@pytest.mark.parametrize("script", SCRIPTS, ids=lambda script: script.name)
def test_scripts_have_valid_syntax(script: Path) -> None:
    shell = script.read_text().splitlines()[0].removeprefix("#!")
    done = subprocess.run([shell, "-n", str(script)], capture_output=True, check=False)
    assert done.returncode == 0, done.stderr
