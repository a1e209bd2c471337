"""A torch that is too old gets one line, and only where raftkv is asked for."""

import sys
import tomllib
from types import SimpleNamespace

import pytest

from raftkv._torch_version import OLDEST, problem, refuse_old_launcher
from tests.docs.pages import ROOT
from tests.harness.makefiles import MAKEFILES


@pytest.mark.parametrize(
    ("version", "too_old"),
    [
        ("2.5.1+cu121", True),
        ("1.13.1", True),
        ("2.6.0a0+df5bbc0", False),
        ("2.10.0", False),
        ("3.0.0", False),
        ("unknown", False),
    ],
)
def test_versions_are_compared_as_numbers(monkeypatch, version, too_old):
    monkeypatch.setitem(sys.modules, "torch", SimpleNamespace(__version__=version))
    assert bool(problem()) == too_old


@pytest.mark.parametrize(("flags", "variable"), [("--rdzv-backend raftkv", ""), ("--rdzv_backend=raftkv", ""), ("", "raftkv")])
def test_only_a_launcher_that_asks_for_raftkv_is_ended(monkeypatch, flags, variable):
    monkeypatch.setitem(sys.modules, "torch", SimpleNamespace(__version__="2.5.1"))
    monkeypatch.setattr(sys, "orig_argv", ["python", "torchrun", "--rdzv-backend", "c10d", "raftkv.py"])
    refuse_old_launcher()
    monkeypatch.setattr(sys, "orig_argv", ["python", "torchrun", *flags.split(), "train.py"])
    monkeypatch.setenv("PET_RDZV_BACKEND", variable)
    with pytest.raises(SystemExit, match=r"raftkv needs torch 2\.6 or later, and this is torch 2\.5\.1"):
        refuse_old_launcher()


def test_package_and_makefile_name_the_same_oldest_release():
    oldest = ".".join(map(str, OLDEST))
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    assert project["optional-dependencies"]["torch"] == [f"torch>={oldest},<3", "numpy"]
    assert project["entry-points"]["torch.backends"] == {"raftkv": "raftkv._torch_version:refuse_old_launcher"}
    assert f"pytorch={oldest}.0" in MAKEFILES
