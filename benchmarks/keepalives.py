"""Measures the longest wait of one client's keepalives while another client changes very many keys.

The cluster has the settings of `production` and one member, because several members would wait for each other's cores. A measurement
lasts until the member is idle again, so it includes writing the change to the disk and freeing its memory.
"""

import asyncio
import time
from collections import deque
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from queue import SimpleQueue
from threading import Event
from typing import Any

import grpc

from benchmarks.bench import Bench
from benchmarks.figures import REFERENCE, Quantity, Row
from benchmarks.load import LoadFailedError
from benchmarks.machine import wait_until_idle
from benchmarks.production import PREFIXES, ROOT, USER, Certificates, secured
from raftkv._runtime.clock import SystemClock
from raftkv.client import BlockingClient, Client
from raftkv.pb import rpc
from raftkv.pb.rendezvous import JobSettings
from raftkv.recipes.requests import prefix_end, put
from raftkv.server.state.jobs.keys import job_prefix
from raftkv_chaos.rigs.calls import CHANNEL_OPTIONS, Caller, CallFailedError, Failure
from raftkv_chaos.rigs.server_cluster import ServerCluster

WAIT = Quantity("Longest wait of a keepalive", "ms", more_is_better=False)
INTERVAL_S = 0.005
TIMEOUT_S = 600
TXN_OPS = 128
IN_FLIGHT = 8
MAX_ATTEMPTS = 20
OWN_LEASE, LARGE_LEASE = 1, 2
JOB = "large"
CLOCK = SystemClock()


def run_keepalives(bench: Bench, *, keys: int, rounds: int) -> None:
    """Measures each change on each target. Their sizes are shares of `keys`."""
    for number in range(1, rounds + 1):
        for target in bench.targets_of(number):
            bench.log(f"keepalives {number} of {rounds}: {target.target}")
            with secured(bench, target, f"keepalives{number}", size=1) as (cluster, certificates):
                member = _Member(bench, cluster, certificates, number)
                member.use_lease(keys // 20, keys * 3 // 10)
                member.delete_range(keys // 2)
                if target.target != REFERENCE:
                    member.remove_job(keys // 10)


class _Member:
    """Each public method fills the member, and measures a change."""

    def __init__(self, bench: Bench, cluster: ServerCluster, certificates: Certificates, round_number: int) -> None:
        self._bench = bench
        self._target = cluster.target
        self._node = cluster.nodes[0]
        self._root = self._node.caller
        self._certificates = certificates
        self._round_number = round_number
        for lease in (OWN_LEASE, LARGE_LEASE):
            self._root.ask(rpc.LeaseGrantRequest(ID=lease, TTL=10 * TIMEOUT_S))

    def use_lease(self, keys_at_txn: int, keys_at_end: int) -> None:
        for prefix in PREFIXES:
            self._fill(prefix, keys_at_txn // len(PREFIXES), LARGE_LEASE)
        prefix = PREFIXES[0] + b"txn/"
        with (
            closing(Caller(self._node.endpoint, self._certificates.credentials(USER))) as user,
            self._measured(f"a user's {TXN_OPS} puts on a lease with {keys_at_txn:,} keys", prefix, TXN_OPS),
        ):
            user.call(_puts(prefix, range(TXN_OPS), LARGE_LEASE), timeout_s=TIMEOUT_S)
        self._fill(PREFIXES[0] + b"more/", keys_at_end - keys_at_txn - TXN_OPS, LARGE_LEASE)
        with self._measured(f"revoke a lease with {keys_at_end:,} keys", PREFIXES[0], 0):
            self._root.call(rpc.LeaseRevokeRequest(ID=LARGE_LEASE), timeout_s=TIMEOUT_S)

    def delete_range(self, keys: int) -> None:
        prefix = b"range/"
        self._fill(prefix, keys, 0)
        with self._measured(f"delete {keys:,} keys", prefix, 0):
            self._root.call(rpc.DeleteRangeRequest(key=prefix, range_end=prefix_end(prefix)), timeout_s=TIMEOUT_S)

    def remove_job(self, keys: int) -> None:
        tls = self._certificates.tls(ROOT)

        async def run_job() -> None:
            async with (
                Client(self._node.endpoint, tls=tls, timeout=TIMEOUT_S) as client,
                client.rendezvous(JOB).participant("node", JobSettings(min_nodes=1, max_nodes=1), address="node:1") as node,
            ):
                await node.next_round(timeout=TIMEOUT_S)
                await node.succeed()

        asyncio.run(run_job())
        prefix = job_prefix(JOB).encode()
        self._fill(prefix + b"store/", keys, 0)
        with (
            BlockingClient(self._node.endpoint, tls=tls, timeout=TIMEOUT_S) as client,
            self._measured(f"remove a job with {keys:,} keys", prefix, 0),
        ):
            client.rendezvous(JOB).remove()

    def _fill(self, prefix: bytes, keys: int, lease: int) -> None:
        """Authentication is off meanwhile, because a server may check all keys of the lease for each put."""
        self._root.ask(rpc.AuthDisableRequest())
        calls: deque[Any] = deque()
        for first in range(0, keys, TXN_OPS):
            request = _puts(prefix, range(first, min(keys, first + TXN_OPS)), lease)
            calls.append(self._root.future(request, timeout_s=TIMEOUT_S))
            if len(calls) == IN_FLIGHT:
                calls.popleft().result()
        for call in calls:
            call.result()
        self._root.ask(rpc.AuthEnableRequest())

    @contextmanager
    def _measured(self, label: str, prefix: bytes, keys_after: int) -> Iterator[None]:
        """The change may outlast the server's timeout for requests, so the keys with `prefix` show whether it was applied."""
        pids, began, ended = [self._node.process.pid], Event(), Event()
        wait_until_idle(pids)
        with ThreadPoolExecutor(1) as other:
            longest_s = other.submit(self._keep_alive, began, ended)
            longest_s.add_done_callback(lambda _: began.set())
            try:
                began.wait()
                yield
                if self._count(prefix) != keys_after:
                    raise LoadFailedError(f"{self._target}: {label}: the change was not applied")
                wait_until_idle(pids, share=0.25)  # the keepalives need some of a core
            finally:
                ended.set()
        wait_ms = longest_s.result() * 1000
        self._bench.log(f"  {label}: {wait_ms:.1f} ms")
        self._bench.figures.add(Row(WAIT, label), self._target, wait_ms, round_number=self._round_number)

    def _count(self, prefix: bytes) -> int:
        """The count is part of a write, which waits until the change is on the disk. So it may time out, too."""
        count = rpc.RangeRequest(key=prefix, range_end=prefix_end(prefix), count_only=True)
        request = rpc.TxnRequest(success=[rpc.RequestOp(request_range=count), put(b"counted", b"", 0)])
        for _ in range(MAX_ATTEMPTS):
            response = self._root.call(request, timeout_s=TIMEOUT_S)
            if not isinstance(response, Failure):
                return int(response.responses[0].response_range.count)
        raise CallFailedError(request, response)

    def _keep_alive(self, began: Event, ended: Event) -> float:
        """Returns the longest wait in seconds, without the first one, which includes the handshake."""
        requests: SimpleQueue[bytes] = SimpleQueue()
        waits_s: list[float] = []
        with grpc.secure_channel(self._node.endpoint, self._certificates.credentials(USER), CHANNEL_OPTIONS) as channel:
            call: Any = channel.stream_stream("/etcdserverpb.Lease/LeaseKeepAlive", None, rpc.LeaseKeepAliveResponse.FromString)
            responses = call(iter(requests.get, b""), timeout=TIMEOUT_S)
            try:
                while not ended.is_set() or len(waits_s) < 2:
                    sent_at = CLOCK.now()
                    requests.put(rpc.LeaseKeepAliveRequest(ID=OWN_LEASE).SerializeToString())
                    if next(responses).TTL <= 0:
                        raise LoadFailedError(f"{self._target}: the lease has expired")
                    waits_s.append(CLOCK.now() - sent_at)
                    began.set()
                    time.sleep(INTERVAL_S)
            finally:
                requests.put(b"")
        return max(waits_s[1:])


def _puts(prefix: bytes, numbers: range, lease: int) -> rpc.TxnRequest:
    return rpc.TxnRequest(success=[put(b"%b%08d" % (prefix, number), b"value", lease) for number in numbers])
