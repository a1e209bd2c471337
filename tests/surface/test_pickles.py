"""A pickle names a class by its module. The paths in checkpoints of any release must resolve, and all public ones of the last."""

import dataclasses
import pickle

import pytest

from tests.surface.releases import RELEASES, ROOT, python, surface_of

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

PICKLE_DATACLASSES = """
import dataclasses, pickle, runpy, sys

instances = []
for kind in filter(dataclasses.is_dataclass, runpy.run_path(sys.argv[1])["public_items"]().values()):
    instance = object.__new__(kind)
    names = [field.name for field in dataclasses.fields(kind)]
    for name in names:
        object.__setattr__(instance, name, name)
    instances.append((instance, names))
print(pickle.dumps(instances).hex())
"""
"""The value of each field is its name."""


def unpickled_class(module, name):
    return pickle.loads(pickle.GLOBAL + f"{module}\n{name}\n".encode() + pickle.STOP)


@pytest.mark.frameworks
@pytest.mark.filterwarnings("ignore")
@pytest.mark.parametrize("module", IN_CHECKPOINTS)
def test_the_classes_in_checkpoints_resolve(module):
    for name in IN_CHECKPOINTS[module]:
        assert isinstance(unpickled_class(module, name), type)


@pytest.mark.frameworks
@pytest.mark.filterwarnings("ignore")
def test_the_proxy_of_a_sampler_is_pickled_as_that_sampler():
    """A module that keeps its loader is pickled into checkpoints, and for the loader's processes."""
    proxy = unpickled_class("raftkv.torch._loop.trained_indices", "_Recorded")(range(3), lambda indices: indices)
    assert pickle.dumps(proxy) == pickle.dumps(range(3))


def test_the_public_classes_of_the_last_release_resolve(last_release):
    """Programs pickle errors, tokens and settings, as in the results of a task queue. test_surface.py judges removed classes."""
    paths = [path for name, path in surface_of(last_release)["classes"].items() if name in surface_of(ROOT)["classes"]]
    assert len(paths) > 100
    for module, name in paths:
        assert isinstance(unpickled_class(module, name), type)


@pytest.mark.parametrize("release", RELEASES[RELEASES.index("d2c8063") :], indirect=True)  # the first with checkpoints
def test_a_pickled_dataclass_of_a_release_keeps_its_values_and_gets_the_defaults_of_later_fields(release):
    instances = pickle.loads(bytes.fromhex(python(release, "-c", PICKLE_DATACLASSES, ROOT / "tests/surface/surface.py")))
    assert instances
    for instance, names in pickle.loads(pickle.dumps(instances)):  # as the next checkpoint has them
        for field in dataclasses.fields(instance):
            assert getattr(instance, field.name) == (field.name if field.name in names else field.default), type(instance)
