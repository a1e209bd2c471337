"""The Helm chart: against the schemas, in a real API server, and with its command lines as real members."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import kubernetes_validate
import pytest
import yaml

from tests.deploy.test_manifests import DEPLOY, KUBERNETES
from tests.deploy.test_production import ISOLATED
from tests.kubernetes.control_plane import PROGRAMS
from tests.kubernetes.pods import PASSWORD

CHART = DEPLOY / "helm" / "raftkv"
SECURE = "--set=tls.secretName=certificates,auth.rootPasswordSecretName=root"
BACKUP = "--set=backup.enabled=true"
RESTORE = "--set=replicas=1,restore.snapshot=chosen.snapshot"
PLACED = (
    "--set=replicas=5,storage.className=fast,backup.className=slow,nodeSelector.disk=ssd,tolerations[0].operator=Exists,"
    "image.pullSecrets[0].name=registry,oneMemberPerMachine=false,extraArgs[0]=--quota-backend-bytes=8GiB"
)


def helm(*arguments):
    return subprocess.run([f"{PROGRAMS}/helm", *arguments], capture_output=True, text=True, check=False, timeout=100)


def rendered(*values):
    done = helm("template", "kv", CHART, "--namespace=default", *values)
    assert done.returncode == 0, done.stderr
    return done.stdout


def objects(*values):
    return [each for each in yaml.safe_load_all(rendered(*values)) if each]


def test_the_plain_manifests_are_rendered_from_the_chart(tmp_path):
    subprocess.run([DEPLOY / "helm" / "render", tmp_path], env={"PATH": f"{PROGRAMS}:{os.environ['PATH']}"}, check=True)
    for name in ("raftkv.yaml", "backup.yaml"):
        assert (tmp_path / name).read_text() == (DEPLOY / "kubernetes" / name).read_text(), "run `make manifests`"


@pytest.mark.parametrize("version", KUBERNETES)
def test_a_chart_with_everything_matches_the_schemas(version):
    kinds = {
        kubernetes_validate.validate(each, version, strict=True) and each["kind"]
        for each in objects(SECURE, BACKUP, PLACED) + objects(RESTORE)
    }
    assert len(kinds) == 6


@pytest.mark.parametrize("value", ["replicas=2", "tls.enabled=true", "backups.enabled=true"])
def test_a_wrong_or_misspelt_value_is_refused(value):
    assert "schema" in helm("template", "kv", CHART, f"--set={value}").stderr


def test_a_restore_into_several_members_is_refused():
    assert "needs replicas=1" in helm("template", "kv", CHART, RESTORE, "--set=replicas=3").stderr


def test_user_and_group_can_be_left_to_the_platform():
    assert "runAsUser: 1000680000\n" in rendered("--set=runAsUser=1000680000")
    text = rendered(SECURE, BACKUP, "--set=runAsUser=,fsGroup=")
    assert ("runAsUser:" in text, "fsGroup:" in text) == (False, False)


def test_the_claim_of_the_backups_has_a_consumer_that_helm_creates_before_it_waits():
    by_kind = {each["kind"]: each for each in objects(BACKUP, "--no-hooks")}
    (volume,) = by_kind["Job"]["spec"]["template"]["spec"]["volumes"]
    assert volume["persistentVolumeClaim"]["claimName"] == by_kind["PersistentVolumeClaim"]["metadata"]["name"]


def test_a_name_that_is_too_long_for_the_cron_job_is_refused():
    assert "at most 45 characters" in helm("template", "k" * 46, CHART).stderr


@pytest.mark.parametrize(
    "values", [(), (SECURE,), ("--set=auth.rootPasswordSecretName=root",)], ids=["plain", "secure", "login"]
)
def test_the_service_monitor_selects_one_service_and_a_port_of_it(values):
    *others, monitor = objects("--set=serviceMonitor.enabled=true", "--no-hooks", *values)
    wanted = monitor["spec"]["selector"]["matchLabels"].items()
    (service,) = (each for each in others if wanted <= each["metadata"].get("labels", {}).items())
    assert monitor["spec"]["endpoints"][0]["port"] in {port["name"] for port in service["spec"]["ports"]}
    assert monitor["spec"]["endpoints"][0]["port"] == ("metrics" if values else "client")


@pytest.mark.exhaustive
def test_an_api_server_installs_and_upgrades_the_chart_under_the_restricted_policy(plane, namespace):
    plane.kubectl("label", "namespace", namespace, "pod-security.kubernetes.io/enforce=restricted")
    release = ("kv", CHART, f"--kubeconfig={plane.directory / 'admin.conf'}", f"--namespace={namespace}", "--no-hooks", SECURE)

    def pods():
        return {pod["metadata"]["name"] for pod in plane.get("pods", f"--namespace={namespace}")["items"]}

    assert (done := helm("install", *release)).returncode == 0, done.stderr
    plane.wait_until(lambda: pods() == {"kv-0", "kv-1", "kv-2"}, "three pods")
    assert (done := helm("upgrade", *release, BACKUP, "--set=image.tag=next")).returncode == 0, done.stderr
    plane.kubectl("create", "job", "backup", "--from=cronjob/kv-backup", f"--namespace={namespace}")
    plane.wait_until(lambda: {"backup-", "kv-bind"} < {name[:7] for name in pods()}, "the jobs' pods")
    assert "delete the claim data-kv-1 first" in helm("upgrade", *release, RESTORE).stderr


@pytest.mark.timeout(300)
@pytest.mark.parametrize("values", [(), (SECURE,)], ids=["plain", "secure"])
def test_the_containers_survive_a_lost_volume_a_scale_down_and_a_restore(tmp_path, values):
    if not shutil.which("ip"):
        pytest.skip("needs iproute2")
    if subprocess.run([*ISOLATED, "true"], check=False).returncode:
        pytest.skip("this machine lacks root's privileges or namespaces")
    raftkv, tls = Path(sys.executable).with_name("raftkv"), tmp_path / "tls"
    subprocess.run([raftkv, "cert", "ca", "--dir", tls], check=True)
    subprocess.run([raftkv, "cert", "member", "kv", "--host", "kv,*.kv-peers.default.svc", "--dir", tls], check=True)
    for name, key in {"ca.pem": "ca.crt", "kv.pem": "tls.crt", "kv.key.pem": "tls.key"}.items():
        (tls / name).rename(tls / key)
    (tmp_path / "rendered.yaml").write_text(rendered(BACKUP, *values))
    (tmp_path / "restore.yaml").write_text(rendered(BACKUP, RESTORE, *values))
    (tmp_path / "root").mkdir()
    (tmp_path / "root" / "password").write_text(PASSWORD)

    with (tmp_path / "output").open("w") as output:
        command = [*ISOLATED, sys.executable, "-m", "tests.kubernetes.pods", tmp_path]
        code = subprocess.call(command, cwd=DEPLOY.parent, stdout=output, stderr=output, timeout=240)

    printed = (tmp_path / "output").read_text()
    assert code == 0, printed
    assert "greeting\nkept\n" in printed
    assert f"Authentication Status: {str(bool(values)).lower()}" in printed
    assert len(list((tmp_path / "backups").glob("*.snapshot"))) == 1
