"""The events of `raftkv watch`: prints them, and runs the program for each."""

import logging
from collections.abc import Sequence
from functools import cache
from typing import TYPE_CHECKING

import click

from raftkv.pb import kv, rpc
from raftkv_cli.cli_context import CliContext
from raftkv_cli.formats import go
from raftkv_cli.processes.program_command import start_program

if TYPE_CHECKING:
    from raftkv.client import Watch, WatchBatch


async def follow(cli: CliContext, stream: Watch, program: Sequence[str]) -> None:
    """Prints the events of a watch and runs the program for each, until the watch is cancelled. Raises the watch's errors."""
    _report_connection()
    async for batch in stream:
        _show(cli, batch)
        if program:
            for event in batch.events:
                await _run(program, event, batch.header.revision)


@cache
def _report_connection() -> None:
    """Prints to stderr why the client is disconnected, and when it is connected again. A silent watch would look like one without
    events.
    """
    logger = logging.getLogger("raftkv.client.connection")
    logger.setLevel(logging.INFO)
    logger.addHandler(logging.StreamHandler())


def _show(cli: CliContext, batch: WatchBatch) -> None:
    from raftkv_cli.formats.watch import WatchEvents

    if not batch.events:
        cli.write(b"progress notify: %d\n" % batch.revision)
    cli.show(WatchEvents(rpc.WatchResponse(header=batch.header, events=batch.events)))


async def _run(program: Sequence[str], event: kv.Event, revision: int) -> None:
    """Runs the program and waits for it. Keys and values are quoted as in etcdctl."""
    variables = {
        "ETCD_WATCH_REVISION": str(revision),
        "ETCD_WATCH_EVENT_TYPE": go.quote(kv.Event.EventType.Name(event.type)),
        "ETCD_WATCH_KEY": go.quote(event.kv.key),
        "ETCD_WATCH_VALUE": go.quote(event.kv.value),
    }
    process = await start_program(program, {name: value.encode() for name, value in variables.items()})
    code = await process.wait()
    if code:
        shown = " ".join(map(go.quote, program))
        meaning = f"exit status {code}" if code > 0 else f"signal {-code}"
        raise click.ClickException(f"command [{shown}] error ({meaning})")
