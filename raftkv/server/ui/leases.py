"""Leases with their keys and remaining TTLs.

The list of leases is replicated, so it comes from local state. Only the leader knows the remaining TTLs: it gets one request for
all rows of a page at once. Without a leader the page has no TTLs.
"""

import asyncio
from collections.abc import Iterable, Iterator, Sequence
from heapq import nsmallest
from itertools import islice
from typing import Final

from raftkv.pb.rpc import LeaseTimeToLiveResponse
from raftkv.server.peer.rpc import PeerMethod
from raftkv.server.replica.leader.primary_lessor import pack_question
from raftkv.server.replica.replica import Replica
from raftkv.server.reply import Reply
from raftkv.server.rpc.method import Call
from raftkv.server.state.lease import Lease
from raftkv.server.state.mvcc.sliced_work import SLICE_ROWS, SlicedWork
from raftkv.server.ui.api import Json, QueryAuthorizer, QueryParameters, encoded

RESPONSE_TIMEOUT_S: Final = 0.8
SORTED_KEYS: Final = 100
MAX_SHOWN_KEYS: Final = 3
"""Keys of a lease in the list."""


class LeasesView:
    """Queries about leases."""

    def __init__(self, replica: Replica, authorizer: QueryAuthorizer) -> None:
        self._replica = replica
        self._authorizer = authorizer
        self._lessor = replica.machine.lessor

    async def page(self, call: Call, parameters: QueryParameters) -> Json:
        """Returns `limit` leases from `offset` on, the newest first; with `find`, only leases whose id or one of whose keys
        contains it.
        """
        limit, offset = parameters.limit(50), parameters.number("offset", 0, most=2**31)
        find = parameters.text("find")
        total, page = await self._replica.read_local(lambda: self._select(call, find, offset, limit))
        return {
            "total": len(self._lessor.leases),
            "found": total,
            "leases": await self._rows(call, page, MAX_SHOWN_KEYS),
        }

    async def details(self, call: Call, parameters: QueryParameters) -> Json:
        """Returns the lease with the hexadecimal `id`, and `limit` of its keys from `offset` on."""
        lease = self._lessor.leases.get(_number(parameters.text("id")))
        if lease is None:
            return {"lease": None}
        limit, offset = parameters.limit(), parameters.number("offset", 0, most=2**31)
        (row,) = await self._rows(call, [lease], 0)
        keys = sorted(lease.keys)[offset : offset + limit]
        return {"lease": {**row, "shown": self._readable(call, keys), "offset": offset}}

    async def times_left(self, lease_ids: Iterable[int]) -> dict[int, int]:
        """Returns the remaining TTLs in seconds, as far as the leader responds in time. Each lease is a request."""
        ids = list(dict.fromkeys(lease_ids)) if self._replica.leader else []
        replies = [
            self._replica.call_leader(PeerMethod.LEASE_TIME_TO_LIVE, pack_question(lease_id, keys=False)) for lease_id in ids
        ]
        await settle(replies, RESPONSE_TIMEOUT_S + 2 * self._replica.flow_control.quorum_latency_s)
        return {
            lease_id: LeaseTimeToLiveResponse.FromString(reply.result()).TTL
            for lease_id, reply in zip(ids, replies, strict=True)
            if reply.done() and not reply.cancelled() and reply.exception() is None
        }

    def _select(self, call: Call, find: str, offset: int, limit: int) -> SlicedWork[tuple[int, list[Lease]]]:
        leases = list(self._lessor.leases.values())
        leases.reverse()
        if not find:
            return len(leases), leases[offset : offset + limit]
        total, page = 0, []
        wanted = find.encode()
        for number, lease in enumerate(leases, start=1):
            if find.lower() in f"{lease.id:x}" or any(
                wanted in key and self._authorizer.may_read(call, key) for key in lease.keys
            ):
                if offset <= total < offset + limit:
                    page.append(lease)
                total += 1
            if number % SLICE_ROWS == 0:
                yield
        return total, page

    async def _rows(self, call: Call, leases: list[Lease], keys: int) -> list[Json]:
        left = await self.times_left(lease.id for lease in leases)
        return [
            {
                "id": f"{lease.id:x}",
                "number": str(lease.id),
                "ttl": lease.ttl_s,
                "left": left.get(lease.id),
                "keys": len(lease.keys),
                "shown": self._readable(call, _first_keys(lease.keys, keys)),
            }
            for lease in leases
        ]

    def _readable(self, call: Call, keys: Iterable[bytes]) -> list[str]:
        """Returns the keys that the user may read."""
        return [encoded(key) for key in keys if self._authorizer.may_read(call, key)]


def _first_keys(keys: set[bytes], wanted: int) -> Iterator[bytes]:
    """Returns the first keys, or any if sorting would take too long."""
    yield from nsmallest(wanted, keys) if len(keys) <= SORTED_KEYS else islice(keys, wanted)


async def settle(replies: Sequence[Reply[bytes]], timeout_s: float) -> None:
    """Returns when all replies are done, or after the timeout, and cancels the rest."""
    if not replies:
        return
    waiting = len(replies)
    all_done: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    def done(_: Reply[bytes]) -> None:
        nonlocal waiting
        waiting -= 1
        if not waiting and not all_done.done():
            all_done.set_result(None)

    for reply in replies:
        reply.add_done_callback(done)
    try:
        await asyncio.wait([all_done], timeout=timeout_s)
    finally:
        for reply in replies:
            reply.cancel()


def _number(text: str) -> int:
    try:
        return int(text, 16)
    except ValueError:
        return 0
