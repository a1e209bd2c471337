"""Checkpoints and subclasses of the releases keep working."""

import sys

import pytest
import torch

from tests.frameworks.programs import Script, note
from tests.frameworks.worlds import Job, trained
from tests.surface.conftest import release  # noqa: F401  # a fixture
from tests.surface.releases import RELEASES

pytestmark = [pytest.mark.filterwarnings("ignore"), pytest.mark.timeout(600)]


HOOKS = {
    "transformers": "train_begin step_begin step_end epoch_end evaluate save",
    "lightning": "train_start train_batch_start train_batch_end validation_start train_epoch_end train_end",
}
"""Of the callbacks in d2c8063."""


def import_from(tree):
    """Replaces raftkv by that of a release. The worker is a fork, so the frameworks stay imported."""
    for name in [name for name in sys.modules if name.startswith(("raftkv", "tests"))]:
        del sys.modules[name]
    sys.path.insert(0, str(tree))


def as_released(tree, framework, **options):
    import_from(tree)
    from tests.frameworks import programs  # noqa: PLC0415

    note("source", programs.checkpoint.__file__)
    programs.Script(**options).run(framework)


@pytest.mark.parametrize("release", RELEASES[RELEASES.index("892d42ce") :], indirect=True)
@pytest.mark.parametrize("framework", ["transformers", "lightning", "loop"])
def test_a_checkpoint_of_a_release_resumes(release, framework, endpoints, tmp_path):  # noqa: F811
    job = Job(endpoints, tmp_path / "job", as_released, adam=True)
    old = job.run(notice=3, tree=release, framework=framework)
    assert old.of("source") == [str(release / "raftkv/torch/checkpoint.py")]
    job.program = framework
    new = job.run()
    assert trained(old, new) == dict.fromkeys(range(48), 2)
    assert new.weights == Job(endpoints, tmp_path / "undisturbed", framework, adam=True).run().weights


@pytest.mark.exhaustive
@pytest.mark.parametrize("release", ["bf498e7b"], indirect=True)
@pytest.mark.parametrize("framework", ["transformers", "lightning", "loop"])
def test_a_checkpoint_of_this_version_resumes_after_a_downgrade(release, framework, endpoints, tmp_path):  # noqa: F811
    job = Job(endpoints, tmp_path / "job", framework, adam=True)
    new = job.run(notice=3)
    job.program = as_released
    old = job.run(tree=release, framework=framework)
    assert old.of("source") == [str(release / "raftkv/torch/checkpoint.py")]
    assert trained(new, old) == dict.fromkeys(range(48), 2)
    assert old.weights == Job(endpoints, tmp_path / "undisturbed", framework, adam=True).run().weights


def two_models(total, tree=None):
    """torch pickles the objects in a nested state, with the paths of their classes."""
    if tree:
        import_from(tree)
    from raftkv.torch import checkpoint  # noqa: PLC0415

    torch.manual_seed(0)
    models = {name: torch.nn.Linear(2, 1) for name in ("generator", "critic")}
    optimizers = {name: torch.optim.Adam(model.parameters(), lr=0.1) for name, model in models.items()}
    state = {name: checkpoint.state_of(models[name], optimizers[name]) for name in models}
    for step in range(checkpoint.load(state), total):
        note("step", step)
        for name, model in models.items():
            optimizers[name].zero_grad()
            model(torch.ones(2)).square().backward()
            optimizers[name].step()
    checkpoint.save(state, "checkpoints", total)
    note("weights", [model.weight.tolist() for model in models.values()])


@pytest.mark.parametrize("release", RELEASES[RELEASES.index("d2c8063") :], indirect=True)
def test_a_checkpoint_with_pickled_classes_resumes(release, endpoints, tmp_path):  # noqa: F811
    job = Job(endpoints, tmp_path / "job", two_models)
    job.run(total=2, tree=release)
    resumed = job.run(total=4)
    assert resumed.of("step") == [2, 3]
    assert resumed.weights == Job(endpoints, tmp_path / "undisturbed", two_models).run(total=4).weights


def with_subclass(framework, **options):
    integration = sys.modules[f"raftkv.torch.{framework}"]

    def calling_super(name):
        def hook(self, *args, **keywords):
            note("hook", name)
            return getattr(super(subclass, self), f"on_{name}")(*args, **keywords)

        return hook

    hooks = {f"on_{name}": calling_super(name) for name in HOOKS[framework].split()}
    subclass = integration.RaftkvCallback = type("Subclass", (integration.RaftkvCallback,), hooks)
    Script(evaluate=True, **options).run(framework)


@pytest.mark.parametrize("framework", HOOKS)
def test_a_subclass_of_the_callback_that_calls_super_stops_and_resumes(framework, endpoints, tmp_path):
    job = Job(endpoints, tmp_path / "job", with_subclass, framework=framework)
    stopped, resumed = job.run(notice=3), job.run()
    assert set(resumed.of("hook")) == set(HOOKS[framework].split())
    assert trained(stopped, resumed) == dict.fromkeys(range(48), 2)
