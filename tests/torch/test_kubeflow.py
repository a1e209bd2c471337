"""deploy/kubeflow/runtime.yaml: torchrun with the variables that the runtime, Trainer's operator and JobSet give a pod."""

import os
import re
import sys
from pathlib import Path

import pytest
import yaml

from raftkv.client import BlockingClient
from raftkv.pb import rendezvous as pb
from tests.torch.agents import EXAMPLES, Agent, agents, wait_until
from tests.torch.recipes import recipe, write_stoppable_program

MANIFESTS = EXAMPLES.parent / "deploy" / "kubeflow"
RUNTIME = yaml.safe_load((MANIFESTS / "runtime.yaml").read_text())
JOB = RUNTIME["spec"]["template"]["spec"]["replicatedJobs"][0]["template"]["spec"]
(CONTAINER,) = JOB["template"]["spec"]["containers"]
CODES = {rule["action"]: rule["onExitCodes"]["values"] for rule in JOB["podFailurePolicy"]["rules"] if "onExitCodes" in rule}
TRAIN_JOB = yaml.safe_load((MANIFESTS / "trainjob.yaml").read_text())
LIKE_THE_SDK = ("bash", "-c", "read -r -d '' TEXT <<END\n$(cat train.py)\nEND\nprintf %s \"$TEXT\" >$$.py\ntorchrun $$.py")
"""The SDK's command also writes the script, and ends with torchrun."""


class TrainJob:
    def __init__(self, folder, cluster, *, nodes, env=()):
        self.folder, self.cluster, self.nodes = folder, cluster, nodes
        self.name = folder.name.replace("_", "-")
        self.env = [*env, {"name": "PET_RDZV_ENDPOINT", "value": cluster.endpoints[0]}]
        self.pods = 0

    def environment(self, index, uid, attempt):
        """A variable of the TrainJob keeps the place of the runtime's, and `$(NAME)` can only refer to earlier ones."""
        fields = {
            "metadata.namespace": "team",
            "metadata.labels['jobset.sigs.k8s.io/jobset-name']": self.name,
            "metadata.labels['jobset.sigs.k8s.io/jobset-uid']": uid,
            "metadata.labels['jobset.sigs.k8s.io/restart-attempt']": str(attempt),
            "metadata.annotations['batch.kubernetes.io/job-completion-index']": str(index),
            "spec.nodeName": f"gpu-{index}",
            "status.podIP": "127.0.0.1",
        }
        values = {}
        for name, each in {each["name"]: each for each in [*CONTAINER["env"], *self.env]}.items():
            text = each["value"] if "value" in each else fields[each["valueFrom"]["fieldRef"]["fieldPath"]]
            values[name] = re.sub(
                r"\$\((\w+)\)", lambda found: values[found[1]], self.cluster.mounted(JOB["template"]["spec"], text)
            )
        return values | {
            "PET_NNODES": str(self.nodes),
            "PET_NPROC_PER_NODE": "1",
            "PET_NODE_RANK": str(index),
            "PET_MASTER_ADDR": f"{self.name}-node-0-0.{self.name}",
            "PET_MASTER_PORT": "29500",
            "PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}",
        }

    def pod(self, index=0, *, uid="5f1c", attempt=0, command=(*CONTAINER["command"], *TRAIN_JOB["spec"]["trainer"]["args"])):
        self.pods += 1
        launcher = ("-c", "import os, sys; os.execvp(sys.argv[1], sys.argv[1:])")
        environment = self.environment(index, uid, attempt)
        return Agent(f"pod{self.pods}", command, folder=self.folder, environment=environment, launcher=launcher)

    def run(self, **options):
        pod = self.pod(**options)
        with agents(pod):
            return pod.wait(), len(pod.said("has run!"))


def test_terminated_pod_of_the_sdk_saves_and_the_other_goes_on_alone(trainers_cluster, tmp_path):
    write_stoppable_program(tmp_path)
    (minimum,) = TRAIN_JOB["spec"]["trainer"]["env"]
    train_job = TrainJob(tmp_path, trainers_cluster, nodes=2, env=[minimum | {"value": "1"}])
    pods = [train_job.pod(index, command=LIKE_THE_SDK) for index in range(2)]
    with agents(*pods), trainers_cluster.root_client() as client:
        job = client.rendezvous(f"team.{train_job.name}")
        wait_until(lambda: job.status().stoppable and job.status().world_size == 2, pods[0])
        pods[1].process.terminate()
        assert [pods[1].wait()] == CODES["Ignore"]
        (tmp_path / "finish").touch()
        assert pods[0].wait() == 0
        assert pods[0].said(r"begins after step (\d+)")[-1:] == pods[1].said(r"saved step (\d+)")[-1:]


@pytest.mark.exhaustive
def test_only_a_new_train_job_or_a_restart_of_the_job_set_trains_again(trainers_cluster, tmp_path):
    (tmp_path / "train.py").write_text("import os\nprint('has run!')\nos.stat('data')")
    train_job = TrainJob(tmp_path, trainers_cluster, nodes=1, env=[{"name": "PET_MAX_RESTARTS", "value": "0"}])
    assert train_job.run() == (1, 1)
    (tmp_path / "data").touch()
    assert train_job.run() == (1, 0)
    assert train_job.run(attempt=1) == (0, 1)
    assert train_job.run(attempt=1) == (0, 0)
    assert train_job.run(uid="another") == (0, 1)


@pytest.mark.exhaustive
def test_fatal_exit_code_is_that_which_fails_the_job_set(trainers_cluster, tmp_path):
    (code,) = CODES["FailJob"]
    (tmp_path / "train.py").write_text(f"print('has run!')\nraise SystemExit({code})")
    assert TrainJob(tmp_path, trainers_cluster, nodes=1).run() == (code, 1)


@pytest.mark.exhaustive
def test_elastic_policy_of_the_guide_runs_on_raftkv(endpoints, tmp_path):
    policy = yaml.safe_load(recipe("kubernetes", "elasticPolicy:", endpoints))["elasticPolicy"]
    of_operator = {
        "PET_RDZV_BACKEND": policy["rdzvBackend"],
        "PET_RDZV_ENDPOINT": endpoints.partition(",")[0],
        "PET_RDZV_ID": policy["rdzvId"],
        "PET_RDZV_CONF": ",".join(f"{each['key']}={each['value']}" for each in policy["rdzvConf"]),
        "PET_MAX_RESTARTS": str(policy["maxRestarts"]),
    }
    pod = Agent("pod", ["--no-python", "true"], folder=tmp_path, environment=of_operator)
    with agents(pod), BlockingClient(endpoints, timeout=20) as client:
        assert pod.wait() == 0
        assert client.rendezvous(policy["rdzvId"]).status().outcome == pb.SUCCEEDED
