"""Each program goes through a notice, a pause, a requeue, and the loss of a node and of a member, and ends as if undisturbed."""

import os
import re
import signal
from pathlib import Path

import pytest

from raftkv.client import BlockingClient
from raftkv.pb import rendezvous as pb
from raftkv_chaos.rigs.torchrun import TORCHRUN, rendezvous_flags
from tests.torch import agents as torchrun
from tests.torch.agents import AgentsOfJob, kill_leader, wait_until

REQUEUE = 75
PATHS = [*filter(None, [os.environ.get("PYTHONPATH")]), str(Path(__file__).parents[2])]
ENVIRONMENT = {"HF_HUB_OFFLINE": "1", "PYTHONPATH": os.pathsep.join(PATHS)}


class Job(AgentsOfJob):
    def __init__(self, endpoints, program, folder):
        self.name = f"{program}-{folder.name}"
        flags = [*TORCHRUN, "--nnodes=2", "--max-restarts=1", *rendezvous_flags(self.name, endpoints)]
        script = Path(__file__).with_name(f"with_{program}.py")
        super().__init__(folder, flags, [str(script)], ENVIRONMENT, f"requeue_exit_code={REQUEUE},last_call_timeout=1,ttl=30")

    def finish(self, *running):
        (self.folder / "brake").unlink(missing_ok=True)
        assert {agent.wait() for agent in running} == {0}
        weights = self.said(r"weights (\w+)\.")
        assert weights == weights[:1] * len(running), "only the last world finishes"
        return weights[0]


def steps_by_round(output):
    found = {}
    for number, step in re.findall(r"round (\d+) trained (\d+)\.", output):
        found.setdefault(int(number), set()).add(int(step))
    return [sorted(found[number]) for number in sorted(found)]


def trains(agent, steps=3):
    wait_until(lambda: len(agent.said(r"trained \d+")) >= steps, agent)
    return agent


@pytest.fixture(autouse=True)
def slow_imports(monkeypatch):
    monkeypatch.setattr(torchrun, "PATIENCE_S", 300)


@pytest.mark.timeout(1200)
@pytest.mark.parametrize(
    "program",
    ["checkpoint", *(pytest.param(each, marks=pytest.mark.exhaustive) for each in ("loader", "transformers", "lightning"))],
)
def test_final_weights_equal_those_of_an_undisturbed_run(cluster, endpoints, tmp_path, program):
    with Job(endpoints, program, tmp_path / "disturbed") as job, BlockingClient(endpoints, timeout=60) as client:
        (job.folder / "brake").touch()
        rendezvous = client.rendezvous(job.name)
        first, noticed = job.add(), trains(job.add())
        noticed.process.send_signal(signal.SIGTERM)
        assert noticed.wait() == REQUEUE
        replacement = trains(job.add())

        kill_leader(cluster)
        rendezvous.preempt()
        assert [first.wait(), replacement.wait()] == [REQUEUE, REQUEUE]
        assert rendezvous.look().paused

        survivor, lost = job.add(), trains(job.add(), steps=45)
        lost.kill()
        weights = job.finish(survivor, job.add())
        assert (rendezvous.look().outcome, rendezvous.look().restarts) == (pb.SUCCEEDED, 1)
        *planned, after_loss = steps_by_round(job.output())
        assert [step for steps in planned for step in steps] == list(range(1, planned[-1][-1] + 1)), "no step is repeated"
        assert after_loss[0] % 25 == 1 < after_loss[0]
    with Job(endpoints, program, tmp_path / "undisturbed") as job:
        assert job.finish(job.add(), job.add()) == weights


@pytest.mark.exhaustive
@pytest.mark.timeout(900)
@pytest.mark.parametrize("program", ["transformers", "lightning"])
def test_each_step_stays_the_same_while_nodes_come_and_go(rehearse, program):
    verdicts = rehearse(Path(__file__).with_name(f"with_{program}.py"), "options", "kill", "grow", "shrink", steps=8)
    assert [each for each in verdicts.values() if each.result != "same"] == []
    assert "from 2 workers to 3" in verdicts["grow"].detail
    assert "from 2 workers to 1" in verdicts["shrink"].detail
    assert [verdicts[fault].repeated_steps for fault in ("kill", "grow", "shrink")] == [2, 0, 0]
