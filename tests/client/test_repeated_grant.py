"""A grant whose first response was lost, under virtual time."""

from raftkv.errors import LeaseExistsError
from raftkv.pb import rpc
from raftkv_chaos.sim.loop import run
from tests.client.cluster_in_memory import ClusterInMemory


def test_a_lease_that_has_expired_before_its_grant_returns_is_replaced(monkeypatch):
    granted = []

    async def call(_client, _method, request, **_options):
        if isinstance(request, rpc.LeaseTimeToLiveRequest):
            return rpc.LeaseTimeToLiveResponse(ID=request.ID, TTL=-1)
        granted.append(request.ID)
        if len(granted) == 1:
            raise LeaseExistsError
        return rpc.LeaseGrantResponse(ID=request.ID, TTL=request.TTL)

    async def main():
        async with ClusterInMemory().client() as client:
            monkeypatch.setattr(type(client), "call", call)
            response = await client.lease_grant(4)
            assert response.TTL == 4
            assert granted[1:] == [response.ID]

    run(main())
