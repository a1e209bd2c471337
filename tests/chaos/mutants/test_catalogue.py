"""Checks that every planted bug still matches the source. A change of the code may need a change of the catalogue."""

import ast
import builtins
from functools import cache

import pytest

from raftkv_chaos.mutants.catalogue import GROUPS, IMPOSSIBLE, MUTANTS
from raftkv_chaos.mutants.finders import FINDERS
from raftkv_chaos.mutants.hunt import ROOT
from raftkv_chaos.mutants.mutant import Edit, Impossible, Mutant, StaleEditError, edited, source_of

ALL: tuple[Mutant | Impossible, ...] = (*MUTANTS, *IMPOSSIBLE)


@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.id)
def test_each_edit_matches_once_and_the_module_still_compiles(mutant: Mutant) -> None:
    for module in mutant.modules:
        path = source_of(module)
        source = path.read_text()
        changed = edited(module, source, mutant.edits)
        assert changed != source
        tree = ast.parse(changed)
        compile(tree, path, "exec")
        assert undefined_names(tree) <= undefined_names_of(source), "the edit uses a name that the module does not have"


@cache
def undefined_names_of(source: str) -> set[str]:
    return undefined_names(ast.parse(source))


def undefined_names(tree: ast.Module) -> set[str]:
    """Returns names that a module reads, but neither binds nor gets from Python."""
    read, bound = set(), set(dir(builtins))
    for node in ast.walk(tree):
        match node:
            case ast.Name(name, ast.Load()):
                read.add(name)
            case ast.Name(name) | ast.arg(name) | ast.MatchAs(name=str(name)) | ast.ExceptHandler(name=str(name)):
                bound.add(name)
            case ast.FunctionDef(name) | ast.AsyncFunctionDef(name) | ast.ClassDef(name):
                bound.add(name)
            case ast.alias(name, asname):
                bound.add(asname or name.partition(".")[0])
    return read - bound


def test_ids_are_unique_and_belong_to_a_group() -> None:
    ids = [each.id for each in ALL]
    assert len(set(ids)) == len(ids)
    assert {identifier[0] for identifier in ids} == set(GROUPS)


def test_every_published_bug_is_planted_or_listed_as_impossible() -> None:
    counts = {"R": 43, "D": 15, "K": 18, "W": 16, "L": 13, "E": 8, "O": 8}
    covered = {each.id.rstrip("abcdefgh") for each in ALL}
    missing = [f"{letter}{n}" for letter, count in counts.items() for n in range(1, count + 1) if f"{letter}{n}" not in covered]
    assert missing == []


def test_finders_and_their_tests_exist() -> None:
    for name in {name for mutant in MUTANTS for name in mutant.finders}:
        path = name.removeprefix("tests:")
        assert name in FINDERS or (path != name and (ROOT / path.partition("::")[0]).exists()), name


SOURCE = """
class Log:
    def append(self, entries):
        if not entries:
            return  # nothing to do
        self.entries += entries

    def reset(self):
        self.entries = list(
            (), # none
        )
        return


def reset():
    return
"""


def planted(scope: str, old: str, new: str) -> str:
    return Edit("raftkv.log", scope, old, new).apply(SOURCE)


def test_an_edit_changes_the_function_that_it_names() -> None:
    assert planted("Log.reset", "return", "return 1") == SOURCE.replace("        return\n\n\ndef", "        return 1\n\n\ndef")
    assert planted("reset", "return", "return 1") == SOURCE.replace("def reset():\n    return", "def reset():\n    return 1")


def test_an_edit_matches_regardless_of_formatting() -> None:
    assert planted("Log.reset", "self.entries = list(())", "pass") == SOURCE.replace(
        "self.entries = list(\n            (), # none\n        )", "pass"
    )


def test_new_lines_are_indented_like_the_code_that_they_replace() -> None:
    new = """
    if self.open:
        self.entries += entries
    """
    assert "\n        if self.open:\n            self.entries += entries\n" in planted("Log", "self.entries += entries", new)


def test_an_edit_that_does_not_match_is_rejected() -> None:
    for scope, old in (
        ("Log.append", "return 1"),
        ("Log", "return"),
        ("Log.length", "return"),
        ("append", "return"),
        ("", "self.entries"),
    ):
        with pytest.raises(StaleEditError):
            planted(scope, old, "pass")
