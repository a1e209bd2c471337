"""`raftkv get`, `put`, `del` and `compact`."""

import sys
from collections.abc import AsyncIterator
from contextlib import closing
from typing import TYPE_CHECKING, Any

import click

from raftkv.pb import rpc
from raftkv_cli.cli_context import CliContext, with_cli_context
from raftkv_cli.command import Command
from raftkv_cli.files import MAX_VALUE_BYTES, too_long
from raftkv_cli.formats import render_range
from raftkv_cli.options.parameter_types import BYTES, DURATION, LEASE, REVISION, WholeDuration
from raftkv_cli.options.request_arguments import (
    ORDERS,
    SORT_TARGETS,
    RangeArguments,
    delete_arguments,
    put_arguments,
    range_arguments,
)
from raftkv_cli.range_spool import RangeSpool

if TYPE_CHECKING:
    from raftkv.client import Client


@click.command(
    "get",
    cls=Command,
    examples="""
    raftkv get /jobs/7/state
    raftkv get /jobs/ --prefix --keys-only
    raftkv get /jobs/1 /jobs/5 --limit 10 -w json
    raftkv get /jobs/7/spec --raw > spec.yaml
    raftkv get /jobs/7/state --rev 42
    raftkv get /jobs/7/state --consistency s --max-staleness 500ms
    """,
)
@click.argument("key", type=BYTES)
@click.argument("range_end", type=BYTES, required=False)
@click.option("--prefix", is_flag=True, help="Get all keys that start with KEY.")
@click.option("--from-key", is_flag=True, help="Get all keys from KEY on, in byte order.")
@click.option("--limit", type=REVISION, default=0, help="Maximum number of keys; 0: no limit.")
@click.option("--rev", type=REVISION, default=0, help="Read at this revision; 0: the current one.")
@click.option("--keys-only", is_flag=True, help="Print only keys.")
@click.option("--count-only", is_flag=True, help="Print only the number of keys.")
@click.option("--min-mod-rev", type=REVISION, default=0, help="Minimum revision of the last change.")
@click.option("--max-mod-rev", type=REVISION, default=0, help="Maximum revision of the last change.")
@click.option("--min-create-rev", type=REVISION, default=0, help="Minimum revision of the creation.")
@click.option("--max-create-rev", type=REVISION, default=0, help="Maximum revision of the creation.")
@click.option("--stream", is_flag=True, help="Read the range as one stream instead of in pages (etcd: 3.7 or newer).")
@click.option("--print-value-only", is_flag=True, help="Print only values (simple format).")
@click.option("--raw", is_flag=True, help="Print the exact bytes of one value, without a line end; fail if the key is missing.")
@click.option("--order", type=click.Choice(list(ORDERS), case_sensitive=False), help="Sort order.  [default: ASCEND]")
@click.option(
    "--sort-by", type=click.Choice(list(SORT_TARGETS), case_sensitive=False), help="Field to sort by.  [default: KEY]"
)
@click.option(
    "--consistency",
    type=click.Choice(["l", "s"]),
    default="l",
    show_default=True,
    help="l: linearizable, includes every acknowledged write; s: serializable, the local state of the member.",
)
@click.option(
    "--max-staleness", type=DURATION, help="With --consistency s: fail if the member may lag by more than this (raftkv only)."
)
@with_cli_context
def get(
    cli: CliContext, /, *, print_value_only: bool, raw: bool, max_staleness: float | None, stream: bool, **query: Any
) -> None:
    """Read a key or a range of keys.

    With RANGE_END, the keys from KEY to RANGE_END, exclusive.
    """
    simple = cli.settings.write_out == "simple"
    if print_value_only and not simple:
        raise click.UsageError("--print-value-only is only for --write-out simple")
    if raw and (not simple or cli.settings.hex or query["keys_only"] or query["count_only"]):
        raise click.UsageError("--raw cannot be combined with --write-out, --hex, --keys-only and --count-only")
    if max_staleness is not None and query["consistency"] != "s":
        raise click.UsageError("--max-staleness needs --consistency s")
    arguments = range_arguments(**query)
    with closing(RangeSpool()) as spool:
        if stream:
            cli.call(lambda client: spool.fill(_parts(client, arguments, max_staleness)))
        else:
            spool.read(cli, arguments, None if max_staleness is None else round(max_staleness * 1000))
        if not raw:
            style = cli.style(values_only=print_value_only, count_only=arguments["count_only"])
            for output in render_range(cli.settings.write_out, spool.summary, spool.batches(), style):
                cli.write(output)
        elif spool.keys == 1:
            cli.write(next(spool.batches())[0].value)
        else:
            raise click.ClickException(
                f"--raw prints one value, but {spool.keys} keys match" if spool.keys else "key not found"
            )


@click.command(
    "put",
    cls=Command,
    examples="""
    raftkv put /jobs/7/state running
    raftkv put /jobs/7/spec < spec.yaml
    raftkv put /jobs/7/owner worker-3 --lease 694d5765fc71500b
    raftkv put /maintenance on --ttl 10m
    raftkv put -- /jobs/7/offset -1
    """,
)
@click.argument("key", type=BYTES)
@click.argument("value", type=BYTES, required=False)
@click.option("--lease", type=LEASE, default="0", help="Lease to attach the key to (hexadecimal).")
@click.option("--ttl", type=WholeDuration("s", min=1), help="Delete the key after this time, by a new lease: 90 or 1m30s.")
@click.option("--prev-kv", is_flag=True, help="Print the previous key-value pair.")
@click.option("--ignore-value", is_flag=True, help="Keep the current value of the key.")
@click.option("--ignore-lease", is_flag=True, help="Keep the current lease of the key.")
@with_cli_context
def put(cli: CliContext, /, *, value: bytes | None, ignore_value: bool, ttl: int | None, **rest: Any) -> None:
    """Write a key.

    Without VALUE the value is read from standard input. If VALUE starts with '-', write '--' before KEY.
    """
    if ttl and (rest["lease"] or rest["ignore_lease"]):
        raise click.UsageError("--ttl grants a new lease, so it cannot be combined with --lease and --ignore-lease")
    if value is None and not ignore_value:
        value = value_from_stdin()
    arguments = put_arguments(value=value, ignore_value=ignore_value, **rest)

    async def request(client: Client) -> rpc.PutResponse:
        if ttl:
            granted = await client.lease_grant(ttl)
            arguments["lease"] = granted.ID
            if ttl != granted.TTL:
                click.echo(f"the TTL is {granted.TTL}s, the shortest that this cluster grants", err=True)
        return await client.put(**arguments)

    cli.show(cli.call(request))


@click.command(
    "del",
    cls=Command,
    examples="""
    raftkv del /jobs/7/state
    raftkv del /jobs/7/ --prefix --prev-kv
    raftkv del /jobs/1 /jobs/5
    """,
)
@click.argument("key", type=BYTES)
@click.argument("range_end", type=BYTES, required=False)
@click.option("--prefix", is_flag=True, help="Remove all keys that start with KEY.")
@click.option("--from-key", is_flag=True, help="Remove all keys from KEY on, in byte order.")
@click.option("--prev-kv", is_flag=True, help="Print the removed key-value pairs.")
@click.option(
    "--range",
    is_flag=True,
    expose_value=False,
    help="No effect; for compatibility with etcdctl, which otherwise waits 2 seconds before it deletes a range.",
)
@with_cli_context
def delete(cli: CliContext, /, **query: Any) -> None:
    """Remove a key or a range of keys.

    With RANGE_END, the keys from KEY to RANGE_END, exclusive. Prints the number of removed keys.
    """
    arguments = delete_arguments(**query)
    cli.show(cli.call(lambda client: client.delete(**arguments)))


@click.command(
    "compact",
    cls=Command,
    tabular=True,
    examples="""
    raftkv compact 4711
    raftkv compact 4711 --physical
    """,
)
@click.argument("revision", type=REVISION)
@click.option("--physical", is_flag=True, help="Wait until the old revisions are deleted from the disk.")
@with_cli_context
def compact(cli: CliContext, /, *, revision: int, physical: bool) -> None:
    """Discard the history before a revision.

    Reads at REVISION and later still succeed; reads at earlier revisions fail.
    """

    async def request(client: Client) -> None:
        if physical:
            await client.alarms()  # without a quorum, fails within the usual timeout
        await client.compact(revision, physical=physical, timeout=cli.settings.work_timeout if physical else None)

    with cli.working_on("compacting"):
        cli.call(request)
    cli.write(b"compacted revision %d\n" % revision)


def _parts(client: Client, arguments: RangeArguments, max_staleness: float | None) -> AsyncIterator[rpc.RangeResponse]:
    supported = ("key", "range_end", "prefix", "from_key", "limit", "revision", "serializable", "keys_only")
    if max_staleness is not None or any(value for name, value in arguments.items() if name not in supported):
        raise click.UsageError("--stream cannot be combined with --order, --sort-by, --count-only and revision filters")
    options: Any = {name: value for name, value in arguments.items() if name in supported}
    return client.range_stream(**options)


def value_from_stdin() -> bytes:
    """Rejects an empty value, and does not wait for one at a terminal."""
    stdin = sys.stdin.buffer
    value = b"" if stdin.isatty() else stdin.read(MAX_VALUE_BYTES + 1)
    if len(value) > MAX_VALUE_BYTES:
        raise too_long("the value on stdin", MAX_VALUE_BYTES)
    if not value:
        raise click.UsageError("put needs a value, as an argument or on stdin")
    return value
