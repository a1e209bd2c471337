"""Measures clusters whose members are far apart: a relay delays each peer connection, and strace delays each fsync.

The client is beside the leader. So a read takes at least a round trip, and a put a round trip and an fsync. Relays have neither packet
loss nor TCP's slow start. `python -m benchmarks.latency` is the process of the relays.
"""

import asyncio
import os
import selectors
import shutil
import socket
import subprocess
import sys
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from random import Random
from statistics import mean

from benchmarks.bench import Bench
from benchmarks.figures import Quantity, Row
from benchmarks.load import ToolMissingError
from raftkv._runtime.clock import SystemClock
from raftkv.client import Client
from raftkv.testing.ports import Ports
from raftkv_chaos.live.relay import HOST, Relay
from raftkv_chaos.live.wire import LinkFaults, Wire
from raftkv_chaos.rigs.server_cluster import ServerCluster, ServerNode

ROUND_TRIPS_MS = (2, 20, 200)
FSYNC_MS = 5
REQUESTS_PER_S = 100
LARGE_VALUE_BYTES = 1_000_000
WRITERS = 8
MEGABYTES = 50
WARM_UP_S = 2.0
WIRE_BYTES = 64 * 1024 * 1024
SLOW_FSYNC = (
    *("strace", "--daemonize", "--follow-forks", "--seccomp-bpf", "--output=/dev/null", "--signal=none"),
    *("--trace=fsync,fdatasync", f"--inject=fsync,fdatasync:delay_exit={FSYNC_MS}ms"),
)
"""etcd makes its system calls directly, so a preloaded library cannot delay them."""
CLOCK = SystemClock()

SCATTERED = Quantity(f"Mean latency of {REQUESTS_PER_S} requests a second at random times", "ms", more_is_better=False)
LARGE_PUTS = Quantity(f"Puts of 1 MB by {WRITERS} writers", "MB/s", more_is_better=True)
CATCH_UP = Quantity(f"Catch-up of {MEGABYTES} MB from the log, after a restart", "s", more_is_better=False)


def run_latency(bench: Bench, *, rounds: int, seconds: float) -> None:
    """Measures each round trip in each round, on new clusters."""
    if shutil.which("strace") is None:
        raise ToolMissingError("the part `latency` needs strace: apt-get install strace")
    for round_trip_ms in ROUND_TRIPS_MS:
        for number in range(1, rounds + 1):
            for target in bench.targets_of(number):
                bench.log(f"latency {number} of {rounds}: {target.target}, round trips of {round_trip_ms} ms")
                cluster = bench.cluster(target, f"latency{round_trip_ms}-{number}")
                with _slowed(cluster, round_trip_ms), cluster:
                    for row, value in _measure(cluster, round_trip_ms, seconds, Random(number)):
                        bench.figures.add(row, target.target, value, round_number=number)


def _measure(cluster: ServerCluster, round_trip_ms: int, seconds: float, rng: Random) -> Iterator[tuple[Row, float]]:
    link, leader = f"round trip {round_trip_ms} ms", cluster.leader()
    puts = _scattered_ms(leader, lambda client: client.put("key", "value"), seconds, rng)
    yield Row(SCATTERED, f"put, {link}, minimum {round_trip_ms + FSYNC_MS}"), asyncio.run(puts)
    reads = _scattered_ms(leader, lambda client: client.get("key"), seconds, rng)
    yield Row(SCATTERED, f"read, {link}, minimum {round_trip_ms}"), asyncio.run(reads)
    yield Row(LARGE_PUTS, link), 2 * MEGABYTES / asyncio.run(_write_s(leader, 2 * MEGABYTES))
    yield Row(CATCH_UP, link), _catch_up_s(cluster)


async def _scattered_ms(leader: ServerNode, call: Callable[[Client], Awaitable[object]], seconds: float, rng: Random) -> float:
    took_s: list[float] = []
    measured_from = CLOCK.now() + WARM_UP_S

    async def request(client: Client) -> None:
        began = CLOCK.now()
        await call(client)
        if began >= measured_from:
            took_s.append(CLOCK.now() - began)

    async with Client(leader.endpoint, timeout=30) as client, asyncio.TaskGroup() as tasks:
        due = CLOCK.now()
        while due < measured_from + seconds:
            tasks.create_task(request(client))
            due += rng.expovariate(REQUESTS_PER_S)
            await asyncio.sleep(due - CLOCK.now())
    return 1000 * mean(took_s)


async def _write_s(leader: ServerNode, count: int) -> float:
    value, numbers = os.urandom(LARGE_VALUE_BYTES), iter(range(count))

    async def write() -> None:
        async with Client(leader.endpoint, timeout=30) as client:
            for number in numbers:
                await client.put(f"large/{number}", value)

    began = CLOCK.now()
    await asyncio.gather(*[write() for _ in range(WRITERS)])
    return CLOCK.now() - began


def _catch_up_s(cluster: ServerCluster) -> float:
    """From the time when the follower listens for peers until it has applied the writes that it has missed."""
    cluster.wait_ready()
    leader = cluster.leader()
    follower = next(node for node in cluster.nodes if node is not leader)
    follower.process.terminate()
    asyncio.run(_write_s(leader, MEGABYTES))
    revision = _revision(leader)
    follower.start()
    cluster.wait_until(lambda: _listens(follower), "the follower listens", watched=follower)
    began = CLOCK.now()
    cluster.wait_until(lambda: _revision(follower) >= revision, "the follower has caught up", watched=follower)
    return CLOCK.now() - began


def _revision(node: ServerNode) -> int:
    status = node.status()
    return 0 if status is None else status.header.revision


def _listens(node: ServerNode) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex((HOST, _peer_port(node))) == 0


def _peer_port(node: ServerNode) -> int:
    return int(node.peer_url.rpartition(":")[2])


@contextmanager
def _slowed(cluster: ServerCluster, round_trip_ms: int) -> Iterator[None]:
    """Makes the members of a cluster that has not started advertise relays in place of their peer ports."""
    ports = Ports()
    relayed = {node: ports.take() for node in cluster.nodes}
    urls = {node: f"http://{HOST}:{port}" for node, port in relayed.items()}
    members = ",".join(f"{node.name}={url}" for node, url in urls.items())
    for node, url in urls.items():
        flags = (f"--initial-cluster={members}", f"--initial-advertise-peer-urls={url}")
        node.process.command = [*SLOW_FSYNC, *node.process.command, *flags]
    routes = [f"{port}:{_peer_port(node)}" for node, port in relayed.items()]
    with subprocess.Popen([sys.executable, "-m", __name__, str(round_trip_ms), *routes]) as relays:
        try:
            yield
        finally:
            relays.kill()
            ports.release()


async def _relay(round_trip_ms: str, *routes: str) -> None:
    wire = Wire(Random(0), capacity_bytes=WIRE_BYTES)
    wire.set_faults(LinkFaults(delay_s=int(round_trip_ms) / 2000))
    async with asyncio.TaskGroup() as tasks:
        for route in routes:
            port, target = map(int, route.split(":"))
            await Relay(port, target, lambda _: (wire, wire), tasks).start()
        await asyncio.Event().wait()


if __name__ == "__main__":
    # epoll rounds each timeout up to a millisecond.
    asyncio.SelectorEventLoop(selectors.SelectSelector()).run_until_complete(_relay(*sys.argv[1:]))
