"""Plants a mutant into raftkv's modules when they are imported. Must run in a process that has not imported any of them.

All of raftkv is then loaded from source, because compiled modules call each other directly.
"""

import json
import os
import sys
from collections.abc import Sequence
from dataclasses import asdict
from importlib.abc import MetaPathFinder
from importlib.machinery import ModuleSpec, SourceFileLoader
from importlib.util import spec_from_file_location
from pathlib import Path
from types import CodeType, ModuleType

from raftkv_chaos.mutants.mutant import Edit, edited

PACKAGE = "raftkv"
EDITS_VARIABLE = "RAFTKV_CHAOS_PLANTED"
"""The edits as JSON, for child processes."""


class _EditedLoader(SourceFileLoader):
    """Compiles the edited source without bytecode files."""

    def __init__(self, fullname: str, path: str, edits: Sequence[Edit]) -> None:
        super().__init__(fullname, path)
        self._edits = edits

    def get_code(self, fullname: str) -> CodeType:
        source = self.get_source(fullname)
        assert source is not None, f"{fullname} has no source"
        return compile(edited(fullname, source, self._edits), self.path, "exec", dont_inherit=True)


class _Planter(MetaPathFinder):
    """Finds raftkv's modules as source files, and applies the mutant's edits."""

    def __init__(self, edits: Sequence[Edit]) -> None:
        self._edits = edits

    def find_spec(
        self,
        fullname: str,
        path: Sequence[str] | None,
        target: ModuleType | None = None,  # noqa: ARG002 (importlib hands it over)
    ) -> ModuleSpec | None:
        if not fullname.startswith(PACKAGE + ".") or path is None:
            return None
        for folder in path:
            file = Path(folder) / f"{fullname.rpartition('.')[2]}.py"
            if file.exists():
                return spec_from_file_location(fullname, file, loader=self._loader(fullname, str(file)))
        return None

    def _loader(self, fullname: str, file: str) -> SourceFileLoader:
        if any(edit.module == fullname for edit in self._edits):
            return _EditedLoader(fullname, file, self._edits)
        return SourceFileLoader(fullname, file)


def plant(edits: Sequence[Edit]) -> None:
    """Applies the edits in all later imports."""
    loaded = [name for name in sys.modules if name.startswith(PACKAGE + ".")]
    assert not loaded, f"{loaded[0]} is already imported"
    sys.meta_path.insert(0, _Planter(edits))


def pass_to_children(edits: Sequence[Edit]) -> None:
    """Applies the edits in all Python processes that inherit this one's environment."""
    os.environ[EDITS_VARIABLE] = json.dumps([asdict(edit) for edit in edits])
    folders = str(Path(__file__).with_name("children")), os.environ.get("PYTHONPATH", "")
    os.environ["PYTHONPATH"] = os.pathsep.join(filter(None, folders))


def plant_inherited() -> None:
    """Called at the start of such a process."""
    plant([Edit(**fields) for fields in json.loads(os.environ.get(EDITS_VARIABLE, "[]"))])
