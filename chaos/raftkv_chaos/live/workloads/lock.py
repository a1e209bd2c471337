"""Locks of the Lock service, each with its lease, and a resource that is protected by fencing.

Some clients keep a lock longer than their lease, and then write to the resource. The write compares the create revision of the
lock's key, so it must fail once another client holds the lock.
"""

from random import Random

from raftkv.client.transport.method import LEASE_REVOKE, Method
from raftkv.errors import RaftKVError
from raftkv.pb import lock, rpc
from raftkv_chaos.live.recording_client import NoResponseError, RecordingClient, no_response
from raftkv_chaos.live.workloads.leases import fresh_lease
from raftkv_chaos.live.workloads.workload import WorkloadContext

HISTORY = "lock"
WORKERS = 4
LOCKS = 2
TTL_S = 3
LOCK_TIMEOUT_S = 4.0
LOCK = Method("/v3lockpb.Lock/Lock", lock.LockResponse)
UNLOCK = Method("/v3lockpb.Lock/Unlock", lock.UnlockResponse)


async def hold_locks(context: WorkloadContext, number: int) -> None:
    """One worker: acquires a lock, writes the protected resource, and unlocks or revokes its lease."""
    rng, client = context.new_rng(), context.new_client("lock", number)
    while await context.wait_for_next_operation(rng, WORKERS):
        name = f"{client.prefix}lock{rng.randrange(LOCKS)}"
        try:
            until = client.recorder.now() + TTL_S
            lease = await fresh_lease(client, rng, TTL_S)
            held = await _lock(client, name, lease, until)
            await _write_protected(context, client, rng, name, held)
            if rng.random() < 0.8:
                await _unlock(client, held)
            else:
                client.recorder.note(HISTORY, "receive", client.process, "abandon", {"key": held["key"]})
                await _revoke(client, lease)
        except NoResponseError:
            continue


async def _lock(client: RecordingClient, name: str, lease: int, until: float) -> dict[str, float | str]:
    """Acquires a lock. Returns its key with its create revision, or with 0 if the key was deleted before that was read."""

    async def send() -> dict[str, float | str]:
        request = lock.LockRequest(name=name.encode(), lease=lease)
        response = await client.raw.call(LOCK, request, timeout=LOCK_TIMEOUT_S)
        key = response.key.decode()
        return {"key": key, "create": 0, "revision": response.header.revision, "until": until}

    held: dict[str, float | str] = await client.record(HISTORY, "lock", {"name": name}, send)
    rows = (await client.call("range", {"key": held["key"]}))["kvs"]
    return {**held, "create": rows[0][2] if rows else 0}


async def _write_protected(
    context: WorkloadContext, client: RecordingClient, rng: Random, name: str, held: dict[str, float | str]
) -> None:
    await context.pause(rng.choice((0.0, 0.01, 0.05, 0.05, 0.2, 0.2, 0.5, TTL_S + 1.5)) * rng.random())
    key, create = held["key"], held["create"]
    if not create:
        return
    resource = f"{client.prefix}guarded/{name.removeprefix(client.prefix)}"

    async def send() -> bool:
        put = ["put", {"key": resource, "value": f"{create} {rng.getrandbits(40)}"}]
        response = await client.call("txn", {"compare": [[key, "create", "=", create]], "success": [put]})
        return bool(response["succeeded"])

    await client.record(HISTORY, "protected_write", {"resource": resource, "token": create}, send)


async def _unlock(client: RecordingClient, held: dict[str, float | str]) -> None:
    key = str(held["key"])

    async def send() -> dict[str, int]:
        response = await client.raw.call(UNLOCK, lock.UnlockRequest(key=key.encode()))
        return {"revision": response.header.revision}

    await client.record(HISTORY, "unlock", {"key": key, "create": held["create"]}, send)


async def _revoke(client: RecordingClient, lease: int) -> None:
    try:
        await client.raw.call(LEASE_REVOKE, rpc.LeaseRevokeRequest(ID=lease))
    except RaftKVError as error:
        raise no_response(error, writes=True) from error
