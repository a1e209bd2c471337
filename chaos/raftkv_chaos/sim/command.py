"""`raftkv-chaos sim`: runs seeds in the simulator.

Exit codes: 0 all seeds passed; 1 a seed failed; 2 no result, because all runs of a workload were void or a checker reached
its limit, or invalid options.
"""

import sys
from collections import Counter
from contextlib import closing, nullcontext
from pathlib import Path

import click

from raftkv._runtime.clock import SystemClock
from raftkv_chaos.command import Names
from raftkv_chaos.schedule import KINDS
from raftkv_chaos.sim.campaign import ExecutorError, make_executor, run_case, run_cases
from raftkv_chaos.sim.case import Case
from raftkv_chaos.sim.coverage import Reached, obstacle, run_measured
from raftkv_chaos.sim.knobs import DURATION_S, STORE, WORKLOADS, workload_in_turn
from raftkv_chaos.sim.report import CASE, write_report
from raftkv_chaos.sim.run import UNKNOWN, VIOLATION, VOID, SeedResult
from raftkv_chaos.sim.shrinking import Shrinker
from raftkv_cli.options.parameter_types import Seconds

ALL = "all"
NO_RESULT = 2
"""The exit code for runs that prove nothing."""
PROGRESS_INTERVAL_S = 2.0
MAX_LINE_LENGTH = 300

EXAMPLES = """
\b
Examples:
  raftkv-chaos sim --seeds 0..1000 --jobs 4
  raftkv-chaos sim --seeds 94                           a single seed
  raftkv-chaos sim --seeds 0..200 --nemesis crash,disk  only these faults
  raftkv-chaos sim --seeds 0..200 --workload training   jobs, replica groups and tenants with quotas
  raftkv-chaos sim --workload all --coverage            what the seeds never reach
  raftkv-chaos sim --case chaos-sim-94/case.json        replays a reduced case
  raftkv-chaos sim --seeds 0..100000 --jobs 64 --executor dask://scheduler:8786
"""


class Seeds(click.ParamType):  # type: ignore[type-arg]  # not generic in click 8.1
    """One seed, or A..B for the seeds from A to B-1."""

    name = "seeds"

    def convert(self, value: object, param: click.Parameter | None, ctx: click.Context | None) -> range:
        """Parses the option."""
        first, dots, end = str(value).partition("..")
        try:
            seeds = range(int(first), int(end) if dots else int(first) + 1)
        except ValueError:
            self.fail(f"{value!r} is neither a number nor A..B", param, ctx)
        if not seeds:
            self.fail(f"{value!r} is empty", param, ctx)
        return seeds


@click.command(epilog=EXAMPLES, short_help="Run the deterministic simulator.")
@click.option("--seeds", type=Seeds(), default="0..100", show_default=True, help="A seed, or A..B for the seeds from A to B-1.")
@click.option("--jobs", type=click.IntRange(min=1), default=1, show_default=True, help="Number of processes.")
@click.option(
    "--nemesis",
    "kinds",
    type=Names(KINDS, "kinds"),
    default=",".join(KINDS),
    show_default=True,
    help="Comma-separated kinds of faults, or none.",
)
@click.option(
    "--workload",
    "workloads",
    type=Names([*WORKLOADS, ALL], "workloads"),
    default=STORE,
    show_default=True,
    help=f"What the clients do: {', '.join(WORKLOADS)}. With several, comma-separated, or with all, the seeds take turns.",
)
@click.option("--nodes", type=click.IntRange(1, 7), help="Number of members.  [default: from the seed]")
@click.option(
    "--time",
    "duration_s",
    type=Seconds(1, 3600),
    default=DURATION_S,
    show_default=True,
    help="Virtual seconds under faults.",
)
@click.option(
    "--case",
    "case_file",
    type=click.Path(path_type=Path, dir_okay=False, exists=True),
    help="Run a case.json instead of seeds.",
)
@click.option("--executor", default="", help="dask://host:port, or module:factory of a concurrent.futures.Executor.")
@click.option(
    "--folder",
    type=click.Path(path_type=Path, file_okay=False),
    default=Path(),
    help="Directory for reports.  [default: the current one]",
)
@click.option("--shrink/--no-shrink", default=True, show_default=True, help="Reduce failing cases.")
@click.option("--failures", type=click.IntRange(min=1), default=5, show_default=True, help="Stop after this many failures.")
@click.option("--traces", is_flag=True, help="Print `trace SEED CHECKSUM` for each seed, to compare builds or machines.")
@click.option("--coverage", is_flag=True, help="Print the branches and the pairs of long activities that no seed reached.")
def sim(  # noqa: PLR0917  (click passes them by name)
    seeds: range,
    jobs: int,
    kinds: tuple[str, ...],
    workloads: tuple[str, ...],
    nodes: int | None,
    duration_s: float,
    case_file: Path | None,
    executor: str,
    folder: Path,
    *,
    shrink: bool,
    failures: int,
    traces: bool,
    coverage: bool,
) -> None:
    """Run raftkv in a deterministic simulator under virtual time, with faults from each seed.

    A seed always gives the same run. A seed that fails leaves a directory with its history, its log, a report, and the smallest case
    found that fails the same check.
    """
    if coverage and obstacle():
        raise click.BadParameter(obstacle(), param_hint="--coverage")
    if not workloads:
        raise click.BadParameter("name at least one", param_hint="--workload")
    in_turn = workload_in_turn if ALL in workloads else lambda seed: workloads[seed % len(workloads)]
    drawn = (Case(seed, kinds, nodes, duration_s, workload=in_turn(seed)) for seed in seeds)
    cases = list(drawn) if case_file is None else [_read_case(case_file)]
    run, reached = run_measured if coverage else run_case, Reached()
    progress = SeedProgress(len(cases))
    try:
        pool = make_executor(executor, jobs) if len(cases) > 1 or executor else None
    except ExecutorError as error:
        raise click.BadParameter(str(error), param_hint="--executor") from error
    failing: list[tuple[Case, SeedResult]] = []
    results = ((case, run(case)) for case in cases) if pool is None else run_cases(cases, pool, jobs, run)
    with closing(results), nullcontext() if pool is None else pool:
        for case, result in results:
            progress.count(case.workload, result)
            reached.add(result)
            if traces:
                click.echo(f"trace {case.seed} {result.trace}")
            if result.verdict == VIOLATION:
                click.echo(str(result)[:MAX_LINE_LENGTH])
                failing.append((case, result))
                if len(failing) >= failures:
                    results.close()
                    break
    progress.end()
    if coverage:
        click.echo("\n".join(reached.lines()))
    for case, result in failing:
        _explain(case, result, folder / f"chaos-sim-{case.seed}", shrink=shrink)
    sys.exit(progress.exit_code)


def _read_case(file: Path) -> Case:
    try:
        return Case.from_json(file.read_bytes())
    except ValueError as error:
        raise click.BadParameter(str(error), param_hint="--case") from error


def _explain(case: Case, result: SeedResult, folder: Path, *, shrink: bool) -> None:
    """Writes a report of the smallest case that fails the same check."""
    small = case
    if shrink:
        shrinker = Shrinker(case, result.found_by, progress=ReductionProgress(case.seed).show)
        small = shrinker.shrink()
        assert small.schedule is not None, "a reduced case has its schedule written out"
        assert small.clients is not None, "a reduced case has its clients written out"
        click.echo(
            f"seed {case.seed}: {len(small.schedule.faults)} faults and {len(small.clients)} clients are enough "
            f"({shrinker.runs} runs)"
        )
    write_report(folder, small, small.run(keep=True))
    click.echo(f"  {case.command()}")
    if shrink:
        click.echo(f"  {small.command(folder / CASE)}")
    click.echo(f"  {folder / 'report.html'}")


class ReductionProgress:
    """Prints the first line of a reduction, and then one every few seconds."""

    def __init__(self, seed: int) -> None:
        self._clock = SystemClock()
        self._seed = seed
        self._due = self._clock.now()

    def show(self, line: str) -> None:
        """Called before each run."""
        if self._clock.now() >= self._due:
            self._due = self._clock.now() + PROGRESS_INTERVAL_S
            click.echo(f"reducing seed {self._seed} (--no-shrink skips this): {line}", err=True)


class SeedProgress:
    """Counts results, and prints them."""

    def __init__(self, total: int) -> None:
        self._clock = SystemClock()
        self._total = total
        self._began = self._printed_at = self._clock.now()
        self._verdicts: Counter[str] = Counter()
        self._checked: Counter[str] = Counter()
        """By workload: its seeds that were not void."""
        self._virtual_s = 0.0
        self._acknowledged = 0
        self._injected: Counter[str] = Counter()

    def count(self, workload: str, result: SeedResult) -> None:
        """Adds the result of a seed."""
        self._verdicts[result.verdict] += 1
        self._checked[workload] += result.verdict != VOID
        self._injected.update(result.injected)
        self._virtual_s += result.figures.get("virtual_s", 0.0)
        self._acknowledged += result.counts.get("acknowledged", 0)
        if self._clock.now() - self._printed_at >= PROGRESS_INTERVAL_S:
            self._printed_at = self._clock.now()
            click.echo(self._line(), err=True)

    def end(self) -> None:
        """Prints the summary."""
        click.echo(self._line())
        if self._injected:
            click.echo(
                "faults that took effect: " + ", ".join(f"{count} {name}" for name, count in sorted(self._injected.items()))
            )
        if self._verdicts[VOID]:
            click.echo(f"{self._verdicts[VOID]} void: too few operations were acknowledged")
        for workload, checked in sorted(self._checked.items()):
            if not checked:
                click.echo(f"no result for the workload {workload}: run more seeds, or raise --time")
        if self._verdicts[UNKNOWN]:
            click.echo(f"{self._verdicts[UNKNOWN]} unknown: a checker reached its limit")

    @property
    def exit_code(self) -> int:
        """See the head of the module."""
        if self._verdicts[VIOLATION]:
            return 1
        return 0 if all(self._checked.values()) and not self._verdicts[UNKNOWN] else NO_RESULT

    def _line(self) -> str:
        elapsed_s = max(self._clock.now() - self._began, 1e-6)
        completed = self._verdicts.total()
        return (
            f"{completed}/{self._total} seeds, {self._verdicts[VIOLATION]} failed, {completed / elapsed_s:.2f} seeds/s, "
            f"{self._virtual_s / 3600:.2f} h of virtual time, {self._acknowledged} operations"
        )
