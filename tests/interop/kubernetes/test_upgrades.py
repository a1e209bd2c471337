"""Upgrades of the chart under Kubernetes' own controller. The tests report the readiness of the pods, as kubelets would."""

import json
import re
import shutil

import pytest

from tests.interop.kubernetes.chart import CHART, INSECURE, RESTORE, SECURE, helm

pytestmark = pytest.mark.exhaustive


class Release:
    def __init__(self, plane, namespace):
        self.plane, self.namespace = plane, f"--namespace={namespace}"

    def helm(self, *arguments):
        return helm(*arguments, f"--kubeconfig={self.plane.directory / 'admin.conf'}", self.namespace)

    def install(self, *values, chart=CHART):
        done = self.helm("install", "kv", chart, "--set=nodeSelector.machine=none", *values)  # other tests have nodes
        assert done.returncode == 0, done.stderr

    def upgrade(self, *values):
        done = self.helm("upgrade", "kv", CHART, "--reuse-values", *values)
        assert done.returncode == 0, done.stderr

    def refusal(self, *values, reuse=True):
        """The error of an upgrade that must fail and change nothing."""
        before = self.spec()
        done = self.helm("upgrade", "kv", CHART, f"--reuse-values={reuse}", *values)
        assert (done.returncode, self.spec()) == (1, before)
        return done.stderr

    def spec(self):
        return self.plane.get("statefulset/kv", self.namespace)["spec"]

    def images(self):
        pods = self.plane.get("pods", self.namespace)["items"]
        return [pod["spec"]["containers"][0]["image"].removeprefix("raftkv:") for pod in pods]

    def report(self, *ready):
        """Sets the readiness of the pods, in their order."""
        self.plane.wait_until(lambda: len(self.images()) == len(ready), "the pods exist")
        for number, each in enumerate(ready):
            status = {"phase": "Running", "conditions": [{"type": "Ready", "status": str(each)}]}
            patch = json.dumps({"status": status})
            self.plane.kubectl("patch", f"pod/kv-{number}", self.namespace, "--subresource=status", "-p", patch)


@pytest.fixture
def release(plane, namespace):
    return Release(plane, namespace)


def test_a_release_from_before_insecure_keeps_its_pods_with_the_step_that_the_error_names(release, tmp_path):
    older = shutil.copytree(CHART, tmp_path / "older", ignore=shutil.ignore_patterns("checks.yaml"))
    values = older / "values.yaml"
    values.write_text(re.sub(r"(?m)^(insecure|forceRevision): .*", "", values.read_text()))
    release.install(chart=older)
    release.report(True, True, True)
    before = release.spec()
    (step,) = re.findall(r"\(helm upgrade (.*)\)", release.refusal())
    release.upgrade(*step.split())
    assert release.spec() == before


def test_an_upgrade_does_not_turn_tls_on(release):
    release.install(INSECURE)
    release.report(True, True, True)
    assert "cannot turn on TLS" in release.refusal(SECURE)
    release.upgrade(SECURE, "--set=tls.secretName=,insecure=true")


def test_an_upgrade_that_omits_the_values_does_not_turn_tls_off(release):
    release.install(SECURE)
    release.report(True, True, True)
    for values in ("--set=image.tag=next", INSECURE):
        assert "this cluster has TLS" in release.refusal(values, reuse=False)


def test_an_upgrade_waits_until_all_pods_are_ready(release):
    release.install(SECURE)
    release.report(False, True, True)
    assert "kv-0 is not ready" in release.refusal("--set=image.tag=next")
    release.report(True, True, True)
    release.upgrade("--set=image.tag=next")
    release.plane.wait_until(lambda: release.images() == ["latest", "latest", "next"], "the last pod is replaced")


def test_a_terminating_pod_is_not_ready(release):
    release.install(SECURE)
    release.report(True, True, True)
    release.plane.kubectl("patch", "pod/kv-1", release.namespace, "-p", '{"metadata": {"finalizers": ["test/slow-stop"]}}')
    release.plane.kubectl("delete", "pod/kv-1", release.namespace, "--wait=false")
    assert "kv-1 is not ready" in release.refusal("--set=image.tag=next")


def test_a_missing_pod_is_not_ready(release):
    release.install(SECURE)
    release.report(True, True, True)
    release.plane.kubectl("create", "quota", "no-more", "--hard=pods=2", release.namespace)
    release.plane.kubectl("delete", "pod/kv-1", release.namespace)
    assert "kv-1 is not ready" in release.refusal("--set=image.tag=next")


def test_the_override_fixes_a_wrong_image_and_does_not_last(release):
    release.install(SECURE)
    release.report(True, True, True)
    release.upgrade("--set=image.tag=wrong")
    release.plane.wait_until(lambda: release.images() == ["latest", "latest", "wrong"], "the last pod is replaced")
    (override,) = re.findall(r"add (--set \S+)", release.refusal("--set=image.tag=right"))
    release.upgrade("--set=image.tag=right", *override.split())
    release.plane.wait_until(lambda: release.images() == ["latest", "latest", "right"], "only the broken pod is replaced")
    assert "kv-2 is not ready" in release.refusal("--set=image.tag=later")


def test_a_scale_down_ignores_the_pods_of_removed_members(release):
    release.install(SECURE, "--set=replicas=5")
    release.report(True, True, True, False, False)
    release.upgrade("--set=replicas=3")
    assert release.spec()["replicas"] == 3


def test_a_restore_can_be_corrected_and_grows_only_once_its_member_is_ready(release):
    release.install(SECURE, RESTORE)
    release.report(False)
    release.upgrade("--set=restore.snapshot=another.snapshot")
    grow = "--set=replicas=3,restore.snapshot="
    assert "kv-0 is not ready" in release.refusal(grow)
    release.plane.wait_until(
        lambda: "another.snapshot" in release.plane.kubectl("get", "pods", "-oyaml", release.namespace), "the pod is replaced"
    )
    release.report(True)
    release.upgrade(grow)
    assert release.spec()["replicas"] == 3
