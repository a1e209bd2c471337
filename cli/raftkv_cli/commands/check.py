"""`raftkv check`: tests whether a cluster keeps up with a load, and how much memory keys need."""

import io
import sys
from dataclasses import dataclass
from math import inf
from typing import TYPE_CHECKING, Any

import click

from raftkv.errors import RaftKVError
from raftkv_cli.cli_context import CliContext, with_cli_context
from raftkv_cli.command import Group
from raftkv_cli.options.parameter_types import WholeDuration

if TYPE_CHECKING:
    from raftkv.client import Client
    from raftkv_cli.commands.load_generator import LoadPlan, LoadResult

MIN_SHARE = 0.9
"""Share of a workload's writes per second that must succeed."""
MAX_SLOWEST_S = 0.5
MAX_DEVIATION_S = 0.1


@dataclass(frozen=True, slots=True)
class LoadSize:
    """One of the sizes of --load."""

    writes: int
    """Per second for `check perf`, in total for `check datascale`."""
    clients: int


PERF = {"s": LoadSize(150, 50), "m": LoadSize(1000, 200), "l": LoadSize(8000, 500), "xl": LoadSize(15000, 1000)}
PERF_SECONDS = 60
PERF_KEY_BYTES = 256
PERF_VALUE_BYTES = 1024
DATASCALE = {
    "s": LoadSize(10_000, 50),
    "m": LoadSize(100_000, 100),
    "l": LoadSize(1_000_000, 500),
    "xl": LoadSize(3_000_000, 1000),
}
PAIR_BYTES = 1024
LONG_NAMES = {"small": "s", "medium": "m", "large": "l", "xLarge": "xl"}


class LoadType(click.ParamType):  # type: ignore[type-arg]  # generic only from click 8.4 on
    """The size of a load: s, m, l or xl, or its long name."""

    name = "size"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> str:
        size = LONG_NAMES.get(value, value)
        if size not in PERF:
            self.fail(f"unknown load {value!r}: use s(mall), m(edium), l(arge) or xl(arge)", param, ctx)
        return str(size)


@click.group("check", cls=Group)
def check() -> None:
    """Test the performance of the cluster by writing to it."""


_load_option = click.option("--load", type=LoadType(), default="s", show_default=True, help="Size of the load: s, m, l or xl.")
_compact_option = click.option("--auto-compact", is_flag=True, help="Compact the history afterwards.")
_defrag_option = click.option("--auto-defrag", is_flag=True, help="Defragment the endpoints afterwards.")


@check.command("perf", examples="raftkv check perf --load m --auto-compact")
@_load_option
@click.option("--prefix", default="/etcdctl-check-perf/", show_default=True, help="Prefix to write under; must have no keys.")
@click.option(
    "--duration",
    type=WholeDuration("s", min=1),
    default=PERF_SECONDS,
    show_default=True,
    help="Duration in seconds (raftkv only).",
)
@_compact_option
@_defrag_option
@with_cli_context
def perf(cli: CliContext, /, *, load: str, prefix: str, duration: int, auto_compact: bool, auto_defrag: bool) -> None:
    """Write at a steady rate for a minute, and report whether the cluster kept up.

    Passes with at least 90 % of the rate, no latency above 500 ms, and a standard deviation of at most 100 ms.
    """
    from raftkv_cli.commands.load_generator import LoadPlan

    workload = PERF[load]
    steady = LoadPlan(
        prefix=prefix.encode(),
        key_bytes=PERF_KEY_BYTES,
        value_bytes=PERF_VALUE_BYTES,
        writers=workload.clients,
        rate=workload.writes,
        seconds=duration,
    )

    async def measure(client: Client) -> LoadResult:
        result = await steady.run(cli, _bar(duration))
        await _clean_up(cli, client, steady, compact=auto_compact, defragment=auto_defrag)
        return result

    result = cli.call(measure)
    if not _print_results(result, workload.writes):
        raise click.exceptions.Exit(1)


@check.command("datascale", examples="raftkv check datascale --load s --auto-compact")
@_load_option
@click.option(
    "--prefix", default="/etcdctl-check-datascale/", show_default=True, help="Prefix to write under; must have no keys."
)
@_compact_option
@_defrag_option
@with_cli_context
def datascale(cli: CliContext, /, *, load: str, prefix: str, auto_compact: bool, auto_defrag: bool) -> None:
    """Write many keys, and report how much memory the first endpoint needs for them."""
    from raftkv_cli.commands.load_generator import LoadPlan, resident_memory

    workload = DATASCALE[load]
    everything = LoadPlan(
        prefix=prefix.encode(),
        key_bytes=PAIR_BYTES // 2,
        value_bytes=PAIR_BYTES // 2,
        writers=workload.clients,
        writes=workload.writes,
    )
    click.echo(
        f"Start data scale check for work load [{workload.writes} key-value pairs, {PAIR_BYTES} bytes per key-value, "
        f"{workload.clients} concurrent clients]."
    )

    async def measure(client: Client) -> tuple[LoadResult, float]:
        before = await resident_memory(cli, "before")
        result = await everything.run(cli, _bar(workload.writes))
        used = await resident_memory(cli, "after") - before
        await _clean_up(cli, client, everything, compact=auto_compact, defragment=auto_defrag)
        return result, used

    result, used = cli.call(measure)
    if _errors(result):
        raise click.exceptions.Exit(1)
    click.echo(f"PASS: Approximate system memory used : {used / 1024 / 1024:.2f} MB.")


async def _clean_up(cli: CliContext, client: Client, load: LoadPlan, *, compact: bool, defragment: bool) -> None:
    """Deletes the written keys. The result of the check is printed even if that fails."""
    try:
        deleted = await client.delete(load.prefix, prefix=True, timeout=inf)
    except RaftKVError as error:
        click.echo(f"FAIL: Cleanup failed during key deletion: ERROR({error})")
        return
    if compact:
        revision = deleted.header.revision
        click.echo(f"Compacting with revision {revision}")
        await client.compact(revision, physical=True, timeout=inf)
        click.echo(f"Compacted with revision {revision}")
    if defragment:
        for endpoint in cli.settings.endpoint_list():
            click.echo(f'Defragmenting "{endpoint}"')
            try:
                await client.defragment(endpoint, timeout=inf)
            except RaftKVError as error:
                click.echo(f'Warning: failed to defragment "{endpoint}": {error}', err=True)
                continue
            click.echo(f'Defragmented "{endpoint}"')


def _print_results(result: LoadResult, rate: int) -> bool:
    """Prints the result of each criterion; returns whether all pass."""
    fine = not _errors(result)
    fine &= _print_result(
        result.rate / rate > MIN_SHARE,
        f"PASS: Throughput is {int(result.rate) + 1} writes/s",
        f"FAIL: Throughput too low: {int(result.rate) + 1} writes/s",
    )
    fine &= _print_result(
        result.slowest_s <= MAX_SLOWEST_S,
        f"PASS: Slowest request took {result.slowest_s:f}s",
        f"Slowest request took too long: {result.slowest_s:f}s",
    )
    fine &= _print_result(
        result.deviation_s <= MAX_DEVIATION_S,
        f"PASS: Stddev is {result.deviation_s:f}s",
        f"Stddev too high: {result.deviation_s:f}s",
    )
    click.echo("PASS" if fine else "FAIL")
    return fine


def _print_result(passed: bool, success: str, failure: str) -> bool:  # noqa: FBT001 - it is what is judged
    click.echo(success if passed else failure)
    return passed


def _errors(result: LoadResult) -> bool:
    """Prints the errors of failed writes; returns whether there are any."""
    if result.errors:
        click.echo("FAIL: too many errors")
    for text, count in result.errors.items():
        click.echo(f"FAIL: ERROR({text}) -> {count}")
    return bool(result.errors)


def _bar(length: int) -> Any:
    """A progress bar on stderr if that is a terminal, so that stdout has the result alone."""
    return click.progressbar(length=length, file=sys.stderr if sys.stderr.isatty() else io.StringIO())
