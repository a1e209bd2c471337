"""Replays the calls of one of NCCL's options for one node, and prints their cost as JSON; `nccl_options` starts it.

The endpoint runs in this process. It uses only what the last release has too, so PYTHONPATH may select that.
"""

import asyncio
import json
import math
import os
import sys
import uuid
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any, NamedTuple

from benchmarks.machine import cpu_seconds
from raftkv.client import Client
from raftkv.pb.rpc import TxnRequest
from raftkv.pb.update import Change
from raftkv.tcpstore import Namespace, protocol, serve
from raftkv.tcpstore.protocol import Query, Request

RANKS_PER_NODE = 8
COLLECTIVES_PER_S = 50
GROUPS = 200
WATCHDOG_S = 0.1
"""The period of NCCL's watchdog (kWatchdogThreadSleepMillis)."""
ARRIVAL_S = 0.002
"""The time between the arrivals of two ranks at an all-gather."""
HANDLE_BYTES = 128
IDLE_S = 1.0


class Cost(NamedTuple):
    """The cost of one node for the cluster."""

    requests: float
    keys_read: float
    stored_bytes: float
    member_cpu_s: float
    """That of the busiest member, less what it uses in the same time without requests."""

    def times(self, factor: float) -> Cost:
        """Multiplies each figure."""
        return Cost(*(each * factor for each in self))


class CountingClient(Client):
    """Counts the unary calls of the endpoint."""

    requests = 0
    keys_read = 0

    async def call(self, method: Any, request: Any, *args: Any, **options: Any) -> Any:
        self.requests += 1
        self.keys_read += len(request.success) if isinstance(request, TxnRequest) else 0
        return await super().call(method, request, *args, **options)


class Rank(NamedTuple):
    """The connection of one worker."""

    number: int
    reader: asyncio.StreamReader
    writer: asyncio.StreamWriter

    def send(self, query: Query, keys: Sequence[bytes] = (), values: Sequence[bytes] = (), number: int = 0) -> None:
        """Sends a request."""
        self.writer.write(protocol.encode(Request(query, tuple(keys), tuple(values), number)))

    async def check(self, key: bytes) -> bool:
        """Returns whether the key exists."""
        self.send(Query.CHECK, [key])
        return await self.reader.readexactly(1) == protocol.READY

    def trace(self, sequence: int) -> bytes:
        """Sets the keys of one collective, and returns the last."""
        keys = [b"/default_pg/0//cuda//NCCL_%d_trace_%s" % (self.number, event) for event in (b"start", b"end")]
        for key in keys:
            self.send(Query.SET, [key], [sequence.to_bytes(8, "little") + b"ALLREDUCE\0"])
        return keys[-1]


class Node:
    """An endpoint with its ranks. Each replay takes a size, and returns a cost."""

    def __init__(self, client: CountingClient, space: Any, ranks: Sequence[Rank], pids: Sequence[int]) -> None:
        self._client = client
        self._space = space
        self._ranks = ranks
        self._pids = pids
        self._now = asyncio.get_running_loop().time
        self._cost = Cost(0, 0, 0, 0)

    async def traces(self, seconds: int) -> Cost:
        """Returns the cost of a minute of TORCH_NCCL_DESYNC_DEBUG."""

        async def watchdog(rank: Rank) -> None:
            per_period = round(COLLECTIVES_PER_S * WATCHDOG_S)
            async for period in self._periods(rank, seconds):
                for collective in range(per_period):
                    rank.trace(period * per_period + collective)

        async with self._measured():
            await asyncio.gather(*map(watchdog, self._ranks))
        return self._cost.times(60 / seconds)

    async def trace_writes(self, count: int) -> Cost:
        """Returns the cost of one write of the node's trace keys, with the read that forces it."""
        first = self._ranks[0]
        async with self._measured():
            for sequence in range(count):
                keys = [first._replace(number=number).trace(sequence) for number in range(RANKS_PER_NODE)]
                await first.check(keys[0])
        return self._cost.times(1 / count)

    async def polls(self, seconds: int) -> Cost:
        """Returns the cost of a minute of TORCH_NCCL_PROPAGATE_ERROR after the first polls. Each group has one rank on this node."""

        async def poll(rank: Rank) -> None:
            for group in range(rank.number, GROUPS, RANKS_PER_NODE):
                if await rank.check(b"/default_pg/0//%d//cuda//remote_error:%d" % (group, group)):
                    raise RuntimeError(f"group {group} has an error that no rank has set")

        async def watchdog(rank: Rank) -> None:
            async for _ in self._periods(rank, seconds):
                await poll(rank)

        await asyncio.gather(*map(poll, self._ranks))
        async with self._measured():
            await asyncio.gather(*map(watchdog, self._ranks))
        return self._cost.times(60 / seconds)

    async def all_gather(self, world_size: int) -> Cost:
        """Returns the cost of one exchange of symmetric memory, in which the ranks of the other nodes have set their keys."""
        keys = [b"/default_pg/0//CUDASymmetricMemory/0/%d" % rank for rank in range(world_size)]
        values = [os.urandom(HANDLE_BYTES) for _ in keys]
        others = [self._space.write(Change.SET, *pair) for pair in list(zip(keys, values, strict=True))[RANKS_PER_NODE:]]
        await self._space.result(others[-1])
        wait, get = (protocol.encode(Request(query, tuple(keys))) for query in (Query.WAIT, Query.MULTI_GET))
        expected = b"".join(map(protocol.encode_bytes, values))

        async def exchange(rank: Rank) -> None:
            await asyncio.sleep(rank.number * ARRIVAL_S)
            rank.send(Query.SET, [keys[rank.number]], [values[rank.number]])
            rank.writer.write(wait)
            await rank.reader.readexactly(1)
            rank.writer.write(get)
            if await rank.reader.readexactly(len(expected)) != expected:
                raise RuntimeError(f"rank {rank.number} has got wrong values")

        async with self._measured():
            await asyncio.gather(*map(exchange, self._ranks))
        return self._cost

    async def _periods(self, rank: Rank, seconds: int) -> AsyncIterator[int]:
        """The watchdogs of the ranks are not in phase. One that is late skips no period."""
        start = self._now() + WATCHDOG_S * rank.number / RANKS_PER_NODE
        for period in range(round(seconds / WATCHDOG_S)):
            await asyncio.sleep(start + period * WATCHDOG_S - self._now())
            yield period

    @asynccontextmanager
    async def _measured(self) -> AsyncIterator[None]:
        """Sets `_cost` to that of the block."""
        await asyncio.sleep(IDLE_S / 2)  # for the work that earlier requests have left
        before_idle = self._cpu_s()
        await asyncio.sleep(IDLE_S)
        idle = [(after - before) / IDLE_S for before, after in zip(before_idle, self._cpu_s(), strict=True)]
        stored = await self._stored_bytes()
        self._client.requests = self._client.keys_read = 0
        start, at_start = self._now(), self._cpu_s()
        yield
        seconds, counts = self._now() - start, (self._client.requests, self._client.keys_read)
        used = [end - begin - share * seconds for begin, end, share in zip(at_start, self._cpu_s(), idle, strict=True)]
        self._cost = Cost(*counts, await self._stored_bytes() - stored, max(0, *used))

    def _cpu_s(self) -> list[float]:
        return [cpu_seconds(pid) for pid in self._pids]

    async def _stored_bytes(self) -> int:
        return int((await self._client.status()).dbSizeInUse)


async def replay(name: str, size: int, endpoints: Sequence[str], pids: Sequence[int]) -> Cost:
    """Runs the method `name` of a new node, in a new round."""
    async with AsyncExitStack() as stack:
        client = CountingClient(endpoints, timeout=math.inf)
        await stack.enter_async_context(client)
        endpoint = await stack.enter_async_context(serve(client, Namespace("nccl", uuid.uuid4().hex[:4], ttl_s=600)))
        ranks = [Rank(number, *await asyncio.open_connection(endpoint.host, endpoint.port)) for number in range(RANKS_PER_NODE)]
        for rank in ranks:
            stack.callback(rank.writer.close)
            rank.send(Query.VALIDATE, number=protocol.MAGIC)
        cost: Cost = await getattr(Node(client, endpoint.space, ranks, pids), name)(size)
        return cost


if __name__ == "__main__":
    print(json.dumps(asyncio.run(replay(*json.loads(sys.argv[1])))))
