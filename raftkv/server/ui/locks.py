"""The recipes that are in use, with their clients and items.

They are recognized by their keys (raftkv.recipes.inventory). All keys with leases are searched in slices, at most once a second for
all pages. The items of queues have no leases, so finding them takes all keys, which are searched less often if there are many. The
entries are read only for the rows of a page.
"""

import asyncio
from base64 import b64decode
from collections import Counter
from collections.abc import Callable
from datetime import datetime
from typing import Final

from raftkv._runtime.clock import unix_time
from raftkv.pb.owners import FindOwnersRequest, KeyOwners
from raftkv.pb.rpc import RangeRequest, RangeResponse
from raftkv.recipes.contenders import Contender
from raftkv.recipes.inventory import (
    KeyCounts,
    QueueItem,
    Reader,
    Recipe,
    Summary,
    read_items,
    recipes_at,
    summarize,
    with_values,
)
from raftkv.recipes.key_names import LOCK_KINDS, QUEUE
from raftkv.recipes.requests import prefix_end
from raftkv.server.peer.rpc import PeerMethod
from raftkv.server.replica.replica import Replica
from raftkv.server.rpc.method import Call
from raftkv.server.state.mvcc.sliced_work import SLICE_ROWS, SlicedWork
from raftkv.server.ui.api import Json, QueryAuthorizer, QueryParameters, encoded
from raftkv.server.ui.keys import key_slices
from raftkv.server.ui.leases import RESPONSE_TIMEOUT_S, LeasesView, settle

SEARCH_INTERVAL_S: Final = 1.0
SEARCHED_KEYS_PER_S: Final = 100_000
"""Limits the search for queues to a few percent of a core."""
MAX_ENTRIES: Final = 100
"""Clients, items and dead letters in a response, each."""
MAX_VALUE_BYTES: Final = 4 * 2**20
"""Values that are read for the previews of one response."""
MAX_TIMES: Final = 10
"""Entries whose remaining TTLs are requested."""
PREVIEW_BYTES: Final = 256


class LocksView:
    """Queries about locks and elections."""

    def __init__(self, replica: Replica, authorizer: QueryAuthorizer, leases: LeasesView, now: Callable[[], float]) -> None:
        self._replica = replica
        self._authorizer = authorizer
        self._leases = leases
        self._now = now
        self._found: list[Recipe] = []
        self._found_at = float("-inf")
        self._work_queues = KeyCounts()
        self._work_queues_at = float("-inf")

    async def page(self, call: Call, parameters: QueryParameters) -> Json:
        """Returns `limit` locks from `offset` on, by name; with `find`, only names that contain it."""
        limit, offset, find = parameters.limit(50), parameters.number("offset", 0, most=2**31), parameters.text("find").encode()
        queues = [queue for queue in await self._queues() if find in queue.prefix]
        readable: list[Recipe] = await self._replica.read_local(lambda: self._readable(call, queues))
        reader = Reader(self._range)
        rows = [_row(queue, await summarize(reader, queue)) for queue in readable[offset : offset + limit]]
        await self._add_processes([row["holder"] for row in rows if row["holder"]])
        return {"found": len(readable), "hidden": len(queues) - len(readable), "locks": rows}

    async def details(self, call: Call, parameters: QueryParameters) -> Json:
        """Returns the recipe with this `name`, and its first clients and items. `family` chooses among several of one name."""
        name, family = parameters.data("name"), parameters.text("family")
        recipe = next((each for each in await self._queues() if each.prefix == name and family in {"", each.kind}), None)
        self._authorizer.check_range(call, name, prefix_end(name))
        if recipe is None:
            return {"lock": None}
        reader = Reader(self._range, value_bytes=MAX_VALUE_BYTES)
        summary = await summarize(reader, recipe)
        clients = await with_values(reader, summary, MAX_ENTRIES)
        items = await read_items(reader, summary.name, MAX_ENTRIES) if summary.kind == QUEUE else []
        left = await self._leases.times_left([each.lease for each in clients[:MAX_TIMES]])
        entries = [{**_entry(each), "state": summary.state_of(each), "left": left.get(each.lease)} for each in clients]
        if summary.slots is not None:
            for entry, client in zip(entries, clients, strict=True):
                entry["slots"] = summary.slots.text_of(client)
        await self._add_processes(entries)
        return {"lock": {**_row(recipe, summary), "entries": entries, "queue": [_item(each) for each in items]}}

    async def _range(self, request: RangeRequest) -> RangeResponse:
        await asyncio.sleep(0)  # a small read completes at once, and a query has many
        response: RangeResponse = await self._replica.read_local(lambda: self._replica.store.range(request))
        return response

    # --- search ---------------------------------------------------------------------------------------------------------

    async def _queues(self) -> list[Recipe]:
        if self._now() - self._work_queues_at > max(SEARCH_INTERVAL_S, self._replica.store.key_count / SEARCHED_KEYS_PER_S):
            self._work_queues = await self._replica.read_local(self._search_work_queues)
            self._work_queues_at = self._now()
        if self._now() - self._found_at > SEARCH_INTERVAL_S:
            self._found = await self._replica.read_local(self._search)
            self._found_at = self._now()
        return self._found

    def _search(self) -> SlicedWork[list[Recipe]]:
        """Returns all locks. Those that appear or disappear meanwhile may be missing."""
        leased = KeyCounts()
        for number, (key, lease) in enumerate(list(self._replica.machine.lessor.by_key.items()), start=1):
            if number % SLICE_ROWS == 0:
                yield
            leased.add(key, lease)
        found: list[Recipe] = []
        stored, oldest = self._work_queues.by_prefix, self._work_queues.oldest
        for number, prefix in enumerate(sorted({*leased.by_prefix, *stored}), start=1):
            if number % SLICE_ROWS == 0:
                yield
            found += recipes_at(prefix, leased.by_prefix[prefix] | stored.get(prefix, Counter()), oldest.get(prefix))
        return found

    def _search_work_queues(self) -> SlicedWork[KeyCounts]:
        """Counts the items and dead letters of all queues, and finds the stored limits of semaphores."""
        found = KeyCounts()
        for keys in key_slices(self._replica):
            for key in keys:
                found.add(key)
            yield
        return found

    def _readable(self, call: Call, queues: list[Recipe]) -> SlicedWork[list[Recipe]]:
        """Returns the locks that the user may read."""
        readable: list[Recipe] = []
        for number, queue in enumerate(queues, start=1):
            if self._authorizer.may_read(call, queue.prefix, prefix_end(queue.prefix)):
                readable.append(queue)
            if number % SLICE_ROWS == 0:
                yield
        return readable

    # --- responses ------------------------------------------------------------------------------------------------------

    async def _add_processes(self, entries: list[Json]) -> None:
        """Adds the owner to each entry, as far as the leader knows it and responds in time."""
        if not entries or not self._replica.leader:
            return
        by_key = {b64decode(entry["key"]): entry for entry in entries}
        reply = self._replica.call_leader(PeerMethod.FIND_OWNERS, FindOwnersRequest(keys=list(by_key)).SerializeToString())
        await settle([reply], RESPONSE_TIMEOUT_S)
        if reply.done() and not reply.cancelled() and reply.exception() is None:
            for owner in KeyOwners.FromString(reply.result()).owners:
                entry = by_key[owner.key]
                entry["process"] = {"host": owner.host, "pid": owner.pid, "program": owner.program}
                if owner.HasField("age_ms") and owner.holds == entry["holds"]:
                    entry["age"] = owner.age_ms // 1000


def _row(recipe: Recipe, summary: Summary) -> Json:
    holders = summary.holders
    row: Json = {
        "name": encoded(recipe.prefix),
        "family": recipe.kind,
        "title": encoded(summary.name + b"/"),
        "kind": summary.kind,
        "size": len(summary.clients),
        "held": len(holders),
        "waiting": summary.waiting,
        "holder": None,
    }
    if summary.slots is not None:
        row["slots"] = summary.slots.usage
    if summary.kind == QUEUE:
        row.update(items=summary.items, claims=len(holders), dead=summary.dead, oldest=_age_s(summary.oldest_put_time))
    elif holders and summary.kind in LOCK_KINDS:
        row["holder"] = _entry(holders[0]._replace(value=summary.leader or b""))
    return row


def _entry(client: Contender) -> Json:
    return {
        "key": encoded(client.key),
        "token": client.token,
        "lease": f"{client.lease:x}",
        "value": encoded(client.value[:PREVIEW_BYTES]),
        "size": len(client.value),
        "holds": client.holds,
        "process": None,
        "age": None,
    }


def _item(item: QueueItem) -> Json:
    failure = item.failure
    value = None if item.value is None else encoded(item.value[:PREVIEW_BYTES])
    return {
        "key": encoded(item.key),
        "name": item.name,
        "id": item.id,
        "age": _age_s(item.put_time),
        "state": item.state,
        "priority": item.priority,
        "attempts": item.attempts,
        "value": value,
        "size": len(item.value or b""),
        "error": None if failure is None else failure.error[:PREVIEW_BYTES],
        "worker": None if failure is None else failure.worker,
        "failed": None if failure is None else _age_s(failure.time),
    }


def _age_s(time: datetime | None) -> int | None:
    """Not negative, although the time is from another machine's clock."""
    return None if time is None else max(0, int(unix_time() - time.timestamp()))
