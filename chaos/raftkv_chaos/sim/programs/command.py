"""`raftkv-chaos programs`: runs generated programs.

Exit codes: 0 no violation; 1 a violation; 2 invalid options.
"""

import sys
from collections.abc import Callable, Generator
from concurrent.futures import Executor, ThreadPoolExecutor
from contextlib import ExitStack, closing
from functools import partial
from typing import NamedTuple

import click

from raftkv._runtime.clock import SystemClock
from raftkv.testing import Cluster
from raftkv_chaos.command import Names
from raftkv_chaos.sim.command import PROGRESS_INTERVAL_S, Seeds
from raftkv_chaos.sim.machine.logs import captured_logs
from raftkv_chaos.sim.programs.drawing import MODELS, cancelled_everywhere, draw_program
from raftkv_chaos.sim.programs.model import Outcome
from raftkv_chaos.sim.programs.program import Program
from raftkv_chaos.sim.programs.simulated import simulate
from raftkv_chaos.sim.programs.threaded import run_on_threads
from raftkv_jepsen.workers import worker_pool

BATCH = 1000
"""The number of seeds that the executor has at a time."""

EXAMPLES = """
\b
Examples:
  raftkv-chaos programs --seeds 0..10000 --jobs 4
  raftkv-chaos programs --seeds 94 --show                   one program, and what it did
  raftkv-chaos programs --recipe queue --every-await        cancels each step at each of its awaits
  raftkv-chaos programs --threads --seeds 0..200 --jobs 16  the blocking classes, against a real node
"""


class Result(NamedTuple):
    """The last run of a seed."""

    program: Program
    outcome: Outcome
    runs: int = 1


@click.command(epilog=EXAMPLES, short_help="Test the client's recipes with generated programs.")
@click.option("--seeds", type=Seeds(), default="0..100", show_default=True, help="A seed, or A..B for the seeds from A to B-1.")
@click.option("--jobs", type=click.IntRange(min=1), default=1, show_default=True, help="Number of programs at a time.")
@click.option("--recipe", "recipes", type=Names(MODELS, "recipes"), help=f"Only these, comma-separated: {', '.join(MODELS)}.")
@click.option("--every-await", is_flag=True, help="Repeat each program with each step cancelled at each of its awaits.")
@click.option("--threads", is_flag=True, help="Use BlockingClient on real threads. The timing does not repeat.")
@click.option("--show", is_flag=True, help="Also print the programs that pass, with their calls.")
@click.option("--failures", type=click.IntRange(min=1), default=5, show_default=True, help="Stop after this many failures.")
def programs(
    *, seeds: range, jobs: int, recipes: tuple[str, ...] | None, every_await: bool, threads: bool, show: bool, failures: int
) -> None:
    """Generate programs that use the client's recipes, and run them under faults.

    A seed determines the tasks, their calls, cancellations and timeouts, and the faults. A program that fails in the simulator is
    reduced, and printed with its calls.
    """
    if threads and every_await:
        raise click.UsageError("--every-await needs the simulator, because a thread cannot be cancelled: leave out --threads")
    clock, done, runs, failed = SystemClock(), 0, 0, 0
    printed_at = clock.now()
    mode = " --threads" * threads + " --every-await" * every_await
    with closing(_results(seeds, recipes or tuple(MODELS), jobs, threads=threads, every_await=every_await)) as results:
        for program, outcome, count in results:
            done, runs, failed = done + 1, runs + count, failed + bool(outcome.violation)
            if outcome.violation or show:
                again = f"raftkv-chaos programs --seeds {program.seed} --recipe {program.recipe}{mode}"
                click.echo(
                    "\n".join([f"seed {program.seed}: {outcome.violation or 'ok'}", str(program), *outcome.trace, again, ""])
                )
            if failed >= failures:
                break
            if clock.now() - printed_at >= PROGRESS_INTERVAL_S:
                printed_at = clock.now()
                click.echo(f"{done}/{len(seeds)} programs, {failed} failed", err=True)
    click.echo(f"{done}/{len(seeds)} programs in {runs} runs, {failed} failed")
    sys.exit(1 if failed else 0)


def _results(seeds: range, recipes: tuple[str, ...], jobs: int, *, threads: bool, every_await: bool) -> Generator[Result]:
    with ExitStack() as stack:
        run: Callable[[Program], Result] = partial(explore, every_await=every_await)
        if threads:
            stack.enter_context(captured_logs(None))
            run = partial(_on_threads, stack.enter_context(Cluster()).endpoints)
        if jobs == 1:
            yield from (run(draw_program(seed, recipes)) for seed in seeds)
            return
        pool: Executor = ThreadPoolExecutor(jobs) if threads else worker_pool(jobs, "spawn")
        stack.callback(pool.shutdown, cancel_futures=True)
        for first in range(0, len(seeds), BATCH):
            yield from pool.map(run, [draw_program(seed, recipes) for seed in seeds[first : first + BATCH]])


def _on_threads(endpoints: list[str], program: Program) -> Result:
    return Result(program, run_on_threads(program, endpoints))


def explore(program: Program, *, every_await: bool = False) -> Result:
    """Simulates a program, and its variants up to the first violation. Reduces one that fails."""
    result = Result(program, simulate(program))
    variants = cancelled_everywhere(program, result.outcome.awaits if every_await else {})
    while (violation := result.outcome.violation) is None:
        if (variant := next(variants, None)) is None:
            return result
        result = Result(variant, simulate(variant), result.runs + 1)

    def fails(smaller: Program) -> bool:
        found = simulate(smaller).violation
        return found is not None and found.found_by == violation.found_by

    reduced = result.program.reduced(fails)
    return Result(reduced, simulate(reduced), result.runs)
