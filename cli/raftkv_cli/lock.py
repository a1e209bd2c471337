"""`raftkv lock` and `raftkv elect`: hold a lock or leadership while a program runs, or until Ctrl-C."""

import asyncio
import socket
from collections.abc import Sequence
from contextlib import aclosing
from dataclasses import dataclass
from typing import TYPE_CHECKING

import click

from raftkv_cli import holding
from raftkv_cli.cli_context import CliContext, with_cli_context
from raftkv_cli.formats.lock import ContenderList
from raftkv_cli.parameter_types import DURATION, DURATION_OR_ZERO, WholeDuration
from raftkv_cli.program_command import ProgramCommand, program_arguments
from raftkv_cli.signals import FORWARDED_SIGNALS, STOP_SIGNALS, SignalQueue
from raftkv_cli.supervisor import Program

if TYPE_CHECKING:
    from raftkv.client import Client
    from raftkv.recipes.acquisition import Acquirable
    from raftkv.recipes.held import Held

DISCONNECT_HELP = (
    "Time after the connection of the holder has closed, as when it is killed, until the hold ends.  [default: --ttl]"
)
TIMEOUT_HELP = "Maximum wait for another holder, then exit code 75; 0s: do not wait.  [default: no limit]"
STATUS_HELP = "Only print the holder and the waiting clients in order, with host, process and since when."
GRACE_HELP = "Time between SIGTERM and SIGKILL when the hold is lost, and for processes that a stopped program leaves behind."


@click.command(
    "lock",
    cls=ProgramCommand,
    examples="""
    raftkv lock backup -- ./backup.sh --full
    raftkv lock backup --ttl 30 -- ./backup.sh
    raftkv lock backup --timeout 0s -- ./backup.sh
    raftkv lock backup
    raftkv lock backup --status
    """,
)
@click.argument("name")
@click.argument("words", metavar="[PROGRAM [ARGUMENTS]...]", nargs=-1)
@click.option(
    "--ttl",
    type=WholeDuration("s", min=1),
    default=10,
    show_default=True,
    help="Seconds after which the lock of a dead holder expires.",
)
@click.option(
    "--lock-delay", type=DURATION_OR_ZERO, help="Time for which the lock stays closed after its holder was lost.  [default: 0s]"
)
@click.option("--disconnect-grace", type=DURATION, help=DISCONNECT_HELP)
@click.option("--timeout", type=DURATION_OR_ZERO, help=TIMEOUT_HELP)
@click.option("--grace", type=DURATION, default="5s", show_default=True, help=GRACE_HELP)
@click.option("--status", is_flag=True, help=STATUS_HELP)
@with_cli_context
def lock(
    cli: CliContext,
    /,
    *,
    name: str,
    words: tuple[str, ...],
    ttl: int,
    lock_delay: float | None,
    disconnect_grace: float | None,
    timeout: float | None,
    grace: float,
    status: bool,
) -> None:
    """Acquire a lock, and hold it while a program runs or until Ctrl-C.

    The program gets ETCD_LOCK_KEY, ETCD_LOCK_REV and the fencing token RAFTKV_LOCK_TOKEN in its environment, and its exit code is
    returned. If the lock is lost, the program is terminated. Without a program, prints the key of the lock once it is acquired.
    """
    task = _Task([*words, *program_arguments(click.get_current_context())], timeout, grace, lock_delay or 0.0)
    if status:
        if task.program:
            raise click.UsageError("--status runs no program; put the program and its options after --")
        cli.show(ContenderList(cli.call(lambda client: client.lock(name).contenders())))
        return

    async def hold(client: "Client") -> int:
        resource = client.lock(name, ttl=ttl, delay=task.delay, disconnect_grace=disconnect_grace)
        return await _hold(cli, client, resource, task)

    _exit(cli.call(hold))


@click.command(
    "elect",
    cls=ProgramCommand,
    examples="""
    raftkv elect scheduler node-1
    raftkv elect scheduler node-1 -- ./scheduler
    raftkv elect scheduler --listen
    raftkv elect scheduler --status
    """,
)
@click.argument("name")
@click.argument("proposal", required=False)
@click.option("-l", "--listen", is_flag=True, help="Print the leader and every change, instead of campaigning.")
@click.option(
    "--ttl",
    type=WholeDuration("s", min=1),
    default=60,
    show_default=True,
    help="Seconds after which a dead leader is replaced.",
)
@click.option("--disconnect-grace", type=DURATION, help=DISCONNECT_HELP)
@click.option("--timeout", type=DURATION_OR_ZERO, help=TIMEOUT_HELP)
@click.option("--grace", type=DURATION, default="5s", show_default=True, help=GRACE_HELP)
@click.option("--status", is_flag=True, help=STATUS_HELP)
@with_cli_context
def elect(
    cli: CliContext,
    /,
    *,
    name: str,
    proposal: str | None,
    listen: bool,
    ttl: int,
    disconnect_grace: float | None,
    timeout: float | None,
    grace: float,
    status: bool,
) -> None:
    """Campaign for leadership, and lead while a program runs or until Ctrl-C.

    PROPOSAL is the value that observers see; with a program, the default is the host name. The program gets ETCD_LOCK_KEY,
    ETCD_LOCK_REV and the fencing token RAFTKV_LOCK_TOKEN in its environment, and its exit code is returned. If leadership is lost,
    the program is terminated. Without a program, prints the proposal once it leads.
    """
    task = _Task(program_arguments(click.get_current_context()), timeout, grace)
    if status:
        if listen or proposal is not None or task.program:
            raise click.UsageError("--status takes no proposal, program or --listen")
        cli.show(ContenderList(cli.call(lambda client: client.election(name).contenders())))
        return
    if listen:
        if proposal is not None or task.program:
            raise click.UsageError("proposal given but -l is set")
        cli.call(lambda client: _listen(cli, client, name))
        return
    if proposal is None and not task.program:
        raise click.UsageError("no proposal argument but -l not set")
    value = socket.gethostname() if proposal is None else proposal

    async def lead(client: "Client") -> int:
        return await _hold(cli, client, client.election(name, ttl=ttl, disconnect_grace=disconnect_grace).campaign(value), task)

    _exit(cli.call(lead))


@dataclass(frozen=True, slots=True)
class _Task:
    """The task while the lock is held: a program, or waiting for Ctrl-C."""

    program: Sequence[str]
    timeout: float | None
    """Maximum wait for the lock."""
    grace: float
    delay: float = 0.0


async def _hold(cli: CliContext, client: "Client", resource: "Acquirable[holding.AnyHeld]", task: _Task) -> int:
    """Acquires, runs the work, and releases; returns the exit code. A second Ctrl-C interrupts the release."""
    held = None
    try:
        with SignalQueue(FORWARDED_SIGNALS if task.program else STOP_SIGNALS) as signals:
            held = await holding.acquire(resource, signals, task.timeout)
            return await _run_task(cli, client, held, signals, task)
    finally:
        if held is not None:
            await held.release()


async def _run_task(cli: CliContext, client: "Client", held: "Held", signals: SignalQueue, task: _Task) -> int:
    if not task.program:
        cli.show(await client.range(held.key))
        await holding.hold_until_signal(held, signals)
        return 0
    token = held.token.encode().encode()
    variables = {
        "ETCD_LOCK_KEY": held.key,
        "ETCD_LOCK_REV": b"%d" % int(held.token),
        "RAFTKV_LOCK_TOKEN": token,
        "RAFTKV_TOKEN": token,  # the name of earlier versions
    }
    program = Program(task.program, variables, task.grace)
    return await holding.run(held, signals, program, lambda: holding.kept_alive(client, held.lease, task.delay))


async def _listen(cli: CliContext, client: "Client", name: str) -> None:
    """Prints every leader until a signal arrives."""
    from raftkv.client.recipe_methods import WaitingKV
    from raftkv.pb import rpc
    from raftkv.recipes import candidacy

    async def follow() -> None:
        async with aclosing(candidacy.observe(WaitingKV(client), name.encode() + b"/")) as leaders:
            async for observed in leaders:
                cli.show(rpc.RangeResponse(header=observed.header, kvs=[observed.key_value], count=1))

    async with asyncio.TaskGroup() as tasks:
        following = tasks.create_task(follow())
        with SignalQueue(STOP_SIGNALS) as signals, signals.handled_by(lambda _: following.cancel()):
            await asyncio.wait([following])


def _exit(code: int) -> None:
    if code:
        raise click.exceptions.Exit(code)
