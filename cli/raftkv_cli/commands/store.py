"""`raftkv store`: an endpoint for PyTorch's TCPStore, for jobs whose launcher does not start one."""

import asyncio
from typing import TYPE_CHECKING

import click

from raftkv_cli.cli_context import CliContext, with_cli_context
from raftkv_cli.command import Group
from raftkv_cli.options.parameter_types import WholeDuration, parse_listen_address
from raftkv_cli.processes.signals import STOP_SIGNALS, SignalQueue, run_interruptible

if TYPE_CHECKING:
    from raftkv.tcpstore import Endpoint


@click.group("store", cls=Group)
def store() -> None:
    """Serve TCPStore, PyTorch's key-value store, from the cluster."""


@store.command(
    "serve",
    examples="""
    raftkv store serve job7
    raftkv store serve job7 --round 2 --listen 0.0.0.0:29400
    """,
)
@click.argument("job")
@click.option("--round", "round_name", default="1", show_default=True, help="Name of the round. Each round has its own keys.")
@click.option("--listen", default="127.0.0.1:0", show_default=True, help="Address to listen on; port 0: any free port.")
@click.option(
    "--ttl",
    type=WholeDuration("s", min=2),
    default=120,
    show_default=True,
    help="Seconds after the end of the last endpoint until the keys are deleted.",
)
@with_cli_context
def serve(cli: CliContext, /, *, job: str, round_name: str, listen: str, ttl: int) -> None:
    """Serve the keys of a round until Ctrl-C, and print the address.

    Start workers with this address in MASTER_ADDR and MASTER_PORT, and with TORCHELASTIC_USE_AGENT_STORE=True. Any number of
    endpoints, on any hosts, serve the same keys.
    """
    import uvloop

    run_interruptible(_serve(cli, (job, round_name, ttl), *parse_listen_address(listen)), loop_factory=uvloop.new_event_loop)


async def _serve(cli: CliContext, namespace: tuple[str, str, int], host: str, port: int) -> None:
    from raftkv.tcpstore import Namespace, serve

    async with cli.client(lasting=True) as client, serve(client, Namespace(*namespace), host=host, port=port) as endpoint:
        await _until_signal(endpoint)


async def _until_signal(endpoint: Endpoint) -> None:
    ended = asyncio.Event()
    with SignalQueue(STOP_SIGNALS) as signals, signals.handled_by(lambda _: ended.set()):
        click.echo(f"{endpoint.host}:{endpoint.port}")
        await ended.wait()
