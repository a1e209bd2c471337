"""Programs with common habits end with the same weights whether or not a worker dies and the other one stays."""

from pathlib import Path

import pytest

from tests.campaigns import campaign
from tests.torch.agents import Agent, agents
from tests.torch.survivor_jobs import PRELOADED, TORCHRUN, preloaded

PROGRAM = str(Path(__file__).parent / "programs" / "staying.py")


@pytest.fixture(scope="module")
def environment(tmp_path_factory):
    with preloaded(tmp_path_factory.mktemp("inductor")) as environment:
        yield environment


@pytest.fixture
def start(endpoints, environment, tmp_path):
    def start_agent(habit, fault):
        arguments = ["--nproc-per-node=2", "--max-restarts=2", "--rdzv-backend=raftkv", f"--rdzv-endpoint={endpoints}"]
        arguments += [f"--rdzv-id={habit}-{fault}", *PRELOADED, PROGRAM, str(tmp_path / fault), habit, fault]
        return Agent(fault, arguments, folder=tmp_path, environment=environment, launcher=TORCHRUN)

    return start_agent


@pytest.mark.sampled(4)
@pytest.mark.parametrize(
    ("habit", "line"),
    [
        ("logs_after_the_optimizer", "must start from nothing"),
        ("wraps_its_state", "after step 3 from memory"),
        ("serves_and_splits", "after step 3 from memory"),
        ("reads_by_rank", "resuming after step 2"),
        ("calls_twice", "workers stay only in the first"),
        *campaign([], [("shards", "resuming after step 2")]),
    ],
)
def test_failure_does_not_change_the_weights(start, habit, line):
    calm, disturbed = start(habit, "calm"), start(habit, "kill")
    with agents(calm, disturbed):
        assert (calm.wait(), disturbed.wait()) == (0, 0)
        weights = calm.said(r"weights (\w+)\.")
        assert (len(weights), disturbed.said(r"weights (\w+)\.")) == (2, weights)
        assert disturbed.said(line)


def test_replicas_that_diverge_after_staying_start_anew_and_stay_no_more(start):
    agent = start("counts", "kill")
    with agents(agent):
        assert agent.wait() == 0
        first, second = agent.said(r"weights (\w+)\.")
        assert first == second
        assert agent.said(r"goes back to step (\d)") == ["2"]
        assert agent.said(r"resuming after step (\d)") == ["2", "2", "4"]
        assert len(agent.said("from memory")) == 1


@pytest.mark.sampled(2)
@pytest.mark.parametrize("habit", ["differs_by_rank", "counts_unverified", "counts_without_a_checkpoint"])
def test_other_diverged_replicas_go_on(start, habit):
    agent = start(habit, "kill")
    with agents(agent):
        assert agent.wait() == 0
        assert agent.said("from memory")
        assert not agent.said("goes back")
