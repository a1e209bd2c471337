"""Real agents of torchrun through notices, pauses, growth, hangs and their own death."""

import os
import signal
import socket
from contextlib import ExitStack
from pathlib import Path

import pytest
import yaml
from torch.distributed.elastic.rendezvous import RendezvousParameters

from raftkv.client import BlockingClient
from raftkv.pb import rendezvous as pb
from raftkv.torch._launch import handler
from tests.torch.agents import CLOCK, EXAMPLES, Agent, agents, descendants, wait_until

PROGRAM = str(Path(__file__).parent / "programs" / "light.py")
BEGINS, SAVED = r"begins after (\d+)\.", r"saved (\d+)\."


@pytest.fixture
def job(endpoints, request):
    with BlockingClient(endpoints, timeout=20) as client:
        yield client.rendezvous(request.node.name)


@pytest.fixture
def start(endpoints, job, tmp_path):
    def start(node, *options, conf="ttl=10", fault="", **environment):
        arguments = [*options, "--rdzv-backend=raftkv", f"--rdzv-endpoint={endpoints}", f"--rdzv-id={job.job}"]
        arguments += [f"--rdzv-conf=node={node},rank_order=natural,{conf}", PROGRAM, fault]
        agent = Agent(node, arguments, folder=tmp_path, environment=environment)
        stack.enter_context(agents(agent))
        return agent

    with ExitStack() as stack:
        yield start
        for log in sorted(tmp_path.glob("*.log")):
            print(log.name, log.read_text())  # noqa: T201  # shown if the test fails


def runs(job, agent, workers):
    """Waits until the agent has started so many workers in all, and they answer notices."""
    wait_until(lambda: len(agent.said(BEGINS)) == workers and job.status().stoppable, agent)


def has_ended(pid):
    """Also if no process has reaped it. conda-forge's Python lacks `pidfd_open`."""
    try:
        return "State:\tZ" in Path(f"/proc/{pid}/status").read_text()
    except FileNotFoundError, ProcessLookupError:
        return True


def test_growth_a_notice_and_a_pause_lose_no_step_and_need_no_restart(job, start, tmp_path):
    conf = "last_call_timeout=0,requeue_exit_code=75"
    first = start("a", "--nnodes=1:2", conf=conf)
    runs(job, first, 1)
    late = start("b", "--nnodes=1:2", conf=conf, SAVE_S="0.5")
    runs(job, late, 1)
    (tmp_path / "slow-disk-b").touch()  # so that the second signal comes during the save
    late.process.send_signal(signal.SIGUSR1)
    wait_until(lambda: late.said("to finish their step"), late)
    late.process.send_signal(signal.SIGTERM)
    (tmp_path / "slow-disk-b").unlink()
    assert late.wait() == 75
    runs(job, first, 3)
    job.preempt()
    assert (first.wait(), job.status().paused) == (75, True)
    (tmp_path / "finish-c").touch()
    resumed = start("c", "--nnodes=1", conf=conf)
    assert resumed.wait() == 0
    assert first.said(BEGINS) + resumed.said(BEGINS) == ["0", *first.said(SAVED)]
    assert (job.status().outcome, job.status().restarts) == (pb.SUCCEEDED, 0)


def test_spare_outwaits_its_timeout_and_replaces_a_killed_agent_whose_workers_end(job, start):
    made = {node: start(node, "--nnodes=1", conf="join_timeout=2,shutdown_timeout=1", SAVE_S="3600") for node in "ab"}
    wait_until(lambda: any(job.status(node).role == pb.SPARE for node in made), made["a"])
    active, spare = (made[node] for node in sorted(made, key=lambda node: job.status(node).role == pb.SPARE))
    timed_out = CLOCK.now() + 2.5
    wait_until(lambda: CLOCK.now() > timed_out and active.said(BEGINS), spare)
    started = descendants(active.process.pid)
    assert len(started) == 2
    os.kill(started[0], signal.SIGSTOP)  # or the end of its round would end it
    active.process.kill()
    active.wait()
    wait_until(lambda: all(map(has_ended, started)), spare)
    runs(job, spare, 1)
    spare.process.terminate()
    assert spare.wait() == 75
    assert spare.said("have not stopped within 1 s: raise --rdzv-conf shutdown_timeout")


@pytest.mark.sampled(2)
@pytest.mark.parametrize(("fault", "reason"), [("fail", "exit code 3"), ("hang", "step 19")])
def test_restart_is_no_notice_to_the_other_workers(job, start, fault, reason):
    agent = start("a", "--nproc-per-node=2", "--max-restarts=1", conf="hang_timeout=3,restart_hung=true", fault=fault)
    runs(job, agent, 4)
    assert reason in job.status().reason
    assert job.status().restarts == 1
    assert not agent.said("forcefully exiting|saved")


def test_rank_0_listens_where_it_reaches_the_cluster_if_its_name_is_a_loopback_address(endpoints, monkeypatch):
    monkeypatch.setattr(socket, "getfqdn", lambda: "127.0.1.1")
    agent = handler.create_handler(RendezvousParameters("raftkv", endpoints, "debian", 1, 1, master_addr="rank0"))
    try:
        store = agent.next_rendezvous().bootstrap_store_info
        assert store.master_addr == "127.0.0.1"
        socket.create_connection((store.master_addr, store.master_port)).close()
    finally:
        agent.shutdown()


def test_command_of_the_kubernetes_job_saves_on_sigterm_and_exits_with_the_ignored_code(trainers_cluster, tmp_path):
    spec = yaml.safe_load((EXAMPLES.parent / "deploy" / "kubernetes" / "training.yaml").read_text())["spec"]
    (container,) = spec["template"]["spec"]["containers"]
    options = " ".join(container["command"][1:-2])
    values = {"RUN": "training", "JOB_UID": "5f1c", "INDEX": "0", "ADDRESS": "127.0.0.1", "MACHINE": "gpu-7"}
    environment = {
        each["name"]: trainers_cluster.mounted(spec["template"]["spec"], each.get("value") or values[each["name"]])
        for each in container["env"]
    }
    for name, value in environment.items():
        options = options.replace(f"$({name})", value)
    here = ["--nnodes=1", "--nproc-per-node=1", f"--rdzv-endpoint={trainers_cluster.endpoints[0]}", PROGRAM]
    pod = Agent("pod", [*options.split(), *here], folder=tmp_path, environment=environment)
    with agents(pod), trainers_cluster.root_client() as client:
        job = client.rendezvous("training")
        runs(job, pod, 1)
        pod.process.terminate()
        assert [pod.wait()] == spec["podFailurePolicy"]["rules"][0]["onExitCodes"]["values"]
        assert pod.said(SAVED) == [str(job.latest().step)]
