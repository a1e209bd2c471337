"""v3electionpb.Election: leader elections on the server, for clients without the recipe (etcd api/v3election)."""

from collections.abc import AsyncGenerator
from contextlib import aclosing

from raftkv.errors import MissingLeaderKeyError
from raftkv.pb import election
from raftkv.recipes import candidacy
from raftkv.recipes.waiters import Position
from raftkv.server.rpc.lock import delete_on_failure, session_lease, with_unknown_code
from raftkv.server.rpc.loopback import LoopbackClient
from raftkv.server.rpc.method import Call, Kind, RpcMethod

SERVICE = "/v3electionpb.Election/"


class ElectionService:
    """The gRPC service."""

    def __init__(self, loopback: LoopbackClient) -> None:
        self._loopback = loopback

    def methods(self) -> list[RpcMethod]:
        """Returns all methods of the service."""
        unary, stream = Kind.UNARY, Kind.SERVER_STREAM
        return [
            RpcMethod(
                SERVICE + "Campaign",
                unary,
                election.CampaignRequest,
                election.CampaignResponse,
                with_unknown_code(self.campaign),
            ),
            RpcMethod(
                SERVICE + "Proclaim",
                unary,
                election.ProclaimRequest,
                election.ProclaimResponse,
                with_unknown_code(self.proclaim),
            ),
            RpcMethod(
                SERVICE + "Leader", unary, election.LeaderRequest, election.LeaderResponse, with_unknown_code(self.leader)
            ),
            RpcMethod(SERVICE + "Observe", stream, election.LeaderRequest, election.LeaderResponse, self.observe),
            RpcMethod(
                SERVICE + "Resign", unary, election.ResignRequest, election.ResignResponse, with_unknown_code(self.resign)
            ),
        ]

    async def campaign(self, request: election.CampaignRequest, call: Call) -> election.CampaignResponse:
        """Returns when the caller is the leader. A campaign that is cancelled deletes its key."""
        store = self._loopback.of(call)
        async with session_lease(store, request.lease) as lease:
            prefix = request.name + b"/"
            key = prefix + b"%x" % lease
            async with delete_on_failure(store, key):
                entry = await candidacy.enter_election(store, prefix, key, lease, request.value)
                if entry.before is not None:
                    await candidacy.win(store, prefix, entry.place)
            leader = election.LeaderKey(name=request.name, key=key, rev=entry.place.revision, lease=lease)
            return election.CampaignResponse(header=entry.header, leader=leader)

    async def proclaim(self, request: election.ProclaimRequest, call: Call) -> election.ProclaimResponse:
        """Changes the value of the leader, if the caller still leads."""
        position = _position(request)
        store = self._loopback.of(call)
        async with session_lease(store, request.leader.lease) as lease:
            return election.ProclaimResponse(header=await candidacy.proclaim(store, position, lease, request.value))

    async def leader(self, request: election.LeaderRequest, call: Call) -> election.LeaderResponse:
        """Returns the present leader."""
        sighting = await candidacy.current(self._loopback.of(call), request.name + b"/")
        return election.LeaderResponse(header=sighting.header, kv=sighting.key_value)

    async def observe(self, request: election.LeaderRequest, call: Call) -> AsyncGenerator[election.LeaderResponse]:
        """Sends each new leader, and each new value."""
        async with aclosing(candidacy.observe(self._loopback.of(call), request.name + b"/")) as sightings:
            async for sighting in sightings:
                yield election.LeaderResponse(header=sighting.header, kv=sighting.key_value)

    async def resign(self, request: election.ResignRequest, call: Call) -> election.ResignResponse:
        """Ends the leadership of the caller. Idempotent."""
        header = await candidacy.resign(self._loopback.of(call), _position(request))
        return election.ResignResponse(header=header)


def _position(request: election.ProclaimRequest | election.ResignRequest) -> Position:
    if not request.HasField("leader"):
        raise MissingLeaderKeyError
    return Position(request.leader.key, request.leader.rev)
