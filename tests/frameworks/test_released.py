"""The checkpoints of all releases resume."""

import sys

import pytest
import torch

from tests.frameworks.programs import note
from tests.frameworks.worlds import Job, trained
from tests.surface.conftest import release  # noqa: F401  # a fixture
from tests.surface.releases import RELEASES

pytestmark = [pytest.mark.filterwarnings("ignore"), pytest.mark.timeout(600)]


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


def two_models(total, tree=None):
    """torch pickles the objects in a nested state, with the paths of their classes."""
    if tree:
        import_from(tree)
    from raftkv.torch import checkpoint  # noqa: PLC0415

    torch.manual_seed(0)
    models = {name: torch.nn.Linear(2, 1) for name in ("generator", "critic")}
    optimizers = {name: torch.optim.Adam(model.parameters(), lr=0.1) for name, model in models.items()}
    state = {name: checkpoint.state_of(models[name], optimizers[name]) for name in models}
    for step in range(0 if tree else checkpoint.load(state, folder="checkpoints", generators=True), total):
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


def evaluating_now_and_then(tree=None, crash=None, **options):
    if tree:
        import_from(tree)
    from raftkv.torch import checkpoint  # noqa: PLC0415

    torch.manual_seed(0)
    state = {"sum": torch.zeros(1)}
    for step in checkpoint.steps(state, "saved", total=20, every=5, **options):
        assert step != crash
        torch.randn(64 if step % 20 == 0 else 0)
        state["sum"] += torch.randn(1)
    note("weights", state["sum"].tolist())


@pytest.mark.parametrize("release", ["e6afda15"], indirect=True)
def test_a_loop_whose_generators_were_guessed_continues_exactly(release, endpoints, tmp_path):  # noqa: F811
    job = Job(endpoints, tmp_path / "job", evaluating_now_and_then)
    job.run(tree=release, crash=12, fails=True)
    assert "Pass generators=True" in job.run(fails=True).output
    undisturbed = Job(endpoints, tmp_path / "undisturbed", evaluating_now_and_then).run(generators=True)
    assert job.run(generators=True).weights == undisturbed.weights
