"""Runs the Python examples of a guide, and compares their output with the page."""

import doctest
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.client.targets import OPTIONS, TARGETS

DOCS = Path(__file__).parents[2] / "docs"
GUIDE = DOCS / "applications/client.md"
EXAMPLE = re.compile(r"^```python\n(.*?)^```", re.MULTILINE | re.DOTALL)
OUTPUT = re.compile(r"\n\n```text\n(.*?)^```", re.MULTILINE | re.DOTALL)
RUN = """
import ast, asyncio, inspect, sys
code = compile(sys.stdin.read(), sys.argv[1], "exec", flags=ast.PyCF_ALLOW_TOP_LEVEL_AWAIT)
async def main():
    await eval(code, {"__name__": "guide"})
asyncio.run(main()) if code.co_flags & inspect.CO_COROUTINE else exec(code, {"__name__": "guide"})
"""


@pytest.fixture(scope="module", params=TARGETS)
def cluster(request, tmp_path_factory):
    """The guides begin with `raftkv dev`, which starts three members."""
    name = request.param
    with TARGETS[name](
        tmp_path_factory.mktemp("guides"), size=3 if name == "raftkv" else 1, options=OPTIONS.get(name)
    ) as cluster:
        yield cluster


def output_of(example: re.Match[str]) -> str:
    """The `text` block directly below an example. An example without one prints nothing."""
    found = OUTPUT.match(example.string, example.end())
    return found[1] if found else ""


def assert_shown(shown: str, printed: str) -> None:
    """Tokens and process ids differ from run to run."""
    pattern = re.sub(r"\b(token|process) \d+", r"\1 ...", shown)
    assert doctest.OutputChecker().check_output(pattern, printed, doctest.ELLIPSIS), f"{printed}--- not ---\n{shown}"


def runs_at(example: re.Match[str], *, at_etcd: bool) -> bool:
    return not (at_etcd and "client.update(" in example[1])


def program(guide: Path, endpoint: str, *, at_etcd: bool = False) -> str:
    """The examples as one program, each on the lines where it stands in the guide."""
    text = guide.read_text().replace("127.0.0.1:2379", endpoint)
    lines: list[str] = []
    for example in EXAMPLE.finditer(text):
        if not runs_at(example, at_etcd=at_etcd):
            continue
        lines += [""] * (text[: example.start(1)].count("\n") - len(lines))
        lines += example[1].splitlines()
    return "\n".join(lines)


def run(guide: Path, endpoint: str) -> None:
    run_program(program(guide, endpoint), name=str(guide))


def check_output(guide: Path, endpoint: str, *, at_etcd: bool = False) -> None:
    """Runs the examples as one program, which must print what the guide shows below them."""
    shown = [output_of(example) for example in EXAMPLE.finditer(guide.read_text()) if runs_at(example, at_etcd=at_etcd)]
    assert_shown("".join(shown), run_program(program(guide, endpoint, at_etcd=at_etcd), name=str(guide)))


def run_program(text: str, *, name: str) -> str:
    """Runs it in a process of its own, because it may fork. Returns its output."""
    command = [sys.executable, "-W", "error", "-c", RUN, name]
    result = subprocess.run(command, input=text, capture_output=True, text=True, timeout=90, check=False)
    assert (result.stderr, result.returncode) == ("", 0)
    return result.stdout
