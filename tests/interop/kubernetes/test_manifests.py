"""The plain manifests and the manual's commands for them: in a real API server, and with their command lines as real members."""

import base64
import os
import subprocess

import pytest
import yaml

from tests.interop.kubernetes.chart import CHART, INSECURE, helm, run_pods
from tests.interop.kubernetes.control_plane import PROGRAMS
from tests.project.deploy.manifests import DEPLOY, documents, find
from tests.project.docs.pages import ROOT, blocks

pytestmark = pytest.mark.exhaustive

MEMBERS, BACKUPS = DEPLOY / "kubernetes" / "raftkv-tls.yaml", DEPLOY / "kubernetes" / "backup-tls.yaml"
EXEC = "kubectl exec raftkv-0 -- "


@pytest.fixture(autouse=True)
def _delete_manifests(plane):
    """They name the namespace `default`, which all tests share."""
    yield
    plane.kubectl("delete", "--ignore-not-found", "--wait=false", f"-f{MEMBERS}", f"-f{BACKUPS}")


def lines(page, *markers):
    """The lines of those blocks of a page that contain one of the markers."""
    found = [block.text for block in blocks(ROOT / "docs" / page) if any(marker in block.text for marker in markers)]
    assert len(found) == len(markers)
    return "".join(found).splitlines()


def trainers():
    """The pods of the plain Job and of the Kubeflow runtime, each with the endpoints of its torchrun."""
    pod = find("Job", "training")["spec"]["template"]["spec"]
    (flag,) = (word for word in pod["containers"][0]["command"] if word.startswith("--rdzv-endpoint="))
    yield {"pod": pod, "endpoints": flag.partition("=")[2]}
    (runtime,) = documents(DEPLOY / "kubeflow" / "runtime.yaml")
    pod = runtime["spec"]["template"]["spec"]["replicatedJobs"][0]["template"]["spec"]["template"]["spec"]
    (variable,) = (each for each in pod["containers"][0]["env"] if each["name"] == "PET_RDZV_ENDPOINT")
    yield {"pod": pod, "endpoints": variable["value"]}


@pytest.mark.timeout(300)
def test_the_manual_leads_to_a_cluster_that_admits_the_trainers_only_to_their_keys(plane, tmp_path, shell_path):
    commands = lines("operations/helm.md", "create secret", "kubectl apply", "endpoint health")
    commands += lines("training/kubernetes.md", "create secret")
    (tmp_path / "deploy").symlink_to(DEPLOY)
    environment = {"PATH": f"{PROGRAMS}:{shell_path}", "KUBECONFIG": plane.directory / "admin.conf", "HOME": tmp_path}
    script = "\n".join(line for line in commands if not line.startswith(EXEC))
    subprocess.run(["bash", "-ec", script], cwd=tmp_path, env=os.environ | environment, check=True)

    for secret in plane.get("secrets", "raftkv-tls", "raftkv-root", "raftkv-trainer")["items"]:
        (folder := tmp_path / secret["metadata"]["name"]).mkdir()
        for key, content in secret["data"].items():
            (folder / key).write_bytes(base64.b64decode(content))
    (tmp_path / "rendered.yaml").write_text(
        yaml.safe_dump_all(plane.get("statefulset/raftkv", "cronjob/raftkv-backup-tls")["items"])
    )
    (tmp_path / "exec").write_text("\n".join(line.removeprefix(EXEC) for line in commands if line.startswith(EXEC)))
    (tmp_path / "trainers.yaml").write_text(yaml.safe_dump_all(trainers()))

    assert run_pods(tmp_path, "manual").count("Error: etcdserver: permission denied") == 2
    assert len(list((tmp_path / "backups").glob("*.snapshot"))) == 1


def test_the_manifest_does_not_switch_members_without_tls(plane):
    plain = helm("template", "raftkv", CHART, "--namespace=default", INSECURE).stdout
    plane.kubectl("apply", "-f-", text=plain)
    before = plane.get("statefulset/raftkv")["spec"]
    assert "updates to statefulset spec" in plane.try_kubectl("apply", f"-f{MEMBERS}").stderr
    assert plane.get("statefulset/raftkv")["spec"] == before


def test_the_manifest_can_be_applied_again_with_a_new_image(plane):
    plane.kubectl("apply", f"-f{MEMBERS}")
    plane.kubectl("apply", "-f-", text=MEMBERS.read_text().replace("raftkv:latest", "raftkv:next"))
    assert plane.get("statefulset/raftkv")["spec"]["template"]["spec"]["containers"][0]["image"] == "raftkv:next"


def test_the_manifest_is_refused_in_a_namespace_that_its_urls_do_not_name(plane, namespace):
    refused = plane.try_kubectl("apply", f"--namespace={namespace}", f"-f{MEMBERS}", f"-f{BACKUPS}")
    assert (refused.stdout, "does not match the namespace" in refused.stderr) == ("", True)
