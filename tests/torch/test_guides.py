"""The programs and commands of docs/training/torchrun.md and docs/training/schedulers.md run as they are written."""

import subprocess
import sys

import pytest

from raftkv.client import BlockingClient
from raftkv.pb import rendezvous as pb
from tests.campaigns import campaign
from tests.torch.agents import Agent, agents, wait_until
from tests.torch.recipes import recipe, words, write_stoppable_program

OF_KUBEFLOW = {
    "PET_NNODES": "1",
    "PET_NPROC_PER_NODE": "2",
    "PET_NODE_RANK": "0",
    "PET_MASTER_ADDR": "127.0.0.1",
    "PET_MASTER_PORT": "1",
}


@pytest.fixture
def client(endpoints):
    with BlockingClient(endpoints, timeout=20) as client:
        yield client


def test_first_job(endpoints, client, tmp_path):
    (tmp_path / "train.py").write_text(recipe("torchrun", "all_reduce", "").replace("STEPS = 600", "STEPS = 10"))
    agent = Agent("first", words(recipe("torchrun", "--rdzv-id demo", endpoints))[1:], folder=tmp_path, environment={})
    with agents(agent):
        assert (agent.wait(), sorted(agent.said(r"rank (\d) of 2 begins after step 0"))) == (0, ["0", "1"])
    assert ((tmp_path / "checkpoint.pt").exists(), client.rendezvous("demo").status().outcome) == (True, pb.SUCCEEDED)


def test_process_group_without_torchrun(endpoints):
    subprocess.run([sys.executable, "-c", recipe("torchrun", "registers raftkv://", endpoints)], check=True)


def test_job_that_can_be_stopped(endpoints, client, tmp_path):
    write_stoppable_program(tmp_path)
    arguments, job = words(recipe("schedulers", "--rdzv-id stoppable", endpoints))[1:], client.rendezvous("stoppable")
    first = Agent("first", arguments, folder=tmp_path, environment={})
    with agents(first):
        wait_until(lambda: job.status().stoppable, first)
        first.process.terminate()
        assert first.wait() == 75
    (tmp_path / "finish").touch()
    second = Agent("second", arguments, folder=tmp_path, environment={})
    with agents(second):
        assert (second.wait(), second.said(r"begins after step (\d+)")) == (0, first.said(r"saved step (\d+)"))
    assert job.status().outcome == pb.SUCCEEDED


def test_error_that_a_restart_cannot_cure(endpoints, client, tmp_path):
    agent = Agent("fatal", words(recipe("schedulers", "misconfigured", endpoints))[1:], folder=tmp_path, environment={})
    with agents(agent):
        assert (agent.wait(), client.rendezvous("misconfigured").status().round) == (78, 1)


@pytest.mark.parametrize("form", campaign(["variables"], ["flags", "variables"]))
def test_kubeflow(endpoints, client, tmp_path, form):
    write_stoppable_program(tmp_path)
    (tmp_path / "finish").touch()
    *flags, program = words(recipe("schedulers", "--max-restarts 100 --rdzv-conf", endpoints).replace("$(JOB_NAME)", form))[1:]
    variables = {"PET_RDZV_BACKEND": "c10d", "PET_RDZV_ENDPOINT": "127.0.0.1:1"}  # as a PyTorchJob's elasticPolicy sets them
    if form == "variables":
        variables = {
            f"PET_{name[2:].upper().replace('-', '_')}": value for name, value in zip(flags[::2], flags[1::2], strict=True)
        }
        flags = []
    pod = Agent("pod", [*flags, program], folder=tmp_path, environment=OF_KUBEFLOW | variables)
    with agents(pod):
        assert (pod.wait(), len(pod.said("begins after step 0"))) == (0, 2)
    assert client.rendezvous(form).status().outcome == pb.SUCCEEDED
