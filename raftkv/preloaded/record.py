"""Records what the server's imports have depended on: for each module its file, the variables that it has read, and its own imports."""

import builtins
import os
import pickle
import random
import sys
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from importlib.machinery import ModuleSpec, NamespaceLoader, PathFinder
from importlib.util import resolve_name
from itertools import takewhile
from pathlib import Path
from types import FrameType
from typing import Any

from raftkv._runtime.clock import unix_time
from raftkv._runtime.log_line import log_line
from raftkv.preloaded.imports import Imports
from raftkv.training.observer.import_events import attributes, digest

NAMESPACE = "a directory without __init__.py"
"""The origin of every namespace package. Its directories do not matter, because each module in them has its own origin."""


@dataclass
class Module:
    """One that the server has loaded."""

    file: str = ""
    stamp: str = ""
    """Changes with the file."""
    reads: dict[str, str] = field(default_factory=dict)
    """The digests of variables."""
    imports: set[str] = field(default_factory=set)
    """Also modules that were loaded already."""
    searches: set[str] = field(default_factory=set)
    """Also modules that it has not found, or has only tested for."""
    draws: set[str] = field(default_factory=set)
    """The global random generators that it has drawn from, by their modules."""
    is_namespace: bool = False


@dataclass(frozen=True)
class Assignment:
    """The first one that the imports have made to a variable."""

    module: str
    earlier: frozenset[str]
    """The modules whose import had begun."""


@dataclass(frozen=True)
class Record:
    """Of all imports of a server."""

    named: list[str]
    """The modules of the option that exist."""
    modules: dict[str, Module]
    """Without those that Python loads at its start."""
    origins: dict[str, str]
    """`origin` with the server's first path, for the names that depend on the path."""
    before: dict[str, str]
    after: dict[str, str]
    """The digests of all variables, before and after the imports."""
    assignments: dict[str, Assignment]
    """For the variables that differ between those."""

    def changed_file(self) -> str:
        """A file that has changed since its import; "": there is none."""
        for module in self.modules.values():
            if module.file and _stamp(module.file) != module.stamp:
                return module.file
        return ""

    def write(self, path: Path) -> None:
        """The file appears whole."""
        partial = path.with_suffix(".partial")
        partial.write_bytes(pickle.dumps(self))
        partial.rename(path)


def origin(name: str, path: Sequence[str]) -> str:
    """The file that a new process with this path would load, or NAMESPACE; "": none. Any parents of the name are namespace packages."""
    for part in name.split("."):
        spec = PathFinder.find_spec(part, path)
        if spec is None:
            break
        if spec.origin is not None:
            return os.path.realpath(spec.origin)
        path = list(spec.submodule_search_locations or ())
    else:
        return NAMESPACE
    for finder in takewhile(lambda each: each is not PathFinder, reversed(sys.meta_path)):  # those of editable installations
        with suppress(Exception):
            spec = finder.find_spec(name, None)
            if spec is not None and spec.has_location and spec.origin:
                return os.path.realpath(spec.origin)
    return ""


class RecordedImports(Imports):
    """Skips a module that does not exist, with a line in the log. Raises SystemExit if an import fails otherwise."""

    def __init__(self, modules: Sequence[str]) -> None:
        self._named: list[str] = []
        self._modules: defaultdict[str, Module] = defaultdict(Module)
        self._assignments: dict[str, Assignment] = {}
        self._path = list(sys.path)
        self._generators = _generator_states()
        # A module moves to the end when it is complete.
        self._at_start = {"__main__", "__mp_main__", "site", *takewhile("site".__ne__, sys.modules)}
        self._began_at = unix_time()
        super().__init__(modules)

    def load(self, modules: Sequence[str]) -> None:
        for name in modules:
            try:
                with self._following_imports(), self._following_assignments(), self._following_draws():
                    super().load([name])
            except Exception as error:  # noqa: BLE001 (the module's own code)
                text = f"--rdzv-conf preload: cannot import {name} ({type(error).__name__}: {' '.join(str(error).split())})"
                if not (isinstance(error, ModuleNotFoundError) and f"{name}.".startswith(f"{error.name}.")):
                    sys.exit(f"raftkv: {text}, so the workers start as new processes")  # it may have run in part
                log_line(f"{text}. Correct its name; any other modules are still preloaded")
            else:
                self._named.append(name)

    def note_read(self, variable: str, value: bytes | None) -> None:
        super().note_read(variable, value)
        self._running().reads.setdefault(variable, digest(value))

    def find_spec(self, fullname: str, path: object = None, target: object = None) -> None:  # noqa: ARG002 (a finder's)
        """Finds nothing."""
        running = self._running()
        running.searches.add(fullname)
        if sys._getframe(2).f_code.co_name == "_find_and_load_unlocked":  # noqa: SLF001 (documented)
            running.imports.add(fullname)

    def record(self) -> Record:
        """Call it directly after the imports."""
        modules = {name: self._described(name) for name in sys.modules.keys() - self._at_start}
        found = {name for name, module in modules.items() if module.file or module.is_namespace}
        searched = {name for module in modules.values() for name in module.searches}
        names = found | (searched - sys.modules.keys())
        return Record(
            named=self._named,
            modules=modules,
            origins={name: origin(name, self._path) for name in names if _depends_on_path(name)},
            before={name: digest(value) for name, value in self._before.items()},
            after={name: digest(value) for name, value in self._after.items()},
            assignments={
                name: each for name, each in self._assignments.items() if self._before.get(name) != self._after.get(name)
            },
        )

    def _described(self, name: str) -> Module:
        module = self._modules[name]
        spec = attributes(sys.modules[name]).get("__spec__")
        module.is_namespace = spec is not None and isinstance(spec.loader, NamespaceLoader)
        if spec is None or not spec.has_location or spec.name != name:
            return module
        is_new = False
        with suppress(OSError):
            is_new = self._began_at < Path(spec.origin).stat().st_mtime <= unix_time()
        if is_new and not origin(name, self._path):
            return module  # each process generates its own, as torch.distributed.nn does
        module.file = spec.origin
        if not is_new:  # otherwise it is unknown which text was loaded
            module.stamp = _stamp(spec.origin)
        return module

    def _running(self) -> Module:
        return self._modules[_running_module()]

    @contextmanager
    def _following_assignments(self) -> Iterator[None]:
        original = os.putenv

        def followed(variable: Any, value: Any, /) -> None:
            original(variable, value)
            self._assignments.setdefault(os.fsdecode(variable), Assignment(_running_module(), frozenset(sys.modules)))

        os.putenv = followed
        try:
            yield
        finally:
            os.putenv = original

    @contextmanager
    def _following_draws(self) -> Iterator[None]:
        """Compares the generators at the start and at the end of each module. No public hook runs at its end."""
        machinery = attributes(sys.modules["importlib._bootstrap"])
        original = machinery["_load_unlocked"]

        def followed(spec: ModuleSpec) -> Any:
            self._note_draws(_running_module())
            try:
                return original(spec)
            finally:
                self._note_draws(spec.name if spec.name in sys.modules else _running_module())  # the importer, if it has failed

        machinery["_load_unlocked"] = followed
        try:
            yield
        finally:
            machinery["_load_unlocked"] = original

    def _note_draws(self, module: str) -> None:
        before = self._generators
        self._generators = _generator_states()
        self._modules[module].draws.update(name for name, state in before.items() if self._generators.get(name) != state)

    @contextmanager
    def _following_imports(self) -> Iterator[None]:
        """A finder misses the imports of loaded modules, and `__import__` misses `import_module`."""
        original = builtins.__import__

        def followed(name: str, globals: Any = None, locals: Any = None, fromlist: Any = (), level: int = 0) -> Any:  # noqa: A002 (Python's names)
            module = original(name, globals, locals, fromlist, level)
            if self in sys.meta_path:  # a library may have kept this function
                self._running().imports.update(_imported_names("." * level + name, globals or {}, fromlist or ()))
            return module

        sys.meta_path.insert(0, self)
        builtins.__import__ = followed
        try:
            yield
        finally:
            sys.meta_path.remove(self)
            if builtins.__import__ is followed:
                builtins.__import__ = original


def _generator_states() -> dict[str, object]:
    states: dict[str, object] = {"random": random.getstate()}
    if numpy_random := _complete_module("numpy.random"):
        _, words, *position = numpy_random.get_state()
        states["numpy.random"] = (words.tobytes(), position)
    if torch := _complete_module("torch"):
        states["torch"] = torch.default_generator.get_state().tolist()
    return states


def _complete_module(name: str) -> Any:
    """None until its import has ended."""
    module = sys.modules.get(name)
    return None if getattr(attributes(module).get("__spec__"), "_initializing", True) else module


def _running_module() -> str:
    """The innermost one that is being imported; "": none."""
    frame: FrameType | None = sys._getframe(1)  # noqa: SLF001 (documented)
    while frame is not None:
        if frame.f_code.co_name == "<module>" and frame.f_globals.get("__spec__") is not None:
            return str(frame.f_globals["__spec__"].name)
        frame = frame.f_back
    return ""


def _imported_names(name: str, importer: Mapping[str, Any], fromlist: Sequence[str]) -> list[str]:
    try:
        name = resolve_name(name, importer.get("__package__"))
    except ImportError:
        return []
    return [name, *(f"{name}.{each}" for each in fromlist if f"{name}.{each}" in sys.modules)]


def _depends_on_path(name: str) -> bool:
    """The modules of a regular package come from its folder."""
    while name := name.rpartition(".")[0]:
        if attributes(sys.modules.get(name)).get("__file__"):
            return False
    return True


def _stamp(file: str) -> str:
    try:
        status = os.stat(file)  # noqa: PTH116 (a restart waits for thousands of these)
    except OSError:
        return "missing"
    return f"{status.st_mtime_ns} {status.st_size}"
