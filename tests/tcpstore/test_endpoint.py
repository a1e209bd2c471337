"""Endpoints in front of a real node, with a client that sends what torch's sends (tests/torch has torch itself)."""

import asyncio
from collections.abc import AsyncIterator
from dataclasses import replace
from typing import Any, cast

import pytest
import uvloop

from raftkv.client import Client, Watch
from raftkv.errors import InvalidArgumentError, LeaseLostError, RaftKVError
from raftkv.pb.kv import KeyValue
from raftkv.pb.rpc import TxnResponse
from raftkv.pb.update import Change, UpdateResponse
from raftkv.tcpstore import Endpoint, Namespace, protocol, serve
from raftkv.tcpstore.key_watches import KeyWatches
from raftkv.tcpstore.protocol import Query
from tests.tcpstore.wire_client import WireClient, connected


async def test_a_client_gets_what_another_has_set(one: WireClient, other: WireClient) -> None:
    one.set(b"/a", b"1")
    assert await one.ping(1) == 1, "committed before the next response"
    other.send(Query.CHECK, b"/a")
    assert await other.byte() == protocol.READY[0]
    assert await other.get(b"/a") == b"1"


def test_an_endpoint_serves_on_uvloop(cluster, namespace) -> None:
    async def set_and_get() -> bytes:
        async with Client(cluster.endpoints) as client, serve(client, namespace) as endpoint, connected(endpoint.port) as one:
            one.set(b"/a", b"1")
            return await one.get(b"/a")

    assert uvloop.run(set_and_get()) == b"1"


async def test_compare_set_replaces_only_the_expected_value_and_returns_the_current_one(one: WireClient) -> None:
    for expected, desired, current in ((b"", b"1", b"1"), (b"0", b"2", b"1"), (b"1", b"3", b"3")):
        one.send(Query.COMPARE_SET, b"/a", values=(expected, desired))
        assert await one.data() == current


async def test_thousands_of_sets_are_batched_into_few_revisions(one: WireClient, client: Client, namespace: Namespace) -> None:
    before = (await client.status()).header.revision
    for number in range(3000):
        one.set(b"/%d" % number, b"x")
    one.send(Query.GETNUMKEYS)
    assert await one.number() == 3000
    found = await client.range(namespace.prefix, prefix=True, keys_only=True)
    assert found.header.revision - before < 60
    assert found.kvs[0].key == b"/raftkv/store/a%20job%2F%C3%A9/test_thousands_of_sets_are_batched_into_few_revisions/0"
    assert {kv.lease for kv in found.kvs} == {namespace.lease_id}


async def test_a_wait_ends_when_another_client_sets_the_key(one: WireClient, other: WireClient) -> None:
    one.send(Query.WAIT, b"/a", b"/b")
    other.set(b"/b", b"2")
    other.set(b"/a", b"1")
    assert await one.byte() == protocol.STOP_WAITING[0]
    one.send(Query.MULTI_GET, b"/a", b"/b")
    assert (await one.data(), await one.data()) == (b"1", b"2")


async def test_waits_that_share_a_watch_also_get_a_put_that_it_has_reported(client: Client) -> None:
    async def read(key: bytes) -> tuple[KeyValue | None, int]:
        raise AssertionError(f"{key!r} was read, but nothing is compacted")

    seen = (await client.status()).header.revision
    async with asyncio.TaskGroup() as tasks:
        watches = KeyWatches(client, read, tasks, b"k")
        last = watches.wait_for_put(b"key", b"key\0", seen, lambda put: put.value == b"2")  # keeps the watch open
        first = watches.wait_for_put(b"key", b"key\0", seen)
        await client.put("key", "1")
        assert (await first).value == b"1"
        late = watches.wait_for_put(b"key", b"key\0", seen)  # the response to a read before the put can arrive after its event
        assert (await late).value == b"1"
        await client.put("key", "2")
        assert (await last).value == b"2"


async def test_a_wait_can_be_cancelled(one: WireClient) -> None:
    one.send(Query.WAIT, b"/never")
    one.send(Query.CANCEL_WAIT)
    assert await one.byte() == protocol.WAIT_CANCELED[0]
    one.set(b"/never", b"")
    one.send(Query.WAIT, b"/never")
    assert await one.byte() == protocol.STOP_WAITING[0]


async def test_concurrent_adds_return_different_sums(one: WireClient, other: WireClient) -> None:
    async def add(client: WireClient) -> list[int]:
        return [await client.add(b"/n", 1) for _ in range(20)]

    sums = await asyncio.gather(add(one), add(other))
    assert sorted(sums[0] + sums[1]) == list(range(1, 41))


async def test_a_pushed_item_wakes_one_waiting_client(endpoint: Endpoint, one: WireClient, other: WireClient) -> None:
    for client in (one, other):
        client.send(Query.WAIT, b"/q")
    async with connected(endpoint.port) as third:
        third.send(Query.QUEUE_PUSH, b"/q", values=(b"1",))
        woken, sleeping = await first_byte(one, other)
        assert await woken.pop(b"/q") == b"1"
        sleeping.send(Query.CANCEL_WAIT)
        assert await sleeping.byte() == protocol.WAIT_CANCELED[0]
        assert await sleeping.pop(b"/q") is None


async def test_an_item_that_the_woken_client_does_not_pop_stays_first(one: WireClient, other: WireClient) -> None:
    assert await one.push(b"/q", b"1") == 1
    assert await one.push(b"/q", b"2") == 2
    one.send(Query.WAIT, b"/q")
    assert await one.byte() == protocol.STOP_WAITING[0]
    assert await one.length(b"/q") == 2
    assert [await other.pop(b"/q"), await other.pop(b"/q"), await other.pop(b"/q")] == [b"1", b"2", None]


async def test_a_client_that_only_waits_for_a_queue_removes_nothing(one: WireClient, other: WireClient) -> None:
    assert await one.push(b"/q", b"1") == 1
    one.send(Query.WAIT, b"/q")
    assert await one.byte() == protocol.STOP_WAITING[0]
    other.send(Query.WAIT, b"/q")
    assert await other.byte() == protocol.STOP_WAITING[0]
    assert await other.pop(b"/q") == b"1"


async def test_a_barrier_ends_when_all_members_of_the_world_have_arrived(one: WireClient, other: WireClient) -> None:
    one.send(Query.BARRIER, b"/b", number=2)
    assert await other.get(b"/b") == b"1"
    other.send(Query.BARRIER, b"/b", number=2)
    assert (await one.byte(), await other.byte()) == (protocol.STOP_WAITING[0], protocol.STOP_WAITING[0])
    one.send(Query.BARRIER, b"/b", number=4)
    one.send(Query.CANCEL_WAIT)
    assert await one.byte() == protocol.WAIT_CANCELED[0]
    assert await one.get(b"/b") == b"3"


async def test_an_item_reserved_for_a_disconnected_client_returns_to_the_queue(endpoint: Endpoint, one: WireClient) -> None:
    async with connected(endpoint.port) as doomed:
        doomed.send(Query.WAIT, b"/q")
        await one.push(b"/q", b"1")
        assert await doomed.byte() == protocol.STOP_WAITING[0]
    one.send(Query.WAIT, b"/q")
    assert await one.byte() == protocol.STOP_WAITING[0]
    assert await one.pop(b"/q") == b"1"


async def test_rounds_and_jobs_have_separate_keys(client: Client, one: WireClient, namespace: Namespace) -> None:
    one.set(b"/a", b"1")
    await one.ping(1)
    async with serve(client, Namespace(namespace.job, namespace.round + "0")) as later, connected(later.port) as stranger:
        stranger.send(Query.GETNUMKEYS)
        assert await stranger.number() == 0


async def test_keys_are_listed_as_they_were_set(one: WireClient) -> None:
    names = [b"/", b"//a b", b"/a%20b", b"raw", b"/\x00\xff", "/é".encode()]
    for name in names:
        one.set(name, name)
    one.send(Query.LIST_KEYS)
    assert sorted([await one.data() for _ in range(await one.number())]) == sorted(names)


@pytest.mark.parametrize("stream", [b"\x01", b"\x00\x01\x02\x03\x04", b"GET / HTTP/1.1\r\n\r\n"])
async def test_clients_that_violate_the_protocol_are_disconnected(endpoint: Endpoint, stream: bytes) -> None:
    reader, writer = await asyncio.open_connection("127.0.0.1", endpoint.port)
    writer.write(stream + b"\0" * 16)
    with pytest.raises((ConnectionResetError, asyncio.IncompleteReadError)):
        await reader.readexactly(1)
    writer.close()


@pytest.mark.slow
async def test_the_end_of_the_lease_deletes_the_keys_and_ends_the_endpoint(client: Client, namespace: Namespace) -> None:
    namespace = replace(namespace, ttl_s=6)
    with pytest.RaisesGroup(LeaseLostError, flatten_subgroups=True):
        async with serve(client, namespace) as endpoint, connected(endpoint.port) as doomed:
            doomed.set(b"/a", b"1")
            await doomed.ping(1)
            await client.lease_revoke(namespace.lease_id)
            await asyncio.Event().wait()
    assert (await client.range(namespace.prefix, prefix=True)).count == 0


async def first_byte(*clients: WireClient) -> tuple[WireClient, WireClient]:
    """Returns the client that gets the first response, and the other one."""
    async with asyncio.TaskGroup() as tasks:
        reading = {tasks.create_task(client.byte()): client for client in clients}
        done, rest = await asyncio.wait(reading, return_when=asyncio.FIRST_COMPLETED)
        for task in rest:
            task.cancel()
    return reading[done.pop()], reading[rest.pop()]


class Held:
    """A client whose writes are held back, and which reports its reads and watches."""

    def __init__(self, client: Client) -> None:
        self.client = client
        self.reads, self.watches, self.writes = asyncio.Event(), asyncio.Event(), asyncio.Event()
        self.refusal: RaftKVError | None = None

    def __getattr__(self, name: str) -> Any:
        return getattr(self.client, name)

    async def txn(self, **options: Any) -> TxnResponse:
        response = await self.client.txn(**options)
        self.reads.set()
        return response

    def watch(self, *args: Any, **options: Any) -> Watch:
        self.watches.set()
        return self.client.watch(*args, **options)

    async def update(self, changes: list[Change], **options: Any) -> UpdateResponse:
        await self.writes.wait()
        if self.refusal is not None:
            raise self.refusal
        return await self.client.update(changes, **options)


@pytest.fixture
async def held(client: Client) -> Held:
    return Held(client)


@pytest.fixture
async def hasty(held: Held, namespace: Namespace) -> AsyncIterator[WireClient]:
    async with serve(cast("Client", held), namespace) as endpoint, connected(endpoint.port) as client:
        yield client


async def test_a_wait_starts_while_the_previous_set_is_in_flight(
    held: Held, hasty: WireClient, client: Client, namespace: Namespace
) -> None:
    hasty.set(b"/mine", b"1")
    hasty.send(Query.WAIT, b"/yours")
    await held.watches.wait()
    held.writes.set()
    assert await client.get(namespace.key(b"/yours")) is None
    await client.put(namespace.key(b"/yours"), b"2")
    assert await hasty.byte() == protocol.STOP_WAITING[0]
    assert await hasty.get(b"/mine") == b"1"


async def test_a_wait_is_repeated_if_it_ended_before_the_set_was_committed(
    held: Held, hasty: WireClient, client: Client, namespace: Namespace
) -> None:
    await client.put(namespace.key(b"/yours"), b"old")
    hasty.set(b"/mine", b"1")
    hasty.send(Query.WAIT, b"/yours")
    await held.reads.wait()
    await client.delete(namespace.key(b"/yours"))
    held.writes.set()
    await held.watches.wait()
    await client.put(namespace.key(b"/yours"), b"new")
    assert await hasty.byte() == protocol.STOP_WAITING[0]
    hasty.send(Query.GET, b"/yours")
    assert await hasty.data() == b"new"


async def test_a_waiting_client_is_disconnected_if_its_earlier_set_fails(held: Held, hasty: WireClient) -> None:
    held.refusal = InvalidArgumentError("no")
    hasty.set(b"/mine", b"1")
    hasty.send(Query.WAIT, b"/never")
    await held.watches.wait()
    held.writes.set()
    with pytest.raises((ConnectionResetError, asyncio.IncompleteReadError)):
        await hasty.byte()
