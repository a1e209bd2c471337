"""Finds the queues that have items and no worker.

The findings are notes: the cluster is healthy, and a worker has no key while it works on the result of `get` or between two polls.
The search reads the names of the first keys. In a larger store, the leader's metrics name the other queues.
"""

import asyncio
import shlex
from contextlib import suppress
from typing import TYPE_CHECKING

from raftkv._cluster.health_rules import Finding, Severity
from raftkv.errors import RaftKVError
from raftkv.pb.rpc import RangeRequest
from raftkv.recipes.inventory import Read, Reader, Recipe, item_keys, summarize
from raftkv.recipes.key_names import QUEUE, queue_part_of
from raftkv.recipes.queue_keys import QueueKeys, name_of
from raftkv.recipes.requests import ALL_KEYS, prefix_end, under
from raftkv_cli.cli_context import CliContext
from raftkv_cli.formats.lock import cell
from raftkv_cli.inspection.scrape import Scrape

if TYPE_CHECKING:
    from raftkv.client import Client
    from raftkv.pb.kv import KeyValue

SEARCH_PAGES = 20
SEARCH_PAGE_KEYS = 1000
MAX_QUEUES = 200
MAX_FINDINGS = 20
ITEM_PAGE_KEYS = 100
SECOND_READ_AFTER_S = 1.0
"""A queue whose first item is claimed or removed within this time has a worker."""
_LARGE_FOLDERS = (b"/dead", b"/errors", b"/ids", b"/items")


async def inspect_queues(cli: CliContext, metrics: Scrape | None) -> list[Finding]:
    """`metrics`: the leader's. Other checks report a cluster that does not respond, or that rejects the user."""
    with suppress(RaftKVError):
        async with cli.client() as client:
            return await _inspect(client, metrics or Scrape({}))
    return []


async def _inspect(client: Client, metrics: Scrape) -> list[Finding]:
    from raftkv.client.recipe_methods import TimeLimitedKV

    calls = TimeLimitedKV(client)
    names, complete = await _search(calls.range)
    if not complete:
        exported = list(metrics.each("raftkv_queue_depth"))
        names |= {labels["queue"].encode() for labels, depth in exported if depth}
        complete = 0 <= metrics.value("raftkv_queues", default=-1) <= len(exported)
    reader, checked = Reader(calls.range, page_keys=ITEM_PAGE_KEYS), sorted(names)[:MAX_QUEUES]
    first_items = await asyncio.gather(*(_unattended_item(reader, name) for name in checked))
    suspects = {name: item for name, item in zip(checked, first_items, strict=True) if item is not None}
    if suspects:
        await asyncio.sleep(SECOND_READ_AFTER_S)
    findings: list[Finding] = []
    for name, item in suspects.items():
        if len(findings) == MAX_FINDINGS:
            complete = False
            break
        if await reader.get(item.key, keys_only=True) == item:
            findings.append(_no_worker(name, (await calls.range(under(QueueKeys(name).items, limit=1, keys_only=True))).count))
    return findings if complete and len(names) <= MAX_QUEUES else [*findings, _unchecked()]


async def _search(read: Read) -> tuple[set[bytes], bool]:
    """Returns the names of queues with items, and whether it has reached the last key. Reads one page of a large folder."""
    names: set[bytes] = set()
    first = ALL_KEYS
    for _ in range(SEARCH_PAGES):
        page = await read(RangeRequest(key=first, range_end=ALL_KEYS, limit=SEARCH_PAGE_KEYS, keys_only=True))
        names |= {part[0][:-1] for each in page.kvs if (part := queue_part_of(each.key)) and part[1] == b"items"}
        if not page.more:
            return names, True
        folder = page.kvs[-1].key.rpartition(b"/")[0]
        first = prefix_end(folder + b"/") if folder.endswith(_LARGE_FOLDERS) else page.kvs[-1].key + b"\0"
    return names, False


async def _unattended_item(reader: Reader, name: bytes) -> KeyValue | None:
    """Returns the first item that does not wait for a retry, if the queue has no worker."""
    if (await summarize(reader, Recipe(name + b"/", QUEUE))).clients:
        return None
    keys = QueueKeys(name)
    claimed = {name_of(claim.key) async for claim in item_keys(reader, keys.claims)}
    async for item in item_keys(reader, keys.items):
        if name_of(item.key) not in claimed:
            return item
    return None


def _no_worker(name: bytes, items: int) -> Finding:
    text = cell(name.decode(errors="backslashreplace"))
    return Finding(
        severity=Severity.NOTE,
        check="queue-no-worker",
        subject=text,
        problem=f"the queue has {items} {'item' if items == 1 else 'items'} and no worker",
        advice="Start a worker, unless its workers poll or are busy with items from `get`. "
        f"`raftkv queue show {shlex.quote(text)}` shows the items and their ages.",
    )


def _unchecked() -> Finding:
    return Finding(
        severity=Severity.NOTE,
        check="queues-unchecked",
        subject="cluster",
        problem="there may be further queues without a worker, because the search is limited",
        advice="`raftkv queue list PREFIX` shows all queues under a prefix, with their workers.",
    )
