"""An agent that cannot reach the cluster: what its workers do, and that it reports no success for them."""

import signal
from pathlib import Path

from raftkv.client import BlockingClient
from raftkv.pb import rendezvous as pb
from tests.harness.raftkv import RaftkvCluster
from tests.torch.agents import Agent, agents, wait_until

SAVES_ON_SIGTERM = """
import pathlib, signal, sys, time
from raftkv.client import BlockingClient

def save_and_exit(*_):
    print("saves")
    while not pathlib.Path("saved").exists():
        time.sleep(0.02)
    time.sleep(0.5)
    sys.exit(0)

signal.signal(signal.SIGTERM, save_and_exit)
job = BlockingClient().job()
with job.preemption() as notice:
    notice.stop_at(1)
    while not pathlib.Path("second").exists():
        time.sleep(0.02)
print("second part")
time.sleep(600)
"""


def torchrun(name, endpoint, folder, conf, *program):
    arguments = ["--rdzv-backend=raftkv", f"--rdzv-endpoint={endpoint}", "--rdzv-id=cut-off", f"--rdzv-conf={conf}", *program]
    return Agent(name, arguments, folder=folder, environment={})


def test_worker_that_exits_with_0_on_the_agents_signal_has_not_finished(tmp_path):
    (tmp_path / "train.py").write_text(SAVES_ON_SIGTERM)
    with RaftkvCluster(tmp_path / "cluster") as cluster, BlockingClient(cluster.endpoints, timeout=30) as client:
        (member,), job = cluster.nodes, client.rendezvous("cut-off")
        agent = torchrun("a", cluster.endpoints[0], tmp_path, "ttl=30", "train.py")
        with agents(agent):
            wait_until(lambda: any(each.job == "cut-off" and each.stoppable for each in client.jobs()), agent)
            (tmp_path / "second").touch()
            wait_until(lambda: agent.said("second part"), agent)
            member.pause()
            agent.process.send_signal(signal.SIGTERM)
            wait_until(lambda: agent.said("saves"), agent)
            member.resume()
            wait_until(lambda: job.status().HasField("preemption"), agent)
            (tmp_path / "saved").touch()
            agent.wait()
        assert job.status().outcome != pb.SUCCEEDED


def test_outage_timeout_kills_the_workers_and_the_agent_gives_up_after_join_timeout(tmp_path):
    (tmp_path / "train.sh").write_text("trap 'echo saves' TERM; echo pid $$.; while :; do sleep 0.1; done")
    with RaftkvCluster(tmp_path / "cluster") as cluster:
        conf = "ttl=2,outage_timeout=1,join_timeout=4"
        agent = torchrun("a", cluster.endpoints[0], tmp_path, conf, "--max-restarts=1", "--no-python", "sh", "train.sh")
        with agents(agent):
            wait_until(lambda: agent.said(r"pid \d+\."), agent)
            cluster.nodes[0].kill()
            wait_until(lambda: not Path("/proc", *agent.said(r"pid (\d+)\.")).exists(), agent)
            assert agent.said("outage_timeout")
            assert not agent.said("saves"), "another world may be saving there"
            assert agent.wait() == 1
            assert agent.said("RendezvousTimeoutError")
