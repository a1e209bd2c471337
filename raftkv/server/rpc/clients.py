"""raftkv.v1.Clients: the connections of all members. The member that gets the request collects them from its peers."""

import asyncio
from collections.abc import Callable

from raftkv.errors import RequestError, UnimplementedError
from raftkv.pb.clients import ListClientsRequest, ListClientsResponse, MemberClients
from raftkv.pb.rpc import Member
from raftkv.server.peer.rpc import PeerMethod
from raftkv.server.replica.replica import Replica
from raftkv.server.reply import Reply
from raftkv.server.rpc.method import Call, ConnectedClient, Kind, RpcMethod
from raftkv.server.state.mvcc.sliced_work import SLICE_ROWS, SlicedWork

PEER_TIMEOUT_S = 2.0
"""Well within the five seconds that a command waits by default."""
MAX_LEASE_IDS = 32
ROWS_PER_CLIENT = 10
"""Describing a connection takes about as long as reading so many rows."""


class ClientsService:
    """The gRPC service."""

    def __init__(self, replica: Replica, connected: Callable[[], list[ConnectedClient]]) -> None:
        self._replica = replica
        self._connected = connected
        replica.peer_rpc.register(PeerMethod.LIST_CLIENTS, self._list_own)

    def methods(self) -> list[RpcMethod]:
        """Returns all methods of the service."""
        return [RpcMethod("/raftkv.v1.Clients/List", Kind.UNARY, ListClientsRequest, ListClientsResponse, self.list_all)]

    async def list_all(self, _request: ListClientsRequest, _call: Call) -> ListClientsResponse:
        """Returns each member with its connections, or with the reason why they are missing."""
        members = sorted(self._replica.members.values(), key=lambda member: (member.name, member.ID))
        response = ListClientsResponse(members=await asyncio.gather(*map(self._list_member, members)))
        self._replica.fill_header(response.header)
        response.header.revision = self._replica.store.revision
        return response

    async def _list_member(self, member: Member) -> MemberClients:
        found = MemberClients(id=member.ID, name=member.name)
        try:
            found.MergeFromString(await self._replica.peer_rpc.call(member.ID, PeerMethod.LIST_CLIENTS, b"", PEER_TIMEOUT_S))
        except UnimplementedError:
            found.error = "runs raftkv 0.9, which cannot list its clients: upgrade it"
        except RequestError as error:
            found.error = f"did not answer ({error})"
        return found

    def _list_own(self, _body: bytes, _source: int) -> Reply[bytes]:
        return self._replica.read_local(self._describe)

    def _describe(self) -> SlicedWork[bytes]:
        found, rows = MemberClients(), 0
        clients = sorted(self._connected(), key=lambda client: client.connected_at)
        now = asyncio.get_running_loop().time()
        for client in clients:
            rows += ROWS_PER_CLIENT + len(client.leases)
            client.drop_ended_leases(self._replica.machine.lessor.exists)
            found.clients.add(
                address=client.address,
                user=client.user,
                protocol="grpc" if client.uses_grpc else "http",
                age_ms=round(1000 * (now - client.connected_at)),
                requests=client.requests,
                watches=client.watches,
                leases=len(client.leases),
                lease_ids=sorted(client.leases)[:MAX_LEASE_IDS],
            )
            if rows >= SLICE_ROWS:
                rows = 0
                yield
        return found.SerializeToString()
