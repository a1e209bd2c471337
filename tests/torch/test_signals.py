"""Which signals are a notice to an agent, and how long its workers have then."""

import os
import signal
from pathlib import Path

import pytest

from raftkv.client import BlockingClient
from raftkv.client.jobs.calls import change
from raftkv.errors import ConfigError
from raftkv.pb import rendezvous as pb
from raftkv.torch._launch.signals import NoticeSignals
from tests.harness.raftkv import RaftkvCluster
from tests.torch.agents import Agent, agents, descendants, wait_until

LIGHT = str(Path(__file__).parent / "programs" / "light.py")
TRAPS = """
import os, signal, subprocess, sys, time
from raftkv.client import BlockingClient
loader = subprocess.Popen(["cat"], stdin=subprocess.PIPE)
with BlockingClient().job().preemption():
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(print(f"signalled, loader {loader.poll()}.")))
    print("trains")
    time.sleep(600)
"""
BETWEEN_LOOPS = """
import os, signal, sys, time
from raftkv.client import BlockingClient
signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
client = BlockingClient()
with client.job().preemption() as notice:
    while not notice.stop_at(1) and not client.rendezvous("between").status().stoppable:
        time.sleep(0.01)
print(f"pid {os.getpid()} evaluates")
time.sleep(600)
"""
DELAYED_WATCH = """
from raftkv.client.jobs.calls import JobStatusWatch, RendezvousResponse
from torch.distributed.run import main
received = JobStatusWatch.received
JobStatusWatch.received = lambda self, data: RendezvousResponse.FromString(data).standing.stoppable or received(self, data)
main()
"""


def torchrun(endpoints, job, folder, conf, *program):
    arguments = ["--rdzv-backend=raftkv", f"--rdzv-endpoint={endpoints}", f"--rdzv-id={job}", f"--rdzv-conf={conf}", *program]
    return Agent(job, arguments, folder=folder, environment={})


@pytest.mark.parametrize(
    ("option", "variables", "exported"),
    [
        ("", {}, None),
        ("", {"TORCHELASTIC_SIGNALS_TO_HANDLE": "SIGTERM,SIGINT,SIGHUP,SIGQUIT"}, None),
        ("usr2;SIGXCPU", {"RAFTKV_NOTICE_SIGNALS": "SIGHUP"}, "SIGTERM,SIGUSR2,SIGXCPU"),
        ("", {"RAFTKV_NOTICE_SIGNALS": "hup"}, "SIGHUP,SIGTERM"),
        ("", {"TORCHELASTIC_SIGNALS_TO_HANDLE": "SIGTERM,SIGINT, SIGUSR2,SIGNOTHING"}, "SIGTERM,SIGUSR1,SIGUSR2"),
    ],
)
def test_workers_learn_the_signals_that_the_user_has_chosen(option, variables, exported):
    os.environ.update(variables)
    assert NoticeSignals(option).environment().get("RAFTKV_NOTICE_SIGNALS") == exported


def test_unknown_signal_is_refused_with_the_option():
    with pytest.raises(ConfigError, match="--rdzv-conf notice_signals=USR3: write names of signals"):
        NoticeSignals("USR3")


def test_chosen_signal_to_the_agent_and_a_preloaded_worker_is_a_notice(endpoints, tmp_path):
    conf = "notice_signals=SIGXCPU,requeue_exit_code=75,preload=json"
    agent = torchrun(endpoints, "chosen", tmp_path, conf, "-m", "raftkv.preloaded", LIGHT)
    with agents(agent), BlockingClient(endpoints, timeout=20) as client:
        job = client.rendezvous("chosen")
        wait_until(lambda: agent.said("begins") and job.status().stoppable, agent)
        worker = int(agent.said(r"pid (\d+) begins")[0])
        server = next(pid for pid in descendants(agent.process.pid) if worker in descendants(pid))
        for pid in (server, worker, agent.process.pid):
            os.kill(pid, signal.SIGXCPU)
        assert agent.wait() == 75
        assert agent.said(r"saved (\d+)\.") == [str(job.latest().step)]
        assert job.status().phase != pb.CLOSED


def test_signal_is_a_notice_although_the_agent_has_not_heard_yet_that_its_workers_answer_notices(endpoints, tmp_path):
    flags = ["--rdzv-backend=raftkv", f"--rdzv-endpoint={endpoints}", "--rdzv-id=behind"]
    flags += ["--rdzv-conf=node=a,shutdown_timeout=1", "--no-python", "sh", "-c", "echo trains; sleep 600"]
    agent = Agent("behind", flags, folder=tmp_path, environment={}, launcher=("-c", DELAYED_WATCH))
    with agents(agent), BlockingClient(endpoints, timeout=20) as client:
        wait_until(lambda: agent.said("trains"), agent)
        token = client.rendezvous("behind").status().token
        client.call(change("Report"), pb.ReportRequest(job="behind", node="a", token=token, kind=pb.ReportRequest.STOPPABLE))
        agent.process.terminate()
        agent.wait()
        assert agent.said("to finish their step and save")


def test_plain_script_has_the_time_for_saving_and_no_more(endpoints, tmp_path):
    script = "trap '' TERM; echo trains with $RAFTKV_SHUTDOWN_TIMEOUT; sleep 600"
    agent = torchrun(endpoints, "deaf", tmp_path, "shutdown_timeout=500ms", "--no-python", "sh", "-c", script)
    with agents(agent):
        wait_until(lambda: agent.said("trains"), agent)
        agent.process.terminate()
        assert agent.process.wait(25) == 75, "torch alone waits for 30 s"
        assert agent.said("forcefully exiting")
        assert agent.said(r"trains with 0\.5")


def test_sigterm_while_the_cluster_is_away_reaches_the_worker_but_not_its_loader(tmp_path):
    (tmp_path / "traps.py").write_text(TRAPS)
    with RaftkvCluster(tmp_path / "cluster", size=1) as cluster:
        (endpoint,), conf = cluster.endpoints, "requeue_exit_code=75,ttl=3,preload=json"
        agent = torchrun(endpoint, "away", tmp_path, conf, "-m", "raftkv.preloaded", "traps.py")
        with agents(agent), BlockingClient(endpoint, timeout=20) as client:
            wait_until(lambda: agent.said("trains") and client.rendezvous("away").status().stoppable, agent)
            cluster.leader().kill()
            agent.process.terminate()
            assert agent.wait() == 75
            assert agent.said(r"signalled, loader (\w+)\.") == ["None"]


def test_signal_during_the_start_of_the_workers_leaves_none_behind(endpoints, tmp_path):
    script = tmp_path / "worker.sh"
    script.write_text(f"echo $$ >> {tmp_path}/pids\n[ $LOCAL_RANK = 0 ] && kill $PPID\nexec sleep 600\n")
    agent = torchrun(endpoints, "early", tmp_path, "ttl=30", "--nproc-per-node=48", "--no-python", "sh", str(script))
    with agents(agent):
        assert agent.wait() == 75
    started = [int(pid) for pid in (tmp_path / "pids").read_text().split()]
    left = [pid for pid in started if Path("/proc", str(pid), "cwd").exists()]
    for pid in left:
        os.kill(pid, signal.SIGKILL)
    assert started
    assert left == []


def test_handler_that_exits_with_0_between_two_loops_is_no_success(endpoints, tmp_path):
    (tmp_path / "between.py").write_text(BETWEEN_LOOPS)
    agent = torchrun(endpoints, "between", tmp_path, "requeue_exit_code=75", "between.py")
    with agents(agent), BlockingClient(endpoints, timeout=20) as client:
        job = client.rendezvous("between")
        wait_until(lambda: agent.said(r"pid \d+ evaluates"), agent)
        agent.process.terminate()
        wait_until(lambda: job.status().HasField("preemption"), agent)
        os.kill(int(agent.said(r"pid (\d+) evaluates")[0]), signal.SIGTERM)
        assert (agent.wait(), job.status().phase != pb.CLOSED) == (75, True)
