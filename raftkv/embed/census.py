"""Which members of a job respond, and how many more the job may lose."""

import asyncio
from collections.abc import Sequence

from raftkv._cluster.membership import loss_warning
from raftkv._runtime.clock import SystemClock
from raftkv.client import Client
from raftkv.client.transport.method import MEMBER_LIST
from raftkv.errors import RaftKVError
from raftkv.pb.rpc import MemberListRequest

CALL_S = 3.0
INTERVAL_S = 10.0
"""Between two counts while nothing changes. Every node of the job makes them."""
CLOCK = SystemClock()


class Census:
    """A change is reported when two counts in a row show it, so the restart of a member is not."""

    def __init__(self, endpoints: Sequence[str]) -> None:
        self.missing: list[str] = []
        """At the last count."""
        self._endpoints = endpoints
        self._counted = self._reported = ""
        self._due_at = 0.0

    async def take(self, client: Client) -> str:
        """Counts the members if that is due. Returns a line for the user, or an empty string."""
        if CLOCK.now() < self._due_at:
            return ""
        sizes = await asyncio.gather(*(_cluster_size(client, each) for each in self._endpoints))
        self.missing = [each for each, size in zip(self._endpoints, sizes, strict=True) if not size]
        before, self._counted = self._counted, loss_warning(max(sizes), len(sizes) - len(self.missing), self.missing)
        if self._counted != before:
            return ""
        self._due_at = CLOCK.now() + INTERVAL_S
        if self._counted == self._reported:
            return ""
        self._reported = self._counted
        return f"WARNING: {self._counted}" if self._counted else "all members respond again"


async def _cluster_size(client: Client, endpoint: str) -> int:
    """According to one member; 0 if it does not respond. Members that never came are no longer part of it."""
    try:
        response = await client.call(MEMBER_LIST, MemberListRequest(), endpoint=endpoint, timeout=CALL_S)
    except RaftKVError:
        return 0
    is_named = any(response.header.member_id == each.ID and each.name.startswith(f"{endpoint}@") for each in response.members)
    return len(response.members) if is_named else 0  # a stale name may lead to another member
