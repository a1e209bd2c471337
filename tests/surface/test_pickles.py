"""A pickle names a class by its module, so each path that a release could write must resolve."""

import json
import pickle

import pytest

from tests.surface.releases import ROOT, python

IN_CHECKPOINTS = {
    # `state_of` inside a dictionary or a list.
    "raftkv.torch.checkpoint": ["_ModelAndOptimizer"],
    "raftkv.torch.state": ["ModelAndOptimizer"],
    "raftkv.torch._loop.state": ["ModelAndOptimizer"],
    # A loader, its sampler or its position among the values of a state.
    "raftkv.torch.sampler": ["ElasticSampler", "EpochOrder", "Skipping", "SplitBatches"],
    "raftkv.torch._loop.sampler": ["ElasticSampler", "EpochOrder", "Skipping", "SplitBatches", "UnseededBatches"],
    "raftkv.training.batches": ["Batching", "Position", "Split"],
    # A callback or a plugin among the hyperparameters that a framework saves.
    "raftkv.torch.lightning": ["RaftkvCallback", "RaftkvEnvironment"],
    "raftkv.torch.transformers": ["RaftkvCallback"],
}


def unpickled_class(module, name):
    return pickle.loads(pickle.GLOBAL + f"{module}\n{name}\n".encode() + pickle.STOP)


@pytest.mark.frameworks
@pytest.mark.filterwarnings("ignore")
@pytest.mark.parametrize("module", IN_CHECKPOINTS)
def test_the_classes_in_checkpoints_resolve(module):
    for name in IN_CHECKPOINTS[module]:
        assert isinstance(unpickled_class(module, name), type)


def test_the_public_classes_of_a_release_resolve(release):
    """Programs pickle errors, tokens and settings, as in the results of a task queue."""
    paths = json.loads(python(release, ROOT / "tests/surface/surface.py"))["classes"]
    assert len(paths) > 100
    for module, name in paths:
        assert isinstance(unpickled_class(module, name), type)
