"""An operator's changes to a queue (raftkv.recipes.queue_keys): remove items, end a claim, and put dead letters back.

Each change reads first, and then writes under comparisons, because workers and producers continue meanwhile. Removals only delete
keys, so they work at a quota and under the NOSPACE alarm.
"""

import asyncio
import shlex
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from itertools import batched
from typing import NamedTuple

import click

from raftkv.client import Client
from raftkv.client.recipe_methods import TimeLimitedKV
from raftkv.client.transport.method import TXN
from raftkv.errors import TooManyOperationsError
from raftkv.pb import rpc
from raftkv.pb.kv import KeyValue
from raftkv.recipes.contenders import Contender
from raftkv.recipes.inventory import Reader, Summary, find_item, is_pause, item_keys
from raftkv.recipes.key_names import QUEUE
from raftkv.recipes.queue import Item
from raftkv.recipes.queue_keys import ITEM, QueueKeys, id_of, name_of
from raftkv.recipes.requests import changed_at, created_at, delete, has_value, nested, txn
from raftkv_cli.commands.locks import find_named, reader_of

BATCH_REMOVALS = 100
"""Nested transactions share the 128 operations that raftkv and etcd allow by default."""
CONCURRENT_BATCHES = 4
ITEMS, DEAD, LEFTOVERS = "items", "dead", "leftover_keys"


def the_queue(name: str, found: Sequence[Summary]) -> Summary:
    """Returns the queue among the recipes with a name."""
    if not found:
        raise click.ClickException(f"{name} has no items and no workers; `raftkv queue list` lists the queues that are in use")
    if (queue := next((summary for summary in found if summary.kind == QUEUE), None)) is None:
        raise click.ClickException(f"{name} is not a queue; `raftkv describe {shlex.quote(name)}` shows what it is")
    return queue


def show_command(name: str) -> str:
    """For the advice in an error."""
    return f"`raftkv queue show {shlex.quote(name)}`"


async def find_items(reader: Reader, name: str, names_or_ids: Sequence[str]) -> list[KeyValue]:
    """Returns the keys of items and dead letters, each once. Fails unless all exist."""
    found = {each: await find_item(reader, QueueKeys(name.encode()), each) for each in names_or_ids}
    if unknown := [each for each, item in found.items() if item is None]:
        raise click.ClickException(f"{name} has no item {', '.join(unknown)}; {show_command(name)} shows its items")
    return list({item.key: item for item in found.values() if item is not None}.values())


# --- removing


class Removal(NamedTuple):
    """The guarded deletion of an item, a dead letter or a leftover key."""

    kind: str
    request: rpc.TxnRequest


class Plan(NamedTuple):
    """The items that a command will remove."""

    keys: QueueKeys
    removals: list[Removal]
    claimed: list[bytes]
    """The names of the selected items that workers have claimed. Only with `force` are they among the removals."""

    @property
    def counts(self) -> Counter[str]:
        """The removals by kind."""
        return Counter(removal.kind for removal in self.removals)


async def plan_removal(reader: Reader, keys: QueueKeys, items: Iterable[KeyValue], *, force: bool) -> Plan:
    """Without `force`, an item stays if a worker has claimed it, or claims it before the removal."""
    claims = {name_of(claim.key): claim async for claim in item_keys(reader, keys.claims)}
    plan = Plan(keys, [], [])
    for item in items:
        name, same = name_of(item.key), created_at(item.key, item.create_revision)
        if item.key.startswith(keys.dead):
            plan.removals.append(Removal(DEAD, txn([same], keys.removal(name, dead=True))))
            continue
        claim = claims.get(name)
        if claim is not None and not is_pause(claim):
            plan.claimed.append(name)
            if not force:
                continue
        unclaimed = _not_written_after(keys.claims + name, 0 if claim is None else claim.mod_revision)
        plan.removals.append(Removal(ITEMS, txn([same] if force else [same, unclaimed], keys.removal(name))))
    return plan


def _not_written_after(key: bytes, revision: int) -> rpc.Compare:
    """Also true if the key does not exist, as after the pause before a retry."""
    return rpc.Compare(key=key, result=rpc.Compare.LESS, target=rpc.Compare.MOD, mod_revision=revision + 1)


async def plan_purge(client: Client, name: str, *, only_dead: bool, force: bool) -> Plan:
    """Selects what exists now, so items that are put later stay."""
    reader, keys = reader_of(client), QueueKeys(name.encode())
    items = [each async for each in item_keys(reader, keys.items)]
    dead = [each async for each in item_keys(reader, keys.dead)]
    plan = await plan_removal(reader, keys, dead if only_dead else items + dead, force=force)
    existing = {each.key for each in items + dead}
    plan.removals.extend([Removal(LEFTOVERS, request) async for request in _leftovers(reader, keys, existing)])
    if not existing and not plan.removals and (found := await find_named(client, name)):
        the_queue(name, found)
    return plan


async def _leftovers(reader: Reader, keys: QueueKeys, existing: set[bytes]) -> AsyncIterator[rpc.TxnRequest]:
    """Yields the deletions of keys whose item no longer exists. Clients of 0.9 and `raftkv del` leave such keys."""
    for folder, owners in ((keys.errors, keys.dead), (keys.undelivered, keys.items)):
        async for each in item_keys(reader, folder):
            if (owner := owners + name_of(each.key)) not in existing:
                yield txn([created_at(owner, 0)], [delete(each.key)])
    async for index in reader.keys(keys.ids, keys_only=False):
        item_id = id_of(index.value) if ITEM.fullmatch(index.value) else None
        places = (keys.items + index.value, keys.dead + index.value)
        if item_id is not None and index.key == keys.index(item_id) and existing.isdisjoint(places):
            yield txn([has_value(index.key, index.value), *(created_at(key, 0) for key in places)], [delete(index.key)])


async def remove(client: Client, plan: Plan, progress: Callable[[int], None] = lambda _done: None) -> Counter[str]:
    """Returns the number of successful removals by kind. `progress` gets the number of attempted ones."""
    calls, batches = TimeLimitedKV(client), batched(plan.removals, BATCH_REMOVALS, strict=False)
    removed: Counter[str] = Counter()
    done = 0

    async def send(batch: Sequence[Removal]) -> None:
        try:
            # etcd 3.5.1 checks no permissions in nested transactions, so this also deletes a key that never exists.
            response = await calls.txn(txn([], [delete(plan.keys.tickets), *(nested(each.request) for each in batch)]))
        except TooManyOperationsError:  # the cluster has a lower --max-txn-ops
            if len(batch) == 1:
                raise
            await send(batch[: len(batch) // 2])
            await send(batch[len(batch) // 2 :])
        else:
            results = zip(batch, response.responses[1:], strict=True)
            removed.update(each.kind for each, result in results if result.response_txn.succeeded)

    async def send_batches() -> None:
        nonlocal done
        for batch in batches:
            await send(batch)
            done += len(batch)
            progress(done)

    async with asyncio.TaskGroup() as tasks:
        for _ in range(CONCURRENT_BATCHES):
            tasks.create_task(send_batches())
    return removed


# --- claims and dead letters


async def end_claim(client: Client, queue: Summary, *, token: int | None, item: str | None, force: bool) -> Contender:
    """Deletes one claim, and returns it. Without `force`, or without a choice, the error names the command that does so."""
    name, keys = queue.name.decode(), QueueKeys(queue.name)
    claims = [claim for claim in queue.holders if token in {None, claim.token}]
    if item is not None:
        (found,) = await find_items(reader_of(client), name, [item])
        claims = [claim for claim in claims if claim.key == keys.claims + name_of(found.key)]
    if not claims:
        which = ("" if item is None else f" of {item}") + ("" if token is None else f" with token {token}")
        raise click.ClickException(f"{name} has no claim{which}; {show_command(name)} shows its workers")
    command = f"raftkv hand-over {shlex.quote(name)}"
    if len(claims) > 1:
        raise click.ClickException(
            f"{name} is a queue with several claims; take an item from {show_command(name)}, and run `{command} --item ITEM --force`"
        )
    (claim,) = claims
    if not force or (token is None and item is None):
        raise click.ClickException(
            f"{name} is a queue, whose workers do not hand over. If the worker of {name_of(claim.key).decode(errors='replace')} hangs, "
            f"run `{command} --token {claim.token} --force`. Another worker then gets the item, while the first may still run"
        )
    # A claim that was written again is the pause after a failed attempt, which stays.
    await force_hand_over(client, changed_at(claim.key, claim.token), [claim.key])
    return claim


async def force_hand_over(client: Client, is_held: rpc.Compare, keys: Iterable[bytes]) -> None:
    """Deletes the keys of a hold. The metadata makes the member write an audit line."""
    await client.call(TXN, txn([is_held], [*map(delete, keys)]), metadata=((b"raftkv-forced-hand-over", b"true"),))


async def requeue(client: Client, name: str, names_or_ids: Sequence[str]) -> int:
    """Reads one value at a time, because all together may exceed a response. Without `names_or_ids`: all dead letters."""
    reader, keys = reader_of(client), QueueKeys(name.encode())
    dead = {each.key async for each in item_keys(reader, keys.dead)}
    if not dead:
        the_queue(name, await find_named(client, name))
    found = {each: await find_item(reader, keys, each) for each in names_or_ids}
    chosen = {each: b"" if item is None else keys.dead + name_of(item.key) for each, item in found.items()}
    if unknown := [each for each, key in chosen.items() if key not in dead]:
        raise click.ClickException(f"{name} has no dead letter {', '.join(unknown)}; nothing was put back")
    queue, moved = client.queue(name), 0
    for key in sorted(set(chosen.values()) or dead):
        if (letter := await client.get(key)) is not None:
            moved += await queue.requeue(Item(key, letter.value, letter.mod_revision))
    return moved
