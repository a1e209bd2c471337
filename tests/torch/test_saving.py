"""`checkpoint.steps` with its options for saving, under torchrun. tests/frameworks has the details."""

from pathlib import Path

import pytest

from tests.torch.agents import Agent, agents


@pytest.mark.exhaustive
def test_a_survivor_saves_between_saves_in_the_background(endpoints, tmp_path):
    arguments = ["--nnodes", "1", "--nproc-per-node", "2", "--max-restarts", "1", "--rdzv-backend", "raftkv"]
    arguments += [
        "--rdzv-endpoint",
        endpoints,
        "--rdzv-id",
        "saving",
        "--rdzv-conf",
        "preload=torch._dynamo;raftkv.torch.checkpoint",
    ]
    agent = Agent(
        "saving",
        [*arguments, "-m", "raftkv.preloaded", str(Path(__file__).parent / "programs" / "saving.py")],
        folder=tmp_path,
        environment={},
    )
    with agents(agent):
        assert agent.wait() == 0
        assert agent.said(r"resuming after step (\d+)") == ["6"]
        assert agent.said(r"the same weights: (\w+)") == ["True", "True"]
        assert agent.said("Exception ignored") == []
        assert sorted(path.name[:13] for path in tmp_path.glob("saved/s*")) == ["step-00000008", "step-00000012"]
