"""`raftkv locks` and `raftkv describe`: the recipes that are in use.

They are no subcommands, because `raftkv lock list` acquires the lock named `list`. They only read keys, so they work with etcd, too.
"""

import asyncio
from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING

import click

from raftkv_cli.cli_context import CliContext, with_cli_context
from raftkv_cli.command import Command
from raftkv_cli.options.parameter_types import BYTES, Number

if TYPE_CHECKING:
    from raftkv.client import Client
    from raftkv.recipes.contenders import Contender
    from raftkv.recipes.inventory import Reader, Recipe, Summary
    from raftkv_cli.formats.lock import Description

PAGE_KEYS = 5000
CONCURRENT_READS = 64


@click.command(
    "locks",
    cls=Command,
    tabular=True,
    examples="""
    raftkv locks
    raftkv locks jobs/ -w json
    """,
)
@click.argument("prefix", type=BYTES, default="")
@with_cli_context
def locks(cli: CliContext, /, *, prefix: bytes) -> None:
    """List the locks, elections, semaphores, parties and queues that are in use.

    Reads the names of all keys, or of those that start with PREFIX. `raftkv describe NAME` shows one in detail.
    """
    from raftkv_cli.formats.lock import LockList

    if cli.settings.write_out == "protobuf":
        raise click.UsageError("protobuf not supported as output format")
    cli.show(LockList(cli.call(lambda client: _find(client, prefix))))


async def _find(client: Client, prefix: bytes) -> list[Summary]:
    from raftkv.recipes.inventory import find

    reader = reader_of(client)
    recipes, _ = await find(reader, prefix)
    return sorted(await summarize_all(reader, recipes), key=lambda summary: summary.name)


@click.command(
    "describe",
    cls=Command,
    examples="""
    raftkv describe scheduler
    raftkv describe mail --limit 1000 -w json
    """,
)
@click.argument("name")
@click.option(
    "--limit",
    type=Number(min=1),
    default=50,
    show_default=True,
    help="Maximum number of clients, of items and of dead letters.",
)
@with_cli_context
def describe(cli: CliContext, /, *, name: str, limit: int) -> None:
    """Show the clients of a lock, election or party, or the items of a queue.

    NAME is any name that `raftkv locks` lists. Long values are cut, except with -w json.
    """
    from raftkv_cli.formats.lock import DescriptionList

    if cli.settings.write_out == "protobuf":
        raise click.UsageError("protobuf not supported as output format")
    if not (found := cli.call(lambda client: _describe(client, name, limit))):
        raise click.ClickException(f"{name} has no clients and no items; `raftkv locks` lists the names that are in use")
    cli.show(DescriptionList(found))


async def _describe(client: Client, name: str, limit: int) -> list[Description]:
    from raftkv.recipes import inventory

    reader = reader_of(client)
    return [await read_details(client, reader, each, limit) for each in await inventory.find_named(reader, name.encode())]


async def read_details(client: Client, reader: Reader, summary: Summary, limit: int) -> Description:
    """Reads the first `limit` clients, items and dead letters of a recipe."""
    from raftkv.recipes import inventory
    from raftkv_cli.formats.lock import Description

    items = await inventory.read_items(reader, summary.name, limit) if summary.items or summary.dead else []
    clients = await with_processes(client, await inventory.with_values(reader, summary, limit))
    return Description(summary, clients, items, await find_stopping(client, clients))


def reader_of(client: Client, *, one_revision: bool = True) -> Reader:
    """Returns a reader of the keys of a cluster."""
    from raftkv.client.recipe_methods import TimeLimitedKV
    from raftkv.recipes.inventory import Reader

    return Reader(TimeLimitedKV(client).range, one_revision=one_revision, page_keys=PAGE_KEYS)


async def find_named(client: Client, name: str) -> list[Summary]:
    """Returns the recipes with exactly this name."""
    from raftkv.recipes import inventory

    return await inventory.find_named(reader_of(client), name.encode())


async def summarize_all(reader: Reader, recipes: Sequence[Recipe]) -> list[Summary]:
    """Reads several recipes at a time, and keeps their order."""
    from raftkv.recipes.inventory import summarize

    found: list[Summary] = []
    for start in range(0, len(recipes), CONCURRENT_READS):
        found += await asyncio.gather(*map(partial(summarize, reader), recipes[start : start + CONCURRENT_READS]))
    return found


async def with_processes(client: Client, contenders: Sequence[Contender]) -> list[Contender]:
    """Adds host and process, as far as the cluster knows them."""
    return await client._sessions.key_owners.describe(contenders)  # noqa: SLF001 - the Python API has this for each recipe


async def find_stopping(client: Client, contenders: Sequence[Contender]) -> dict[bytes, str]:
    """Returns the keys of holders that are stopping, with the work for which each waits."""
    keys = [each.key for each in contenders if each.holds]
    return await client._sessions.key_owners.find_stopping(keys)  # noqa: SLF001 - only the command line shows this
