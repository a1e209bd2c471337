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
def test_failure_does_not_change_the_weights(endpoints, environment, tmp_path, habit, line):
    def start(fault):
        arguments = ["--nproc-per-node=2", "--max-restarts=2", "--rdzv-backend=raftkv", f"--rdzv-endpoint={endpoints}"]
        arguments += [f"--rdzv-id={habit}-{fault}", *PRELOADED, PROGRAM, str(tmp_path / fault), habit, fault]
        return Agent(fault, arguments, folder=tmp_path, environment=environment, launcher=TORCHRUN)

    calm, disturbed = start("calm"), start("kill")
    with agents(calm, disturbed):
        assert (calm.wait(), disturbed.wait()) == (0, 0)
        weights = calm.said(r"weights (\w+)\.")
        assert (len(weights), disturbed.said(r"weights (\w+)\.")) == (2, weights)
        assert disturbed.said(line)
