"""Random operations of many clients at two endpoints, while the leader is killed, have an order that a dictionary explains."""

import asyncio
import math
from collections.abc import Iterator, Sequence
from contextlib import AsyncExitStack
from itertools import count
from random import Random
from typing import Any

import pytest

from raftkv.client import Client
from raftkv.tcpstore import Namespace, key_watches, protocol, serve
from raftkv.tcpstore.protocol import Query
from raftkv_chaos.rigs.server_cluster import ServerCluster
from raftkv_jepsen.history import Operation
from raftkv_jepsen.linearizability import check_linearizable
from raftkv_jepsen.models.model import Action, Model, State
from raftkv_jepsen.verdict import Validity
from tests.campaigns import campaign
from tests.harness.raftkv import RaftkvCluster
from tests.tcpstore.wire_client import WireClient, connected

pytestmark = pytest.mark.slow

KEYS = [b"/a", b"/b", b"/c"]
CLIENTS = 8
PAIRS = 4
STEPS = 90
PATIENCE_S = 0.03
"""After this time a client cancels its wait, because all clients may be waiting."""


class StoreKey(Model):
    """A key of torch's server. A set has no response, so it ends with the client's next call, which has to come after it.

    The state: the value, and the clients whose set has taken place but whose next call has not.
    """

    name = "store-key"

    def initial(self) -> State:
        return None, frozenset()

    def action(self, operation: Operation) -> Action:
        return operation.process, operation.f, *operation.argument, operation.outcome

    def step(self, state: State, action: Action) -> Sequence[State]:
        (value, setters), (client, f, number, after_set, outcome) = state, action
        if f == "set":
            return [(number, setters | {client})]
        if after_set and client not in setters:
            return []
        total = (value or 0) + number
        expected, value = {
            "add": (total, total),
            "delete": (value is not None, None),
            "check": (value is not None, value),
            "wait": (value is not None, value),
            "get": (value, value),
            "cancel": (None, value),
        }[f]
        return [(value, setters - {client})] if outcome == expected else []


class SlowClient(Client):
    """Delays some responses, so that clients of the other endpoint finish whole calls while they are in flight."""

    rng: Random

    async def call(self, *args: Any, **options: Any) -> Any:
        response = await super().call(*args, **options)
        await asyncio.sleep(self.rng.choice([0, 0, 0, 0.02]))
        return response


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ServerCluster]:
    with RaftkvCluster(tmp_path_factory.mktemp("store"), size=3) as cluster:
        yield cluster


async def call(client: WireClient, f: str, key: bytes, number: int) -> int | None:
    """Returns the response; None: the wait was cancelled."""
    if f == "add":
        return await client.add(key, number)
    if f in {"check", "delete"}:
        return await (client.check(key) if f == "check" else client.delete(key))
    client.send(Query.WAIT, key)
    try:
        await asyncio.wait_for(client.byte(), PATIENCE_S)
    except TimeoutError:
        client.send(Query.CANCEL_WAIT)
        while await client.byte() != protocol.WAIT_CANCELED[0]:
            pass
        await client.ping(1)  # the response to CANCEL_WAIT does not confirm a set
        return None
    if f == "wait":
        return True
    client.send(Query.GET, key)
    return int(await client.data())


class History:
    def __init__(self) -> None:
        self.operations: list[Operation] = []
        self.under_way = asyncio.Event()
        self._positions = count()

    async def work(self, process: int, client: WireClient, rng: Random) -> None:
        for step in range(STEPS):
            key, f = rng.choice(KEYS), rng.choice(["add", "add", "delete", "check", "wait", "get", "get"])
            after_set, number, begun = rng.random() < 0.4, rng.randrange(-1, 4), next(self._positions)
            if after_set:
                client.set(key, b"%d" % (1000 * begun))
                for _ in range(rng.choice([0, 0, 5, 50])):  # the set is unsent, in flight or committed
                    await asyncio.sleep(0)
            called = next(self._positions)
            outcome = await call(client, f, key, number)
            f = "cancel" if outcome is None else f
            self.operations.append(Operation(process, f, (number, after_set), outcome, called, next(self._positions), key))
            if after_set:
                self.operations.append(
                    Operation(process, "set", (1000 * begun, False), None, begun, next(self._positions), key)
                )
            if step == STEPS // 3:
                self.under_way.set()


async def hand_over(number: int, client: WireClient) -> None:
    """Never cancels a wait, so it ends only if no put is missed. The partner is at the other endpoint."""
    for step in range(STEPS):
        if number % 2:
            client.set(b"/%d/%d" % (number, step), b"%d" % step)
        assert await client.get(b"/%d/%d" % (number ^ 1, step)) == b"%d" % step
        if not number % 2:
            client.set(b"/%d/%d" % (number, step), b"%d" % step)


def kill_leader(cluster: ServerCluster) -> None:
    leader = cluster.leader()
    leader.kill()
    leader.start()
    cluster.wait_ready()


@pytest.mark.sampled(2)
@pytest.mark.parametrize("seed", range(campaign(2, 40)))
async def test_two_endpoints_are_linearizable_through_a_failover(
    cluster: ServerCluster, namespace: Namespace, monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    rng, history = Random(seed), History()
    monkeypatch.setattr(key_watches, "MANY_KEYS", rng.choice([0, 2]))
    monkeypatch.setattr(key_watches, "EVENTS_PER_WAIT", 32 if seed % 2 else 2)
    monkeypatch.setattr(key_watches, "RECENT_EVENTS", rng.choice([4, 4096]))
    async with AsyncExitStack() as stack:
        ports = []
        for _ in range(2):
            of_cluster = await stack.enter_async_context(SlowClient(cluster.endpoints, timeout=math.inf))
            of_cluster.rng = rng
            ports.append((await stack.enter_async_context(serve(of_cluster, namespace))).port)
        clients = [await stack.enter_async_context(connected(ports[number % 2])) for number in range(CLIENTS + 2 * PAIRS)]
        async with asyncio.TaskGroup() as tasks:
            for number, client in enumerate(clients):
                work = (
                    history.work(number, client, Random(f"{seed}/{number}")) if number < CLIENTS else hand_over(number, client)
                )
                tasks.create_task(work)
            await history.under_way.wait()
            await asyncio.to_thread(kill_leader, cluster)
    verdict = check_linearizable(sorted(history.operations, key=lambda operation: operation.call), StoreKey())
    assert verdict.validity is Validity.OK, verdict.findings
