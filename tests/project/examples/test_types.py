"""The examples, and the whole programs in the guides, have no errors for the type checkers of users."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

from tests.project.docs.pages import ROOT, blocks, page_named
from tests.project.examples.programs import is_program

GUIDES = ("tutorial", "client")
STANDARD = {
    "typeCheckingMode": "standard",
    "reportMissingImports": False,  # of torch, which is installed for its own tests only; mypy finds others
    "extraPaths": [str(ROOT)],
}
ANYTHING = "from typing import Any\ndef __getattr__(name: str) -> Any: ...\n"
"""The types of FastAPI for basedpyright: the real ones take it as long as everything else, and mypy checks their use."""


@pytest.fixture(scope="module")
def programs(tmp_path_factory: pytest.TempPathFactory) -> list[str]:
    folder = tmp_path_factory.mktemp("programs")
    found = [str(ROOT / "examples")]
    for guide in GUIDES:
        texts = [block.text for block in blocks(page_named(guide)) if block.language == "python"]
        for number, text in enumerate(filter(is_program, texts)):
            file = folder / f"{guide}_{number}.py"
            file.write_text(text)
            found.append(str(file))
    assert len(found) > len(GUIDES), "each guide has a program"
    return found


def check(*command: str) -> None:
    done = subprocess.run([sys.executable, "-m", *command], cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


def test_mypy_finds_no_error_where_it_is_strict(programs: list[str]) -> None:
    check("mypy", "--strict", *programs)


@pytest.mark.exhaustive
def test_basedpyright_finds_no_error(programs: list[str], tmp_path: Path) -> None:
    project, stubs = tmp_path / "standard.json", tmp_path / "stubs"
    stubs.mkdir()
    (stubs / "fastapi.pyi").write_text(ANYTHING)
    project.write_text(json.dumps(STANDARD | {"include": programs, "stubPath": str(stubs)}))
    check("basedpyright", "--project", str(project), "--pythonpath", sys.executable)
