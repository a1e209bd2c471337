"""`lease_keep_alive` opens a stream, so it has retries of its own."""

from raftkv.client import Client
from raftkv.errors import LearnerError
from raftkv.pb import rpc
from tests.client.scripted import ScriptedServer


async def test_a_keepalive_that_a_learner_rejects_goes_to_another_member():
    renewed = rpc.LeaseKeepAliveResponse(ID=7, TTL=5)
    async with (
        ScriptedServer(lambda request: request.refuse(LearnerError.code, LearnerError.text)) as learner,
        ScriptedServer(lambda request: request.respond(renewed)) as voter,
    ):
        while not learner.requests:  # a client begins at any endpoint
            async with Client([learner.endpoint, voter.endpoint]) as client:
                assert await client.lease_keep_alive(7) == renewed
