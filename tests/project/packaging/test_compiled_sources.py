"""The build changes sources before it compiles them. They must mean the same, and have each line where it was."""

import ast
import importlib.util
import inspect
import sys
from dataclasses import is_dataclass
from pathlib import Path

import pytest

import hatch_build


@pytest.mark.exhaustive
def test_prepared_sources_have_the_same_dataclasses_on_the_same_lines(tmp_path: Path) -> None:
    hatch_build.prepare(tmp_path)
    compared = 0
    for name in hatch_build.modules():
        prepared, source = (tmp_path / name).read_text(), (hatch_build.ROOT / name).read_text()
        assert lines_of_definitions(prepared) == lines_of_definitions(source), name
        if "@dataclass" not in source:
            continue
        original = importlib.import_module(name.removesuffix(".py").replace("/", "."))
        spec = importlib.util.spec_from_file_location(f"prepared_{compared}", tmp_path / name)
        assert spec is not None
        assert spec.loader is not None
        module = sys.modules[spec.name] = importlib.util.module_from_spec(spec)
        spec.loader.exec_module(module)
        for key, written in vars(module).items():
            if isinstance(written, type) and is_dataclass(written) and written.__module__ == spec.name:
                assert parameters(written) == parameters(getattr(original, key)), key
                assert written.__init__.__code__.co_filename == spec.origin, f"{key} has a generated constructor"
                compared += 1
        del sys.modules[spec.name]
    assert compared > 10


def rewritten(source):
    return hatch_build.rewrite(f'"""Größe."""\n\nfrom dataclasses import dataclass, field\n{source}\n', "example.py")


def test_constants_become_final_and_thresholds_stay_variables():
    lines = rewritten('SIZE=1\nLIMIT: Threshold = 2\nT = TypeVar("T")\nTEXT = """\nKEY = 3"""').splitlines()
    assert lines[3:] == ["SIZE: _Final=1", "LIMIT: Threshold = 2", 'T = TypeVar("T")', 'TEXT: _Final = """', 'KEY = 3"""']


def test_a_dataclass_without_eq_is_still_hashed_by_identity():
    names = {}
    exec(rewritten("@dataclass(\n    eq=False,\n    frozen=True,\n)\nclass Route:\n    parts: list"), names)
    assert len({names["Route"]([]), names["Route"]([])}) == 2


@pytest.mark.parametrize(
    "definition",
    ["class A(Imported):\n  x: int", "class A:\n  x: int = field(init=False)", "class A:\n  def __post_init__(self): ..."],
)
def test_the_build_rejects_a_dataclass_whose_constructor_it_cannot_write(definition):
    with pytest.raises(SystemExit, match=r"example.py:\d+: cannot be compiled"):
        rewritten(f"@dataclass(slots=True)\n{definition}")


@pytest.mark.parametrize(
    "body",
    [
        "async with aclosing(rows): pass",
        "try: pass\n  except OSError: await close()",
        "try: pass\n  finally: await close()",
        "try: pass\n  finally: yield",
    ],
)
def test_the_build_rejects_code_that_suspends_while_it_handles_an_exception(body):
    with pytest.raises(SystemExit, match=r"example.py:5: cannot be compiled"):
        rewritten(f"async def send():\n  {body}")


def test_the_build_rejects_an_assignment_that_reads_the_variable_that_it_clears():
    rewritten("error, response = describe(response), None")
    with pytest.raises(SystemExit, match=r"example.py:4: cannot be compiled"):
        rewritten("response, error = None, describe(response)")


def parameters(dataclass: type) -> list[tuple[str, object, bool]]:
    return [(each.name, each.kind, each.default is each.empty) for each in inspect.signature(dataclass).parameters.values()]


def lines_of_definitions(source: str) -> list[tuple[str, int]]:
    nodes = [node for node in ast.walk(ast.parse(source)) if isinstance(node, ast.FunctionDef | ast.ClassDef)]
    return sorted((node.name, node.lineno) for node in nodes if node.name != "__init__")
