"""`raftkv top`: a live overview of the members of a cluster, and of its elections and training jobs.

At a terminal it refreshes in place; otherwise, or with --once, it prints one overview and exits.
"""

import asyncio
import os
import signal
import sys
import termios
import tty
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING

import click

from raftkv_cli.cli_context import CliContext, with_cli_context
from raftkv_cli.command import Command
from raftkv_cli.formats import go
from raftkv_cli.formats.narrow import fitting
from raftkv_cli.formats.printable import columns
from raftkv_cli.formats.terminal import visible
from raftkv_cli.inspection.facts import ClusterFacts, MemberFacts
from raftkv_cli.inspection.gather import inspect_cluster
from raftkv_cli.inspection.workload import Section, inspect_workload
from raftkv_cli.main import KILLED_BY
from raftkv_cli.options.parameter_types import BYTES, DURATION
from raftkv_cli.processes.signals import SignalQueue, run_interruptible

if TYPE_CHECKING:
    from rich.console import Group
    from rich.table import Table
    from rich.text import Text

COLUMNS = ("member", "role", "term", "applied", "lag", "writes/s", "reads/s", "sync p99", "watches", "files", "size", "memory")
PLAIN_WIDTH = 160
ROLE_STYLES = {"leader": "bold green", "denied": "yellow", "unreachable": "red"}


class CounterRates:
    """The two latest polls of a cluster, and the growth of counters between them."""

    def __init__(self, first: ClusterFacts) -> None:
        self.now = first
        self._before = first

    def update(self, cluster: ClusterFacts) -> None:
        """Adds a poll."""
        self._before, self.now = self.now, cluster

    def rate(self, member: MemberFacts, metric: str) -> float:
        """Returns the growth of a counter per second; zero if it was reset."""
        seconds = self.now.now_s - self._before.now_s
        earlier = next((one for one in self._before.members if one.id == member.id and one.metrics is not None), None)
        if member.metrics is None or earlier is None or earlier.metrics is None or seconds <= 0:
            return 0.0
        return max(0.0, member.metrics.value(metric) - earlier.metrics.value(metric)) / seconds


@click.command(
    "top",
    cls=Command,
    examples="""
    raftkv top
    raftkv top --interval 5s
    raftkv top --once
    """,
)
@click.option("--interval", type=DURATION, default="2s", show_default=True, help="Refresh interval.")
@click.option("--once", is_flag=True, help="Print one overview, with rates over one interval, and exit.")
@click.option("--prefix", type=BYTES, default="", help="Only the elections and jobs whose names start with this.")
@with_cli_context
def top(cli: CliContext, /, *, interval: float, once: bool, prefix: bytes) -> None:
    """Show members, request rates, elections and jobs live, until q or Ctrl-C."""
    if cli.settings.write_out != "simple":
        raise click.UsageError("top supports the format simple only")
    cli.client()  # invalid options fail the command once
    run_interruptible(_once(cli, interval, prefix) if once or not sys.stdout.isatty() else _live(cli, interval, prefix))


async def _once(cli: CliContext, interval: float, prefix: bytes) -> None:
    from rich.console import Console

    rates = CounterRates(await inspect_cluster(cli, hashes=False))
    await asyncio.sleep(interval)
    rates.update(await inspect_cluster(cli, hashes=False))
    width = None if sys.stdout.isatty() else PLAIN_WIDTH
    console = Console(width=width, highlight=False)
    console.print(overview(rates, sys.maxsize if width else console.width, await inspect_workload(cli, rates.now, prefix)))


async def _live(cli: CliContext, interval: float, prefix: bytes) -> None:
    """Refreshes until q or a signal, and then restores the terminal."""
    received: list[int] = []
    async with asyncio.TaskGroup() as tasks:
        refreshing = tasks.create_task(_refresh(cli, interval, prefix))

        def stop(number: int) -> None:
            received.append(number)
            refreshing.cancel()

        with SignalQueue((signal.SIGTERM, signal.SIGHUP)) as signals, signals.handled_by(stop), _on_q(refreshing.cancel):
            await asyncio.wait([refreshing])
    if received:
        raise click.exceptions.Exit(KILLED_BY + received[0])


async def _refresh(cli: CliContext, interval: float, prefix: bytes) -> None:
    from rich.console import Console, Group
    from rich.live import Live

    console: Console = Console(highlight=False)
    rates = CounterRates(await inspect_cluster(cli, hashes=False))
    with Live(console=console, screen=True, auto_refresh=False) as live:
        while True:
            sections = await inspect_workload(cli, rates.now, prefix)
            keys = _text(
                f"q or Ctrl-C: quit   refreshes every {interval:g}s", "dim"
            )  # first, where a low terminal does not cut it
            live.update(Group(keys, overview(rates, console.width, sections)), refresh=True)
            await asyncio.sleep(interval)
            rates.update(await inspect_cluster(cli, hashes=False))


@contextmanager
def _on_q(leave: Callable[[], object]) -> Iterator[None]:
    """Reads single keys, if stdin is the terminal and this process is in its foreground."""
    try:
        keyboard = sys.stdin.fileno()
        before = termios.tcgetattr(keyboard) if os.tcgetpgrp(keyboard) == os.getpgrp() else None
    except OSError, termios.error:
        before = None
    if before is None:
        yield
        return

    def read() -> None:
        keys = b""
        with suppress(OSError):
            keys = os.read(keyboard, 1024)
        if not keys or b"q" in keys.lower():  # no keys: the terminal was closed
            leave()

    loop = asyncio.get_running_loop()
    tty.setcbreak(keyboard, termios.TCSANOW)
    loop.add_reader(keyboard, read)
    try:
        yield
    finally:
        loop.remove_reader(keyboard)
        with suppress(termios.error):
            termios.tcsetattr(keyboard, termios.TCSANOW, before)


def overview(rates: CounterRates, width: int = PLAIN_WIDTH, sections: Sequence[Section] = ()) -> Group:
    """Returns the overview, with the columns that fit into `width`."""
    from rich.console import Group

    workload = [line for section in sections for line in _section(section, min(width, PLAIN_WIDTH))]
    return Group(_headline(rates.now), _table(rates, width), *_alarms(rates.now), *_unread(rates.now), *workload)


def _section(section: Section, width: int) -> Iterator[Text]:
    if section.rows:
        rows = [[visible(cell) for cell in row] for row in (section.columns, *section.rows)]
        kept = fitting(rows[0], rows[1:], [max(map(len, column)) + 2 for column in zip(*rows, strict=True)], width + 2)
        heading, *lines = (line.decode() for line in columns([[row[at] for at in kept] for row in rows]))
        yield from (_text(""), _text(heading, "bold"), *map(_text, lines))
    if section.note:
        yield _text(section.note, "yellow")


def _text(text: str, style: str = "") -> Text:
    """Rich would read markup and emoji codes in a str, and names may look like them: `gpu[a]`, `[fd00::1]:2379`."""
    from rich.text import Text

    return Text.assemble((visible(text), style))


def _headline(cluster: ClusterFacts) -> Text:
    if cluster.members and all(member.denied for member in cluster.members):
        return _text("access denied", "yellow")
    leader = cluster.leader
    newest = leader or max(
        cluster.responding, key=lambda member: member.status.header.revision if member.status else 0, default=None
    )
    keys = revision = 0
    jobs = 0.0
    if newest is not None and newest.status is not None:
        revision = newest.status.header.revision
        if newest.metrics is not None:
            keys = int(newest.metrics.value("etcd_debugging_mvcc_keys_total"))
            jobs = newest.metrics.value("raftkv_jobs", phase="GATHERING") + newest.metrics.value("raftkv_jobs", phase="FORMED")
    known = _text(f"leader {leader.name}") if leader is not None else _text("no leader", "bold red")
    members = f"{len(cluster.responding)}/{len(cluster.members)} members"
    return (
        known
        + f"   {members}   revision {revision}   {keys} {'key' if keys == 1 else 'keys'}   {jobs:.0f} {'job' if jobs == 1 else 'jobs'}"
    )


def _table(rates: CounterRates, width: int) -> Table:
    from rich.table import Table

    rows = [[visible(cell) for cell in _row(rates, member)] for member in rates.now.members]
    widths = [max(_text(cell).cell_len for cell in column) + 3 for column in zip(COLUMNS, *rows, strict=True)]
    kept = fitting(COLUMNS, rows, widths, width - 1)
    table = Table(expand=False)
    for at in kept:
        table.add_column(COLUMNS[at], justify="left" if COLUMNS[at] in {"member", "role"} else "right", no_wrap=True)
    for row in rows:
        table.add_row(*(_text(row[at], ROLE_STYLES.get(row[at], "") if COLUMNS[at] == "role" else "") for at in kept))
    return table


def _row(rates: CounterRates, member: MemberFacts) -> list[str]:
    status, metrics = member.status, member.metrics
    if status is None:
        return [member.name, "denied" if member.denied else "unreachable", *[""] * (len(COLUMNS) - 2)]
    role = "leader" if member.leads else "learner" if member.is_learner else "follower"
    leader = rates.now.leader
    lag = leader.status.raftIndex - status.raftAppliedIndex if leader is not None and leader.status is not None else 0
    cells = [member.name, role, str(status.raftTerm), str(status.raftAppliedIndex), str(max(lag, 0))]
    if metrics is None:
        return [*cells, "", "", "", "", "", go.size(status.dbSize), ""]
    return [
        *cells,
        f"{rates.rate(member, 'etcd_server_proposals_applied_total'):.0f}",
        f"{rates.rate(member, 'etcd_mvcc_range_total'):.0f}",
        _milliseconds(metrics.quantile("etcd_disk_wal_fsync_duration_seconds", 0.99)),
        f"{metrics.value('etcd_debugging_mvcc_watcher_total'):.0f}",
        f"{metrics.value('process_open_fds'):.0f}",
        go.size(status.dbSize),
        go.size(int(metrics.value("process_resident_memory_bytes"))),
    ]


def _milliseconds(seconds: float) -> str:
    return f"{seconds * 1000:.0f} ms" if seconds < float("inf") else "> 8 s"


def _unread(cluster: ClusterFacts) -> list[Text]:
    """Returns the reasons for missing values."""
    denied = [
        _text(f"{member.name}: {member.error}; see --user", style="yellow") for member in cluster.members if member.denied
    ]
    return denied + [
        _text(f"{subject}: {what} could not be read: {why}", style="yellow")
        for subject, unread in [("cluster", cluster.unread), *((member.name, member.unread) for member in cluster.responding)]
        for what, why in unread.items()
    ]


def _alarms(cluster: ClusterFacts) -> list[Text]:
    from raftkv.pb.rpc import AlarmType

    return [
        _text(f"ALARM {AlarmType.Name(one.alarm)}", "bold red") + _text(f" at {cluster.name_of(one.memberID)}")
        for one in cluster.alarms
    ]
