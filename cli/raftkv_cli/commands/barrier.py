"""`raftkv barrier`: barriers of a training job, for the scripts that run around the training."""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

import click

from raftkv.errors import RaftKVError
from raftkv.pb import rendezvous as pb
from raftkv_cli.cli_context import CliContext, with_cli_context
from raftkv_cli.command import Group
from raftkv_cli.formats.job import BarrierList
from raftkv_cli.formats.terminal import echo
from raftkv_cli.options.parameter_types import DURATION

if TYPE_CHECKING:
    from raftkv.client import Client, Rendezvous

POLL_INTERVAL_S = 1.0


@click.group("barrier", cls=Group)
def barrier() -> None:
    """Wait until all nodes of a job are at the same point."""


@barrier.command(
    "wait",
    examples="""
    raftkv barrier wait mnist data-is-there --node node-7
    raftkv barrier wait mnist data-is-there --node node-7 --with node-8 --timeout 5m
    """,
)
@click.argument("job")
@click.argument("name")
@click.option("--node", required=True, help="The node of the current world that arrives at the barrier.")
@click.option("--with", "others", multiple=True, help="Wait for this node instead of all; may be repeated.")
@click.option("--timeout", type=DURATION, help="Time after the first arrival.  [default: until the round ends]")
@with_cli_context
def wait(cli: CliContext, /, *, job: str, name: str, node: str, others: Sequence[str], timeout: float | None) -> None:
    """Arrive at a barrier and wait for the other nodes. Fails with the names of the missing nodes after the timeout."""
    nodes = [node, *others] if others else []

    async def arrive(client: Client) -> None:
        rendezvous = client.rendezvous(job)
        async with asyncio.TaskGroup() as tasks:
            reporting = tasks.create_task(_report_missing(rendezvous, name))
            await rendezvous.barrier(name, node=node, nodes=nodes, timeout=timeout)
            reporting.cancel()

    cli.call(arrive)


async def _report_missing(rendezvous: Rendezvous, name: str) -> None:
    """Prints to stderr which nodes are missing, each time that changes."""
    reported: Sequence[str] = ()
    while True:
        await asyncio.sleep(POLL_INTERVAL_S)
        with suppress(RaftKVError):
            states = [state for state in await rendezvous.barriers() if state.name == name]
            missing = [missed for state in states for missed in state.missing]
            if missing and missing != reported:
                echo(f"{name}: waiting for {', '.join(missing)}", err=True)
                reported = missing


@barrier.command("list", tabular=True, examples="raftkv barrier list mnist")
@click.argument("job")
@with_cli_context
def barrier_list(cli: CliContext, /, *, job: str) -> None:
    """List the barriers of the current world, and the nodes that are missing at each."""
    found = cli.call(lambda client: client.rendezvous(job).barriers())
    cli.show(BarrierList(pb.BarriersResponse(barriers=found)))


@barrier.command("cancel", examples="raftkv barrier cancel mnist data-is-there --reason 'disk full'")
@click.argument("job")
@click.argument("name")
@click.option("--reason", default="", help="Reason, which the waiting nodes receive.")
@with_cli_context
def cancel(cli: CliContext, /, *, job: str, name: str, reason: str) -> None:
    """Cancel a barrier: the waiting nodes fail with the reason."""
    cli.call(lambda client: client.rendezvous(job).cancel_barrier(name, reason))
