"""Reduces a failing case: removes faults and clients as long as the same check fails (Zeller and Hildebrandt, "Simplifying and
Isolating Failure-Inducing Input", 2002).

Each removal changes everything that follows, so a smaller run often passes or fails differently. Trying is still worthwhile,
because the result is what a person has to read.
"""

from collections.abc import Callable
from dataclasses import replace

from raftkv_chaos.sim.case import Case
from raftkv_chaos.sim.run import VIOLATION, SeedResult

MAX_RUNS = 150

Item = tuple[str, int]
"""(kind, position of a fault or number of a client)"""


class Shrinker:
    """Reduces one case."""

    def __init__(
        self,
        case: Case,
        found_by: str,
        *,
        max_runs: int = MAX_RUNS,
        run_case: Callable[[Case], SeedResult] = Case.run,
        progress: Callable[[str], object] = bool,
    ) -> None:
        """`found_by`: the check that must still fail. `run_case` runs a case. `progress` gets a line before each run."""
        self._whole = case.as_drawn()
        self._found_by = found_by
        self._remaining_runs = max_runs
        self._run_case = run_case
        self._progress = progress
        self.runs = 0

    def shrink(self) -> Case:
        """Returns the smallest failing case that was found."""
        schedule, clients = self._whole.schedule, self._whole.clients
        assert schedule is not None, "written out by as_drawn"
        assert clients is not None, "written out by as_drawn"
        items: list[Item] = [("fault", position) for position in range(len(schedule.faults))]
        items += [("client", number) for number in sorted(clients)]
        return self._case(self._reduce(items))

    def _case(self, items: list[Item]) -> Case:
        schedule = self._whole.schedule
        assert schedule is not None, "written out by as_drawn"
        kept = set(items)
        removed = frozenset(position for position in range(len(schedule.faults)) if ("fault", position) not in kept)
        clients = frozenset(number for kind, number in items if kind == "client")
        return replace(self._whole, schedule=schedule.without(removed), clients=clients)

    def _fails(self, items: list[Item]) -> bool:
        self._remaining_runs -= 1
        self.runs += 1
        result = self._run_case(self._case(items))
        return result.verdict == VIOLATION and result.found_by == self._found_by

    def _reduce(self, items: list[Item]) -> list[Item]:
        """Removes parts of decreasing size (the algorithm ddmin)."""
        parts = 2
        while len(items) > 1 and self._remaining_runs > 0:
            size = -(-len(items) // parts)
            smaller = self._without_one_part(items, size)
            if smaller is not None:
                items, parts = smaller, max(parts - 1, 2)
            elif size == 1:
                break
            else:
                parts = min(2 * parts, len(items))
        return items

    def _without_one_part(self, items: list[Item], size: int) -> list[Item] | None:
        for first in range(0, len(items), size):
            rest = items[:first] + items[first + size :]
            if self._remaining_runs <= 0:
                return None
            faults = sum(kind == "fault" for kind, _ in items)
            most = self.runs + self._remaining_runs
            self._progress(f"run {self.runs + 1} of at most {most}, {faults} faults and {len(items) - faults} clients left")
            if self._fails(rest):
                return rest
        return None
