"""A job succeeds only if its workers have, whatever ends the agent and whichever version of torch calls the handler."""

import os
import signal
import subprocess
import sys
from types import SimpleNamespace
from unittest.mock import patch

import pytest
from torch.distributed.elastic.agent.server.api import RunResult, WorkerState
from torch.distributed.elastic.agent.server.local_elastic_agent import LocalElasticAgent
from torch.distributed.elastic.metrics import api as metrics
from torch.distributed.elastic.multiprocessing.api import SignalException, _terminate_process_handler
from torch.distributed.elastic.multiprocessing.errors import ChildFailedError
from torch.distributed.elastic.rendezvous import RendezvousClosedError
from torch.distributed.launcher.api import LaunchConfig, elastic_launch

from raftkv.client import BlockingClient
from raftkv.pb import rendezvous as pb
from tests.harness.raftkv import RaftkvCluster
from tests.torch.agents import CLOCK, Agent, agents, descendants, wait_until

SAVES_ON_SIGTERM = "trap 'sleep 0.2; echo saved; exit 0' TERM; echo training; test -e finish || { sleep 600 & wait; }"


@pytest.fixture
def job(endpoints, request):
    with BlockingClient(endpoints, timeout=20) as client:
        yield client.rendezvous(request.node.name)


@pytest.fixture
def launch(endpoints, job):
    """Runs an agent in this process, without its signal handlers."""

    def launch(program, *arguments, **options):
        where = {"run_id": job.job, "rdzv_backend": "raftkv", "rdzv_endpoint": endpoints}
        elastic_launch(LaunchConfig(1, 1, 1, rdzv_configs=options, max_restarts=0, **where), program)(*arguments)

    with patch("signal.signal"):
        yield launch


def test_sigterm_to_the_agent_of_a_plain_script_leaves_the_job_open_for_the_requeue(endpoints, job, tmp_path):
    arguments = ["--rdzv-backend=raftkv", f"--rdzv-endpoint={endpoints}", f"--rdzv-id={job.job}"]
    arguments += ["--no-python", "sh", "-c", SAVES_ON_SIGTERM]
    first = Agent("first", arguments, folder=tmp_path, environment={})
    with agents(first):
        wait_until(lambda: first.said("training"), first)
        first.process.terminate()
        assert (first.wait(), first.said("saved")) == (75, ["saved"])
    assert job.status().phase != pb.CLOSED
    (tmp_path / "finish").touch()
    requeued = Agent("requeued", arguments, folder=tmp_path, environment={})
    with agents(requeued):
        assert (requeued.wait(), requeued.said("training"), job.status().outcome) == (0, ["training"], pb.SUCCEEDED)


def torchrun(name, endpoints, job, folder, conf, *, nodes="1", script=SAVES_ON_SIGTERM, **variables):
    arguments = [f"--nnodes={nodes}", "--rdzv-backend=raftkv", f"--rdzv-endpoint={endpoints}", f"--rdzv-id={job}"]
    arguments += [f"--rdzv-conf=node={name},requeue_exit_code=75,{conf}", "--no-python", "sh", "-c", script]
    return Agent(name, arguments, folder=folder, environment=variables)


def test_worker_that_gets_the_signal_before_its_agent_and_exits_with_0_pauses_the_job(endpoints, job, tmp_path):
    agent = torchrun("a", endpoints, job.job, tmp_path, "success_delay=30,outcome_file=outcome")
    with agents(agent):
        wait_until(lambda: agent.said("training"), agent)
        os.killpg(descendants(agent.process.pid)[0], signal.SIGTERM)
        wait_until(lambda: agent.said("saved"), agent)
        later = CLOCK.now() + 0.5
        wait_until(lambda: CLOCK.now() > later, agent)
        agent.process.terminate()
        assert (agent.wait(), job.status().paused) == (75, True)
    assert (tmp_path / "outcome").read_text() == "paused\n"


@pytest.mark.exhaustive
def test_node_whose_workers_have_stopped_for_the_signal_of_another_node_joins_the_next_round(endpoints, job, tmp_path):
    a, b = (
        torchrun(name, endpoints, job.job, tmp_path, "ttl=10,scheduler_job=one", nodes="2", script=script, PET_MAX_RESTARTS="1")
        for name, script in (("a", "true"), ("b", SAVES_ON_SIGTERM))
    )
    with agents(a, b):
        wait_until(lambda: job.status("a").role == pb.DONE and b.said("training"), a)
        b.process.terminate()
        assert b.wait() == 75
        wait_until(lambda: job.status("a").role == pb.READY, a)
        job.close()
        assert a.wait() == 1


ENDS_IN_AN_OUTAGE = """
import pathlib, time
from raftkv.client import BlockingClient
job = BlockingClient().job()
with job.steps(), job.preemption():
    print("training")
    while not pathlib.Path("finish").exists():
        time.sleep(0.05)
    job.announce(1, "nowhere")
print("exported the model")
"""


def test_worker_and_agent_without_a_quorum_end_and_report_no_success(tmp_path):
    (tmp_path / "train.py").write_text(ENDS_IN_AN_OUTAGE)
    with RaftkvCluster(tmp_path / "cluster") as cluster:
        conf = "ttl=3,finish_timeout=1,outcome_file=outcome"
        agent = torchrun("a", cluster.endpoints[0], "job", tmp_path, conf, script=f"{sys.executable} train.py")
        with agents(agent):
            wait_until(lambda: agent.said("training"), agent)
            cluster.leader().kill()
            (tmp_path / "finish").touch()
            assert agent.wait() == 75
            assert agent.said("(?s)exported the model.*the outcome of job job is unknown: no quorum")
    assert (tmp_path / "outcome").read_text() == "unknown\n"


def test_sigterm_while_torch_begins_to_time_a_poll_leaves_the_job_open(job, launch):
    def now():
        if sys._getframe(1).f_locals.get("key", "").endswith("_monitor_workers"):
            _terminate_process_handler(signal.SIGTERM, None)
        return 0.0

    with patch.object(metrics, "time", SimpleNamespace(time=now)), pytest.raises(SignalException):
        launch("sleep", "600")
    assert job.status().phase != pb.CLOSED


def test_failed_worker_without_restarts_fails_the_job_until_it_is_reopened(job, launch):
    with pytest.raises(ChildFailedError):
        launch("false")
    assert job.status().outcome == pb.FAILED
    assert "exit code 1" in job.status().reason
    with pytest.raises(RendezvousClosedError, match=f"`raftkv job reopen {job.job}` .* --rdzv-conf reopen=true"):
        launch("false")
    launch("true", reopen="true")
    assert job.status().outcome == pb.SUCCEEDED


def test_program_that_cannot_start_fails_the_job(job, launch):
    with pytest.raises(FileNotFoundError):
        launch("/no/such/program")
    assert job.status().outcome == pb.FAILED
    assert "FileNotFoundError" in job.status().reason


def test_unhealthy_workers_fail_the_job_although_torch_raises_nothing(job, launch):
    with patch.object(LocalElasticAgent, "_monitor_workers", return_value=RunResult(WorkerState.UNHEALTHY)):
        launch("sleep", "600")
    assert job.status().outcome == pb.FAILED
    assert "unhealthy" in job.status().reason


def test_error_that_the_caller_is_handling_is_no_failure_of_the_job(job, launch):
    try:
        int("an earlier attempt")
    except ValueError:
        launch("true")
    assert job.status().outcome == pb.SUCCEEDED


def test_torch_loads_the_plugin_without_the_rest_of_raftkv():
    program = """
import sys, torch.distributed.checkpoint
from torch.distributed.elastic.rendezvous import RendezvousParameters, rendezvous_handler_registry as registry
print([name for name in sys.modules if name.startswith("raftkv.") and not name.startswith("raftkv._")])
print(registry.create_handler(RendezvousParameters("raftkv", "127.0.0.1:1", "job", 1, 1)).get_backend())
"""
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)
    assert done.stdout.splitlines() == ["[]", "raftkv"]
    assert "Traceback" not in done.stderr
