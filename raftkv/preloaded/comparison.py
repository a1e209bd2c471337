"""Compares the imports of a worker (observer/import_events.py) with those of the server (record.py).

An import stands for the module, and for all that it has imported in the server and the worker has not yet. A fork would differ if then

    a variable that one of them has read      has another value
    a variable that libraries read in C       has another value, and one of them is compiled or is named in the option
    one of them, or one that they have missed would come from another file
    a generator that one of them has drawn from has a seed

So `import torch; os.environ["HF_HOME"] = ...` differs only if the program imports a preloaded module that reads HF_HOME afterwards.
"""

import os
import sys
from collections.abc import Callable, Iterator, Mapping
from opcode import opmap
from typing import Any

from raftkv.preloaded.imports import SCANNED_PREFIXES
from raftkv.preloaded.record import NAMESPACE, Module, Record, origin
from raftkv.training.observer.import_events import ImportEvents, attributes

READ_IN_C = ("OMP_", "GOMP_", "KMP_", "MKL_", "OPENBLAS_", "GOTO_", "BLIS_", "TF_CPP_", "TORCH_", "ONEDNN_", "MKLDNN_", "DNNL_")
"""The prefixes of the variables that libraries read when they are loaded, and not through `os.environ`."""
SET_FOR_ALL = frozenset({"TORCH_NCCL_ASYNC_ERROR_HANDLING", "KMP_DUPLICATE_LIB_OK", "KMP_INIT_AT_FORK"})
"""Exceptions. torchrun sets the first for process groups, and scikit-learn the others for its own copy of OpenMP."""
READ_LATER = frozenset(
    {
        "TORCH_HOME",
        "TORCH_NCCL_AVOID_RECORD_STREAMS",
        "TORCH_NCCL_BLOCKING_WAIT",
        "TORCH_NCCL_COORD_CHECK_MILSEC",
        "TORCH_NCCL_CUDA_EVENT_CACHE",
        "TORCH_NCCL_DESYNC_DEBUG",
        "TORCH_NCCL_DUMP_ON_TIMEOUT",
        "TORCH_NCCL_ENABLE_MONITORING",
        "TORCH_NCCL_ENABLE_TIMING",
        "TORCH_NCCL_HEARTBEAT_TIMEOUT_SEC",
        "TORCH_NCCL_HIGH_PRIORITY",
        "TORCH_NCCL_LOG_CPP_STACK_ON_UNCLEAN_SHUTDOWN",
        "TORCH_NCCL_NAN_CHECK",
        "TORCH_NCCL_RETHROW_CUDA_ERRORS",
        "TORCH_NCCL_TRACE_BUFFER_SIZE",
        "TORCH_NCCL_WAIT_TIMEOUT_DUMP_MILSEC",
    }
)
"""torch reads the first in Python, and the others for each process group (ProcessGroupNCCL.cpp). A read by an import still counts."""


class Comparison:
    """Of one worker."""

    def __init__(self, record: Record, *, is_fork: bool = False) -> None:
        self._assignments = {} if is_fork else record.assignments  # a fork has them from its start
        self.difference = ""
        """The first one, with its remedy."""
        self.imported: set[str] = set()
        """The modules of the server that the worker has imported."""
        self._record = record
        self._variables: Mapping[str, str] = {}
        self._path: list[str] = []
        self._seeded: list[str] = []

    def add(self, event: Mapping[str, Any]) -> None:
        """Takes the worker's next event. Reads folders."""
        self._variables = event.get("variables", self._variables)
        self._path = event.get("path", self._path)
        self._seeded = event.get("seeded", self._seeded)
        if not self.difference:
            self.difference = next(self._differences(event), "")

    def _differences(self, event: Mapping[str, Any]) -> Iterator[str]:
        for name, file in event.get("loaded", {}).items():
            preloaded = self._file(name)
            if preloaded and os.path.realpath(file) != preloaded:
                yield _other_file(name, file, preloaded)
        name = event["module"]
        if name not in self._record.modules:
            return
        new = self._reach(name, self.imported)
        yield from self._other_origins(new)
        yield from self._seeded_draws(name, new)
        changed = {variable for each in {name, *new} for variable in self._changed_reads(each)}
        if any(map(self._may_read_in_c, new)):
            changed |= self._changed_with(READ_IN_C) - SET_FOR_ALL - READ_LATER
        if changed:
            yield (
                f"the program imports {name} with another value of {min(changed)} than the preloader. "
                "Set it before torchrun starts, or do not preload the module that reads it"
            )
        for variable, assignment in self._assignments.items():
            if self._is_in_other_order(name, variable):
                yield (
                    f"{assignment.module} sets {variable}, and the program imports {name} with another value of it than the "
                    "preloader. Set it before torchrun starts"
                )

    def _seeded_draws(self, name: str, new: Mapping[str, Module]) -> Iterator[str]:
        for generator in self._seeded:
            for each in sorted({name, *new}):
                if generator in self._record.modules[each].draws:
                    yield (
                        f"the program seeds {generator} before it imports {name}, and the import of {each} draws from that "
                        "generator. Set the seed after the imports"
                    )

    def _is_in_other_order(self, name: str, variable: str) -> bool:
        """Whether the module depends on a variable that the imports set, and only one of the two processes has set it by then."""
        reads, assignment = self._record.modules[name].reads, self._assignments[variable]
        is_read_in_c = variable.startswith(READ_IN_C) and variable not in READ_LATER
        may_read = variable in reads or (is_read_in_c and self._may_read_in_c(name))
        value = self._variables.get(variable, "")
        if not may_read or variable in SET_FOR_ALL or reads.get(variable) == value or name == assignment.module:
            return False
        if name in assignment.earlier:
            return value != self._record.before.get(variable, "")
        return value != self._record.after.get(variable, "") and assignment.module not in self._reach(name, set())

    def _reach(self, name: str, imported: set[str]) -> dict[str, Module]:
        """Adds to `imported`, and returns the modules that are new there."""
        new = {}
        pending = [name]
        while pending:
            name = pending.pop()
            if name in self._record.modules and name not in imported:
                imported.add(name)
                new[name] = self._record.modules[name]
                pending += [name.rpartition(".")[0], *(new[name].imports - imported)]
        return new

    def _other_origins(self, new: Mapping[str, Module]) -> Iterator[str]:
        missed = {name for module in new.values() for name in module.searches if name not in self._record.modules}
        for name in sorted({*new, *missed} & self._record.origins.keys()):
            own = origin(name, self._path)
            at_first = self._record.origins[name]
            if own == at_first:
                continue
            preloaded = self._file(name) or at_first  # they differ if a library has extended the path
            if name in new and new[name].is_namespace:
                preloaded = NAMESPACE
            if own != preloaded:
                yield _other_file(name, own, preloaded)

    def _file(self, name: str) -> str:
        module = self._record.modules.get(name)
        return os.path.realpath(module.file) if module and module.file else ""

    def _changed_reads(self, name: str) -> Iterator[str]:
        for variable, value in self._record.modules[name].reads.items():
            if self._variables.get(variable, "") != value and self._is_changed(variable):
                yield variable
        if name in SCANNED_PREFIXES:
            yield from self._changed_with(SCANNED_PREFIXES[name])

    def _may_read_in_c(self, name: str) -> bool:
        if any(f"{each}.".startswith(f"{name}.") for each in self._record.named):
            return True
        return self._record.modules[name].file.endswith(".so") and name not in sys.stdlib_module_names

    def _changed_with(self, prefixes: str | tuple[str, ...]) -> set[str]:
        return {
            name for name in {*self._variables, *self._record.before} if name.startswith(prefixes) and self._is_changed(name)
        }

    def _is_changed(self, variable: str) -> bool:
        """A value that the imports set themselves is no change."""
        return self._variables.get(variable, "") not in {
            self._record.before.get(variable, ""),
            self._record.after.get(variable, ""),
        }


def _other_file(name: str, own: str, preloaded: str) -> str:
    return (
        f"the program finds {own or 'no file'} for the module {name}, and the preloader {preloaded or 'none'}. "
        "Set PYTHONPATH before torchrun starts, or rename your module or directory"
    )


class ForkCheck:
    """Calls `warn` in a forked worker at the first import that differs. The server makes it, so that no restart waits for that."""

    def __init__(self, record: Record, warn: Callable[[str], object]) -> None:
        self._comparison = Comparison(record, is_fork=True)
        self._warn = warn
        self._events: ImportEvents | None = None
        for name in record.modules:
            spec = attributes(sys.modules.get(name)).get("__spec__")
            if spec is not None and spec.name == name:
                spec._initializing = _ImportSensor(spec, self._on_import)  # noqa: SLF001 (see the class)

    def begin(self) -> None:
        """Call it in the worker, directly before its program."""
        self._events = ImportEvents(self._compare)

    def _on_import(self, name: str) -> bool:
        """Returns whether the import is one of the program."""
        if self._events is None:
            return False
        if name not in self._comparison.imported and not self._comparison.difference:
            self._events.note(name)
        return True

    def _compare(self, event: Mapping[str, Any]) -> None:
        self._comparison.add(event)
        if self._comparison.difference:
            self._warn(self._comparison.difference)


class _ImportSensor:
    """Stands for False in `__spec__._initializing`, which Python tests at each import of a loaded module.

    No finder is called for such an import, and a replaced `__import__` would show in tracebacks and in the places of warnings.
    """

    def __init__(self, spec: Any, on_import: Callable[[str], bool]) -> None:
        self._spec = spec
        self._on_import = on_import

    def __bool__(self) -> bool:
        caller = sys._getframe().f_back  # noqa: SLF001 (documented)
        if caller is None:
            return False
        is_statement = caller.f_code.co_code[caller.f_lasti] == opmap["IMPORT_NAME"]
        is_import = is_statement or caller.f_code.co_name == "_find_and_load"  # Python also tests it for a missing attribute
        if is_import and self._on_import(self._spec.name):
            self._spec._initializing = False  # noqa: SLF001
        return False

    def __reduce__(self) -> tuple[type[bool], tuple[()]]:
        return bool, ()
