"""Each program goes through a notice, a pause, a requeue, and the loss of a node and of a member, and ends as if undisturbed."""

import os
import re
import signal
from contextlib import ExitStack
from pathlib import Path

import pytest

from raftkv.client import BlockingClient
from raftkv.pb import rendezvous as pb
from tests.docs.pages import page_named
from tests.torch import agents as torchrun
from tests.torch.agents import Agent, agents, kill_leader, wait_until

REQUEUE = 75
PATHS = [*filter(None, [os.environ.get("PYTHONPATH")]), str(Path(__file__).parents[2])]
ENVIRONMENT = {"HF_HUB_OFFLINE": "1", "PYTHONPATH": os.pathsep.join(PATHS)}


class Job(ExitStack):
    """Agents that run one program under one id."""

    def __init__(self, endpoints, program, folder, nodes="2", command=None):
        super().__init__()
        folder.mkdir()
        self.folder, self.name, self.started = folder, f"{program}-{folder.name}", []
        self.arguments = ["--nnodes", nodes, "--max-restarts", "1", "--rdzv-backend", "raftkv", "--rdzv-endpoint", endpoints]
        self.arguments += ["--rdzv-id", self.name, "--rdzv-conf", f"requeue_exit_code={REQUEUE},last_call_timeout=1,ttl=30"]
        self.arguments += command or [str(Path(__file__).with_name(f"with_{program}.py"))]

    def start(self):
        agent = Agent(str(len(self.started)), self.arguments, folder=self.folder, environment=ENVIRONMENT)
        self.enter_context(agents(agent))
        self.started.append(agent)
        return agent

    def rounds(self):
        return steps_by_round("".join(agent.log.read_text() for agent in self.started))

    def finish(self, *running):
        (self.folder / "brake").unlink(missing_ok=True)
        assert {agent.wait() for agent in running} == {0}
        weights = [found for agent in self.started for found in agent.said(r"weights (\w+)\.")]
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
@pytest.mark.parametrize("program", ["loader", "checkpoint", "transformers", "lightning"])
def test_final_weights_equal_those_of_an_undisturbed_run(cluster, endpoints, tmp_path, program):
    if program in {"transformers", "lightning"}:
        pytest.importorskip(program, reason="make test-frameworks")
    with Job(endpoints, program, tmp_path / "disturbed") as job, BlockingClient(endpoints, timeout=60) as client:
        (job.folder / "brake").touch()
        rendezvous = client.rendezvous(job.name)
        first, noticed = job.start(), trains(job.start())
        noticed.process.send_signal(signal.SIGTERM)
        assert noticed.wait() == REQUEUE
        replacement = trains(job.start())

        kill_leader(cluster)
        rendezvous.preempt()
        assert [first.wait(), replacement.wait()] == [REQUEUE, REQUEUE]
        assert rendezvous.look().paused

        survivor, lost = job.start(), trains(job.start(), steps=45)
        lost.kill()
        weights = job.finish(survivor, job.start())
        assert (rendezvous.look().outcome, rendezvous.look().restarts) == (pb.SUCCEEDED, 1)
        *planned, after_loss = job.rounds()
        assert [step for steps in planned for step in steps] == list(range(1, planned[-1][-1] + 1)), "no step is repeated"
        assert after_loss[0] % 25 == 1 < after_loss[0]
    with Job(endpoints, program, tmp_path / "undisturbed") as job:
        assert job.finish(job.start(), job.start()) == weights


@pytest.mark.timeout(900)
@pytest.mark.parametrize("program", ["transformers", "lightning"])
def test_each_step_stays_the_same_while_nodes_come_and_go(rehearse, program):
    pytest.importorskip(program, reason="make test-frameworks")
    verdicts = rehearse(Path(__file__).with_name(f"with_{program}.py"), "options", "kill", "grow", "shrink", steps=8)
    assert [each for each in verdicts.values() if each.result != "same"] == []
    assert "from 2 workers to 3" in verdicts["grow"].detail
    assert "from 2 workers to 1" in verdicts["shrink"].detail
    assert [verdicts[fault].repeated_steps for fault in ("kill", "grow", "shrink")] == [2, 0, 0]


@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    ("page", "last"), [("frameworks", "checkpoint-1600"), ("loops", "step-00000400-*")], ids=["transformers", "loop"]
)
def test_the_programs_of_the_guide_run(endpoints, tmp_path, page, last):
    pytest.importorskip("transformers", reason="make test-frameworks")
    guide = page_named(page).read_text()
    with Job(endpoints, f"guide-{page}", tmp_path / "guide", nodes="1", command=["train.py"]) as job:
        (job.folder / "train.py").write_text(re.findall(r"```python\n(.*?)```", guide, re.DOTALL)[0])
        assert job.start().wait() == 0
    assert list(job.folder.glob(f"saved/{last}/raftkv.json"))
