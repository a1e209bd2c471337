"""Intercepts the calls of libraries, which the program may import later or never."""

import inspect
import sys
from collections import defaultdict
from collections.abc import Callable, Sequence
from functools import reduce, wraps
from importlib.machinery import ModuleSpec, PathFinder
from types import ModuleType
from typing import Any

Arguments = dict[str, Any]


class Patches:
    """A finder for `sys.meta_path` that changes modules right after their import."""

    def __init__(self) -> None:
        self._pending: dict[str, list[Callable[[ModuleType], None]]] = defaultdict(list)
        sys.meta_path.insert(0, self)

    def before(self, target: str, hook: Callable[[Arguments], object]) -> None:
        """Calls `hook` before each call of `module:Class.function`. It gets the arguments by name, and may change them."""
        module, _, path = target.partition(":")
        *owners, name = path.split(".")

        def patch(imported: ModuleType) -> None:
            owner = reduce(getattr, owners, imported)
            setattr(owner, name, _hooked(getattr(owner, name), hook))

        if module in sys.modules:
            patch(sys.modules[module])
        else:
            self._pending[module].append(patch)

    def find_spec(self, name: str, path: Sequence[str] | None, _target: ModuleType | None = None, /) -> ModuleSpec | None:
        if name not in self._pending or (spec := PathFinder.find_spec(name, path)) is None or spec.loader is None:
            return None
        execute = spec.loader.exec_module

        def execute_and_patch(module: ModuleType) -> None:
            execute(module)
            for patch in self._pending[name]:
                patch(module)

        vars(spec.loader)["exec_module"] = execute_and_patch
        return spec


def _hooked(function: Callable[..., Any], hook: Callable[[Arguments], object]) -> Callable[..., Any]:
    signature = inspect.signature(function)

    @wraps(function)
    def call(*args: Any, **options: Any) -> Any:
        bound = signature.bind(*args, **options)
        hook(bound.arguments)
        return function(*bound.args, **bound.kwargs)

    return call
