"""`raftkv-chaos run`: runs real processes under faults and checks the result.

Exit codes: 0 all checks passed; 1 a check found a violation; 2 no result, or invalid options.
"""

import asyncio
from collections import Counter
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path

import click

from raftkv.clock import SystemClock, unix_time
from raftkv_chaos.live import report
from raftkv_chaos.live.errors import LiveError
from raftkv_chaos.live.namespaces import why_unavailable
from raftkv_chaos.live.plan import NEMESES
from raftkv_chaos.live.run import Run, RunOptions, RunOutcome
from raftkv_chaos.live.sources import AVAILABLE
from raftkv_chaos.live.target import TARGETS
from raftkv_chaos.live.workloads import WORKLOADS
from raftkv_chaos.schedule import Schedule
from raftkv_cli.parameter_types import SIZE, Seconds
from raftkv_jepsen.verdict import Validity, worst

NO_RESULT = 2

EXAMPLES = """
\b
Examples:
  raftkv-chaos run --time 60 --seed 7
  raftkv-chaos run --nemesis partition,pause --workload register,watch --rate 300
  raftkv-chaos run --initial-state 100M --nemesis throttle,noise,kill --time 3m
  raftkv-chaos run --target etcd --nodes 5           tests a real etcd
  raftkv-chaos run --seed 0 --rounds 20              seeds 0 to 19
  raftkv-chaos run --schedule chaos-raftkv-7-*/schedule.json   the same faults again
"""


class Names(click.ParamType):  # type: ignore[type-arg]  # not generic in click 8.1
    """Comma-separated names from a fixed set; `none` is the empty list."""

    name = "names"

    def __init__(self, known: list[str]) -> None:
        self._known = known

    def convert(self, value: object, param: click.Parameter | None, ctx: click.Context | None) -> tuple[str, ...]:
        """Parses the option; drops duplicates."""
        names = tuple(dict.fromkeys(name.strip() for name in str(value).split(",") if name.strip() not in {"", "none"}))
        if unknown := [name for name in names if name not in self._known]:
            self.fail(f"unknown: {', '.join(unknown)}. Choose from {', '.join(self._known)}", param, ctx)
        return names


@click.command(epilog=EXAMPLES)
@click.option(
    "--target", type=click.Choice(sorted(TARGETS)), default="raftkv", show_default=True, help="The system under test."
)
@click.option("--nodes", type=click.IntRange(1, 9), default=3, show_default=True, help="Number of nodes.")
@click.option(
    "--time", "seconds", type=Seconds(1, 86_400), default=60.0, show_default=True, help="Time under load, such as 90s or 5m."
)
@click.option(
    "--workload", "workloads", type=Names(list(WORKLOADS)), help=f"Comma-separated.  [default: {','.join(WORKLOADS)}]"
)
@click.option(
    "--nemesis",
    "nemeses",
    type=Names(list(NEMESES)),
    default=",".join(NEMESES),
    show_default=True,
    help="Comma-separated, or none.",
)
@click.option("--seed", type=int, default=0, show_default=True, help="Determines the faults and the clients' requests.")
@click.option("--rate", type=click.FloatRange(1, 100_000), default=100.0, show_default=True, help="Operations per second.")
@click.option("--initial-state", type=SIZE, help="Write this much data before the load begins, such as 100M.")
@click.option("--server-option", "server_options", multiple=True, help="A flag for every node, such as --snapshot-count=100.")
@click.option(
    "--folder",
    type=click.Path(path_type=Path, file_okay=False),
    help="Folder for all results.  [default: a new one, named after the date]",
)
@click.option(
    "--schedule",
    type=click.Path(path_type=Path, dir_okay=False, exists=True),
    help="Use the faults of this schedule.json.",
)
@click.option(
    "--network",
    type=click.Choice(["auto", "relays", "namespaces"]),
    default="auto",
    show_default=True,
    help="TCP proxies, or network namespaces, which need root. auto: namespaces if possible.",
)
@click.option(
    "--rounds", type=click.IntRange(min=1), default=1, show_default=True, help="Number of runs, with consecutive seeds."
)
@click.option("--keep-data", is_flag=True, help="Keep the servers' data even if all checks pass.")
def run(  # noqa: PLR0917  (click passes them by name)
    target: str,
    nodes: int,
    seconds: float,
    workloads: tuple[str, ...] | None,
    nemeses: tuple[str, ...],
    seed: int,
    rate: float,
    initial_state: int | None,
    server_options: tuple[str, ...],
    folder: Path | None,
    schedule: Path | None,
    network: str,
    rounds: int,
    keep_data: bool,  # noqa: FBT001  (a switch)
) -> None:
    """Run a cluster of real processes under faults, and check what its clients observed."""
    if not AVAILABLE:
        raise _no_result("this command needs Linux, because it reads /proc to identify connections")
    folder = (folder or Path(f"chaos-{target}-{seed}-{datetime.fromtimestamp(unix_time(), UTC):%Y%m%d-%H%M%S}")).resolve()
    if folder.exists() and any(folder.iterdir()):
        raise _no_result(f"{folder} is not empty")
    given_schedule = None if schedule is None else _schedule(schedule)
    try:
        namespaces = network == "namespaces" or (network == "auto" and not why_unavailable())
        system = TARGETS[target]()
        chosen = tuple(name for name in WORKLOADS if name not in system.skipped_workloads) if workloads is None else workloads
        options = RunOptions(
            system,
            folder,
            nodes,
            seconds,
            chosen,
            nemeses,
            seed,
            rate,
            server_options,
            given_schedule,
            namespaces,
            initial_state or 0,
        )
        found = _rounds(options, rounds, keep_data=keep_data)
    except (LiveError, OSError) as error:
        raise _no_result(str(error)) from error
    raise SystemExit(worst(found).exit_code)


def _rounds(options: RunOptions, rounds: int, *, keep_data: bool) -> list[Validity]:
    """Starts the runs one after the other until one is interrupted, and returns their verdicts."""
    found = []
    for number in range(rounds):
        folder = options.folder / f"seed-{options.seed + number}" if rounds > 1 else options.folder
        outcome = asyncio.run(_run(replace(options, seed=options.seed + number, folder=folder), keep_data=keep_data))
        found.append(outcome.validity)
        if outcome.interrupted:
            break
    if rounds > 1:
        counts = Counter(validity.value for validity in found)
        click.echo(f"{len(found)} runs: " + ", ".join(f"{count} {validity}" for validity, count in counts.items()))
    return found


async def _run(options: RunOptions, *, keep_data: bool) -> RunOutcome:
    run = Run(options, SystemClock(), click.echo)
    outcome = await run.run()
    page = report.write(outcome)
    if not keep_data and not outcome.validity.exit_code:
        run.cluster.delete_data()
    for line in report.lines(outcome):
        click.echo(line)
    click.echo(f"report: {page}")
    return outcome


def _no_result(text: str) -> click.ClickException:
    return NoResultError(text)


class NoResultError(click.ClickException):
    """Ends the command with the exit code for "no result"."""

    exit_code = NO_RESULT


def _schedule(path: Path) -> Schedule:
    try:
        return Schedule.from_json(path.read_text(encoding="utf-8"))
    except ValueError as error:
        raise _no_result(f"{path}: {error}") from error
