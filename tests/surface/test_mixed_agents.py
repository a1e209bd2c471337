"""An agent of the last release and one of this version in one job."""

import pytest

from tests.surface.releases import ROOT, UPGRADES, environment_of
from tests.torch.agents import Agent, agents

WORK = 'mkdir failed 2>/dev/null && exit 3; echo "rank $RANK/$WORLD_SIZE after $RAFTKV_RESTARTS."'


@pytest.mark.torch
@pytest.mark.timeout(300)
@pytest.mark.parametrize("release", UPGRADES, indirect=True)
@pytest.mark.parametrize("names", ["ab", pytest.param("ba", marks=pytest.mark.exhaustive)])
def test_they_exchange_their_ranks_restart_and_succeed(release, names, raftkv_node, tmp_path):
    def start(node, tree, workers):
        arguments = [
            "--nnodes=2",
            f"--nproc-per-node={workers}",
            "--max-restarts=1",
            "--rdzv-backend=raftkv",
            "--rdzv-id=mixed",
        ]
        arguments += [f"--rdzv-endpoint={raftkv_node.nodes[0].endpoint}", f"--rdzv-conf=node={node}"]
        return Agent(node, [*arguments, "--no-python", "sh", "-c", WORK], folder=tmp_path, environment=environment_of(tree))

    both = start(names[0], release, 1), start(names[1], ROOT, 2)
    with agents(*both):
        assert [each.wait() for each in both] == [0, 0]
        assert sorted(rank for each in both for rank in each.said(r"rank (\S+) after 1\.")) == ["0/3", "1/3", "2/3"]
