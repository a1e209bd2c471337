"""Everything that a released version offered still exists."""

import shutil

import griffe
import pytest

from raftkv import __version__
from raftkv.preflight import Finding, run_checks
from tests.surface.releases import ROOT, python, surface_of
from tests.surface.surface import INTEGRATIONS, signature

ACCEPTED = {
    # None means the same address, unless RAFTKV_ENDPOINTS is set.
    "raftkv.client.BlockingClient: default endpoints='127.0.0.1:2379'",
    "raftkv.client.Client: default endpoints='127.0.0.1:2379'",
    # The releases differ from each other in these, and the later one counts.
    "raftkv.errors.LearnerError.code: value 14",
    "raftkv.preflight.failures: takes findings at 0",
    # A Protocol. Checks that have only `look` still run.
    "raftkv.preflight.Check.look: removed",
    # Only recipes create it.
    "raftkv.recipes.held.Held: takes undo",
    "raftkv.recipes.held.Held: takes undo at 3",
}
CHANGED_HOOKS = {
    "raftkv.torch.lightning.RaftkvCallback.on_train_start",  # inherited now, from a class that griffe does not see
    "raftkv.torch.lightning.RaftkvCallback.on_train_epoch_end",  # was an alias of another method
    "raftkv.torch.transformers.RaftkvCallback.on_evaluate",  # the same
    "raftkv.torch.transformers.RaftkvCallback.on_step_end",  # its unused `_args` has the name of the base class now
}
"""Since d2c8063. tests/frameworks/test_released.py trains with a subclass that calls each through `super()`."""


def breaks(old, new):
    for name, facts in old.items():
        if name not in new:
            yield f"{name}: removed"
            continue
        yield from (f"{name}: {fact}" for fact in facts if fact not in new[name] and not fact.startswith("requires"))
        yield from (f"{name}: {fact}" for fact in new[name] if fact not in facts and fact.startswith("requires"))


def test_names_signatures_commands_flags_variables_and_messages_remain(release):
    found = sorted(set(breaks(surface_of(release)["items"], surface_of(ROOT)["items"])) - ACCEPTED)
    assert not found, "\n".join(found)


def test_the_version_differs_from_that_of_each_release(release):
    """Otherwise `doctor` and the alerts cannot see an unfinished upgrade."""
    assert python(release, "-c", "import raftkv; print(raftkv.__version__)").strip() != __version__


@pytest.mark.parametrize("package", ["torch", "jax"])
def test_the_integrations_remain(release, package, tmp_path):
    """griffe reads the source, so neither torch nor jax is needed."""

    def load(tree, folder):
        shutil.copytree(tree / "raftkv" / package, folder / "raftkv" / package)  # all of raftkv would take seconds
        (folder / "raftkv/__init__.py").touch()
        module = griffe.load(f"raftkv.{package}", search_paths=[folder], try_relative_path=False, allow_inspection=False)
        assert module.exports
        for each in (module, *module.modules.values()):
            public = INTEGRATIONS.get(each.path) or each.exports or ()
            for name, member in each.members.items():
                member.public = name in public or f"{each.path}.{name}" in INTEGRATIONS
        return module

    changes = griffe.find_breaking_changes(load(release, tmp_path / "old"), load(ROOT, tmp_path / "new"))
    changes = [change for change in changes if change.obj.path not in CHANGED_HOOKS]
    assert [change.explain() for change in changes if change.kind is not griffe.BreakageKind.ATTRIBUTE_CHANGED_VALUE] == []


async def test_a_health_check_that_was_written_for_the_first_release_runs():
    class Fans:
        name, timeout_s = "fans", 20

        def look(self):
            return Finding("fans", passed=True, text="turning")

    assert [result.text for result in await run_checks([Fans()])] == ["turning"]


@pytest.mark.parametrize(
    ("later", "compatible"),
    [
        (lambda host="", port=0, bound=None: None, True),
        (lambda host, port=0, *, bound: None, False),
        (lambda host, bound=None, port=0: None, False),
        (lambda host, *, port=0: None, False),
        (lambda address, port=0: None, False),
        (lambda host, port=1: None, False),
    ],
    ids=["optional", "required", "moved", "keyword only", "renamed", "default"],
)
def test_the_comparison_notices_changed_signatures(later, compatible):
    found = breaks({"listen": list(signature(lambda host, port=0: None))}, {"listen": list(signature(later))})
    assert any(found) != compatible
