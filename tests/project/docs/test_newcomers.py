"""The first example of a guide is a whole program, and examples use only public names."""

import ast
import re
import tomllib
from importlib import import_module

import pytest

from tests.harness.makefiles import MAKEFILES
from tests.project.docs.pages import PAGES, ROOT, blocks
from tests.project.examples.programs import is_program
from tests.surface.surface import INTEGRATIONS, MODULES

PUBLIC = MODULES | INTEGRATIONS
EXAMPLES = sorted((ROOT / "examples").rglob("*.py"))


def programs(page):
    return [block.text for block in blocks(page) if block.language == "python"]


@pytest.mark.parametrize("page", [page for page in PAGES if programs(page)], ids=lambda page: page.stem)
def test_the_first_python_of_a_page_is_a_whole_program(page):
    assert is_program(programs(page)[0])


def is_public(module, name):
    if module.startswith("raftkv.pb") or f"{module}.{name}" in PUBLIC:
        return True
    if module not in PUBLIC:
        return False
    if PUBLIC[module]:
        return name in PUBLIC[module]
    if module in MODULES:
        return name in import_module(module).__all__
    path = ROOT / module.replace(".", "/")  # it imports torch or jax
    source = (path / "__init__.py" if path.is_dir() else path.with_suffix(".py")).read_text()
    return name in ast.literal_eval(re.findall(r"(?ms)^__all__ = (\[.*?\])", source)[0])


def test_guides_and_examples_import_only_what_the_reference_lists():
    imports = {
        (module, name.split()[0])
        for path in (*PAGES, *EXAMPLES)
        for module, names in re.findall(r"(?m)^ *from (raftkv[\w.]*) import (\w.*)", path.read_text())
        for name in names.partition("#")[0].split(",")
    }
    assert ("raftkv.client", "Client") in imports
    assert sorted(each for each in imports if not is_public(*each)) == []


def test_install_lines_name_a_project_of_the_clone_and_its_extras():
    lines = [
        (page, *found)
        for page in PAGES
        for found in re.findall(r"""pip install (?:--quiet )?['"]?(\.[\w/-]*)(?:\[([\w,]+)\])?""", page.read_text())
    ]
    assert len(lines) >= 10
    for page, path, extras in lines:
        clone = "./raftkv" if page.stem == "tutorial" else "."  # only the tutorial works beside the clone
        assert path.startswith(clone), page.name
        project = tomllib.loads((ROOT / path.replace(clone, ".", 1) / "pyproject.toml").read_text())["project"]
        assert not extras or set(extras.split(",")) <= set(project["optional-dependencies"]), page.name


def test_the_tests_of_torch_get_no_package_that_its_extra_lacks():
    (others,) = re.findall(r",torch==\S+(.*)\)", MAKEFILES)
    extra = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["optional-dependencies"]["torch"]
    assert set(others.split()) <= {re.split("[<>=]", each)[0] for each in extra}
