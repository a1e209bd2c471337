"""Elections with the Election service: campaigns, each with its lease, proclamations, resignations, and observers.

Some leaders stay longer than their lease and proclaim a value, which must be rejected. The observations are compared with the
log: leaders must appear in the order of their election, and only while they lead.
"""

from random import Random
from typing import Any

from raftkv.client.transport.method import Method
from raftkv.pb import election
from raftkv_chaos.live.access import MessageStream
from raftkv_chaos.live.recording_client import NoResponseError, RecordingClient
from raftkv_chaos.live.workloads.leases import fresh_lease
from raftkv_chaos.live.workloads.workload import WorkloadContext

HISTORY = "election"
WORKERS = 5
OBSERVERS = 1
"""The number of workers that observe."""
OFFICES = ("mayor", "sheriff")
TTL_S = 2
CAMPAIGN_TIMEOUT_S = 4.0
SILENCE_S = 0.5
"""An observer looks at the time after each response, or after this time without one."""
CAMPAIGN = Method("/v3electionpb.Election/Campaign", election.CampaignResponse)
PROCLAIM = Method("/v3electionpb.Election/Proclaim", election.ProclaimResponse)
RESIGN = Method("/v3electionpb.Election/Resign", election.ResignResponse)
OBSERVE_PATH = "/v3electionpb.Election/Observe"


async def stand_for_election(context: WorkloadContext, number: int) -> None:
    """One worker: campaigns and leads repeatedly, or observes."""
    if number < OBSERVERS:
        await _observe(context, number)
        return
    rng, client = context.new_rng(), context.new_client("election", number)
    while await context.wait_for_next_operation(rng, WORKERS):
        try:
            until = client.recorder.now() + TTL_S
            lease = await fresh_lease(client, rng, TTL_S)
            await _lead(context, client, rng, await _campaign(client, rng, client.prefix + rng.choice(OFFICES), lease, until))
        except NoResponseError:
            continue


async def _campaign(client: RecordingClient, rng: Random, office: str, lease: int, until: float) -> election.LeaderKey:
    """Campaigns until this candidate leads, and returns its key. That key may be much older than the election, so another read
    finds a revision at which the candidate leads.
    """
    won = election.LeaderKey()

    async def send() -> dict[str, Any]:
        request = election.CampaignRequest(name=office.encode(), lease=lease, value=_value(rng))
        response = await client.raw.call(CAMPAIGN, request, timeout=CAMPAIGN_TIMEOUT_S)
        won.CopyFrom(response.leader)
        key = won.key.decode()
        seen = await client.call("range", {"key": key})
        if not seen["kvs"] or seen["kvs"][0][2] != won.rev:
            raise NoResponseError(f"{key} was deleted meanwhile", unknown=True)
        return {"name": office, "key": key, "create": won.rev, "revision": seen["revision"], "until": until}

    await client.record(HISTORY, "campaign", {"name": office}, send)
    return won


async def _lead(context: WorkloadContext, client: RecordingClient, rng: Random, leader: election.LeaderKey) -> None:
    for _ in range(rng.randrange(4)):
        if not await context.pause(rng.choice((0.02, 0.05, 0.1, 0.1, 0.3, 0.3, TTL_S + 1.0)) * rng.random()):
            return
        await _proclaim(client, leader, _value(rng))
    if rng.random() < 0.9:
        await _resign(client, leader)


async def _proclaim(client: RecordingClient, leader: election.LeaderKey, value: bytes) -> None:
    async def send() -> dict[str, int]:
        response = await client.raw.call(PROCLAIM, election.ProclaimRequest(leader=leader, value=value))
        return {"revision": response.header.revision}

    argument = {"key": leader.key.decode(), "create": leader.rev, "value": value.decode()}
    await client.record(HISTORY, "proclaim", argument, send)


async def _resign(client: RecordingClient, leader: election.LeaderKey) -> None:
    async def send() -> dict[str, int]:
        response = await client.raw.call(RESIGN, election.ResignRequest(leader=leader))
        return {"revision": response.header.revision}

    await client.record(HISTORY, "resign", {"key": leader.key.decode(), "create": leader.rev}, send)


def _value(rng: Random) -> bytes:
    return b"%x" % rng.getrandbits(60)


async def _observe(context: WorkloadContext, number: int) -> None:
    """Opens one stream after the other, each to the next node."""
    generation = 0
    while await context.pause(0.1):
        office = context.access.prefix + OFFICES[generation % len(OFFICES)]
        stream = MessageStream(context.access, context.endpoint(number + generation), OBSERVE_PATH, election.LeaderResponse)
        try:
            if await stream.open() and await stream.send(election.LeaderRequest(name=office.encode()), last=True):
                await _follow(context, stream, f"observer{number}.{generation}", office)
        finally:
            await stream.close()
        generation += 1


async def _follow(context: WorkloadContext, stream: MessageStream[election.LeaderResponse], process: str, office: str) -> None:
    ends_at = context.recorder.now() + context.rng.choice((3.0, 10.0))
    async for response in stream.responses(SILENCE_S):
        if response is not None:
            row = response.kv
            seen = {"name": office, "key": row.key.decode(), "create": row.create_revision, "mod": row.mod_revision}
            context.recorder.note(HISTORY, "receive", process, "observe", seen)
        if context.ending.is_set() or context.recorder.now() > ends_at:
            return
