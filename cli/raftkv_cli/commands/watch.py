"""`raftkv watch`: prints events, or runs a program for each event."""

import os
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

import click

from raftkv_cli.cli_context import CliContext, with_cli_context
from raftkv_cli.command import GoFlagCommand
from raftkv_cli.commands.watch_events import follow
from raftkv_cli.options.global_options import GlobalOption
from raftkv_cli.options.parameter_types import BYTES, REVISION
from raftkv_cli.processes.program_command import ProgramCommand, program_arguments
from raftkv_cli.processes.signals import run_interruptible

if TYPE_CHECKING:
    from raftkv.client import Client


@click.command(
    "watch",
    cls=ProgramCommand,
    examples="""
    raftkv watch /jobs/7/state
    raftkv watch /jobs/ --prefix --rev 42 --prev-kv
    raftkv watch /jobs/7/state -w json
    raftkv watch /config -- sh -c 'systemctl reload trainer'
    raftkv watch -i
    """,
)
@click.argument("key", type=BYTES, required=False, envvar=["RAFTKV_WATCH_KEY", "ETCDCTL_WATCH_KEY"])
@click.argument("range_end", type=BYTES, required=False, envvar=["RAFTKV_WATCH_RANGE_END", "ETCDCTL_WATCH_RANGE_END"])
@click.option("-i", "--interactive", is_flag=True, help="Read watches and progress requests from stdin.")
@click.option("--prefix", is_flag=True, help="Watch all keys that start with KEY.")
@click.option("--rev", type=REVISION, default=0, help="First revision; 0: only new events.")
@click.option("--prev-kv", is_flag=True, help="Also print the previous key-value pair.")
@click.option("--progress-notify", is_flag=True, help="Print periodic progress notifications while there are no events.")
@with_cli_context
def watch(cli: CliContext, /, *, interactive: bool, **query: Any) -> None:
    """Print changes of keys, until Ctrl-C.

    With RANGE_END, the keys from KEY to RANGE_END, exclusive. With PROGRAM, runs it for each event, with
    ETCD_WATCH_REVISION, ETCD_WATCH_EVENT_TYPE, ETCD_WATCH_KEY and ETCD_WATCH_VALUE in its environment, and ends when it fails.

    With -i, each line of stdin is `watch` with its options, key and program, or `progress`. KEY and RANGE_END can also be set in the
    environment, as RAFTKV_WATCH_KEY or ETCDCTL_WATCH_KEY.
    """
    if interactive:
        from raftkv_cli.commands.watch_interactive import watch_interactively

        run_interruptible(watch_interactively(cli, _parse_line))
        return
    arguments = _arguments(**query)
    program = program_arguments(click.get_current_context())
    cli.call(lambda client: _watch(cli, client, arguments, program))


def _arguments(
    *, key: bytes | None, range_end: bytes | None, prefix: bool, rev: int, prev_kv: bool, progress_notify: bool
) -> dict[str, Any]:
    """Returns the arguments of Client.watch. Raises click.UsageError for options that contradict each other."""
    if key is None:
        raise click.UsageError("watch needs a key")
    if prefix and range_end is not None:
        raise click.UsageError("range_end and --prefix are mutually exclusive")
    return {
        "key": key,
        "range_end": range_end,
        "prefix": prefix,
        "start_revision": rev,
        "prev_kv": prev_kv,
        "progress_notify": progress_notify,
    }


def _parse_line(words: Sequence[bytes]) -> dict[str, Any]:
    """Parses the words of a line of `watch -i` into the arguments of Client.watch."""
    options = [parameter for parameter in watch.params if not isinstance(parameter, GlobalOption)]
    own = [parameter for parameter in options if parameter.name != "interactive"]
    parser = GoFlagCommand("watch", params=own, add_help_option=False)
    context = parser.make_context("watch", [os.fsdecode(word) for word in words])
    return _arguments(**context.params)


async def _watch(cli: CliContext, client: Client, arguments: dict[str, Any], program: Sequence[str]) -> None:
    async with client.watch(**arguments) as stream:
        await follow(cli, stream, program)
