"""The Job of deploy/kubeflow/runtime.yaml under Kubernetes' own controller. The test reports the phases of the pods, as kubelets would."""

import json
from pathlib import Path

import pytest
import yaml

pytestmark = pytest.mark.exhaustive

RUNTIME = Path(__file__).parents[3] / "deploy" / "kubeflow" / "runtime.yaml"


def job_of_runtime(nodes):
    """With the fields that Trainer and JobSet add."""
    (replicated,) = yaml.safe_load(RUNTIME.read_text())["spec"]["template"]["spec"]["replicatedJobs"]
    spec = replicated["template"]["spec"] | {"completionMode": "Indexed", "completions": nodes, "parallelism": nodes}
    spec["template"]["spec"]["nodeSelector"] = {"machine": "none"}  # other tests have nodes
    return {"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": "node"}, "spec": spec}


def test_job_is_complete_only_when_each_pod_has_succeeded(plane, namespace):
    def pods():
        found = [each["metadata"] for each in plane.get("pods", "-n", namespace)["items"]]
        return sorted(each["name"] for each in found if "deletionTimestamp" not in each)

    def status():
        return plane.get("job", "node", "-n", namespace)["status"]

    def report(pod, phase):
        plane.kubectl(
            "patch", "pod", pod, "-n", namespace, "--subresource=status", "-p", json.dumps({"status": {"phase": phase}})
        )

    plane.apply(job_of_runtime(3), namespace=namespace)
    plane.wait_until(lambda: len(pods()) == 3, "the pods exist")
    uploading, finished, pending = pods()
    report(uploading, "Running")
    report(finished, "Succeeded")
    plane.wait_until(lambda: status().get("succeeded") == 1, "the first success is counted")
    assert pods() == [uploading, finished, pending]

    report(uploading, "Succeeded")
    plane.wait_until(lambda: status().get("succeeded") == 2, "the second success is counted")
    assert "conditions" not in status()

    report(pending, "Succeeded")
    plane.kubectl("wait", "job/node", "-n", namespace, "--for=condition=Complete", "--timeout=60s")
