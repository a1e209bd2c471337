"""Leases that are granted, renewed for a while, and then revoked or left to expire, with queries until they have ended.

Each lease has a key, whose deletion also shows its end (`watches`).
"""

from collections.abc import Awaitable
from random import Random
from typing import Any

from raftkv.client.transport.method import LEASE_REVOKE, LEASE_TIME_TO_LIVE, NAMED_LEASE_GRANT, Method
from raftkv.errors import DeadlineExceededError
from raftkv.pb import rpc
from raftkv_chaos.live.recorder import LEASE
from raftkv_chaos.live.recording_client import NoResponseError, RecordingClient
from raftkv_chaos.live.workloads.workload import WorkloadContext

HISTORY = LEASE
WORKERS = 3
TTLS_S = (2, 3, 5)
MAX_QUERIES = 60
GRANT = Method(NAMED_LEASE_GRANT.path, NAMED_LEASE_GRANT.response)


async def fresh_lease(client: RecordingClient, rng: Random, ttl_s: int) -> int:
    """Grants a lease with a random id."""
    lease_id = rng.randrange(1, 1 << 62)

    async def send() -> dict[str, int]:
        granted = await client.raw.call(GRANT, rpc.LeaseGrantRequest(ID=lease_id, TTL=ttl_s))
        return {"id": granted.ID, "ttl": granted.TTL}

    await client.record(HISTORY, "lease_grant", {"id": lease_id, "ttl": ttl_s}, send)
    client.leases.append(lease_id)
    return lease_id


async def keep_leases(context: WorkloadContext, number: int) -> None:
    """One worker: uses one lease after the other."""
    rng, client = context.new_rng(), context.new_client("lease", number)
    while await context.wait_for_next_operation(rng, WORKERS):
        try:
            lease_id = await fresh_lease(client, rng, rng.choice(TTLS_S))
            await _use_lease(context, client, rng, lease_id)
        except NoResponseError:
            continue


async def _use_lease(context: WorkloadContext, client: RecordingClient, rng: Random, lease_id: int) -> None:
    await client.call("put", {"key": f"{client.prefix}lease/{lease_id}", "value": "alive", "lease": lease_id})
    for _ in range(rng.randrange(4)):
        if not await context.pause(rng.random() * 1.5):
            return
        await _ignore_failure(_keep_alive(client, lease_id))
    if rng.random() < 0.3:
        await _ignore_failure(_revoke(client, lease_id))
    for _ in range(MAX_QUERIES):
        if not await context.pause(0.2 + 0.3 * rng.random()):
            return
        if await _ignore_failure(_query(client, lease_id)) == -1:
            return


async def _ignore_failure(operation: Awaitable[float]) -> float | None:
    """Ignores a failure, which is in the history already."""
    try:
        return await operation
    except NoResponseError:
        return None


async def _keep_alive(client: RecordingClient, lease_id: int) -> int:
    async def send() -> dict[str, int]:
        try:
            kept = await client.raw.lease_keep_alive(lease_id)
        except DeadlineExceededError as error:  # for renewals, the client does not report whether the request was sent
            raise NoResponseError(error, unknown=True) from error
        return {"id": lease_id, "ttl": kept.TTL}

    response: dict[str, int] = await client.record(HISTORY, "lease_keepalive", {"id": lease_id}, send)
    return response["ttl"]


async def _revoke(client: RecordingClient, lease_id: int) -> int:
    async def send() -> dict[str, Any]:
        await client.raw.call(LEASE_REVOKE, rpc.LeaseRevokeRequest(ID=lease_id))
        return {"id": lease_id}

    await client.record(HISTORY, "lease_revoke", {"id": lease_id}, send)
    return 0


async def _query(client: RecordingClient, lease_id: int) -> float:
    """Returns the remaining TTL in seconds, rounded down, so 0 is still alive. -1: the lease does not exist."""

    async def send() -> dict[str, float]:
        seen = await client.raw.call(LEASE_TIME_TO_LIVE, rpc.LeaseTimeToLiveRequest(ID=lease_id))
        has_ended = seen.TTL < 0 and not seen.grantedTTL
        return {"id": lease_id, "ttl": -1 if has_ended else max(seen.TTL, 0.1)}

    response: dict[str, float] = await client.record(HISTORY, "lease_time_to_live", {"id": lease_id}, send, writes=False)
    return response["ttl"]
