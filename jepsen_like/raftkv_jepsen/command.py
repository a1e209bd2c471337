"""The command `raftkv-jepsen`.

Exit codes: 0 the check passed; 1 it found a violation; 2 no result, or invalid input.
"""

import gc
import os
import sys
from collections.abc import Callable
from concurrent.futures import BrokenExecutor
from contextlib import nullcontext
from pathlib import Path
from typing import Any, Literal

import click

from raftkv._runtime.clock import SystemClock
from raftkv_cli.formats.terminal import echo
from raftkv_cli.main import exit_on_signals_as_process_1
from raftkv_cli.options.parameter_types import Seconds, SizeType
from raftkv_jepsen.checkers import CHECKERS, CheckRequest
from raftkv_jepsen.checking import find_model, judge
from raftkv_jepsen.errors import HistoryError, JepsenError
from raftkv_jepsen.history import History, count_operations
from raftkv_jepsen.linearizability.budget import Budget
from raftkv_jepsen.linearizability.memory import MemoryLimit
from raftkv_jepsen.testing import load_history, write_report
from raftkv_jepsen.verdict import Verdict
from raftkv_jepsen.workers import worker_pool

NO_RESULT = 2
MIN_PARALLEL_OPERATIONS = 20_000
"""The number of operations from which starting processes is worthwhile."""
MAX_SHOWN = 10
COLLECTION_THRESHOLD = 10_000
"""New objects between two garbage collections. Python's default of 2,000 rescans a long history several times."""

CHECK_EXAMPLES = """
\b
Examples:
  raftkv-jepsen check history.jsonl --model cas-register --html report.html
  raftkv-jepsen check run-1/ --model register --max-memory 2GiB
  raftkv-jepsen check client-1.jsonl client-2.jsonl --model counter:Counter
  raftkv-jepsen check history/store.jsonl --model etcd --log history/log.jsonl
"""
BENCH_EXAMPLES = """
\b
Example:
  raftkv-jepsen bench --timeout 10
"""


class ModelName(click.Choice):  # type: ignore[type-arg]  # not generic in click 8.1
    """The name of a built-in model, or `module:Class`."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        return value if ":" in value else super().convert(value, param, ctx)


@click.group(context_settings={"help_option_names": ["-h", "--help"]})
def cli() -> None:
    """Check histories of operations."""


@cli.command(epilog=CHECK_EXAMPLES, short_help="Check a recorded history for consistency.")
@click.argument("files", metavar="FILE...", nargs=-1, required=True, type=click.Path(path_type=Path))
@click.option(
    "--model",
    "-m",
    required=True,
    type=ModelName(sorted(CHECKERS)),
    help="The model to check the history against, or your own as module:Class.",
)
@click.option(
    "--order",
    type=click.Choice(["lines", "time"]),
    help="What orders the events. Times must come from one clock.  [default: lines; time for several files]",
)
@click.option(
    "--log", "log_file", type=click.Path(path_type=Path), help="The committed log as JSON lines, which settles open operations."
)
@click.option(
    "--timeout", type=Seconds(min=0, min_open=True), default=300.0, show_default=True, help="Time limit, such as 30s or 5m."
)
@click.option("--max-steps", type=click.IntRange(min=1), help="Stop the search after this many steps of the model.")
@click.option(
    "--max-memory",
    type=SizeType(),
    help="Stop the search when it uses this much, such as 2GiB.  [default: half of what is available]",
)
@click.option(
    "--jobs",
    type=click.IntRange(min=1),
    help="Number of processes for histories with many keys.  [default: one per CPU; 1 for your own model]",
)
@click.option("--html", type=click.Path(path_type=Path, dir_okay=False), help="Write a report with a time line.")
@click.option(
    "--independent/--no-independent",
    default=None,
    help="Whether each value is [key value], as with Jepsen's independent keys.  [default: detected]",
)
def check(  # noqa: PLR0917  (click passes them by name)
    files: tuple[Path, ...],
    model: str,
    log_file: Path | None,
    timeout: float,
    max_steps: int | None,
    max_memory: int | None,
    jobs: int | None,
    html: Path | None,
    *,
    independent: bool | None,
    order: Literal["lines", "time"] | None,
) -> None:
    """Check the history in FILE: JSON lines, a JSON array, EDN, or a console log of Jepsen.

    Several files, or those in the directory of a recorder, are merged by time.
    """
    clock = SystemClock()
    begun = clock.now()
    found = find_model(model)
    history = load_history(*files, order=order)
    if not history.operations and not history.events:
        raise HistoryError("; skipped ".join([f"{files[0]}: no operations", *history.skipped[:1]]))
    cpus = os.cpu_count() if isinstance(found, str) else 1  # a custom model need not be picklable
    processes = jobs or cpus or 1
    parallel = processes > 1 and len(history.operations) >= MIN_PARALLEL_OPERATIONS
    with worker_pool(processes) if parallel else nullcontext() as executor:
        budget = Budget(max_steps, timeout, clock, MemoryLimit(max_memory, processes=processes if parallel else 1))
        verdict = judge(found, CheckRequest(history, log_file, budget, executor), by_key=independent)
    if html is not None:
        write_report(verdict, html, title=", ".join(file.name for file in files))
    _show(verdict, verdict.history, clock.now() - begun)
    sys.exit(verdict.validity.exit_code)


@cli.command(epilog=BENCH_EXAMPLES)
@click.option("--seed", type=int, default=0, show_default=True, help="Determines the histories.")
@click.option(
    "--timeout",
    type=Seconds(min=0, min_open=True),
    default=60.0,
    show_default=True,
    help="Time limit for each history.",
)
@click.option(
    "--jobs", type=click.IntRange(min=1), help="Number of processes for the history with many keys.  [default: one per CPU]"
)
def bench(seed: int, timeout: float, jobs: int | None) -> None:
    """Measure the checkers on generated histories."""
    from raftkv_jepsen.benchmark import HEADING, measure  # noqa: PLC0415  (a check starts faster)

    click.echo(HEADING)
    with worker_pool(jobs or os.cpu_count() or 1) as executor:
        for figure in measure(SystemClock(), seed, timeout, executor):
            click.echo(str(figure))


def _show(verdict: Verdict, history: History, seconds: float) -> None:
    click.echo(verdict.validity.value)
    for finding in verdict.findings[:MAX_SHOWN]:
        echo(f"  {finding}")
    if len(verdict.findings) > MAX_SHOWN:
        click.echo(f"  and {len(verdict.findings) - MAX_SHOWN} more")
    if verdict.impossible is not None:
        click.echo(f"longest linearizable prefix: {count_operations(len(verdict.prefix))}")
    for part in history.skipped[:MAX_SHOWN]:
        echo(f"skipped: {part}")
    if len(history.skipped) > MAX_SHOWN:
        click.echo(f"skipped: {len(history.skipped) - MAX_SHOWN} more")
    click.echo(f"format: {history.format}")
    for name, count in verdict.counts.items():
        click.echo(f"{name}: {count}")
    for name, rate in verdict.rates.items():
        click.echo(f"{name}: {rate:.4g}")
    click.echo(f"steps: {verdict.steps}")
    click.echo(f"seconds: {seconds:.3f}")


def run(arguments: list[str]) -> int:
    """Runs a command line and returns its exit code."""
    return _exit_code(lambda: cli.main(arguments, prog_name="raftkv-jepsen", standalone_mode=False))


def _exit_code(act: Callable[[], object]) -> int:
    try:
        result = act()
    except click.ClickException as error:
        error.show()
        return NO_RESULT
    except (JepsenError, OSError) as error:
        echo(f"Error: {error}", err=True)
        return NO_RESULT
    except MemoryError, BrokenExecutor:  # a traceback would exit with 1, as a violation does
        echo("Error: the check ran out of memory, or lost a process: check a shorter history, or lower --max-memory", err=True)
        return NO_RESULT
    except SystemExit as ended:
        return ended.code if isinstance(ended.code, int) else NO_RESULT
    return result if isinstance(result, int) else 0


def main() -> None:
    """Runs the command line of this process and exits."""
    exit_on_signals_as_process_1()
    gc.freeze()  # the imported modules stay until the exit, so no collection needs to scan them
    gc.set_threshold(COLLECTION_THRESHOLD)
    sys.exit(run(sys.argv[1:]))


if __name__ == "__main__":
    main()
