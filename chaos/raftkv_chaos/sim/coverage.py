"""`raftkv-chaos sim --coverage`: the pairs of activities and the branches of server and client that no seed reached.

Each case is measured where it runs, with coverage.py, so every executor works.
"""

import ast
import re
from collections import Counter, defaultdict
from collections.abc import Iterator
from dataclasses import replace
from functools import cache
from importlib.util import find_spec
from pathlib import Path
from typing import Any

import raftkv
from raftkv.server.raft import raft
from raftkv_chaos.sim.activities import POSSIBLE_PAIRS, Pair
from raftkv_chaos.sim.case import Case
from raftkv_chaos.sim.run import SeedResult

ROOT = Path(raftkv.__file__).resolve().parent
MEASURED = ("server", "client", "recipes", "tcpstore")
SIMULATED = ("raft", "replica", "state", "watch", "client", "recipes", "tcpstore")
"""The folders whose missing branches are listed. The others have code for real sockets, files and browsers."""
CLIENT_SIDE = MEASURED[1:]
NEEDS_A_PROCESS = re.compile(r"[Tt]hread|Blocking|fork|child|inherited|getpid|signals")
"""On the client's side, a branch needs a thread, a signal or a fork if this matches its line, or the name of its function or class."""
NOT_SIMULATED = (
    *("client/blocking*", "client/jobs/blocking.py", "client/loop_thread.py", "client/threads.py", "client/event_loop.py"),
    *("client/transport/direct.py", "client/transport/grpcio.py"),
    *("client/forked.py", "client/exit_handlers.py", "client/jobs/signals.py", "tcpstore/process.py"),
)
"""So do all branches of these files. grpcio has threads of its own."""


def obstacle() -> str:
    """Returns why branches cannot be measured here; empty if they can."""
    if find_spec("coverage") is None:
        return "it needs the package coverage: pip install coverage"
    return "" if raft.__file__.endswith(".py") else "compiled code cannot be measured: install raftkv without RAFTKV_NATIVE"


def _measurement() -> Any:
    from coverage import Coverage  # noqa: PLC0415 (optional)

    return Coverage(data_file=None, config_file=False, branch=True, include=[f"{ROOT}/{each}/*" for each in MEASURED])


_measurement_of_process = cache(_measurement)
"""Each new measurement would analyse the source again."""


def run_measured(case: Case) -> SeedResult:
    """Runs a case, with the same trace as without measuring. The result also has the arcs of this process's earlier cases."""
    measurement = _measurement_of_process()
    measurement.start()
    try:
        result = case.run(overlaps=True)
    finally:
        measurement.stop()
    data = measurement.get_data()
    return replace(result, arcs={str(Path(file).relative_to(ROOT)): data.arcs(file) for file in data.measured_files()})


class Reached:
    """What the seeds of a campaign have reached together."""

    def __init__(self) -> None:
        self._overlaps: Counter[Pair] = Counter()
        self._arcs: defaultdict[str, set[tuple[int, int]]] = defaultdict(set)

    def add(self, result: SeedResult) -> None:
        """Adds a result of `run_measured`."""
        self._overlaps.update(result.overlaps)
        for file, arcs in result.arcs.items():
            self._arcs[file].update(arcs)

    def lines(self) -> Iterator[str]:
        """Returns the report."""
        yield from self._branches()
        missing = sorted(POSSIBLE_PAIRS - self._overlaps.keys())
        yield f"pairs of activities on one node: {len(POSSIBLE_PAIRS) - len(missing)} of {len(POSSIBLE_PAIRS)}"
        yield from (f"  never: {one} + {other}" for one, other in missing)
        yield from (f"  unexpected: {one} + {other}" for one, other in sorted(self._overlaps.keys() - POSSIBLE_PAIRS))

    def _branches(self) -> Iterator[str]:
        measurement = _measurement()
        measurement.get_data().add_arcs({str(ROOT / file): arcs for file, arcs in self._arcs.items()})
        total: Counter[str] = Counter()
        taken: Counter[str] = Counter()
        uncounted = 0
        yield "lines with a branch that was never taken:"
        for path in sorted(path for each in MEASURED for path in (ROOT / each).rglob("*.py")):
            parts = path.relative_to(ROOT / "server" if path.is_relative_to(ROOT / "server") else ROOT).parts
            if len(parts) == 1:
                continue
            folder, branches = parts[0], measurement.branch_stats(str(path))
            if folder in CLIENT_SIDE:
                uncounted += sum(branches.pop(line)[0] for line in left_out(path).intersection(branches))
            total[folder] += sum(exits for exits, _ in branches.values())
            taken[folder] += sum(used for _, used in branches.values())
            missing = [str(line) for line, (exits, used) in sorted(branches.items()) if used < exits]
            if missing and folder in SIMULATED:
                yield f"  {'/'.join(parts)}: {' '.join(missing)}"
        yield "branches taken:"
        for name, folders in (*((f"{each}/", [each]) for each in +total), ("client side", CLIENT_SIDE)):
            used, count = (sum(counter[each] for each in folders) for counter in (taken, total))
            yield f"  {name:12}{used:5} of {count:4}  {100 * used / count:5.1f} %"
        yield f"  not counted: {uncounted} branches of the client side that need a thread, a signal or a fork"


def left_out(path: Path) -> set[int]:
    """Returns the lines of a file on the client's side that need a thread, a signal or a fork."""
    source, whole = path.read_text(encoding="utf-8"), any(map(path.match, NOT_SIMULATED))
    lines = {number for number, line in enumerate(source.split("\n"), 1) if whole or NEEDS_A_PROCESS.search(line)}
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef) and NEEDS_A_PROCESS.search(node.name):
            lines.update(range(node.lineno, (node.end_lineno or 0) + 1))
    return lines
