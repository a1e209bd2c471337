"""`raftkv lighthouse`: serves torchft's lighthouse from the cluster, and shows and sets its options."""

import asyncio
import json
from dataclasses import asdict, replace
from typing import TYPE_CHECKING

import click

from raftkv_cli.cli_context import CliContext, with_cli_context
from raftkv_cli.command import Group
from raftkv_cli.formats.terminal import echo
from raftkv_cli.options.parameter_types import Number, WholeDuration, parse_listen_address
from raftkv_cli.processes.signals import STOP_SIGNALS, SignalQueue, run_interruptible

if TYPE_CHECKING:
    from raftkv.client import Client
    from raftkv.torchft import Endpoint

_MILLISECONDS = WholeDuration("ms", min=0, max=24 * 3600 * 1000)


@click.group("lighthouse", cls=Group)
def lighthouse() -> None:
    """Serve torchft's lighthouse from the cluster."""


@lighthouse.command(
    "serve",
    examples="""
    raftkv lighthouse serve mnist
    raftkv lighthouse serve mnist --listen 0.0.0.0:29510
    """,
)
@click.argument("job", default="default")
@click.option("--listen", default="127.0.0.1:0", show_default=True, help="Address to listen on; port 0: any free port.")
@with_cli_context
def serve(cli: CliContext, /, *, job: str, listen: str) -> None:
    """Serve the lighthouse of a job until Ctrl-C, and print the address for TORCHFT_LIGHTHOUSE.

    Any number of these processes can run, on any hosts: they are stateless and forward requests to the cluster.
    """
    run_interruptible(_serve(cli, job, *parse_listen_address(listen)))


async def _serve(cli: CliContext, job: str, host: str, port: int) -> None:
    from raftkv.torchft import serve as serve_lighthouse

    async with cli.client(lasting=True) as client, serve_lighthouse(client, job, host=host, port=port) as endpoint:
        await _until_signal(endpoint)


async def _until_signal(endpoint: Endpoint) -> None:
    ended = asyncio.Event()
    with SignalQueue(STOP_SIGNALS) as signals, signals.handled_by(lambda _: ended.set()):
        echo(endpoint.address)
        await ended.wait()


@lighthouse.command(
    "set",
    examples="""
    raftkv lighthouse set mnist --min-replicas 2
    raftkv lighthouse set mnist --join-timeout-ms 10000 --heartbeat-timeout-ms 3000
    """,
)
@click.argument("job", default="default")
@click.option("--min-replicas", type=Number(min=1), help="Minimum number of replica groups in a quorum.")
@click.option("--join-timeout-ms", type=_MILLISECONDS, help="Time to wait for live groups that have not requested a quorum.")
@click.option(
    "--heartbeat-timeout-ms",
    type=WholeDuration("ms", 1, _MILLISECONDS.max),
    help="Time without a heartbeat after which a group is considered dead.",
)
@with_cli_context
def set_options(
    cli: CliContext, /, *, job: str, min_replicas: int | None, join_timeout_ms: int | None, heartbeat_timeout_ms: int | None
) -> None:
    """Change how quorums of a job are formed. Options that are not given keep their values. Prints all options."""
    given = {
        "min_replicas": min_replicas,
        "join_timeout_ms": join_timeout_ms,
        "heartbeat_timeout_ms": heartbeat_timeout_ms,
    }
    changed = {name: value for name, value in given.items() if value is not None}
    echo(cli.call(lambda client: _changed_options(client, job, changed)))


async def _changed_options(client: Client, job: str, changed: dict[str, int]) -> str:
    from raftkv.server.state.lighthouse import QuorumOptions, check_job_name, options_key, parse_options

    check_job_name(job)
    found = await client.get(options_key(job))
    text = json.dumps(asdict(replace(QuorumOptions() if found is None else parse_options(found.value), **changed)))
    await client.put(options_key(job), text)
    return text


@lighthouse.command(
    "show",
    examples="""
    raftkv lighthouse show
    raftkv lighthouse show mnist
    """,
)
@click.argument("job", required=False)
@with_cli_context
def show(cli: CliContext, /, *, job: str | None) -> None:
    """Show the latest quorum with changed groups, of one job or of all."""
    quorums = cli.call(lambda client: _quorums(client, job))
    if job is not None and not quorums:
        raise click.ClickException(f"job {job} has had no quorum")
    for name, (quorum, *groups) in quorums.items():
        echo(f"{name}: {quorum}")
        for group in groups:
            echo(f"  {group}")


async def _quorums(client: Client, job: str | None) -> dict[str, list[str]]:
    from raftkv.server.state.lighthouse import PREFIX, check_job_name, quorum_key

    if job is not None:
        check_job_name(job)
        response = await client.range(quorum_key(job))
    else:
        response = await client.range(PREFIX, prefix=True)
    keys = {item.key.decode(errors="replace"): item.value for item in response.kvs}
    return {key[len(PREFIX) : -len("/quorum")]: _lines(key, value) for key, value in keys.items() if key.endswith("/quorum")}


def _lines(key: str, value: bytes) -> list[str]:
    """A line for the quorum, and one for each group. Any client may have overwritten the key."""
    try:
        quorum = json.loads(value)
        return [
            f"quorum {quorum['quorum_id']}, formed {quorum['created']}",
            *(f"{member['replica_id']}  {member['address']}  step {member['step']}" for member in quorum["participants"]),
        ]
    except ValueError, RecursionError, KeyError, TypeError:
        raise click.ClickException(f"the value of {key} is not a quorum: a client has overwritten it") from None
