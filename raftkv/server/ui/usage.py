"""Connected clients and the space by prefix, as `raftkv client list` and `raftkv du` show them."""

from functools import partial
from typing import Final

from raftkv.pb.clients import ListClientsRequest
from raftkv.recipes.space_usage import SpaceUsage, counters
from raftkv.server.rpc.clients import PEER_TIMEOUT_S
from raftkv.server.rpc.method import Call
from raftkv.server.ui.api import Json, Methods, QueryParameters, encoded

LIST_CLIENTS: Final = "/raftkv.v1.Clients/List"
CLIENTS_TIMEOUT_S: Final = PEER_TIMEOUT_S + 0.5
MEASURE: Final = "/raftkv.v1.Space/Measure"


class UsageView:
    """Queries about clients and space."""

    def __init__(self, methods: Methods) -> None:
        self._methods = methods

    async def clients(self, call: Call, parameters: QueryParameters) -> Json:
        """Returns `limit` connections from `offset` on; with `find`, only those whose member, user or address contains it.

        They are unknown without a quorum, which confirms that the user has the role root.
        """
        limit, offset, find = parameters.limit(50), parameters.number("offset", 0, most=2**31), parameters.text("find")
        response = await self._methods.call_within(CLIENTS_TIMEOUT_S, LIST_CLIENTS, call, ListClientsRequest())
        if response is None:
            return {"found": 0, "clients": None}
        members = [(member.name or f"{member.id:x}", member) for member in response.members]
        found = [
            (name, one)
            for name, member in members
            for one in member.clients
            if find in name or find in one.user or find in one.address
        ]
        return {
            "found": len(found),
            "missing": [name for name, member in members if member.error],
            "clients": [
                {
                    "member": name,
                    "user": one.user,
                    "address": one.address,
                    "protocol": one.protocol,
                    "age": one.age_ms // 1000,
                    "watches": one.watches,
                    "leases": one.leases,
                    "requests": one.requests,
                }
                for name, one in found[offset : offset + limit]
            ],
        }

    async def space(self, call: Call, parameters: QueryParameters) -> Json:
        """Returns the `limit` largest folders and keys below `prefix`. It reads all of their versions, so pages do not repeat it."""
        usage = SpaceUsage(parameters.limit(50))
        await usage.measure(partial(self._methods.call, MEASURE, call), parameters.data("prefix"))
        return {
            "entries": [{"name": encoded(each.name), **counters(each)} for each in usage.entries],
            "others": {"entries": usage.other_entries, **counters(usage.others)},
            "total": counters(usage.total()),
        }
