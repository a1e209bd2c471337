"""`raftkv locks`: the locks, elections, semaphores and queues that exist.

It is not `raftkv lock list`, which acquires the lock named `list`. It only reads keys, so it works with etcd, too.
"""

import asyncio
from collections import Counter, defaultdict
from collections.abc import AsyncIterator
from dataclasses import replace
from typing import TYPE_CHECKING

import click

from raftkv.pb.kv import KeyValue
from raftkv_cli.cli_context import CliContext, with_cli_context
from raftkv_cli.command import Command
from raftkv_cli.parameter_types import BYTES

if TYPE_CHECKING:
    from raftkv.client import Client
    from raftkv_cli.formats.lock import LockSummary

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
    """List the locks, elections, semaphores and queues that are in use.

    Reads the names of all keys, or of those that start with PREFIX. `raftkv lock NAME --status` shows the processes that hold a lock
    or wait for it.
    """
    from raftkv_cli.formats.lock import LockList

    if cli.settings.write_out == "protobuf":
        raise click.UsageError("protobuf not supported as output format")
    cli.show(LockList(cli.call(lambda client: _find(client, prefix))))


async def _find(client: "Client", prefix: bytes) -> "list[LockSummary]":
    from raftkv.recipes.key_names import QUEUE, queue_of, queue_part_of
    from raftkv_cli.formats.lock import LockSummary

    kinds: dict[bytes, str] = {}
    clients: defaultdict[bytes, list[KeyValue]] = defaultdict(list)
    queues: defaultdict[bytes, Counter[bytes]] = defaultdict(Counter)
    async for entry in _keys(client, prefix):
        if part := queue_part_of(entry.key):
            queues[part[0]][part[1]] += 1
        elif entry.lease and (belongs := queue_of(entry.key, entry.lease)):
            kinds[belongs[0]] = belongs[1]
            clients[belongs[0]].append(entry)
    found = [
        LockSummary(name[:-1], QUEUE, parts[b"claims"], len(clients[name]), items=parts[b"items"], dead=parts[b"dead"])
        for name, parts in queues.items()
    ]
    names = [name for name in kinds if name not in queues]
    for start in range(0, len(names), CONCURRENT_READS):
        batch = names[start : start + CONCURRENT_READS]
        found += await asyncio.gather(*(_summary(client, name, kinds[name], clients[name]) for name in batch))
    return sorted(found, key=lambda summary: summary.name)


async def _keys(client: "Client", prefix: bytes) -> AsyncIterator[KeyValue]:
    """Yields the keys with a prefix, without their values, as of one revision."""
    from raftkv.recipes.requests import prefix_end

    first, end, revision = prefix or b"\0", prefix_end(prefix) if prefix else b"\0", 0
    while True:
        page = await client.range(first, end, limit=PAGE_KEYS, revision=revision, keys_only=True)
        for entry in page.kvs:
            yield entry
        if not page.more:
            return
        first, revision = page.kvs[-1].key + b"\0", revision or page.header.revision


async def _summary(client: "Client", name: bytes, kind: str, entries: list[KeyValue]) -> "LockSummary":
    from raftkv.recipes.key_names import ELECTION, LOCK, QUEUE, owner_keys
    from raftkv_cli.formats.lock import LockSummary

    entries.sort(key=lambda entry: entry.create_revision)
    holders = len(owner_keys(kind, name, entries))
    if not holders:  # only workers wait at something that no client holds
        return LockSummary(name[:-1], QUEUE, 0, len(entries), items=0, dead=0)
    summary = LockSummary(name[:-1], kind, holders, len(entries) - holders)
    if kind == LOCK and (oldest := await client.get(entries[0].key)) is not None and oldest.value:
        return replace(summary, kind=ELECTION, leader=oldest.value)
    return summary
