"""Runs the finders of mutants in worker processes. A find counts only if the same seed passes without the mutant."""

import json
import os
import sys
from asyncio import TaskGroup, create_subprocess_exec
from asyncio.subprocess import PIPE, Process
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, field, replace

from raftkv_chaos.mutants.finders import KINDS, TESTS, kind_of
from raftkv_chaos.mutants.hunt import ROOT, Hunt, HuntResult
from raftkv_chaos.mutants.mutant import Mutant

MAX_FALSE_FINDS = 5
"""A search goes on after a seed that also fails without the mutant, unless there are so many."""


class CampaignError(Exception):
    """A worker process has failed."""


@dataclass(frozen=True, slots=True)
class SearchBudget:
    """The limits of the search for a mutant, for each finder."""

    seeds: int = 200
    """0: only the recorded seed is tried."""
    first_seed: int = 0
    seed_s: float = 30.0
    """Processor time for one seed. A seed that takes longer counts as hung, which is a find."""
    finder_s: float = 120.0
    """Processor time for all seeds of a finder."""

    def time_for_seed(self, finder: str) -> float:
        """A test has one seed, which runs all its cases."""
        return max(self.seed_s, self.finder_s) if kind_of(finder) == TESTS else self.seed_s


@dataclass(frozen=True, slots=True)
class Find:
    """The finder and seed that found a mutant, and the failure."""

    finder: str
    seed: int
    what: str


@dataclass(slots=True)
class MutantOutcome:
    """The result of the search for a mutant."""

    mutant: Mutant
    find: Find | None = None
    seeds: int = 0
    """The number of seeds that all finders together have tried."""
    seconds: float = 0.0
    verified: bool = True
    """False: the latest campaign has not reached the mutant yet, and `find` is from an earlier one."""
    false_finds: list[Find] = field(default_factory=list)
    """Finds that also occur without the mutant, because of a bug in the finder or in raftkv."""
    broken: str = ""
    """Why the mutant could not be planted: its edit no longer fits the source."""


async def campaign(
    mutants: Sequence[Mutant],
    budget: SearchBudget,
    *,
    jobs: int,
    on_outcome: Callable[[MutantOutcome], None],
    recorded: Mapping[str, Find],
) -> list[MutantOutcome]:
    """Searches for each mutant. Calls `on_outcome` with each result, and returns all in the order of the mutants.

    `recorded`: earlier finds by the mutant's id, which are tried first.
    """
    outcomes = [MutantOutcome(mutant) for mutant in mutants]
    remaining = iter(outcomes)
    passes: dict[tuple[str, int], bool] = {}

    async def work() -> None:
        worker = await create_subprocess_exec(
            sys.executable, "-m", "raftkv_chaos.mutants.hunt", stdin=PIPE, stdout=PIPE, cwd=ROOT, env=os.environ | {"PYTHONHASHSEED": "0"}
        )  # fmt: skip
        try:
            for outcome in remaining:
                for hunt in _hunts(outcome.mutant, budget, recorded.get(outcome.mutant.id)):
                    if outcome.find is None and not outcome.broken:
                        await _search(worker, hunt, outcome, passes)
                on_outcome(outcome)
        finally:
            if worker.returncode is None:
                worker.terminate()
            await worker.communicate()

    async with TaskGroup() as workers:
        for _ in range(min(jobs, len(outcomes))):
            workers.create_task(work())
    return outcomes


def _hunts(mutant: Mutant, budget: SearchBudget, recorded: Find | None) -> Iterator[Hunt]:
    """Returns the hunts in the order of their expected cost: the recorded seed, its finder, then the cheapest kind of finder."""
    if recorded is not None:
        yield Hunt(mutant.edits, recorded.finder, recorded.seed, 1, budget.time_for_seed(recorded.finder), budget.finder_s)
    first = recorded.finder if recorded is not None else ""
    for name in sorted(mutant.finders if budget.seeds else (), key=lambda name: (name != first, KINDS.index(kind_of(name)))):
        first_seed, seeds = (0, 1) if kind_of(name) == TESTS else (budget.first_seed, budget.seeds)
        yield Hunt(mutant.edits, name, first_seed, seeds, budget.time_for_seed(name), budget.finder_s)


async def _search(worker: Process, hunt: Hunt, outcome: MutantOutcome, passes: dict[tuple[str, int], bool]) -> None:
    """Adds the result of a hunt to the outcome. `passes` remembers the results of seeds without a mutant."""
    result = await _run(worker, hunt)
    outcome.seeds += result.seeds
    outcome.seconds += result.seconds
    if result.outdated:
        outcome.broken = result.what
    elif result.test and hunt.finder != f"tests:{result.test}":
        # The test must also fail alone: it may have failed only because the time for its file was over.
        await _search(worker, replace(hunt, finder=f"tests:{result.test}"), outcome, passes)
    elif result.what:
        find = Find(hunt.finder, hunt.first_seed + result.seeds - 1, result.what)
        if (key := (find.finder, find.seed)) not in passes:
            passes[key] = not (await _run(worker, Hunt((), *key, 1, hunt.seed_s, hunt.seed_s))).what
        if passes[key]:
            outcome.find = find
        else:
            outcome.false_finds.append(find)
            seeds, total_s = hunt.seeds - result.seeds, hunt.total_s - result.seconds
            if seeds > 0 and total_s > 0 and len(outcome.false_finds) < MAX_FALSE_FINDS:
                await _search(worker, replace(hunt, first_seed=find.seed + 1, seeds=seeds, total_s=total_s), outcome, passes)


async def _run(worker: Process, hunt: Hunt) -> HuntResult:
    assert worker.stdin is not None
    assert worker.stdout is not None
    worker.stdin.write(json.dumps(asdict(hunt)).encode() + b"\n")
    if not (line := await worker.stdout.readline()):
        raise CampaignError(f"the worker has failed while it ran {hunt.finder}")
    return HuntResult(**json.loads(line))
