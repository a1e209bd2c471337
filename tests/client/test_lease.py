"""Leases against servers."""

import asyncio
import math
import sys

import pytest

from raftkv.client import BlockingClient, Client, Event, LeaseState
from raftkv.errors import ArgumentError, LeaseExistsError, LeaseLostError, LeaseNotFoundError
from tests.client.targets import at_raftkv


async def test_keys_exist_until_the_end_of_the_block(client: Client, prefix: str) -> None:
    begun = asyncio.get_running_loop().time()
    async with client.lease(20) as lease:
        await client.put(f"{prefix}k", "v", lease=lease.id)
        assert (await client.lease_time_to_live(lease.id, keys=True)).keys == [f"{prefix}k".encode()]
        left = lease.remaining
        assert 20.0 - (asyncio.get_running_loop().time() - begun) <= left <= 20.0
    assert await client.get(f"{prefix}k") is None
    assert (await client.lease_time_to_live(lease.id)).TTL == -1


@pytest.mark.slow
async def test_renewed_lease_and_its_keys_outlive_the_ttl(client: Client, prefix: str) -> None:
    async with client.lease(5) as lease, client.watch(prefix, prefix=True, puts=False) as watch:
        await client.put(f"{prefix}renewed", "v", lease=lease.id)
        await client.put(f"{prefix}left", "v", lease=(await client.lease_grant(5)).ID)
        batch = await watch.next()  # the other lease has expired, which is the younger one
        assert [event.kv.key for event in batch.events] == [f"{prefix}left".encode()]
        assert lease.state is LeaseState.ALIVE
        assert await client.get(f"{prefix}renewed") is not None


HOLDER = """
import asyncio, sys
from raftkv.client import Client

async def main():
    async with Client(sys.argv[1]) as client, client.lease(600, disconnect_grace=0.5) as lease:
        while not client._get_dispatcher().keepalives(0.5).raft_term:  # until its first keepalive has a response
            await asyncio.sleep(0.01)
        await client.put(sys.argv[2], "v", lease=lease.id)
        await asyncio.sleep(600)

asyncio.run(main())
"""


@pytest.mark.slow
@at_raftkv
async def test_a_lease_ends_with_the_connection_of_a_killed_process(client: Client, prefix: str) -> None:
    async with client.watch(f"{prefix}k") as watch:
        holder = await asyncio.create_subprocess_exec(sys.executable, "-c", HOLDER, client.endpoints[0], f"{prefix}k")
        try:
            await watch.next(timeout=20.0)
        finally:
            holder.kill()
            await holder.wait()
        batch = await watch.next(timeout=60.0)  # of a time to live of ten minutes
        assert [event.type for event in batch.events] == [Event.DELETE]


@pytest.mark.slow
@pytest.mark.builtin_transport  # with grpcio the kill may come before the first keepalive
@at_raftkv
async def test_a_lock_is_released_when_its_holder_is_killed(client: Client, prefix: str) -> None:
    command = (
        "-m",
        "raftkv_cli.main",
        "--endpoints",
        client.endpoints[0],
        "lock",
        prefix,
        "--ttl",
        "600",
        "--disconnect-grace",
        "500ms",
    )
    holder = await asyncio.create_subprocess_exec(sys.executable, *command, stdout=asyncio.subprocess.PIPE)
    try:
        assert holder.stdout is not None
        await holder.stdout.readline()  # the key, now that it holds
    finally:
        holder.kill()
        await holder.wait()
    async with client.lock(prefix, timeout=60.0):
        pass


async def test_lease_that_another_client_revokes_is_lost(client: Client) -> None:
    async with client.lease(6) as lease:
        await client.lease_revoke(lease.id)
        assert isinstance(await lease.wait_lost(), LeaseLostError)
        assert not lease.alive


async def test_lease_is_revoked_if_the_block_fails(client: Client) -> None:
    lease = client.lease(30)
    with pytest.raises(ZeroDivisionError):
        async with lease:
            _ = 1 / 0
    assert (await client.lease_time_to_live(lease.id)).TTL == -1


async def test_ids_are_given_or_random_and_never_reused(client: Client) -> None:
    async with client.lease(30, lease_id=4711) as lease:
        assert lease.id == 4711
        with pytest.raises(LeaseExistsError):
            await client.lease_grant(30, 4711)
        drawn = await asyncio.gather(*(client.lease_grant(30) for _ in range(20)))
        listed = {status.ID for status in (await client.leases()).leases}
        assert {lease.id, *(response.ID for response in drawn)} <= listed
        assert len({response.ID for response in drawn}) == 20
    await asyncio.gather(*(client.lease_revoke(response.ID) for response in drawn))


async def test_a_lease_object_can_replace_its_id(client: Client) -> None:
    granted = await client.lease_grant(29.5)
    assert (await client.lease_time_to_live(granted)).grantedTTL == 30
    assert (await client.lease_keep_alive(granted)).TTL == 30
    async with client.adopt_lease(granted) as lease:
        await client.lease_revoke(lease)
    assert (await client.lease_time_to_live(granted)).TTL == -1


@pytest.mark.parametrize("ttl", [0, -1, math.nan, "10", None])
async def test_an_invalid_ttl_is_rejected(client: Client, ttl: object) -> None:
    for use in (client.lease, client.lease_grant, lambda ttl: client.lock("x", ttl=ttl)):
        with pytest.raises(ArgumentError, match="ttl must be a finite number of seconds above 0"):
            await use(ttl)


async def test_a_ttl_beyond_64_bits_is_an_argument_error(client: Client) -> None:
    for use in (client.lease, client.lease_grant, lambda ttl: client.queue("x", ttl=ttl).get()):
        with pytest.raises(ArgumentError, match="ttl is too long for a lease"):
            await use(2**64)


async def test_adopted_lease_stays_when_its_block_ends(client: Client) -> None:
    granted = await client.lease_grant(30)
    async with client.adopt_lease(granted.ID) as lease:
        assert (lease.id, lease.ttl) == (granted.ID, 30)
    assert (await client.lease_time_to_live(granted.ID)).TTL > 0
    async with client.adopt_lease(granted.ID, revoke=True):
        pass
    with pytest.raises(LeaseNotFoundError):
        await client.lease_revoke(granted.ID)


async def test_missing_lease_cannot_be_adopted_or_renewed(client: Client) -> None:
    assert (await client.lease_keep_alive(999_999)).TTL == 0
    with pytest.raises(LeaseLostError):
        await client.adopt_lease(999_999).open()


@pytest.mark.slow
async def test_hundreds_of_leases_are_kept_alive_together(client: Client) -> None:
    leases = [client.lease(9) for _ in range(300)]
    await asyncio.gather(*(lease.open() for lease in leases))
    left = {lease.id: lease.remaining for lease in leases}
    not_renewed = set(left)
    while not_renewed:
        await asyncio.sleep(0.1)
        assert all(lease.alive for lease in leases)
        not_renewed -= {lease.id for lease in leases if lease.remaining > left[lease.id]}
        left = {lease.id: lease.remaining for lease in leases}
    listed = {status.ID for status in (await client.leases()).leases}
    assert {lease.id for lease in leases} <= listed
    await asyncio.gather(*(lease.close() for lease in leases))


@pytest.mark.slow
def test_blocking_lease_is_kept_alive_and_reports_its_loss(endpoint: str, prefix: str) -> None:
    with BlockingClient(endpoint, timeout=20.0) as client, client.lease(6) as lease:
        client.put(f"{prefix}k", "v", lease=lease.id)
        left = lease.remaining
        while (remaining := lease.remaining) <= left:  # until it is renewed
            left = remaining
            assert lease.wait_lost(timeout=0.1) is None
        assert lease.alive
        client.lease_revoke(lease.id)
        assert isinstance(lease.wait_lost(timeout=20.0), LeaseLostError)
        assert lease.lost.is_set()
