"""Measures how long writes are impossible after the loss of the leader: from the signal to the next acknowledged write.

The leader is either killed, so that the kernel closes its connections and the peers notice, or stopped (SIGSTOP), so that they
stay open, as after the loss of the machine or its network.

A write is sent to the surviving nodes in turn every few milliseconds, without waiting for the earlier ones, so the result does
not depend on a client's timeouts.
"""

import threading
from collections.abc import Callable
from typing import Any

from benchmarks.bench import Bench
from benchmarks.figures import Quantity, Row
from raftkv._runtime.clock import SystemClock
from raftkv.pb import rpc
from raftkv_chaos.rigs.server_cluster import NotReadyError, ServerCluster, ServerNode

PROBE_INTERVAL_S = 0.01
TIMEOUT_S = 30.0
CLOCK = SystemClock()

FAILOVER = Quantity("From the loss of the leader to the next acknowledged write, default timeouts", "ms", more_is_better=False)
KILLED = "killed: its connections close"
STOPPED = "stopped: its connections stay"


def run_failovers(bench: Bench, *, kills: int) -> None:
    """Kills and stops the leader of each target `kills` times each, and restores it each time."""
    for target in bench.targets:
        bench.log(f"failover: {target.target}, {kills} times each way")
        with bench.cluster(target, "failover") as cluster:
            for number in range(kills):
                for label, stop, restore in ((KILLED, ServerNode.kill, ServerNode.start), (STOPPED, _pause, _resume)):
                    leader = cluster.leader()
                    milliseconds = measure_failover(leader, cluster, stop) * 1000
                    restore(leader)
                    cluster.wait_ready()
                    bench.figures.add(Row(FAILOVER, label), target.target, milliseconds, round_number=number)


def measure_failover(leader: ServerNode, cluster: ServerCluster, stop: Callable[[ServerNode], None]) -> float:
    """Stops the leader and waits for an acknowledged write. Returns the seconds in between."""
    survivors = [node for node in cluster.nodes if node is not leader]
    acknowledged = threading.Event()
    acknowledged_at: list[float] = []

    def record(future: Any) -> None:
        if not future.cancelled() and future.exception() is None:
            acknowledged_at.append(CLOCK.now())
            acknowledged.set()

    lost_at = CLOCK.now()
    stop(leader)
    pending: list[Any] = []
    while not acknowledged.wait(PROBE_INTERVAL_S) and CLOCK.now() < lost_at + TIMEOUT_S:
        caller = survivors[len(pending) % len(survivors)].caller
        probe = caller.future(rpc.PutRequest(key=b"failover"), timeout_s=TIMEOUT_S)
        probe.add_done_callback(record)
        pending.append(probe)
    for probe in pending:
        probe.cancel()
    if not acknowledged_at:
        raise NotReadyError(f"no write was acknowledged within {TIMEOUT_S} s")
    return min(acknowledged_at) - lost_at


def _pause(node: ServerNode) -> None:
    node.process.pause()


def _resume(node: ServerNode) -> None:
    node.process.resume()
