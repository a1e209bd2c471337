"""Watches while streams break, nodes fail and readers are slow, under virtual time."""

import asyncio
from contextlib import aclosing

import pytest

from raftkv.client import Watch
from raftkv.client.transport.subscription import BUFFER_BYTES
from raftkv.client.transport.watch_stream import LINGER_S, PROGRESS_INTERVAL_S
from raftkv.errors import (
    ClientClosedError,
    Code,
    ConnectError,
    DeadlineExceededError,
    PermissionDeniedError,
    WatchCompactedError,
)
from raftkv_chaos.sim.machine.loop import run
from tests.client.cluster_in_memory import ClusterInMemory


async def revisions(watch: Watch, count: int) -> list[int]:
    seen: list[int] = []
    while len(seen) < count:
        batch = await watch.next(timeout=60.0)
        assert batch is not None
        seen += [event.kv.mod_revision for event in batch.events]
    return seen


def test_watches_share_one_stream_that_ends_soon_after_the_last() -> None:
    async def main() -> None:
        cluster = ClusterInMemory()
        async with cluster.client() as client:
            async with client.watch("a", prefix=True) as first, client.watch("b", prefix=True) as second:
                stream = cluster.only()
                cluster.change(b"a1")
                cluster.change(b"b1")
                assert (await revisions(first, 1), await revisions(second, 1)) == ([2], [3])
            async with client.watch("a"):
                await asyncio.sleep(2 * LINGER_S)
                assert cluster.only() is stream
            await asyncio.sleep(2 * LINGER_S)
            assert not stream.open
            async with client.watch("a"):
                assert cluster.only() is not stream

    run(main())


@pytest.mark.parametrize("loss", ["broken", "no leader", "node gone"])
def test_broken_stream_is_resumed_at_another_node_without_gap_or_repetition(loss: str) -> None:
    async def main() -> None:
        cluster = ClusterInMemory()
        async with cluster.client() as client, client.watch("k") as watch:
            cluster.change(b"k")
            assert await revisions(watch, 1) == [2]
            old = cluster.only()
            old.muted = True
            cluster.change(b"k", count=3)  # the server does not send it before the stream breaks
            if loss == "broken":
                old.break_stream()
            elif loss == "no leader":
                old.finish(Code.UNAVAILABLE, "etcdserver: no leader")
            else:
                old.node.become_silent()
            assert await revisions(watch, 3) == [3, 3, 3]
            assert cluster.only().node is not old.node
            cluster.change(b"k")
            assert await revisions(watch, 1) == [4]

    run(main())


def test_watch_that_is_interrupted_before_any_event_misses_nothing() -> None:
    async def main() -> None:
        cluster = ClusterInMemory()
        async with cluster.client() as client, client.watch("k") as watch:
            cluster.only().muted = True
            cluster.change(b"k")
            cluster.only().break_stream()
            assert await revisions(watch, 1) == [2]

    run(main())


def test_slow_reader_gets_everything_with_bounded_memory_and_blocks_no_other() -> None:
    async def main() -> None:
        cluster = ClusterInMemory()
        async with cluster.client() as client, client.watch("k") as slow, client.watch("k") as quick:
            for _ in range(40):
                cluster.change(b"k", size=BUFFER_BYTES // 10)
                await revisions(quick, 1)
            assert slow._subscription is not None
            assert slow._subscription._size < BUFFER_BYTES * 1.2
            assert len(cluster.only().watches) == 1, "the slow one waits in the history"
            assert await revisions(slow, 40) == list(range(2, 42))

    run(main())


def test_slow_reader_gets_its_buffer_before_the_error_of_a_compaction() -> None:
    async def main() -> None:
        cluster = ClusterInMemory()
        async with cluster.client() as client, client.watch("k") as slow:
            for _ in range(20):
                cluster.change(b"k", size=BUFFER_BYTES // 10)
                await asyncio.sleep(0.01)
            cluster.compacted = cluster.revision - 1
            for revision in range(2, 12):
                assert await revisions(slow, 1) == [revision]
                await asyncio.sleep(0.01)  # the error arrives when half of the buffer is read
            with pytest.raises(WatchCompactedError) as caught:
                await revisions(slow, 1)
            assert caught.value.compact_revision == cluster.revision

    run(main())


@pytest.mark.parametrize("is_lost", [False, True])
def test_progress_reaches_every_watch_and_is_requested_again_on_a_new_stream(is_lost) -> None:
    async def main() -> None:
        cluster = ClusterInMemory()
        async with cluster.client() as client, client.watch("a") as first, client.watch("b") as second:
            await asyncio.sleep(1)
            cluster.change(b"c")
            if is_lost:
                cluster.only().tell = lambda _response: None
            first.request_progress()
            if is_lost:
                await asyncio.sleep(0.1)
                cluster.only().break_stream()
            for watch in (first, second):
                batch = await watch.next(timeout=1.0)
                assert batch is not None
                assert (batch.revision, batch.events) == (2, [])

    run(main())


def test_rejected_watch_has_a_reason_and_does_not_affect_others() -> None:
    async def main() -> None:
        cluster = ClusterInMemory()
        async with cluster.client() as client, client.watch("k") as watch:
            with pytest.raises(PermissionDeniedError):
                await client.watch("forbidden").open()
            cluster.change(b"k")
            assert await revisions(watch, 1) == [2]

    run(main())


def test_watch_without_a_reachable_endpoint_fails_at_its_timeout_and_names_them() -> None:
    async def main() -> None:
        cluster = ClusterInMemory()
        for node in cluster.nodes:
            node.reachable = False
        async with cluster.client() as client:
            with pytest.raises(ConnectError) as caught:
                await client.watch("k", timeout=3.0).open()
            assert set(caught.value.reasons) == {"node0:1", "node1:1"}
            assert asyncio.get_running_loop().time() == pytest.approx(3.0)

    run(main())


def test_watch_without_a_leader_fails_at_its_timeout() -> None:
    async def main() -> None:
        cluster = ClusterInMemory()

        async def refuse() -> None:
            while True:
                for stream in cluster.streams("/etcdserverpb.Watch/Watch"):
                    stream.finish(Code.UNAVAILABLE, "etcdserver: no leader")
                await asyncio.sleep(0.001)

        async with cluster.client() as client, asyncio.TaskGroup() as tasks:
            for node in cluster.nodes:
                node.cluster.serve = lambda stream, body: None  # type: ignore[method-assign]  # it does not respond
            refusing = tasks.create_task(refuse())
            with pytest.raises(DeadlineExceededError, match="no leader"):
                await client.watch("k", timeout=2.0).open()
            refusing.cancel()

    run(main())


def test_closing_the_client_ends_reading() -> None:
    async def main() -> None:
        client = ClusterInMemory().client()
        async with client.watch("k") as watch:
            read, _ = await asyncio.gather(watch.next(), client.close(), return_exceptions=True)
            assert isinstance(read, ClientClosedError)

    run(main())


def test_closing_the_watch_ends_the_iteration() -> None:
    async def main() -> None:
        cluster = ClusterInMemory()
        async with cluster.client() as client, client.watch("k") as watch:
            asyncio.get_running_loop().call_later(1.0, watch.close)
            assert [batch async for batch in watch] == []

    run(main())


def test_idle_watch_follows_the_revision_and_survives_a_compaction() -> None:
    async def main() -> None:
        cluster = ClusterInMemory()
        async with cluster.client() as client, client.watch("quiet") as watch:
            cluster.change(b"other")
            await asyncio.sleep(2 * PROGRESS_INTERVAL_S)
            assert watch.revision == 2
            cluster.compact()
            cluster.only().break_stream()
            cluster.change(b"quiet")
            assert await revisions(watch, 1) == [3]

    run(main())


def test_progress_that_the_client_requests_itself_is_not_delivered() -> None:
    async def main() -> None:
        cluster = ClusterInMemory()
        async with cluster.client() as client, client.watch("quiet") as watch:
            with pytest.raises(TimeoutError):
                await watch.next(timeout=5 * PROGRESS_INTERVAL_S)

    run(main())


def test_early_progress_of_a_server_does_not_move_the_position() -> None:
    async def main() -> None:
        cluster = ClusterInMemory()
        cluster.is_raftkv = False
        async with cluster.client() as client, client.watch("k") as watch:
            cluster.only().muted = True
            cluster.change(b"k")
            await asyncio.sleep(2 * PROGRESS_INTERVAL_S)
            cluster.only().break_stream()
            assert await revisions(watch, 1) == [2]

    run(main())


@pytest.mark.parametrize(("revision", "cluster_id"), [(2, 7), (4, 8)])
def test_watch_reports_that_the_cluster_was_restored_from_a_backup(revision: int, cluster_id: int) -> None:
    async def main() -> None:
        cluster = ClusterInMemory()
        async with cluster.client() as client, client.watch("k") as watch, client.watch("quiet") as quiet:
            for _ in range(3):
                cluster.change(b"k")
            assert await revisions(watch, 3) == [2, 3, 4]
            await asyncio.sleep(2 * PROGRESS_INTERVAL_S)
            cluster.restore(revision, cluster_id=cluster_id)
            for one in (watch, quiet):
                with pytest.raises(WatchCompactedError, match="the history of the cluster was replaced"):
                    await one.next(timeout=60.0)

    run(main())


def test_lagging_node_is_not_taken_for_a_restored_backup() -> None:
    async def main() -> None:
        cluster = ClusterInMemory()
        async with cluster.client() as client, client.watch("k") as watch:
            cluster.change(b"k")
            assert await revisions(watch, 1) == [2]
            cluster.behind = 1
            cluster.only().break_stream()
            await asyncio.sleep(5.0)
            cluster.behind = 0
            cluster.change(b"k")
            assert await revisions(watch, 1) == [3]

    run(main())


def test_new_watch_from_the_revision_of_a_watch_gets_its_unread_events() -> None:
    async def main() -> None:
        cluster = ClusterInMemory()
        async with cluster.client() as client:
            async with client.watch("k") as watch:
                for key in (b"k", b"k", b"k", b"other"):
                    cluster.change(key)
                await asyncio.sleep(2 * PROGRESS_INTERVAL_S)
                assert watch.revision == 1
                assert (await revisions(watch, 1), watch.revision) == ([2], 2)
            async with client.watch("k", start_revision=watch.revision + 1) as continued:
                await asyncio.sleep(2 * PROGRESS_INTERVAL_S)
                assert (await revisions(continued, 2), continued.revision) == ([3, 4], 5)

    run(main())


def test_events_that_an_iteration_leaves_of_a_batch_stay_unread() -> None:
    async def main() -> None:
        cluster = ClusterInMemory()
        async with cluster.client() as client, client.watch("k") as watch:
            cluster.change(b"k", count=3)
            cluster.change(b"k")
            for _ in range(2):
                async with aclosing(watch.events()) as events:
                    assert ((await anext(events)).kv.mod_revision, watch.revision) == (2, 1)
            assert (await revisions(watch, 1), watch.revision) == ([2], 2)
            assert await revisions(watch, 1) == [3]

    run(main())
