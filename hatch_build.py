"""Builds the hot path as C where RAFTKV_NATIVE=1 asks for it: the same modules, compiled by mypyc. Without it the wheel is pure.

    python hatch_build.py FOLDER       the packages, compiled, into FOLDER, to be put first on PYTHONPATH (`make native`)
    python hatch_build.py --check      whether mypyc takes every module, without a C compiler
    RAFTKV_NATIVE=1 pip wheel .        a wheel for this platform (needs a C compiler)

A compiled module lies beside its source and Python prefers it; remove it and the source runs. `make test-wheel` tests the result.
"""

import ast
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any, NoReturn

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

ROOT = Path(__file__).resolve().parent
PACKAGES = ("raftkv", "cli/raftkv_cli", "chaos/raftkv_chaos", "jepsen_like/raftkv_jepsen")
NATIVE = (
    "raftkv/_runtime/clock.py",
    "raftkv/server/reply.py",
    "raftkv/_net/wire.py",
    "raftkv/server/raft/*.py",
    "raftkv/server/state/mvcc/*.py",
    "raftkv/server/watch/*.py",
    "raftkv/server/state/*.py",
    "raftkv/server/state/auth/permissions.py",
    "raftkv/server/state/auth/store.py",
    "raftkv/server/state/quotas/tenant_quotas.py",
    "raftkv/server/storage/engine.py",
    "raftkv/server/storage/overlay.py",
    "raftkv/server/storage/log.py",
    "raftkv/server/storage/shared_values.py",
    "raftkv/server/storage/thread.py",
    "raftkv/server/peer/codec.py",
    "raftkv/server/peer/framing.py",
    "raftkv/server/peer/inbound.py",
    "raftkv/server/peer/link.py",
    "raftkv/server/encoding/*.py",
    "raftkv/server/peer/tcp.py",
    "raftkv/server/replica/applier.py",
    "raftkv/server/replica/backend_quota.py",
    "raftkv/server/replica/flow_control.py",
    "raftkv/server/replica/job_rules_marker.py",
    "raftkv/server/replica/leader/conf_change_queue.py",
    "raftkv/server/replica/leader/forwarded_proposals.py",
    "raftkv/server/replica/leader/pending_voters.py",
    "raftkv/server/replica/leader_tracker.py",
    "raftkv/server/replica/metrics.py",
    "raftkv/server/replica/components.py",
    "raftkv/server/replica/pending_views.py",
    "raftkv/server/replica/proposals.py",
    "raftkv/server/replica/read_index.py",
    "raftkv/server/replica/replica.py",
    "raftkv/server/replica/read_scheduler.py",
    "raftkv/server/replica/request_tracer.py",
    "raftkv/server/replica/state_work.py",
    "raftkv/server/replica/storage_writer.py",
    "raftkv/server/replica/timeline.py",
    "raftkv/server/rpc/audit/*.py",
    "raftkv/server/rpc/kv.py",
    "raftkv/server/rpc/metadata.py",
    "raftkv/server/rpc/method.py",
    "raftkv/server/rpc/quota_limiter.py",
    "raftkv/server/metrics/calls.py",
    "raftkv/server/http2/*.py",
)
"""What a request passes through. The rest runs seldom, or is spent in libraries."""
INTERPRETED = {
    "raftkv/server/raft/config.py",  # these look at their own __slots__
    "raftkv/server/http2/options.py",
    "raftkv/server/http2/server.py",  # asyncio's own classes, once per process or connection
    "raftkv/server/http2/http1_bridge.py",  # pages and JSON
    "raftkv/server/rpc/audit/awaited.py",  # needs a weak reference to a coroutine
}
FATAL = ("Unsupported default attribute value", "Treating generator comprehension as list")
"""Warnings after which mypyc goes on, and makes something else than what is written: what breaks, or reads all at once."""
SUSPENSIONS = (ast.Await, ast.AsyncFor, ast.AsyncWith, ast.Yield, ast.YieldFrom)
REQUIREMENTS = ["mypy==2.5.0", "setuptools>=80", "types-protobuf"]
MYPY_SETTINGS = """
[mypy]
explicit_package_bases = True
ignore_missing_imports = True

[mypy-aiohttp.*,cryptography.*,jwt.*,opentelemetry.*,prometheus_client.*,rocksdict.*,structlog.*,yaml.*]
follow_imports = skip
"""
"""When pip builds a wheel, the dependencies are not installed. Otherwise mypy would need most of its time to analyse them."""
TRANSLATE = """
import os, sys
from mypyc.build import mypycify
level = os.environ.get("MYPYC_OPT_LEVEL", "1")
modules = mypycify(sys.argv[1:], opt_level=level, debug_level="0", group_name="raftkv", multi_file=True)
"""
"""-O2 takes half as long again to compile and makes nothing faster, because most of the time is spent in calls of Python's C API."""
COMPILE = (
    TRANSLATE
    + """
from concurrent.futures import ThreadPoolExecutor
from setuptools import setup
from setuptools.command.build_ext import build_ext

class ParallelBuild(build_ext):
    def build_extensions(self):
        compile_files = self.compiler.compile
        with ThreadPoolExecutor(os.cpu_count()) as pool:
            def compile_each(files, **options):
                largest_first = sorted(files, key=os.path.getsize, reverse=True)
                return [name for names in pool.map(lambda file: compile_files([file], **options), largest_first) for name in names]
            self.compiler.compile = compile_each
            super().build_extensions()

setup(
    name="raftkv", packages=[], py_modules=[], ext_modules=modules, cmdclass={"build_ext": ParallelBuild},
    script_args=["-q", "build_ext", "--inplace", f"--parallel={os.cpu_count()}"],
)
"""
)
"""All code is in one extension module, with a C file for each Python module. setuptools would compile the files of an extension one
after the other.
"""


def build(folder: Path) -> list[Path]:
    """Copies the packages into `folder` and compiles there; returns the compiled files."""
    prepare(folder)
    _run(COMPILE, folder)
    for leftover in ("build", ".mypy_cache"):
        shutil.rmtree(folder / leftover, ignore_errors=True)
    (folder / "mypy.ini").unlink()
    return sorted(folder.rglob("*.so"))


def check() -> None:
    """Translates every module to C and throws that away."""
    with tempfile.TemporaryDirectory() as folder:
        prepare(Path(folder))
        _run(TRANSLATE, Path(folder))


def prepare(folder: Path) -> None:
    """Copies the packages into `folder`, with the changes that make them faster when compiled."""
    _check_handlers()
    _check_lengths()
    for package in PACKAGES:
        target = folder / Path(package).name
        shutil.rmtree(target, ignore_errors=True)
        shutil.copytree(ROOT / package, target, ignore=shutil.ignore_patterns("__pycache__"))
    for module in modules():
        (folder / module).write_text(rewrite((ROOT / module).read_text(), module))
    (folder / "mypy.ini").write_text(MYPY_SETTINGS)


def rewrite(text: str, name: str) -> str:
    """Returns the source that mypyc gets in place of `text`."""
    source = _Source(text, name)
    _check_suspensions(source)
    _check_assignments(source)
    _declare_constants(source)
    _write_constructors(source)
    return source.text()


class _Source:
    """A syntax tree that is being changed. mypyc reads text, and `ast.unparse` of a whole module would move the lines that tracebacks
    name. So only new nodes are unparsed, at the positions of the old ones, and the result must parse to the changed tree.
    """

    def __init__(self, text: str, name: str) -> None:
        self.tree = ast.parse(text, name)
        self._name = name
        self._lines = [*text.encode().splitlines(), b""]  # the columns of nodes count bytes

    def annotate(self, assignment: ast.Assign, annotation: str) -> None:
        """Gives an assignment at the top level an annotation."""
        (target,) = assignment.targets
        annotated = ast.AnnAssign(target, ast.Name(annotation, ast.Load()), assignment.value, simple=1)
        self.tree.body[self.tree.body.index(assignment)] = annotated
        self.print_at(target, f"{ast.unparse(target)}: {annotation}")

    def insert(self, body: list[ast.stmt], after: ast.stmt, statement: str) -> None:
        """Inserts a statement of one line, in place of the blank line that follows `after`."""
        if self._lines[after.end_lineno]:
            self.reject(after, "a blank line must follow this statement")
        body.insert(body.index(after) + 1, ast.parse(statement).body[0])
        self._lines[after.end_lineno] = b" " * after.col_offset + statement.encode()

    def print_at(self, node: ast.expr | ast.keyword, text: str) -> None:
        """Replaces the text of a node that has been changed."""
        line = self._lines[node.lineno - 1]
        self._lines[node.lineno - 1] = line[: node.col_offset] + text.encode() + line[node.end_col_offset :]

    def reject(self, node: ast.stmt, reason: str) -> NoReturn:
        sys.exit(f"{self._name}:{node.lineno}: cannot be compiled: {reason}")

    def text(self) -> str:
        text = b"\n".join(self._lines).decode()
        if ast.dump(ast.parse(text, self._name)) != ast.dump(self.tree):
            sys.exit(f"{self._name}: the rewritten text differs from the rewritten syntax tree")
        return text


def _check_suspensions(source: _Source) -> None:
    """Rejects code that may suspend while it handles an exception. Mypyc keeps that exception in the thread instead of the coroutine,
    so two such tasks raise each other's exception, or never end. The exit of `asyncio.timeout` does not suspend.
    """
    for node in ast.walk(source.tree):
        match node:
            case ast.AsyncWith(items=[ast.withitem(ast.Call(function))]) if ast.unparse(function) == "asyncio.timeout":
                pass
            case ast.AsyncWith():
                source.reject(node, "the exit of `async with` may suspend; move it to a module that is not compiled")
            case ast.Try(handlers=handlers, finalbody=final) | ast.TryStar(handlers=handlers, finalbody=final):
                if any(isinstance(each, SUSPENSIONS) for block in (*handlers, *final) for each in ast.walk(block)):
                    source.reject(node, "`except` or `finally` suspends; move it to a module that is not compiled")


def _check_assignments(source: _Source) -> None:
    """Rejects `a, b = None, f(a)`. Mypy takes the second `a` for the new value, so compiled code raises a TypeError for the old one."""
    for node in ast.walk(source.tree):
        match node:
            case ast.Assign(targets=[ast.Tuple(targets)], value=ast.Tuple(values)) if len(targets) == len(values):
                cleared = set()
                for target, value in zip(targets, values, strict=True):
                    if any(ast.unparse(each) in cleared for each in ast.walk(value)):
                        source.reject(node, "the assignment reads a variable that it sets to a constant; write two statements")
                    if isinstance(value, ast.Constant):
                        cleared.add(ast.unparse(target))


def _declare_constants(source: _Source) -> None:
    """Declares the constants of a module as Final. Otherwise compiled code looks them up by name at each use.

    A name that has an annotation keeps it: `NAME: Threshold = ...` stays a variable, which the simulator can set.
    """
    docstring, *statements = source.tree.body
    source.insert(source.tree.body, docstring, "from typing import Final as _Final")
    for node in statements:
        match node:
            case ast.Assign(targets=[ast.Name(name)]) if name.isupper() and len(name.lstrip("_")) > 1:  # T is a TypeVar
                source.annotate(node, "_Final")


def _write_constructors(source: _Source) -> None:
    """Writes out the constructors of dataclasses, because mypyc leaves the generated ones interpreted: creating a frozen object takes
    0.7 us with a generated constructor, and 0.04 with a written one. Mypy has checked that nothing changes frozen objects.
    """
    fields: dict[str, list[ast.AnnAssign]] = {}  # of each dataclass, with the inherited ones
    for node in source.tree.body:
        match node:
            case ast.ClassDef(decorator_list=[ast.Call(ast.Name("dataclass"), keywords=keywords)]):
                options = {keyword.arg: ast.literal_eval(keyword.value) for keyword in keywords}
            case _:
                continue
        bases = [ast.unparse(base) for base in node.bases]
        if any(base not in fields for base in bases):
            source.reject(node, "the bases of a dataclass must be dataclasses of the same module")
        if any(isinstance(each, ast.FunctionDef) and each.name in {"__init__", "__post_init__"} for each in node.body):
            source.reject(node, "the written constructor would call neither __init__ nor __post_init__")
        fields[node.name] = [*(field for base in bases for field in fields[base]), *filter(_is_field, node.body)]
        source.insert(node.body, node.body[-1], _constructor(source, fields[node.name], kw_only=options.get("kw_only", False)))
        for keyword in keywords:
            if keyword.arg == "frozen":  # would forbid the assignments; the hash stays what it was
                keyword.arg, keyword.value = "unsafe_hash", ast.Constant(options["frozen"] and options.get("eq", True))
                source.print_at(keyword, ast.unparse(keyword))


def _is_field(node: ast.stmt) -> bool:
    match node:
        case ast.AnnAssign(annotation=ast.Name("ClassVar") | ast.Subscript(ast.Name("ClassVar"))):
            return False
    return isinstance(node, ast.AnnAssign)


def _constructor(source: _Source, fields: list[ast.AnnAssign], *, kw_only: bool) -> str:
    parameters, assignments = ["self", *["*"] * kw_only], []
    for field in fields:
        value = name = ast.unparse(field.target)
        parameter = ast.unparse(field)
        match field.value:
            case ast.Call(ast.Name("field"), keywords=[ast.keyword("default_factory", factory)]):
                parameter = f"{name}: {ast.unparse(field.annotation)} | None = None"
                value = f"({ast.unparse(factory)})() if {name} is None else {name}"
            case ast.Call(ast.Name("field")):
                source.reject(field, "default_factory is the only supported argument of field()")
        parameters.append(parameter)
        assignments.append(f"self.{name} = {value}")
    return f"def __init__({', '.join(parameters)}) -> None: {'; '.join(assignments) or 'pass'}"


def _check_handlers() -> None:
    """Mypyc gives a name one type in a whole function. A second `except ... as` of another type compiles, and fails when it catches."""
    for module in modules():
        for function in ast.walk(ast.parse((ROOT / module).read_text())):
            if not isinstance(function, ast.FunctionDef | ast.AsyncFunctionDef):
                continue
            types: dict[str, str] = {}
            for handler in ast.walk(function):
                if isinstance(handler, ast.ExceptHandler) and handler.name and handler.type is not None:
                    caught = ast.unparse(handler.type)
                    if types.setdefault(handler.name, caught) != caught:
                        sys.exit(
                            f"{module}:{handler.lineno}: name this exception otherwise than the {types[handler.name]} above"
                        )


def _check_lengths() -> None:
    """Requires `__bool__` in classes that have `__len__` and are used as `Class | None`. Without it, `if` takes an empty object of that
    type as false in Python, and as true in compiled code.
    """
    trees = {module: ast.parse((ROOT / module).read_text()) for module in modules()}
    sized = set()
    for node in (node for tree in trees.values() for node in ast.walk(tree) if isinstance(node, ast.ClassDef)):
        methods = {method.name for method in node.body if isinstance(method, ast.FunctionDef)}
        if "__len__" in methods and "__bool__" not in methods:
            sized.add(f"{node.name} | None")
    for module, tree in trees.items():
        for node in ast.walk(tree):
            if isinstance(node, ast.BinOp) and ast.unparse(node) in sized:
                sys.exit(f"{module}:{node.lineno}: {ast.unparse(node)}: this class needs `__bool__` beside its `__len__`")


def _run(program: str, folder: Path) -> None:
    command = [sys.executable, "-c", program, *modules()]
    done = subprocess.run(command, check=False, cwd=folder, text=True, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
    if done.returncode or any(warning in done.stdout for warning in FATAL):
        sys.exit(f"{done.stdout}\nmypyc could not compile the modules above")


def modules() -> list[str]:
    """The files to compile, relative to the root."""
    found = {str(path.relative_to(ROOT)) for pattern in NATIVE for path in ROOT.glob(pattern)}
    return sorted(name for name in found - INTERPRETED if not name.endswith("__init__.py"))


class WheelHook(BuildHookInterface[Any]):
    """Adds the .proto files and the compiled modules to a wheel."""

    def dependencies(self) -> list[str]:
        """What building needs beside hatchling."""
        return REQUIREMENTS if self._wanted() else []

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """Called before the wheel is put together."""
        if version == "editable":
            return
        protos = {str(path): f"raftkv/pb/{path.relative_to(ROOT)}" for path in ROOT.glob("proto/*/*.proto")}
        build_data["force_include"].update(protos)
        if not self._wanted():
            return
        self._scratch = tempfile.TemporaryDirectory()
        folder = Path(self._scratch.name)
        build_data["force_include"].update({str(path): str(path.relative_to(folder)) for path in build(folder)})
        build_data["pure_python"] = False
        build_data["infer_tag"] = True

    def _wanted(self) -> bool:
        return os.environ.get("RAFTKV_NATIVE") == "1"


if __name__ == "__main__" and sys.argv[1:] == ["--check"]:
    check()
elif __name__ == "__main__":
    destination = Path(sys.argv[1])
    destination.mkdir(parents=True, exist_ok=True)
    compiled = build(destination)
    print(f"{len(compiled)} compiled modules in {destination}")
