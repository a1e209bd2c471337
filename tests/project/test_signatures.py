"""`help`, `create_autospec` and FastAPI evaluate annotations, which fails if only the type checker imports a name."""

import inspect
from importlib import import_module
from pkgutil import walk_packages

import pytest


def definitions(owner, module):
    for each in vars(owner).values():
        if (inspect.isfunction(each) or inspect.isclass(each)) and each.__module__ == module:
            yield each
            if inspect.isclass(each) and inspect.ismodule(owner):
                yield from definitions(each, module)


@pytest.mark.parametrize("package", ["raftkv.client", "raftkv.recipes", "raftkv.testing", "raftkv.training"])
def test_annotations_can_be_evaluated(package):
    modules = [each.name for each in walk_packages(import_module(package).__path__, f"{package}.")]
    annotations = [inspect.get_annotations(each) for name in modules for each in definitions(import_module(name), name)]
    assert any(annotations)
