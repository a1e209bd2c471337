"""The pairs of tests/torch/test_paired_saves.py with NCCL, where a worker whose peer is lost raises nothing."""

import pytest

from tests.campaigns import seeds
from tests.torch import pairs


@pytest.fixture(scope="module", autouse=True)
def _forked(tmp_path_factory):
    with pairs.forked_agents_and_workers(tmp_path_factory.mktemp("tmp")):
        yield


pytestmark = pytest.mark.usefixtures("simulation")
"""All nodes of a pair use the same GPUs, which real NCCL rejects."""


@pytest.mark.timeout(600)
def test_one_drawn_save_is_as_safe_as_under_torch(tmp_path_factory, endpoints, subtests):
    pairs.check_seeds([117], "nccl", tmp_path_factory, endpoints, subtests)


@pytest.mark.exhaustive
@pytest.mark.timeout(3600)
def test_drawn_saves_are_as_safe_as_under_torch(tmp_path_factory, endpoints, subtests):
    pairs.check_seeds(seeds(range(100, 120)), "nccl", tmp_path_factory, endpoints, subtests)


@pytest.mark.exhaustive
@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    "name",
    ["PAUSE_BETWEEN_FILES", "PWRITE", "PWRITE_IN_THREAD", "PAUSE_IN_THREAD", "LINES", "PREDICTIONS", "PREDICTIONS_IN_THREAD"],
)
def test_save_completes_as_under_torch_when_another_node_fails(tmp_path, endpoints, name):
    pair = pairs.run_pair(getattr(pairs, name)._replace(process_group="nccl"), tmp_path, endpoints)
    assert pair.torch.saved
    assert not pair.violations(), pair
