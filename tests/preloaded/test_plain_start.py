"""Where only the option asks for preloading, a program that would notice it starts as a new process."""

import os
import subprocess
import sys
from contextlib import closing

import pytest

from raftkv.preloaded.plain_start import early_variables
from raftkv.preloaded.server import PreloadedServer

LIBRARY = "import colorsys, os; home = os.getenv('LIBRARY_HOME')"
SETS_HOME = "import os; os.environ['LIBRARY_HOME'] = 'mine'; import library; print(library.home)"


@pytest.mark.parametrize(
    ("source", "names"),
    [
        ("os.environ['A'] = 'x'; import torch; os.environ['B'] = 'x'; import hub.api; os.environ['C'] = 'x'", "A B"),
        ("from torch import nn; import hub as h; os.environ['A'] = 'x'", ""),
        ("if debug:\n  environ['A'] = level\ntry:\n  os.putenv('B', 'x')\nfinally:\n  del os.environ['SET']", "A B SET"),
        ("os.environ.update({'A': 'x', **more}, B='x'); os.environ |= {'C': 'x'}; os.environ['SET'] += 'x'", "A B C SET"),
        ("os.environ.setdefault('A', 'x'); os.environ.pop('SET'); os.environ.pop('B', None)", "A SET"),
        ("os.environ.setdefault('SET', 'x'); os.environ['SET'] = '1'; print(os.environ['A'], os.environ.get('B'))", ""),
        ("def main():\n  os.environ['A'] = 'x'\nother['B'] = 'x'; other.update(C='x')", ""),
        ("a syntax error", ""),
    ],
)
def test_variables_that_a_script_changes_before_it_has_imported_all_preloaded_modules(source, names):
    assert sorted(early_variables([source.encode()], ["torch", "hub"], {"SET": "1"})) == names.split()


@pytest.fixture
def run(tmp_path, monkeypatch):
    """Writes the files, and runs a worker for which `library` is preloaded. Returns its output and its errors."""
    monkeypatch.setenv("PYTHONPATH", str(tmp_path / "site"), prepend=os.pathsep)
    monkeypatch.chdir(tmp_path)

    def run(files, command="tools/train.py", *, by_option=True):
        for name, text in {"site/library.py": LIBRARY, **files}.items():
            (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
            (tmp_path / name).write_text(text)
        with closing(PreloadedServer(["library"], by_option=by_option)):
            proxy = [sys.executable, "-m", "raftkv.preloaded", *command.split()]
            ended = subprocess.run(proxy, capture_output=True, text=True, check=True)
        return ended.stdout.strip(), ended.stderr

    return run


@pytest.mark.parametrize("command", ["tools/train.py", "-m tools.train"])
def test_variable_that_the_script_sets_reaches_the_library(run, command):
    output, errors = run({"tools/train.py": SETS_HOME}, command)
    assert (output, errors.count("\n")) == ("mine", 1)
    assert "sets LIBRARY_HOME" in errors


def test_variable_that_libraries_read_in_c_prevents_the_fork(run):
    assert "sets OMP_NUM_THREADS" in run({"tools/train.py": "import os; os.environ['OMP_NUM_THREADS'] = '77'"})[1]


def test_command_with_the_proxy_stays_preloaded(run):
    assert run({"tools/train.py": SETS_HOME, "tools/colorsys.py": ""}, by_option=False) == ("None", "")


@pytest.mark.parametrize(
    ("file", "own"), [("tools/colorsys.py", True), ("tools/colorsys/__init__.py", True), ("colorsys.py", False)]
)
def test_script_imports_the_module_that_it_would_under_python(run, file, own):
    output, errors = run({"tools/train.py": "import colorsys; print(hasattr(colorsys, 'own'))", file: "own = 1"})
    assert output == str(own)
    assert file in errors


def test_other_variables_and_names_that_hide_nothing_keep_the_preloading(run):
    script = "import os, sys; os.environ['MINE'] = '1'; print('library' in sys.modules)"
    harmless = dict.fromkeys(["tools/encodings.py", "tools/time.py", "tools/colorsys/data.txt", "tools/__main__.py"], "")
    assert run({"tools/train.py": script, **harmless}) == ("True", "")
