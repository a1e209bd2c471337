"""Everything that the last release offered still exists, unless "Before you upgrade" in CHANGELOG.md names it in backticks.

A failure shows the names to write. A name excuses neither the members nor the parameters of something that still exists.
"""

import re
import shutil

import griffe
import pytest

from raftkv import __version__
from tests.surface.releases import ROOT, python, surface_of
from tests.surface.surface import INTEGRATIONS, signature

CHANGELOG = (ROOT / "CHANGELOG.md").read_text()


def breaks(old, new):
    """Yields the name of each break with its reason. A removed class or command is one break, whatever members it had."""
    removed = old.keys() - new.keys()
    yield from ((name, "removed") for name in removed if re.sub(r"[. ][\w-]+$", "", name) not in removed - {name})
    for name in old.keys() & new.keys():
        for fact, part in old[name].items():
            if fact not in new[name] and not fact.startswith("requires") and fact.removeprefix("is a ") not in removed:
                yield name + part, f"no longer: {fact}"
        for fact, part in new[name].items():
            if fact not in old[name] and fact.startswith("requires"):
                yield name + part, fact


def unannounced(found, changelog=CHANGELOG):
    notes = changelog.partition(f"\n## {__version__}, ")[2].partition("\n## ")[0]
    steps = notes.partition("\n### Before you upgrade\n")[2].partition("\n### ")[0]
    named = re.findall(r"`([^`]+)`", steps)
    return sorted(f"`{name}`: {reason}" for name, reason in found if name not in named)


def test_names_signatures_commands_flags_variables_and_messages_remain(last_release):
    found = unannounced(breaks(surface_of(last_release)["items"], surface_of(ROOT)["items"]))
    assert not found, "\n".join(found)


def test_the_version_differs_from_that_of_the_last_release(last_release):
    """Otherwise `doctor` and the alerts cannot see an unfinished upgrade."""
    assert python(last_release, "-c", "import raftkv; print(raftkv.__version__)").strip() != __version__


def integration_breaks(package, old_tree, new_tree, scratch):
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

    for change in griffe.find_breaking_changes(load(old_tree, scratch / "old"), load(new_tree, scratch / "new")):
        if change.kind is not griffe.BreakageKind.ATTRIBUTE_CHANGED_VALUE:
            changed = change.old_value or change.new_value
            part = f"({changed.name})" if isinstance(changed, griffe.Parameter) else ""
            yield change.obj.path + part, change.kind.value


@pytest.mark.parametrize("package", ["torch", "jax"])
def test_the_integrations_remain(last_release, package, tmp_path):
    found = unannounced(integration_breaks(package, last_release, ROOT, tmp_path))
    assert not found, "\n".join(found)


def test_a_break_of_an_integration_has_the_name_of_its_function_or_parameter(tmp_path):
    for tree, functions in {"before": "def load(state, folder): ...\ndef save(): ...", "after": "def load(state): ..."}.items():
        (tmp_path / tree / "raftkv/torch").mkdir(parents=True)
        (tmp_path / tree / "raftkv/torch/__init__.py").write_text(f"__all__ = ['load', 'save']\n{functions}")
    found = integration_breaks("torch", tmp_path / "before", tmp_path / "after", tmp_path)
    assert sorted(name for name, _ in found) == ["raftkv.torch.load(folder)", "raftkv.torch.save"]


@pytest.mark.parametrize(
    ("item", "fact", "name", "others"),
    [
        (
            "raftkv.client.Client.get",
            None,
            "raftkv.client.Client.get",
            "`get` `raftkv.client.Client` `raftkv.client.Client.get(key)`",
        ),
        (
            "raftkv.client.Watchdog",
            None,
            "raftkv.client.Watchdog",
            "`raftkv.client` `raftkv.client.Watch` raftkv.client.Watchdog",
        ),
        ("raftkv.client.Client.get", "takes key", "raftkv.client.Client.get(key)", "`key` `raftkv.client.Client.get`"),
        ("raftkv snapshot", None, "raftkv snapshot", "`raftkv` `raftkv snapshot save`"),
        ("raftkv lock", "--ttl", "raftkv lock --ttl", "`--ttl` `raftkv lock` `raftkv elect --ttl`"),
    ],
    ids=["method", "class", "parameter", "command", "flag"],
)
def test_a_removal_fails_unless_the_steps_of_this_version_name_it(last_release, item, fact, name, others):
    old = surface_of(last_release)["items"]
    if fact:
        new = old | {item: {each: part for each, part in old[item].items() if each != fact}}
    else:
        new = {each: facts for each, facts in old.items() if not f"{each}.".startswith((f"{item}.", f"{item} "))}

    def changelog(steps):
        this = f"## {__version__}, unreleased\n\n### Before you upgrade\n\n- {steps}\n\n### Changed\n\n- `{name}`"
        return f"# Changelog\n\n{this}\n\n## 0.1.0, 2026-01-01\n\n### Before you upgrade\n\n- `{name}`\n"

    (failure,) = unannounced(breaks(old, new), changelog(others))
    assert failure.startswith(f"`{name}`: ")
    assert unannounced(breaks(old, new), changelog(f"`{name}` is removed.")) == []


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
    found = breaks({"listen": dict(signature(lambda host, port=0: None))}, {"listen": dict(signature(later))})
    assert any(found) != compatible
