"""A library that lacks a private name is refused before the training, and only if the program needs that name."""

import ast
import inspect
import re
from pkgutil import resolve_name

import pytest

from raftkv.torch._adapters import lightning_private, transformers_private
from raftkv.torch._loop import torch_private
from tests.frameworks import programs
from tests.frameworks.worlds import Job
from tests.harness.private_names import private_names

pytestmark = pytest.mark.filterwarnings("ignore")
LIBRARIES = {
    "loop": (torch_private, "TORCH"),
    "lightning": (lightning_private, "LIGHTNING"),
    "transformers": (transformers_private, "TRANSFORMERS"),
}


@pytest.mark.parametrize("module", [torch_private, lightning_private, transformers_private])
def test_each_private_name_is_listed(module):
    tree = ast.parse(inspect.getsource(module))
    calls = [each for each in ast.walk(tree) if isinstance(each, ast.Call) and getattr(each.func, "attr", "") == "require"]
    lists = [each for each in ast.walk(tree) if isinstance(each, ast.Assign) and ast.unparse(each.targets[0]) == "later"]
    tables = [getattr(module, name, ()) for name in ("METHODS", "OTHERS", "NAMES")]
    listed = " ".join([*map(ast.unparse, [*calls, *lists]), str(tables)])
    assert private_names(module) - set(re.findall(r"\w+", listed)) == set()


def test_the_installed_torch_has_the_names_of_all_features():
    for name, check in vars(torch_private).items():
        if name.startswith("check_for_"):
            check()


def without(path, framework, **options):
    owner, _, name = path.rpartition(".")
    delattr(resolve_name(owner), name)
    programs.Script(epochs=1, **options).run(framework)


@pytest.mark.parametrize(
    ("program", "path", "options"),
    [
        ("transformers", "transformers.Trainer._load_rng_state", {}),
        ("lightning", "lightning.pytorch.loops.fit_loop._FitLoop._should_accumulate", {}),
        ("loop", "torch.distributed.checkpoint._traverse.set_element", {}),
        ("loop", "torch.distributed.checkpoint._storage_utils._storage_setup", {"options": {"survivors_save": True}}),
    ],
)
def test_a_missing_name_is_refused_with_the_tested_versions(endpoints, tmp_path, program, path, options):
    world = Job(endpoints, tmp_path, without, path=path).run(fails=True, framework=program, **options)
    assert re.search(rf"ConfigError: .* lacks .*{path.rpartition('.')[2]}, .* The tested versions are \d", world.output)
    assert not world.of("rate")


def test_a_missing_name_that_the_program_does_not_need_is_harmless(endpoints, tmp_path):
    path = "torch.distributed.checkpoint._storage_utils._storage_setup"
    assert Job(endpoints, tmp_path, without, path=path).run(framework="loop").weights


def with_a_renamed_counter():
    loop = resolve_name("lightning.pytorch.loops.training_epoch_loop._TrainingEpochLoop")
    initialize = loop.__init__
    loop.__init__ = lambda self, *args, **options: initialize(self, *args, **options) or delattr(self, "_batches_that_stepped")
    programs.Script().run("lightning")


def test_a_name_that_raftkv_only_writes_is_checked_too(endpoints, tmp_path):
    assert (
        "lacks fit_loop.epoch_loop._batches_that_stepped"
        in Job(endpoints, tmp_path, with_a_renamed_counter).run(fails=True).output
    )


def with_version(framework, majors_ahead):
    module, name = LIBRARIES[framework]
    library = getattr(module, name)
    major = int(library.version.partition(".")[0])
    setattr(module, name, library._replace(newest_tested=f"{major - majors_ahead}.0"))
    programs.Script(epochs=1, folders=("first", "second")).run(framework)


@pytest.mark.parametrize(("program", "majors_ahead"), [*((each, 1) for each in LIBRARIES), ("loop", 0)])
def test_only_a_newer_major_version_gets_a_warning_and_only_one(endpoints, tmp_path, program, majors_ahead):
    job = Job(endpoints, tmp_path, with_version, framework=program, majors_ahead=majors_ahead)
    assert job.run(2 if program == "loop" else 1).output.count("The tested versions are") == majors_ahead
