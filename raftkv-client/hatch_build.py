"""Finds the package, which is in the parent folder in a checkout, and in this folder in an sdist."""

import re
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

HERE = Path(__file__).parent
SOURCE = HERE if (HERE / "raftkv").exists() else HERE.parent
(__version__,) = re.findall(r'^__version__ = "(.+)"', (SOURCE / "raftkv/__init__.py").read_text(), re.MULTILINE)


class IncludePackage(BuildHookInterface):
    """Adds the package and the licence to the sdist and to the wheel.

    Of the server it adds only `__init__.py`, whose error names the full package.
    """

    def initialize(self, _version: str, build_data: dict[str, Any]) -> None:
        licence = "LICENSE" if self.target_name == "sdist" else "raftkv/LICENSE"
        names = [each.name for each in sorted((SOURCE / "raftkv").iterdir()) if each.name not in {"server", "__pycache__"}]
        for name in (*names, "server/__init__.py"):
            build_data["force_include"][str(SOURCE / "raftkv" / name)] = f"raftkv/{name}"
        build_data["force_include"][str(SOURCE / "LICENSE")] = licence
