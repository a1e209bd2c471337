"""An endpoint serves the addresses of a gloo group from a copy, but never a state from before the client's own set."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from raftkv.errors import WatchCompactedError, WriteTooCostlyError
from raftkv.pb.update import Change
from raftkv.tcpstore import batcher, gloo_addresses, protocol
from raftkv.tcpstore.protocol import Query, Request
from tests.tcpstore.recorded import Recorded, endpoint  # noqa: F401
from tests.tcpstore.wire_client import connected


def address(rank, group=1):
    return b"/default_pg/0//%d//cpu//0/%d" % (group, rank)


class LaggingWatches(Recorded):
    def __init__(self, client):
        super().__init__(client)
        self.delivers = asyncio.Event()
        self.delivers.set()
        self.error = None

    @asynccontextmanager
    async def watch(self, *arguments, **options):
        async def batches():
            async for batch in watch:
                await self.delivers.wait()
                error, self.error = self.error, None
                if error:
                    raise error
                yield batch

        async with super().watch(*arguments, **options) as watch:
            yield batches()


@pytest.fixture
async def recorded(client):
    return LaggingWatches(client)


async def put(client, key, value):
    client.set(key, value)
    await client.ping(0)


@pytest.fixture
async def copied(one, other):
    await put(other, address(1), b"old")
    one.set(address(0), b"own")
    assert await one.get(address(1)) == b"old"


async def test_a_rank_reads_early_and_late_ranks_without_a_request_for_each(one, other, recorded, monkeypatch):
    monkeypatch.setattr(gloo_addresses, "PAGE_BYTES", 3000)
    for rank in range(1, 40):
        other.set(address(rank), b"%d" % rank)
    await other.ping(0)
    one.set(address(0), b"0")
    assert [int(await one.get(address(rank))) for rank in range(40)] == list(range(40))
    one.send(Query.WAIT, address(3), address(40))
    other.set(address(40), b"late")
    assert await one.byte() == protocol.STOP_WAITING[0]
    one.send(Query.MULTI_GET, address(3), address(40))
    assert [await one.data(), await one.data()] == [b"3", b"late"]
    assert (recorded.reads, len(recorded.watches)) == ([], 1)


@pytest.fixture
def _patient(monkeypatch):
    monkeypatch.setattr(batcher, "COLLECTIVE_DELAY_S", 3600)


@pytest.mark.usefixtures("_patient")
async def test_only_new_addresses_wait_for_those_of_the_other_ranks(one, recorded, endpoint):  # noqa: F811
    async with connected(endpoint.port) as second:
        await second.ping(0)
        one.set(address(0), b"old")
        await recorded.until(watches=1)
        await put(second, address(1), b"old")
        assert recorded.updates == [2]
        await put(one, address(0), b"new")
        await put(one, address(0, group=2), b"new")


async def test_a_client_that_has_set_no_address_reads_linearizably(copied, other, recorded, endpoint):  # noqa: F811
    recorded.delivers.clear()
    await put(other, address(1), b"new")
    async with connected(endpoint.port) as reader:
        assert await reader.get(address(1)) == b"new"


@pytest.mark.parametrize("own", [0, 2], ids=["overwritten", "new"])
async def test_a_copy_from_before_the_own_set_is_not_used(own, copied, one, other, recorded):
    recorded.delivers.clear()
    await put(other, address(1), b"new")
    await put(one, address(own), b"again")
    one.send(Query.GET, address(1))
    assert await one.data() == b"new"


async def test_after_a_second_init_each_read_is_linearizable(copied, one, other, recorded):
    one.set(address(0), b"again")
    assert await one.get(address(1)) == b"old"
    recorded.delivers.clear()
    await put(other, address(1), b"new")
    assert await one.get(address(1)) == b"new"


async def test_a_client_sees_its_own_deletion(copied, one, recorded):
    recorded.delivers.clear()
    assert await one.delete(address(1)) == 1
    one.send(Query.GET, address(1))
    assert await one.data() == b""


async def test_a_wait_for_a_missing_rank_can_be_cancelled(copied, one):
    one.send(Query.WAIT, address(2))
    await asyncio.sleep(0)
    one.send(Query.CANCEL_WAIT)
    assert await one.byte() == protocol.WAIT_CANCELED[0]
    assert await one.get(address(0)) == b"own"


async def test_a_value_that_looks_like_a_request_stays_a_value(copied, one, other):
    value = protocol.encode(Request(Query.GET, (address(1),)))
    one._writer.write(protocol.encode(Request(Query.SET, (b"/key",), (value,))).removesuffix(value))
    await other.check(b"/key")
    one._writer.write(value)
    assert await one.get(b"/key") == value


@pytest.mark.parametrize("cause", ["bytes", "compaction"])
@pytest.mark.usefixtures("copied")
async def test_a_wait_outlives_its_copy(cause, one, other, recorded, monkeypatch):
    if cause == "bytes":
        monkeypatch.setattr(gloo_addresses, "MAX_BYTES", 5000)
    else:
        recorded.error = WatchCompactedError(1)
    other.set(address(2), bytes(5000))
    assert await one.get(address(2)) == bytes(5000)
    assert recorded.reads


async def test_copies_are_limited_in_number_and_age(endpoint, monkeypatch):  # noqa: F811
    monkeypatch.setattr(gloo_addresses, "MAX_COPIES", 2)
    monkeypatch.setattr(gloo_addresses, "MAX_AGE_S", 0.01)
    addresses = endpoint.space.gloo_addresses
    first, unused, awaited = (addresses.copy_for(address(0, group)) for group in range(3))
    waiting = asyncio.get_running_loop().create_task(awaited.wait([address(1, 2)], 0))
    assert (first.is_dropped, unused.is_dropped) == (True, False)
    await asyncio.wait(addresses._followers.values(), return_when=asyncio.FIRST_COMPLETED)
    assert (unused.is_dropped, awaited.is_dropped) == (True, False)
    waiting.cancel()


async def test_an_address_in_the_first_half_of_a_split_batch_is_read(copied, one, endpoint, recorded):  # noqa: F811
    update, space = recorded.update, endpoint.space

    async def refusing(changes, **options):
        if len(changes) == 3:
            raise WriteTooCostlyError
        return await update(changes, **options)

    def with_appends(*change):
        del space.write
        written = space.write(*change)
        for _ in range(2):
            space.write(Change.APPEND, b"/log", b"line")
        return written

    recorded.update, space.write = refusing, with_appends
    one.set(address(2), b"own")
    assert await one.get(address(2)) == b"own"
    assert recorded.updates[-2:] == [2, 1]
