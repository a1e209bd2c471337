"""No acknowledged write is lost or applied twice while leaders are killed."""

import threading
from collections.abc import Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from random import Random
from typing import Any

from raftkv.pb import rpc
from raftkv_chaos.rigs.server_cluster import ServerCluster
from tests.campaigns import campaign
from tests.conftest import StartCluster
from tests.harness.raftkv import RaftkvCluster
from tests.interop.conformance.writers import PersistentClient, PutCounter, SharedLog, UniqueKeys, Writer

KILLS = campaign(3, 20)
WRITES_BETWEEN_KILLS = 25
FAST_ELECTIONS = {"heartbeat-interval": "50", "election-timeout": "500"}


class RunningWriters:
    """Runs each writer in a thread until `stop`."""

    def __init__(self, pool: ThreadPoolExecutor, writers: Sequence[Writer]) -> None:
        self.writers = writers
        self._stopping = threading.Event()
        self._done: list[Future[None]] = [pool.submit(self._work, writer) for writer in writers]

    def acknowledged(self) -> int:
        """Returns the number of acknowledged writes so far. Raises the error of a writer, if any."""
        for future in self._done:
            if future.done():
                future.result()
        return sum(writer.acknowledged for writer in self.writers)

    def stop(self) -> None:
        """Waits until each writer has finished its current write."""
        self._stopping.set()
        for future in self._done:
            future.result()

    def _work(self, writer: Writer) -> None:
        while not self._stopping.is_set():
            writer.step()


def writers(cluster: ServerCluster, random: Random) -> list[Writer]:
    def client() -> PersistentClient:
        return PersistentClient([node.caller for node in cluster.nodes], Random(random.randbytes(8)))

    return [
        UniqueKeys(client(), "a"),
        UniqueKeys(client(), "b"),
        PutCounter(client(), "a"),
        PutCounter(client(), "b"),
        SharedLog(client(), "a"),
        SharedLog(client(), "b"),
    ]


def kill_and_restart_leader(cluster: ServerCluster, running: RunningWriters) -> None:
    """The writers must make progress while the node is down and after its restart."""
    leader = cluster.leader()
    leader.kill()
    await_writes(cluster, running)
    leader.start()
    cluster.wait_ready([leader])
    await_writes(cluster, running)


def await_writes(cluster: ServerCluster, running: RunningWriters) -> None:
    target = running.acknowledged() + WRITES_BETWEEN_KILLS
    cluster.wait_until(lambda: running.acknowledged() >= target, "the writers make progress")


def rows_of(cluster: ServerCluster, number: int) -> dict[bytes, Any]:
    """Returns all rows, from a linearizable read at node `number`."""
    response = cluster.nodes[number].caller.ask(rpc.RangeRequest(key=b"\x00", range_end=b"\x00"))
    return {row.key: row for row in response.kvs}


def test_acknowledged_writes_survive_kills_of_the_leader(start_cluster: StartCluster) -> None:
    cluster = start_cluster(RaftkvCluster, size=3, options=FAST_ELECTIONS)
    with ThreadPoolExecutor(max_workers=6) as pool:
        running = RunningWriters(pool, writers(cluster, Random(20)))
        try:
            for _ in range(KILLS):
                kill_and_restart_leader(cluster, running)
        finally:
            running.stop()
    for number in range(len(cluster.nodes)):
        rows = rows_of(cluster, number)
        for writer in running.writers:
            writer.check(rows)
