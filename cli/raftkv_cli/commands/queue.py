"""`raftkv queue`: the items and dead letters of work queues. The commands use only keys, so they work with etcd, too."""

import shlex
import sys
from collections import Counter
from typing import TYPE_CHECKING

import click

from raftkv_cli.cli_context import CliContext, with_cli_context
from raftkv_cli.command import Group
from raftkv_cli.commands.key_value import value_from_stdin
from raftkv_cli.commands.locks import read_details, reader_of, summarize_all, with_processes
from raftkv_cli.formats.terminal import echo, visible
from raftkv_cli.options.parameter_types import BYTES, Number
from raftkv_cli.progress import ProgressBar

if TYPE_CHECKING:
    from raftkv.client import Client
    from raftkv.recipes.inventory import Summary
    from raftkv_cli.formats.queue import ItemDetails, Outcome, QueueDetails
    from raftkv_cli.queues import Plan

_FORCE = click.option(
    "--force", is_flag=True, help="Also remove claimed items. Their workers lose the claim, but may still run."
)
_NOUNS = {"items": "item", "dead": "dead letter", "leftover_keys": "leftover key"}
"""By the kinds of `raftkv_cli.queues.Removal`."""


@click.group("queue", cls=Group)
def queue() -> None:
    """List queues, and show, add and remove their items.

    An ITEM is an item name, or the id with which the item was put. `raftkv requeue` puts dead letters back, and
    `raftkv hand-over --force` takes an item from a hung worker.
    """


@queue.command(
    "list",
    tabular=True,
    examples="""
    raftkv queue list
    raftkv queue list jobs/ -w json
    """,
)
@click.argument("prefix", type=BYTES, default="")
@with_cli_context
def list_queues(cli: CliContext, /, *, prefix: bytes) -> None:
    """List the queues that have items, dead letters or workers.

    DEPTH counts all items, including the claimed ones. WORKERS counts claims and waiting workers, and OLDEST is the age of the
    oldest item. Reads the names of all keys, or of those that start with PREFIX.
    """
    from raftkv.recipes.inventory import find
    from raftkv.recipes.key_names import QUEUE
    from raftkv_cli.formats.queue import QueueList

    async def read(client: Client) -> list[Summary]:
        reader = reader_of(client)
        recipes, _ = await find(reader, prefix)
        return await summarize_all(reader, [recipe for recipe in recipes if recipe.kind == QUEUE])

    _reject_protobuf(cli)
    with cli.working_on("searching"):
        found = cli.call(read)
    cli.show(QueueList(found))


@queue.command(
    examples="""
    raftkv queue show mail
    raftkv queue show mail --limit 1000 -w json
    raftkv queue show mail invoice-17
    raftkv queue show mail invoice-17 --print-value-only > invoice.json
    """,
)
@click.argument("name")
@click.argument("item", required=False)
@click.option(
    "--limit",
    type=Number(min=1),
    default=50,
    show_default=True,
    help="Maximum number of workers, of items and of dead letters.",
)
@click.option("--print-value-only", is_flag=True, help="Print only the value of ITEM, byte for byte.")
@with_cli_context
def show(cli: CliContext, /, *, name: str, item: str | None, limit: int, print_value_only: bool) -> None:
    """Show the workers, items and dead letters of a queue, or one item in full.

    A dead letter has the error, time and worker of its last attempt. The tables cut long values and errors, and -w json does not.
    """
    _reject_protobuf(cli)
    if print_value_only and (item is None or cli.settings.write_out != "simple"):
        raise click.UsageError("--print-value-only needs an ITEM and the format simple")
    if item is None:
        cli.show(cli.call(lambda client: _read_queue(client, name, limit)))
        return
    details = cli.call(lambda client: _read_item(client, name, item))
    if print_value_only:
        cli.write(details.item.value or b"")
    else:
        cli.show(details)


async def _read_queue(client: Client, name: str, limit: int) -> QueueDetails:
    from raftkv.recipes.inventory import find_named
    from raftkv_cli.formats.queue import QueueDetails
    from raftkv_cli.queues import the_queue

    reader = reader_of(client)
    return QueueDetails(await read_details(client, reader, the_queue(name, await find_named(reader, name.encode())), limit))


async def _read_item(client: Client, name: str, name_or_id: str) -> ItemDetails:
    from raftkv.recipes.contenders import Contender
    from raftkv.recipes.inventory import read_item
    from raftkv.recipes.queue_keys import QueueKeys, name_of
    from raftkv_cli.formats.queue import ItemDetails
    from raftkv_cli.queues import find_items

    reader, keys = reader_of(client), QueueKeys(name.encode())
    (found,) = await find_items(reader, name, [name_or_id])
    item = await read_item(reader, keys, found)
    if item.state != "claimed" or (claim := await reader.get(keys.claims + name_of(item.key))) is None:
        return ItemDetails(item, None)
    (worker,) = await with_processes(client, [Contender(claim.key, b"", claim.create_revision, claim.lease, holds=True)])
    return ItemDetails(item, worker)


@queue.command(
    examples="""
    raftkv queue put mail '{"to": "ada@example.com"}'
    raftkv queue put mail --id invoice-17 --priority -1 < invoice.json
    """,
)
@click.argument("name")
@click.argument("value", type=BYTES, required=False)
@click.option(
    "--priority", type=Number(min=-(2**31), max=2**31 - 1), default=0, help="Smaller priorities come out first.  [default: 0]"
)
@click.option("--id", "item_id", help="Add nothing, and exit with 1, if an item or dead letter with this id exists.")
@with_cli_context
def put(cli: CliContext, /, *, name: str, value: bytes | None, priority: int, item_id: str | None) -> None:
    """Add an item, and print its item name.

    Without VALUE, the value is read from stdin.
    """
    from raftkv.errors import ArgumentError, DuplicateItemError
    from raftkv.recipes.queue_keys import name_of
    from raftkv_cli.formats.queue import Outcome

    _reject_protobuf(cli)
    if not name:
        raise click.UsageError("the name of the queue is empty")
    data = value_from_stdin() if value is None else value
    try:
        item = cli.call(lambda client: client.queue(name).put(data, priority=priority, id=item_id))
    except DuplicateItemError as error:
        command = shlex.join(["raftkv", "queue", "show", name, item_id or ""])
        raise click.ClickException(
            f"{name} already has an item or dead letter with the id {item_id}, so nothing was added; `{command}` shows it"
        ) from error
    except ArgumentError as error:
        raise click.UsageError(str(error)) from error
    item_name = name_of(item.key).decode()
    cli.show(Outcome(item_name, {"item": item_name, "id": item_id}))


@queue.command(
    examples="""
    raftkv queue remove mail invoice-17 invoice-18
    raftkv queue remove mail invoice-19 --force
    """,
)
@click.argument("name")
@click.argument("items", metavar="ITEM...", nargs=-1, required=True)
@_FORCE
@with_cli_context
def remove(cli: CliContext, /, *, name: str, items: tuple[str, ...], force: bool) -> None:
    """Remove items or dead letters.

    Removes nothing if one of them does not exist, or is claimed. If a worker claims one while the command runs, that item stays,
    and the exit code is 1.
    """
    from raftkv.recipes.queue_keys import QueueKeys
    from raftkv_cli import queues

    async def remove_items(client: Client) -> tuple[Plan, Counter[str]]:
        reader = reader_of(client)
        found = await queues.find_items(reader, name, items)
        plan = await queues.plan_removal(reader, QueueKeys(name.encode()), found, force=force)
        if plan.claimed and not force:
            claimed = b", ".join(plan.claimed).decode(errors="backslashreplace")
            raise click.ClickException(
                f"a worker has claimed {claimed}, so nothing was removed; to remove it anyway, add --force"
            )
        return plan, await queues.remove(client, plan)

    _reject_protobuf(cli)
    plan, removed = cli.call(remove_items)
    cli.show(_outcome(name, plan, removed, force=force))
    if changed := _changed(plan, removed):
        raise click.ClickException(f"{changed} of the items changed while the command ran; see {queues.show_command(name)}")


@queue.command(
    examples="""
    raftkv queue purge mail
    raftkv queue purge mail --dead --yes
    """,
)
@click.argument("name")
@click.option("--dead", "only_dead", is_flag=True, help="Remove the dead letters, and keep the items.")
@_FORCE
@click.option("--yes", is_flag=True, help="Do not ask.")
@with_cli_context
def purge(cli: CliContext, /, *, name: str, only_dead: bool, force: bool, yes: bool) -> None:
    """Remove all items and dead letters, except claimed items.

    The command counts them first, and asks. Items that are put after that stay. It also deletes leftover keys of items that no
    longer exist. It works at a quota and under the NOSPACE alarm, and can be repeated after an interruption.
    """
    from raftkv_cli import queues

    _reject_protobuf(cli)
    with cli.working_on("counting"):
        plan = cli.call(lambda client: queues.plan_purge(client, name, only_dead=only_dead, force=force))
    if plan.removals and not yes:
        what = _counted(plan.counts) + (f", including {len(plan.claimed)} claimed," if force and plan.claimed else "")
        if not (sys.stdin.isatty() and click.confirm(f"Remove {what} from {visible(name)}?", err=True)):
            raise click.ClickException(f"nothing was removed. To remove {what} from {name} without a question, add --yes")
    with ProgressBar("removing") as bar:
        removed = cli.call(
            lambda client: queues.remove(client, plan, lambda done: bar.show("removing", done, len(plan.removals)))
        )
    cli.show(_outcome(name, plan, removed, force=force))
    if plan.claimed and not force:
        echo(f"Claimed items that stay: {len(plan.claimed)}. To remove them too, add --force.", err=True)
    if changed := _changed(plan, removed):
        echo(f"Skipped, because they changed while the command ran: {changed}. See {queues.show_command(name)}.", err=True)


def _outcome(name: str, plan: Plan, removed: Counter[str], *, force: bool) -> Outcome:
    from raftkv_cli.formats.queue import Outcome

    skipped = _changed(plan, removed) + (0 if force else len(plan.claimed))
    return Outcome(f"{name}: removed {_counted(removed)}", {kind: removed[kind] for kind in _NOUNS} | {"skipped": skipped})


def _changed(plan: Plan, removed: Counter[str]) -> int:
    """The items and dead letters whose comparisons have failed."""
    failed = plan.counts - removed
    return failed["items"] + failed["dead"]


def _counted(counts: Counter[str]) -> str:
    parts = [f"{counts[kind]} {noun}{'' if counts[kind] == 1 else 's'}" for kind, noun in _NOUNS.items() if counts[kind]]
    return " and ".join(filter(None, [", ".join(parts[:-1]), *parts[-1:]])) or "nothing"


def _reject_protobuf(cli: CliContext) -> None:
    if cli.settings.write_out == "protobuf":
        raise click.UsageError("protobuf not supported as output format")
