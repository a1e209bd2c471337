"""`raftkv hand-over` and `raftkv requeue`: an operator steps in at a lock or a queue.

A hand-over is a request: a key beside that of the holder, which the holder watches. Only the holder deletes its own key, after its
work has stopped. The request has the lease of this command, so it does not outlast the command. Its value is the timeout.
With --force, the command deletes the holder's key instead. Workers of a queue do not watch for requests, so a claim needs --force.
"""

import asyncio
import shlex
from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

import click

from raftkv_cli.cli_context import CliContext, with_cli_context
from raftkv_cli.command import Command
from raftkv_cli.commands.locks import find_named, find_stopping
from raftkv_cli.options.parameter_types import DURATION, Number

if TYPE_CHECKING:
    from raftkv.client import Client
    from raftkv.recipes.contenders import Contender
    from raftkv.recipes.inventory import Summary

REQUEST_TTL_S = 10


@click.command(
    "hand-over",
    cls=Command,
    examples="""
    raftkv hand-over scheduler
    raftkv hand-over gpus --token 4711 --timeout 5m
    raftkv hand-over scheduler --token 4711 --force
    raftkv hand-over mail --item invoice-17 --force
    """,
)
@click.argument("name")
@click.option("--token", type=Number(min=1), help="Only the holder with this token, as `raftkv describe` shows it.")
@click.option("--item", help="Only the claim of this item of a queue: its item name, or the id with which it was put.")
@click.option("--without-successor", is_flag=True, help="Stop the holder even if no other client waits.")
@click.option("--timeout", type=DURATION, default="30s", show_default=True, help="Maximum wait for the holder's work to stop.")
@click.option(
    "--force",
    is_flag=True,
    help="End a stuck hold at once by deleting its key. The old holder may still run, and the lock's delay is skipped, "
    "so only fencing protects your data.",
)
@with_cli_context
def hand_over(
    cli: CliContext,
    /,
    *,
    name: str,
    token: int | None,
    item: str | None = None,
    without_successor: bool,
    timeout: float,
    force: bool = False,
) -> None:
    """Make a leader or the holder of a lock stop its work and release.

    The next client starts only after that, and the holder keeps its other locks. A holder that does not react keeps this one, too,
    and the exit code is 1. Work that is still stopping then releases when it has left.

    For a queue, --force with --token or --item ends the claim of a hung worker, so that another worker gets the item.
    """
    if cli.settings.write_out != "simple":
        raise click.UsageError("hand-over supports the format simple only")

    from raftkv_cli import queues

    async def request(client: Client) -> str:
        found = await find_named(client, name)
        if item is not None or _means_queue(found, token):
            claim = await queues.end_claim(client, queues.the_queue(name, found), token=token, item=item, force=force)
            return f"the claim with token {claim.token}"
        summary, holder = _choose(name, found, token)
        if not summary.waiting and not without_successor:
            raise click.ClickException(f"no client waits for {name}; to stop its holder anyway, add --without-successor")
        if force:
            await _evict(client, holder, summary.keys_of(holder))
        elif not await _request(client, holder, timeout):
            state = "Its work may still be stopping, or it ignores the request, as clients of etcd do"
            if work := (await find_stopping(client, [holder])).get(holder.key):
                state = f"It is stopping, and waits for {work}"
            raise click.ClickException(
                f"the holder of {name} has not released it within {timeout:g} s. {state}. "
                f"`raftkv describe {shlex.quote(name)}` shows its process. If it is stuck and its writes are fenced, "
                f"add --token {holder.token} --force"
            )
        return f"the hold with token {holder.token}"

    with cli.working_on("waiting for the holder"):
        ended = cli.call(request)
    cli.write(f"{name}: {ended} has ended\n".encode())


def _means_queue(found: Sequence[Summary], token: int | None) -> bool:
    """A lock may have the name of a queue, and then has precedence."""
    from raftkv.recipes.key_names import LOCK_KINDS, QUEUE

    holders = (holder for summary in found if summary.kind in LOCK_KINDS for holder in summary.holders)
    return any(summary.kind == QUEUE for summary in found) and all(token not in {None, holder.token} for holder in holders)


def _choose(name: str, found: Sequence[Summary], token: int | None) -> tuple[Summary, Contender]:
    from raftkv.recipes.key_names import LOCK_KINDS

    holders = [(summary, holder) for summary in found if summary.kind in LOCK_KINDS for holder in summary.holders]
    if not holders:
        raise click.ClickException(f"{name} has no holder: " + (f"it is a {found[0].kind}" if found else "see `raftkv locks`"))
    chosen = [(summary, holder) for summary, holder in holders if token in {None, holder.token}]
    if len(chosen) != 1:
        problem = "several holders" if chosen else f"no holder with token {token}"
        raise click.ClickException(f"{name} has {problem}; take --token from `raftkv describe {shlex.quote(name)}`")
    return chosen[0]


async def _evict(client: Client, holder: Contender, keys: Sequence[bytes]) -> None:
    """Compares the token, because the client may have released meanwhile, and acquired again with the same key."""
    from raftkv.recipes.key_names import HAND_OVER
    from raftkv.recipes.requests import created_at
    from raftkv_cli.queues import force_hand_over

    await force_hand_over(client, created_at(holder.key, holder.token), [*keys, holder.key + HAND_OVER])


async def _request(client: Client, holder: Contender, timeout_s: float) -> bool:
    """Returns whether the hold has ended in time."""
    from raftkv.client.recipe_methods import WaitingKV
    from raftkv.recipes.key_names import HAND_OVER
    from raftkv.recipes.requests import created_at, put
    from raftkv.recipes.waiters import DELETES, changed

    holds = [created_at(holder.key, holder.token)]
    async with client.lease(REQUEST_TTL_S) as lease:
        response = await client.txn(holds, [put(holder.key + HAND_OVER, str(timeout_s).encode(), lease.id)])
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                while response.succeeded:
                    await changed(WaitingKV(client), holder.key, b"", response.header.revision, DELETES)
                    response = await client.txn(holds, [])
    return not response.succeeded


@click.command(
    "requeue",
    cls=Command,
    examples="""
    raftkv requeue mail --all
    raftkv requeue mail 80000000000000000000002a-694d5765fc71500b
    """,
)
@click.argument("name")
@click.argument("ids", metavar="[ID]...", nargs=-1)
@click.option("--all", "every", is_flag=True, help="Put back all dead letters.")
@with_cli_context
def requeue(cli: CliContext, /, *, name: str, ids: tuple[str, ...], every: bool) -> None:
    """Put dead letters back into their queue.

    They return to their old positions, with a new count of attempts. Prints their number.
    An ID is an item name, or the id with which the item was put. `raftkv queue show NAME` shows both.
    """
    if cli.settings.write_out not in {"simple", "json"}:
        raise click.UsageError("requeue supports the formats simple and json")
    if every == bool(ids):
        raise click.UsageError(f"give either --all or ids of dead letters, which `raftkv queue show {shlex.quote(name)}` shows")
    from raftkv_cli import queues

    with cli.working_on("requeueing"):
        moved = cli.call(lambda client: queues.requeue(client, name, ids))
    cli.write(b"%d\n" % moved)
