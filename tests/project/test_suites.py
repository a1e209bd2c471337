"""No test escapes the gate by accident."""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.harness.makefiles import MAKEFILES
from tests.suites import MARKED_FOLDERS, SUITES

ROOT = Path(__file__).parents[2]


def test_each_marked_folder_exists():
    assert [each for paths in MARKED_FOLDERS.values() for each in paths.split() if not (ROOT / "tests" / each).is_dir()] == []


def test_shared_code_is_in_modules_without_tests():
    imports_tests = re.compile(r"^\s*(from|import) tests\b.*[. ]test_\w", re.MULTILINE)
    importers = [file.name for file in (ROOT / "tests").rglob("*.py") if imports_tests.search(file.read_text())]
    assert importers == ["test_users_against_etcd.py"]  # it runs the tests of other modules again, as a user


def test_the_makefile_runs_each_suite():
    assert set(re.findall(r"--suite (\w+)", MAKEFILES)) == set(SUITES)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("source", "summary"),
    [
        ("def test_it(): pass", "1 passed"),
        ("@pytest.mark.slow\ndef test_it(): pass", "1 deselected"),
        (
            "@pytest.mark.sampled(3)\n@pytest.mark.parametrize('n', range(4))\ndef test_it(n): assert n in (0, 3)",
            "2 passed, 2 des",
        ),
        ("def test_it(): pytest.skip('this machine lacks user namespaces')", "1 skipped"),
        ("def test_it(): pytest.skip('/root/bin has no helm for Linux')", "1 failed"),
        ("def test_it(): pytest.skip('needs a package')", "1 failed"),
        ("pytest.importorskip('a_missing_package')", "1 error"),
    ],
)
def test_a_new_test_runs_unless_it_is_marked_and_must_not_skip(source, summary, tmp_path):
    (tmp_path / "test_new.py").write_text(f"import pytest\n{source}\n")
    command = [sys.executable, "-m", "pytest", "-p", "tests.suites", "--suite=quick", "--no-skips", tmp_path]
    variables = os.environ | {"RAFTKV_CAMPAIGNS": "", "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}  # plugins take most of the time
    done = subprocess.run(command, cwd=ROOT, env=variables, capture_output=True, text=True, check=False)
    assert summary in done.stdout.splitlines()[-1]


@pytest.mark.slow
@pytest.mark.parametrize(("timeout", "is_dumped"), [(11.1, True), (100, False)])
def test_stacks_are_dumped_only_shortly_before_the_tests_own_timeout(tmp_path, timeout, is_dumped):
    (tmp_path / "test_new.py").write_text("import time\ndef test_it(): time.sleep(2)\n")
    options = ["-p", "tests.suites", "-p", "pytest_timeout", "-o", "faulthandler_timeout=1", f"--timeout={timeout}"]
    command = ["env", "PYTEST_DISABLE_PLUGIN_AUTOLOAD=1", sys.executable, "-m", "pytest", *options, tmp_path]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert ("in test_it" in done.stderr) == is_dumped


@pytest.mark.slow
def test_a_marker_moves_a_test_out_of_the_suite_of_its_folder(tmp_path):
    shutil.copy(ROOT / "tests/suites.py", tmp_path / "conftest.py")
    (tmp_path / "project/installed").mkdir(parents=True)
    (tmp_path / "project/installed/test_new.py").write_text("import pytest\n@pytest.mark.ui\ndef test_it(): pass\n")
    command = ["env", "RAFTKV_INSTALLED=1", "RAFTKV_BROWSER=1", sys.executable, "-m", "pytest", "--suite=ui", tmp_path]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert "1 passed" in done.stdout.splitlines()[-1]
