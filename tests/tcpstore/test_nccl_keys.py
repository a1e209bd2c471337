"""NCCL's trace keys and polled keys cost no request for each call, and programs that use such keys in other ways still work."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import replace
from typing import cast

import pytest

from raftkv.client import Client
from raftkv.errors import NoSpaceError, TooManyRequestsError
from raftkv.pb.update import Change, UpdateResponse
from raftkv.tcpstore import Endpoint, Namespace, nccl_keys, protocol, serve
from raftkv.tcpstore.batcher import RequestBatcher
from raftkv.tcpstore.key_watches import MANY_KEYS
from raftkv.tcpstore.nccl_keys import MAX_DEFERRED, MAX_NAME_BYTES, TraceKeys
from raftkv.tcpstore.protocol import Query
from raftkv_chaos.sim.machine.loop import VirtualLoop
from tests.tcpstore.recorded import Recorded, commit
from tests.tcpstore.wire_client import WireClient, connected

START = b"/default_pg/0//cuda//NCCL_0_trace_start"
END = b"/default_pg/0//1//NCCL_0_trace_end"
"""Of a group from `split_group`."""


def trace(sequence: int) -> bytes:
    return sequence.to_bytes(8, "little") + b"_ALLGATHER_BASE\0"


def error_key(group: int) -> bytes:
    return b"/default_pg/0//%d//cuda//remote_error:%d" % (group, group)


@pytest.fixture
async def recorded(client: Client) -> Recorded:
    return Recorded(client)


@pytest.fixture
async def endpoint(recorded: Recorded, namespace: Namespace) -> AsyncIterator[Endpoint]:
    async with serve(cast("Client", recorded), namespace) as endpoint:
        yield endpoint


# --- trace keys at an endpoint


async def test_collectives_cost_no_request_until_the_endpoint_reads_a_trace_key(recorded, one, other):
    for sequence in range(300):
        one.set(START, trace(sequence))
        one.set(END, trace(sequence))
    assert not await one.check(b"/ordinary")
    assert recorded.updates == []
    assert not await one.check(b"/default_pg/0//cuda//NCCL_1_trace_start")
    assert recorded.updates == [2]
    assert [await other.get(START), await other.get(END)] == [trace(299)] * 2


@pytest.mark.parametrize(
    ("key", "value"),
    [
        (b"/my_trace_start", trace(1)),
        (b"/NCCL_0_trace_start", trace(1)),
        (b"/default_pg/0//cuda//NCCL_x_trace_end", trace(1)),
        (b"/mine/NCCL_0_trace_start", trace(1)),
        (START + b"ed", trace(1)),
        (START + b"\n", trace(1)),
        (b"/" * MAX_NAME_BYTES + START, trace(1)),
        (START, b"a value of the program"),
        (START, bytes(8) + b"A" * 1000 + b"\0"),
    ],
    ids=range(9),
)
async def test_a_set_that_only_resembles_a_trace_is_committed_before_the_next_response(one, other, key, value):
    one.set(key, value)
    await one.ping(1)
    assert await other.check(key)


async def test_every_client_of_the_endpoint_reads_the_last_trace(endpoint: Endpoint, one: WireClient) -> None:
    async with connected(endpoint.port) as neighbour:
        one.set(START, trace(1))
        await one.ping(1)
        neighbour.send(Query.GETNUMKEYS)
        assert await neighbour.number() == 1
        one.set(START, trace(2))
        await one.ping(1)
        assert await neighbour.get(START) == trace(2)
    one.set(START, b"not deferred")
    one.set(START, trace(3))
    assert await one.get(START) == trace(3)


@pytest.mark.parametrize(
    ("query", "expected"), [(Query.SET, b"x"), (Query.MULTI_SET, b"x"), (Query.APPEND, trace(1) + b"x")], ids=range(3)
)
async def test_a_deferred_trace_precedes_a_later_write_of_its_key(one, query, expected):
    one.set(START, trace(1))
    one.send(query, START, values=(b"x",))
    await one.ping(1)
    assert await one.get(START) == expected


async def test_a_deleted_trace_does_not_return(one: WireClient) -> None:
    one.set(START, trace(1))
    assert await one.delete(START) == 1
    assert not await one.check(START)


async def test_a_set_of_a_trace_wakes_a_waiting_client_of_the_endpoint_at_once(recorded, endpoint, one):
    async with connected(endpoint.port) as neighbour:
        neighbour.send(Query.WAIT, START)
        await recorded.until(watches=1)
        one.set(START, trace(1))
        await one.ping(1)
        assert recorded.updates == [1]
        assert await neighbour.byte() == protocol.STOP_WAITING[0]
    one.set(START, trace(2))
    await one.ping(1)
    assert recorded.updates == [1]


async def test_another_endpoint_gets_the_trace_of_a_rank_that_hangs(one, other, monkeypatch):
    monkeypatch.setattr(nccl_keys, "REST_S", 0.01)
    one.set(START, trace(1))
    assert await other.get(START) == trace(1)


async def test_the_trace_of_a_worker_that_has_ended_is_committed(endpoint: Endpoint, other: WireClient) -> None:
    async with connected(endpoint.port) as worker:
        worker.set(START, trace(1))
    await endpoint.deserted.wait()
    assert await other.check(START)


async def test_an_endpoint_that_ends_leaves_its_last_written_trace_and_none_in_the_next_round(client, namespace, other):
    async with serve(client, namespace) as ending, connected(ending.port) as worker:
        worker.set(START, trace(1))
        assert await worker.check(START)
        worker.set(START, trace(2))
        await worker.ping(1)
    assert await other.get(START) in {trace(1), trace(2)}
    async with serve(client, replace(namespace, round="next")) as following, connected(following.port) as worker:
        assert not await worker.check(START)


# --- trace keys in virtual time


class Cluster:
    """Records the time and the keys of each write."""

    def __init__(self) -> None:
        self.writes: list[tuple[int, list[bytes]]] = []
        self.is_full = False
        self.responds = asyncio.Event()
        self.responds.set()
        self._start = asyncio.get_running_loop().time()

    async def update(self, changes: list[Change]) -> UpdateResponse:
        self.writes.append((round(asyncio.get_running_loop().time() - self._start), [each.key for each in changes]))
        await self.responds.wait()
        if self.is_full:
            raise NoSpaceError
        return UpdateResponse()


@asynccontextmanager
async def running() -> AsyncIterator[tuple[TraceKeys, Cluster]]:
    cluster = Cluster()
    batcher = RequestBatcher(cluster.update, max_items=1024, max_bytes=1024, max_in_flight=1)
    traces = TraceKeys(lambda name, value: batcher.submit(Change(key=name, value=value), 0)[0])
    async with asyncio.TaskGroup() as tasks:
        background = [tasks.create_task(batcher.run()), tasks.create_task(traces.run())]
        yield traces, cluster
        for task in background:
            task.cancel()


async def train(traces: TraceKeys, seconds: int) -> None:
    for sequence in range(seconds):
        assert traces.defer(START, trace(sequence))
        await asyncio.sleep(1)


def in_virtual_time(test: Callable[[], Awaitable[None]]) -> Callable[[], None]:
    async def main() -> None:
        await test()

    def run() -> None:
        with asyncio.Runner(loop_factory=VirtualLoop) as runner:
            runner.run(main())

    return run


@in_virtual_time
async def test_a_busy_key_is_written_once_a_minute_and_one_at_rest_after_five_seconds() -> None:
    async with running() as (traces, cluster):
        traces.defer(END, trace(0))
        await train(traces, 150)
        await asyncio.sleep(600)
    assert [keys for _, keys in cluster.writes] == [[END], [START], [START], [START]]
    assert [time for time, _ in cluster.writes] == pytest.approx([5, 60, 120, 154], abs=2)


@in_virtual_time
async def test_traces_do_not_pile_up_while_the_cluster_is_unavailable() -> None:
    async with running() as (traces, cluster):
        cluster.responds.clear()
        for _ in range(10):
            await train(traces, 70)
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(traces.flush(), 1)
        cluster.responds.set()
        await traces.flush()
    assert [keys for _, keys in cluster.writes] == [[START], [START]]


@in_virtual_time
async def test_a_rejected_trace_fails_only_the_reader_that_waits_for_it() -> None:
    async with running() as (traces, cluster):
        cluster.is_full = True
        await train(traces, 70)
        with pytest.raises(NoSpaceError):
            await traces.flush()
        await traces.flush()
        cluster.is_full = False
        await train(traces, 1)
        await asyncio.sleep(5)
    assert len(cluster.writes) == 3


@in_virtual_time
async def test_deferred_traces_are_bounded() -> None:
    async with running() as (traces, _):
        names = [b"/0//cuda//NCCL_%d_trace_end" % rank for rank in range(MAX_DEFERRED + 1)]
        assert [traces.defer(name, trace(1)) for name in names] == [True] * MAX_DEFERRED + [False]
        assert traces.defer(names[0], trace(2))


# --- polled keys


async def test_polls_of_200_groups_need_no_cluster_and_see_the_error_of_their_own_group(recorded, endpoint, one, other):
    keys = [error_key(group) for group in range(200)]
    assert not any(await asyncio.gather(*(endpoint.space.check([key]) for key in keys)))
    reads = len(recorded.reads)
    recorded.responds.clear()
    one.set(START, trace(1))
    assert not any([await one.check(key) for key in keys])
    assert len(recorded.reads) == reads
    recorded.responds.set()
    await commit(other, {keys[150]: b"rank"})
    while not await one.check(keys[150]):
        pass
    assert not await one.check(keys[151])


async def test_watches_of_polled_keys_do_not_move_a_wait_to_the_watch_of_the_round(recorded, endpoint, one, namespace):
    await asyncio.gather(*(endpoint.space.check([error_key(group)]) for group in range(40)))
    one.send(Query.WAIT, b"/a")
    await recorded.until(watches=41)
    assert recorded.watches[-1] == namespace.key(b"/a")


async def test_a_poll_sees_the_set_of_its_own_endpoint_before_the_watch_does(recorded, one, monkeypatch):
    monkeypatch.setattr(recorded, "watch", lambda *_, **__: recorded.client.watch("never written"))
    assert not await one.check(error_key(0))
    await commit(one, {error_key(0): b"rank"})
    assert await one.check(error_key(0))


async def test_polls_are_reads_after_the_cluster_has_refused_a_watch(recorded, one, other, monkeypatch):
    def refuse(key: bytes, *_: object, **__: object) -> None:
        recorded.watches.append(key)
        raise TooManyRequestsError

    monkeypatch.setattr(recorded, "watch", refuse)
    assert not any([await one.check(error_key(0)) for _ in range(3)])
    await commit(other, {error_key(0): b"rank"})
    assert await one.check(error_key(0))
    assert len(recorded.watches) == 1


@pytest.mark.parametrize("keys", [1, 2 * MANY_KEYS])
@pytest.mark.parametrize("polls_at", ["this endpoint", "another endpoint"])
async def test_waits_end_although_polled_keys_have_taken_all_watches_of_a_quota(
    recorded, endpoint, one, other, namespace, *, polls_at, keys
):
    await recorded.client.quota_set(namespace.prefix, max_watches=3)
    for group in range(3):
        assert not await (one if polls_at == "this endpoint" else other).check(error_key(group))
    await commit(other, {b"/a round trip": b""})
    names = [b"/%d" % number for number in range(keys)]
    async with asyncio.timeout(10), asyncio.TaskGroup() as tasks:
        tasks.create_task(endpoint.space.wait(names))
        while max(map(recorded.watches.count, map(namespace.key, names))) < 2:  # until a refused watch is retried
            await recorded.until(watches=len(recorded.watches) + 1)
        await commit(other, dict.fromkeys(names, b""))
    reads = len(recorded.reads)
    assert not any([await one.check(error_key(0)) for _ in range(2)])
    assert len(recorded.reads) == reads + 2, "polls have given way"


async def test_watches_of_polled_keys_are_bounded_and_those_of_destroyed_groups_make_room(recorded, one, monkeypatch):
    monkeypatch.setattr(nccl_keys, "MAX_POLLED", 3)
    for key in [b"/" * MAX_NAME_BYTES + error_key(9), *map(error_key, range(5))]:
        assert not await one.check(key)
    assert [key[-1:] for key in recorded.watches] == [b"0", b"1", b"2"]
    monkeypatch.setattr(nccl_keys, "UNPOLLED_S", 0)
    assert not await one.check(error_key(4))
    await recorded.until(watches=4)
