"""Finds the programs that would notice that their modules are already imported.

    the program                                      under `python`          in a forked worker
    sets a variable before it imports a library      the library reads it    the library has read the old value
    has a module with the name of a loaded one       imports its own         gets the loaded one

Where only `--rdzv-conf preload` asks for preloading, such a program starts as a new process.
"""

import ast
import sys
import warnings
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from importlib.machinery import PathFinder
from itertools import takewhile
from pathlib import Path

from raftkv.preloaded.imports import Imports

READ_IN_C = ("OMP_", "GOMP_", "KMP_", "MKL_", "OPENBLAS_", "GOTO_", "BLIS_", "TORCH_CPP_LOG_LEVEL", "TF_CPP_")
"""The prefixes of the variables that libraries read when they are loaded, and not through `os.environ`."""


def difference(arguments: Sequence[str], path: Sequence[str], imports: Imports, environment: Mapping[str, str]) -> str:
    """Why the program needs a new process, with the remedy; "": it does not. `path`: its sys.path."""
    for name in early_variables(_sources(arguments, path), imports.modules, environment):
        if imports.has_read(name) or name.startswith(READ_IN_C):
            return f"the program sets {name}, which they read when they are imported. Set it before torchrun starts instead"
    for own, loaded in _hidden_modules(path):
        return f"they have imported {loaded}, where the program would import {own}. Rename your module"
    return ""


def _hidden_modules(path: Sequence[str]) -> Iterator[tuple[str, str]]:
    """The server has imported with the working directory first in its path, and the program has its own folder there."""
    at_start = {"__main__", "site", *takewhile("site".__ne__, sys.modules)}  # a module moves to the end when it is complete
    folders = [*path[:1], str(Path.cwd())]
    for name, module in list(sys.modules.items()):
        if "." in name or name in at_start or not _file(name, folders):
            continue
        spec, own = getattr(module, "__spec__", None), _file(name, path)
        if own and spec is not None and spec.has_location and Path(own).resolve() != Path(spec.origin).resolve():
            yield own, spec.origin


def _file(name: str, path: Sequence[str]) -> str | None:
    """That of a module or a regular package."""
    spec = PathFinder.find_spec(name, path)
    return None if spec is None else spec.origin


def _sources(arguments: Sequence[str], path: Sequence[str]) -> Iterator[bytes]:
    """The texts that `python` runs with these arguments, in their order."""
    for file in _module_files(arguments[1], path) if arguments[0] == "-m" else arguments[:1]:
        with suppress(OSError):
            if Path(file).is_file():  # reading a pipe would take the text from the worker
                yield Path(file).read_bytes()


def _module_files(name: str, path: Sequence[str]) -> Iterator[str]:
    """Those of its packages, and its own. Imports nothing."""
    for part in (*name.split("."), "__main__"):
        if (spec := PathFinder.find_spec(part, path)) is None:
            return
        if spec.origin is not None:
            yield spec.origin
        path = list(spec.submodule_search_locations or ())


def early_variables(sources: Iterable[bytes], modules: Sequence[str], environment: Mapping[str, str]) -> Iterator[str]:
    """The variables that the top level of the sources changes by name, before it has imported all of the modules."""
    pending = set(modules)
    for source in sources:
        for statement in _statements(source):
            for name in _imported(statement):
                pending = {module for module in pending if not f"{name}.".startswith(f"{module}.")}
            if not pending:
                return
            for node in _outside_functions(statement):
                for key, value in _assignments(node, environment):
                    variable, is_constant = _text(key), isinstance(value, ast.Constant)
                    if variable and not (is_constant and _text(value) == environment.get(variable)):
                        yield variable


def _statements(source: bytes) -> list[ast.stmt]:
    """Empty if there is an error. Running the program reports that, and the warnings."""
    with suppress(SyntaxError, ValueError, RecursionError), warnings.catch_warnings(action="ignore"):
        return ast.parse(source).body
    return []


def _imported(statement: ast.stmt) -> list[str]:
    if isinstance(statement, ast.ImportFrom) and not statement.level:
        return [f"{statement.module}.{each.name}" for each in statement.names]
    return [each.name for each in statement.names] if isinstance(statement, ast.Import) else []


def _outside_functions(statement: ast.stmt) -> Iterator[ast.AST]:
    nodes: list[ast.AST] = [statement]
    while nodes:
        if not isinstance(node := nodes.pop(), ast.FunctionDef | ast.AsyncFunctionDef | ast.Lambda):
            yield node
            nodes.extend(ast.iter_child_nodes(node))


def _assignments(node: ast.AST, environment: Mapping[str, str]) -> Sequence[tuple[ast.expr | None, ast.expr | None]]:
    """The names and values that a node puts into the environment. The value is None if not known, and the constant None removes."""
    match node:
        case ast.Assign(targets=targets, value=value):
            return [(each.slice, value) for each in targets if isinstance(each, ast.Subscript) and _is_environ(each.value)]
        case ast.Delete(targets=targets):
            removed = ast.Constant(None)
            return [(each.slice, removed) for each in targets if isinstance(each, ast.Subscript) and _is_environ(each.value)]
        case ast.AugAssign(target=ast.Subscript(value=owner, slice=key)) if _is_environ(owner):
            return [(key, None)]
        case ast.AugAssign(target=owner, value=ast.Dict(keys=keys, values=values)) if _is_environ(owner):
            return list(zip(keys, values, strict=True))
        case ast.Call(func=ast.Attribute(value=owner, attr=method)) if _is_environ(owner) or method == "putenv":
            return _assignments_of_call(method, node, environment)
    return []


def _assignments_of_call(
    method: str, call: ast.Call, environment: Mapping[str, str]
) -> Sequence[tuple[ast.expr | None, ast.expr | None]]:
    first = call.args[0] if call.args else None
    if method == "update":
        pairs = list(zip(first.keys, first.values, strict=True)) if isinstance(first, ast.Dict) else []
        return [*pairs, *((ast.Constant(each.arg), each.value) for each in call.keywords)]
    if method in {"putenv", "pop" if _text(first) in environment else "setdefault"}:
        return [(first, None)]
    return []


def _is_environ(node: ast.expr) -> bool:
    return getattr(node, "attr", getattr(node, "id", "")) == "environ"


def _text(node: ast.expr | None) -> str | None:
    return node.value if isinstance(node, ast.Constant) and isinstance(node.value, str) else None
