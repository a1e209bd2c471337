"""`raftkv-chaos run`: runs real processes under faults and checks the result.

Exit codes: 0 all checks passed; 1 a check found a violation; 2 no result, or invalid options.
"""

import asyncio
import secrets
import sys
from collections import Counter
from dataclasses import replace
from datetime import UTC, datetime
from math import isnan
from pathlib import Path

import click
from click.core import ParameterSource

from raftkv._runtime.clock import SystemClock, unix_time
from raftkv.errors import ConfigError
from raftkv_chaos.command import Names
from raftkv_chaos.live import report
from raftkv_chaos.live.access import Access
from raftkv_chaos.live.errors import LiveError
from raftkv_chaos.live.game_day import GameDay
from raftkv_chaos.live.namespaces import why_unavailable
from raftkv_chaos.live.plan import NEMESES
from raftkv_chaos.live.run import LocalRun, RunOptions, RunOutcome
from raftkv_chaos.live.target import TARGETS, Target
from raftkv_chaos.live.workloads import WORKLOADS
from raftkv_chaos.schedule import Schedule
from raftkv_cli.cli_context import CliContext
from raftkv_cli.options.global_options import GlobalOption, global_options, global_settings
from raftkv_cli.options.parameter_types import SIZE, Seconds, is_unicode
from raftkv_jepsen.verdict import Validity, worst

NO_RESULT = 2
RATE, GAME_DAY_RATE = 100.0, 20.0
CLIENT_SETTINGS = {"cacert", "cert", "key", "insecure_skip_tls_verify", "insecure_transport", "user", "password"}
CLIENT_SETTINGS |= {"dial_timeout", "command_timeout"}
"""The options of `raftkv` that a game day takes, with their variables. RAFTKV_ENDPOINTS never starts a game day."""
LOCAL_ONLY = {
    "target",
    "nodes",
    "nemeses",
    "seed",
    "initial_state",
    "large_values",
    "server_options",
    "schedule",
    "network",
    "rounds",
}
LOCAL_ONLY |= {"keep_data"}

EXAMPLES = """
\b
Examples:
  raftkv-chaos run --time 60 --seed 7
  raftkv-chaos run --nemesis partition,pause --workload register,watch --rate 300
  raftkv-chaos run --initial-state 100M --nemesis throttle,noise,kill --time 3m
  raftkv-chaos run --target etcd --nodes 5           tests a real etcd
  raftkv-chaos run --seed 0 --rounds 20              seeds 0 to 19
  raftkv-chaos run --schedule chaos-raftkv-7-*/schedule.json   the same faults again

\b
A game day on your own cluster:
  raftkv-chaos run --endpoints a:2379,b:2379,c:2379 --time 10m
  raftkv-chaos run --endpoints a:2379,b:2379,c:2379 --fault 'ssh a systemctl restart raftkv'
"""


class NoResultError(click.ClickException):
    """Ends the command with the exit code for "no result"."""

    exit_code = NO_RESULT


@click.command(epilog=EXAMPLES, short_help="Inject faults into real processes, and check consistency.")
@click.option(
    "--target", type=click.Choice(sorted(TARGETS)), default="raftkv", show_default=True, help="The system under test."
)
@click.option("--nodes", type=click.IntRange(1, 9), default=3, show_default=True, help="Number of members.")
@click.option(
    "--time", "seconds", type=Seconds(1, 86_400), default=60.0, show_default=True, help="Time under load, such as 90s or 5m."
)
@click.option("--workload", "workloads", type=Names(WORKLOADS), help=f"Comma-separated.  [default: {','.join(WORKLOADS)}]")
@click.option(
    "--nemesis",
    "nemeses",
    type=Names(NEMESES),
    default=",".join(NEMESES),
    show_default=True,
    help="Comma-separated, or none.",
)
@click.option("--seed", type=int, default=0, show_default=True, help="Determines the faults and the clients' requests.")
@click.option(
    "--rate",
    type=click.FloatRange(1, 100_000),
    help=f"Operations per second.  [default: {RATE:g}; game day: {GAME_DAY_RATE:g}]",
)
@click.option("--initial-state", type=SIZE, help="Write this much data before the load begins, such as 100M.")
@click.option("--large-values", is_flag=True, help="Also overwrite, delete and read values of up to 1 MB.")
@click.option("--server-option", "server_options", multiple=True, help="A flag for every member, such as --snapshot-count=100.")
@click.option(
    "--folder",
    type=click.Path(path_type=Path, file_okay=False),
    help="Directory for all results.  [default: a new one, named after the date]",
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
@click.option("--keep-data", is_flag=True, help="Keep the members' data even if all checks pass.")
@click.option("--endpoints", metavar="HOST:PORT,...", help="Run a game day on this cluster, instead of starting one.")
@click.option("--prefix", default="raftkv-chaos/", show_default=True, help="A game day uses a new prefix below this one.")
@click.option(
    "--fault",
    "commands",
    metavar="COMMAND",
    multiple=True,
    help="A shell command that a game day runs once, to cause and end a fault. May be repeated.",
)
def run(  # noqa: PLR0917  (click passes them by name)
    target: str,
    nodes: int,
    seconds: float,
    workloads: tuple[str, ...] | None,
    nemeses: tuple[str, ...],
    seed: int,
    rate: float | None,
    initial_state: int | None,
    server_options: tuple[str, ...],
    folder: Path | None,
    schedule: Path | None,
    network: str,
    rounds: int,
    keep_data: bool,  # noqa: FBT001  (a switch)
    large_values: bool,  # noqa: FBT001  (a switch)
    endpoints: str | None,
    prefix: str,
    commands: tuple[str, ...],
) -> None:
    """Run a cluster of real processes under faults, and check what its clients observed.

    With --endpoints, check a running cluster of raftkv or etcd while you cause the faults. Such a game day writes only below
    --prefix, never compacts or changes members, and removes its keys and leases at the end.
    """
    _reject_unsuitable_options(workloads or (), game_day=endpoints is not None)
    if isnan(seconds + (rate or 0)):
        raise NoResultError("--time and --rate must be numbers")
    if endpoints is None and sys.platform != "linux":
        raise NoResultError("this command needs Linux, because it reads /proc to identify connections")
    name = f"{target}-{seed}" if endpoints is None else "game-day"
    folder = (folder or Path(f"chaos-{name}-{datetime.fromtimestamp(unix_time(), UTC):%Y%m%d-%H%M%S}")).resolve()
    if folder.exists() and any(folder.iterdir()):
        raise NoResultError(f"{folder} is not empty")
    given_schedule = None if schedule is None else _schedule(schedule, nodes)
    try:
        if endpoints is None:
            system = TARGETS[target]()
            namespaces = network == "namespaces" or (network == "auto" and not why_unavailable())
            usual = tuple(name for name in WORKLOADS if name not in system.skipped_workloads)
            options = RunOptions(system, folder, nodes, seconds, usual, nemeses, seed, rate or RATE, server_options)
            options = replace(
                options,
                schedule=given_schedule,
                namespaces=namespaces,
                initial_bytes=initial_state or 0,
                large_values=large_values,
            )
        else:
            access, usual = _access(endpoints, prefix), tuple(name for name in WORKLOADS if name != "compaction")
            options = RunOptions(
                Target("endpoints", (), uses_libc=False), folder, len(access.endpoints), seconds, usual, commands, access=access
            )
            options = replace(options, seed=secrets.randbits(48), rate=rate or GAME_DAY_RATE)  # the seed determines lease ids
        options = options if workloads is None else replace(options, workloads=workloads)
        folder.mkdir(parents=True, exist_ok=True)
        found = _rounds(options, rounds, keep_data=keep_data)
    except (LiveError, ConfigError, OSError) as error:
        raise NoResultError(str(error)) from error
    raise SystemExit(worst(found).exit_code)


run.params += [option for option in global_options(from_environment=True) if option.setting in CLIENT_SETTINGS]


def _reject_unsuitable_options(workloads: tuple[str, ...], *, game_day: bool) -> None:
    context = click.get_current_context()
    for option in context.command.params:
        if context.get_parameter_source(option.name or "") is not ParameterSource.COMMANDLINE:
            continue
        if game_day and option.name in LOCAL_ONLY:
            advice = "; cause faults yourself, or with --fault" if option.name in {"nemeses", "schedule"} else ""
            raise NoResultError(f"{option.opts[0]} is for a cluster that the run starts, not for --endpoints{advice}")
        if not game_day and (option.name in {"prefix", "commands"} or isinstance(option, GlobalOption)):
            raise NoResultError(f"{option.opts[0]} needs --endpoints")
    if game_day and "compaction" in workloads:
        raise NoResultError("a game day never compacts: leave compaction out of --workload")


def _access(endpoints: str, prefix: str) -> Access:
    """The run deletes its whole prefix, so that is always a new one."""
    if not is_unicode(prefix):
        raise NoResultError("--prefix is not valid UTF-8")
    settings = replace(global_settings(click.get_current_context()), endpoints=endpoints)
    given = CliContext(settings).client()._arguments()  # noqa: SLF001  (checked and completed as for any command of raftkv)
    arguments = {name: given[name] for name in ("user", "password", "tls", "timeout", "dial_timeout")}
    return Access(settings.endpoint_list(), f"{prefix.removesuffix('/')}/{secrets.token_hex(6)}/", **arguments)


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
    run = (LocalRun if options.access is None else GameDay)(options, SystemClock(), click.echo)
    outcome = await run.run()
    page = report.write(outcome)
    if isinstance(run, LocalRun) and not keep_data and not outcome.validity.exit_code:
        run.cluster.delete_data()
    for line in report.lines(outcome):
        click.echo(line)
    click.echo(f"report: {page}")
    return outcome


def _schedule(path: Path, nodes: int) -> Schedule:
    try:
        schedule = Schedule.from_json(path.read_bytes())
    except ValueError as error:
        raise NoResultError(f"{path}: {error}") from error
    if beyond := [fault for fault in schedule.faults if getattr(fault, "node", 0) not in range(-1, nodes + 1)]:
        raise NoResultError(f"{path}: {beyond[0]} names a member that --nodes {nodes} does not have")
    return schedule
