"""Reports the imports of a worker, each with the variables and the path of that moment. preloaded/comparison.py judges them.

The rules of sitecustomize.py apply: the program must not notice it, and it imports only built-in modules.

An event is a dict. Apart from `module`, it has only the fields that have changed since the last event:

    module       the name that the program imports
    variables    digests of all values, because events are written to a file and values may be secrets
    path         sys.path, with absolute folders
    seeded       the global random generators that have a seed, by their modules
    loaded       the files of new top-level modules, however they have come into sys.modules; "": it has none
"""
# ruff: noqa: BLE001, PTH100, SLF001 (no error may reach the program, and pathlib and contextlib would be imports)

import _imp
import os
import sys
from _thread import RLock

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any

CHOSEN_SEEDS = 2**32
"""Programs choose seeds below this. Those that torch and NumPy draw have 64 and 128 bits."""


def digest(value: "str | bytes | None") -> str:
    """Of a variable's value; "": it is not set."""
    return "" if value is None else _imp.source_hash(0, os.fsencode(value)).hex()


def attributes(module: object) -> "dict[str, Any]":
    """Runs no code of the module, because a lazy one would load itself."""
    try:
        return object.__getattribute__(module, "__dict__")  # type: ignore[no-any-return]
    except AttributeError:
        return {}


class ImportEvents:
    """Passes the events of this process to `report`, at most one for each name. In `sys.meta_path` it is a finder that finds nothing."""

    def __init__(self, report: "Callable[[dict[str, Any]], object]") -> None:
        self._report = report
        self._pid = os.getpid()
        self._lock = RLock()
        self._variables = {name: digest(value) for name, value in os.environ.items()}
        self._reported: dict[str, object] = {}
        self._imported: set[str] = set()
        self._loaded = set(sys.modules)
        self._follow("putenv")
        self._follow("unsetenv")
        self._random_has_seed = False
        self._follows_random = False
        if "random" in sys.modules:
            self._follow_random()

    def find_spec(self, fullname: str, path: object = None, target: object = None) -> None:  # noqa: ARG002 (a finder's)
        """`importlib.util.find_spec` also calls it, but imports nothing."""
        caller = sys._getframe(1).f_back
        if caller is not None and caller.f_code.co_name == "_find_and_load_unlocked":
            self.note(fullname)

    def note(self, module: str) -> None:
        """Call it when the program begins to import a module. Never raises."""
        if module in self._imported or os.getpid() != self._pid:
            return
        self._imported.add(module)
        try:
            with self._lock:
                self._report(self._event(module))
            if module == "random" and not self._follows_random:
                self._follow_random()
        except Exception:
            self._pid = 0  # later events would lack the changes in this one

    def _event(self, module: str) -> "dict[str, Any]":
        state: dict[str, object] = {
            "variables": dict(self._variables),
            "path": [os.path.abspath(each) for each in sys.path if isinstance(each, str)],
            "seeded": self._seeded(),
        }
        event = {name: value for name, value in state.items() if self._reported.get(name) != value}
        self._reported = state
        event["module"] = module
        if "." not in module:
            new = sys.modules.keys() - self._loaded
            self._loaded |= new
            event["loaded"] = {
                name: str(attributes(sys.modules.get(name)).get("__file__") or "") for name in new if "." not in name
            }
        return event

    def _seeded(self) -> "list[str]":
        seeded = ["random"] if self._random_has_seed else []
        of_numpy = attributes(sys.modules.get("numpy.random.mtrand")).get("_rand")
        if of_numpy is not None and of_numpy._bit_generator._seed_seq is None:
            seeded.append("numpy.random")
        of_torch = attributes(sys.modules.get("torch")).get("default_generator")
        if of_torch is not None and of_torch.initial_seed() < CHOSEN_SEEDS:
            seeded.append("torch")
        return seeded

    def _follow_random(self) -> None:
        """Its state does not show a seed. No event follows the end of `import random`, so this replaces the base class's method."""
        import _random  # noqa: PLC0415 (`random` imports it, too)

        self._follows_random = True
        call = _random.Random.seed

        def seed(generator: "Any", value: object = None, /) -> None:
            call(generator, value)
            if generator is attributes(sys.modules.get("random")).get("_inst"):
                self._random_has_seed = value is not None

        setattr(_random.Random, "seed", seed)  # noqa: B010 (mypy rejects the assignment)

    def _follow(self, name: str) -> None:
        """`os.environ` calls these functions for each change, and so do programs that set a variable only for C."""
        call = getattr(os, name)

        def followed(variable: "str | bytes", /, *value: "str | bytes") -> None:
            call(variable, *value)
            self._variables[os.fsdecode(variable)] = digest(*value) if value else ""

        followed.__module__ = "os"  # so that it can still be pickled
        followed.__name__ = followed.__qualname__ = name
        setattr(os, name, followed)


def log_to(folder: str) -> None:
    """Appends each event of this process as a line to a file that is named by its process id."""

    def append(event: "dict[str, Any]") -> None:
        # The file does not stay open, because the program may close all descriptors.
        with open(f"{folder}/{os.getpid()}", "ab") as log:  # noqa: PTH123
            log.write(f"{event!a}\n".encode())

    sys.meta_path.insert(0, ImportEvents(append))
