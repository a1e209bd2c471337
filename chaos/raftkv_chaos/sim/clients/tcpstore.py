"""Processes that run the real TCPStore endpoint, and use it as torch's client does.

tcpstore        all operations are linearizable across the endpoints, also those on several keys
tcpstore wait   a wait returns only after its keys were set, and returns in the end
tcpstore gloo   a client that has set its address reads no address that was overwritten before that
tcpstore trace  an endpoint reads the last value of NCCL's trace keys, the cluster gets it in the end, and it never goes back
"""

import asyncio
from collections import deque
from collections.abc import Hashable, Sequence
from dataclasses import dataclass, field

from raftkv.tcpstore import protocol
from raftkv.tcpstore.endpoint import serve
from raftkv.tcpstore.keyspace import Namespace
from raftkv.tcpstore.nccl_keys import REST_S
from raftkv.tcpstore.protocol import Query, Request
from raftkv_chaos.sim.checks.translation import to_bytes, to_text
from raftkv_chaos.sim.checks.violation import ViolationError
from raftkv_chaos.sim.clients.program import POLL_INTERVAL_S, Program
from raftkv_jepsen.history import Operation
from raftkv_jepsen.models.model import Action, Model, State

NAMESPACE = Namespace("store", "1")
KEYS = ("/a", "/b", "/c")
OWN_KEYS = {Query.ADD: "/n", Query.QUEUE_PUSH: "/q", Query.QUEUE_POP: "/q", Query.QUEUE_LEN: "/q"}
WITHOUT_RESPONSE = (Query.MULTI_SET, Query.SET, Query.APPEND, Query.QUEUE_PUSH)
WITH_RESPONSE = (Query.MULTI_GET, Query.CHECK, Query.COMPARE_SET, Query.DELETE_KEY) * 2 + (
    Query.ADD,
    Query.QUEUE_POP,
    Query.QUEUE_LEN,
)
GET_TIMEOUT_S = 0.3
RACE_S = 0.01
"""Sets follow a wait within about this time, so that they meet its reads."""


@dataclass(slots=True)
class Handovers:
    """Keys that one process waits for and any process sets."""

    unset: deque[str] = field(default_factory=deque)
    begun: set[str] = field(default_factory=set)
    setters: dict[int, asyncio.Event] = field(default_factory=dict)
    traces: dict[str, int] = field(default_factory=dict)
    """For each trace key, a sequence number that its own endpoint has read."""


def _trace(sequence: int) -> str:
    """Has the shape of NCCL's values, but the number is text."""
    return f"{sequence:08}ALLREDUCE\0"


class StoreConnection:
    """One of torch's clients."""

    def __init__(self, program: Program) -> None:
        self._reader, process = asyncio.StreamReader(), program.loop
        ours = asyncio.StreamReaderProtocol(self._reader)
        self._transport = program.cluster.sockets.establish(process.host, ours, process.host, process.accept())
        self.send(Query.VALIDATE, number=protocol.MAGIC)

    def send(self, query: Query, keys: Sequence[str] = (), values: Sequence[str] = (), number: int = 0) -> None:
        """Sends a request."""
        request = Request(query, tuple(map(to_bytes, keys)), tuple(map(to_bytes, values)), number)
        self._transport.write(protocol.encode(request))

    async def number(self, size: int = 8) -> int:
        """Receives a number. An endpoint that has closed the connection fails the run."""
        return int.from_bytes(await self._reader.readexactly(size), "little", signed=True)

    async def value(self) -> str:
        """Receives a value."""
        return to_text(await self._reader.readexactly(await self.number()))

    async def settle(self) -> None:
        """Returns when the earlier requests without a response have taken effect."""
        self.send(Query.PING)
        await self.number(4)

    async def wait(self, keys: Sequence[str], timeout_s: float | None) -> bool:
        """Returns False after the timeout."""
        self.send(Query.WAIT, keys)
        try:
            await asyncio.wait_for(self.number(1), timeout_s)
        except TimeoutError:
            self.send(Query.CANCEL_WAIT)
            while await self.number(1) != protocol.WAIT_CANCELED[0]:
                pass
            return False
        return True


class StoreUser(Program):
    """An endpoint and its clients: three use a few keys at random, one waits for new keys, one sets those, two meet, and one traces."""

    kind = "tcpstore"
    waits_without_limit = True
    handovers: Handovers

    async def main(self) -> None:
        async with serve(self.client, NAMESPACE, lazy=self.rng.random() < 0.5), asyncio.TaskGroup() as tasks:
            self._connections = [StoreConnection(self) for _ in range(3)]
            tasks.create_task(self._wait_for_keys(StoreConnection(self)))
            tasks.create_task(self._set_keys(StoreConnection(self)))
            tasks.create_task(self._meet(StoreConnection(self), StoreConnection(self)))
            tasks.create_task(self._set_traces(StoreConnection(self)))
            await super().main()

    async def act(self) -> None:
        """Requests that arrive together share a batch of the endpoint."""
        if self.rng.random() < 0.1:
            await asyncio.gather(*map(self._get_all, self._connections))
        else:
            await asyncio.gather(*map(self._use, self._connections[: self.rng.choice((1, 1, 3))]))

    async def _get_all(self, connection: StoreConnection) -> None:
        """Clients that wait for the same keys share their reads."""
        await asyncio.sleep(self.rng.uniform(0.0, GET_TIMEOUT_S / 2))
        process = self.unique()
        self.recorder.note("invoke", process, "tcpstore", (Query.MULTI_GET.name, KEYS, ()))
        result = await self._request(connection, Query.MULTI_GET, KEYS, ())
        self.recorder.note("fail" if result is None else "ok", process, "tcpstore", result)

    async def _use(self, connection: StoreConnection) -> None:
        rng, process = self.rng, self.unique()
        keys = tuple(rng.sample(KEYS, rng.randint(1, len(KEYS))))
        values = tuple(self.unique() for _ in keys)
        unsettled = None
        if rng.random() < 0.5:  # it has no response, so the next request is sent at once
            unsettled, query = self.unique(), rng.choice(WITHOUT_RESPONSE)
            keys = (OWN_KEYS[query],) if query in OWN_KEYS else keys
            count = len(keys) if query is Query.MULTI_SET else 1
            self.recorder.note("invoke", unsettled, "tcpstore", (query.name, keys[:count], values[:count]))
            connection.send(query, keys[:count], values[:count])
        if rng.random() < 0.3:  # NCCL's watchdog shares the connection
            connection.send(Query.SET, [f"/0//cuda//NCCL_{self.number}_trace_end"], [_trace(0)])
        query = rng.choice(WITH_RESPONSE)
        keys = tuple(rng.sample(KEYS, rng.randint(1, len(KEYS)) if query in {Query.MULTI_GET, Query.CHECK} else 1))
        keys = (OWN_KEYS[query],) if query in OWN_KEYS else keys
        values = (rng.choice(("", values[0])), self.unique()) if query is Query.COMPARE_SET else ()
        self.recorder.note("invoke", process, "tcpstore", (query.name, keys, values))
        result = await self._request(connection, query, keys, values)
        if result is None:
            await connection.settle()
        self.recorder.note("fail" if result is None else "ok", process, "tcpstore", result)
        if unsettled is not None:
            self.recorder.note("ok", unsettled, "tcpstore")

    async def _request(self, connection: StoreConnection, query: Query, keys: Sequence[str], values: Sequence[str]) -> object:
        """Returns None if a get has timed out."""
        if query is Query.MULTI_GET and self.rng.random() < 0.7 and not await connection.wait(keys, GET_TIMEOUT_S):
            return None
        connection.send(query, keys, values, number=1)
        match query:
            case Query.MULTI_GET:
                return tuple([await connection.value() for _ in keys])
            case Query.CHECK:
                return await connection.number(1) == protocol.READY[0]
            case Query.COMPARE_SET:
                return await connection.value()
            case Query.QUEUE_POP:
                return await connection.value() if await connection.number() else ""
        return await connection.number()

    async def _wait_for_keys(self, connection: StoreConnection) -> None:
        shared = self.handovers
        while self.busy:
            keys = [f"/{self.unique()}" for _ in range(self.rng.randint(1, 5))]
            shared.unset.extend(self.rng.sample(keys, len(keys)))
            for setter in shared.setters.values():
                setter.set()
            await asyncio.sleep(self.rng.uniform(0.0, 2 * RACE_S))
            self.waits_for = f"the keys {keys}"
            await connection.wait(keys, None)
            if not shared.begun.issuperset(keys):
                raise ViolationError("tcpstore wait", f"a wait for {keys} has returned before they were set")
            await asyncio.sleep(self.rng.expovariate(1 / 1.0))

    async def _meet(self, one: StoreConnection, other: StoreConnection) -> None:
        """Both pass a barrier. Then one waits at a queue, sometimes does something else, and must get the first item."""
        while self.busy:
            key = f"/{self.unique()}"
            one.send(Query.BARRIER, [key], number=2)
            passed = self.loop.create_task(one.number(1))
            await asyncio.sleep(self.rng.uniform(0.0, 2 * RACE_S))
            if passed.done():
                raise ViolationError("tcpstore wait", f"the barrier {key} was passed alone")
            other.send(Query.BARRIER, [key], number=2)
            await asyncio.gather(passed, other.number(1))
            for item in ("first", "second" * self.rng.choice((1, 400))):
                other.send(Query.QUEUE_PUSH, [f"{key}q"], [item])
            await one.wait([f"{key}q"], None)
            if self.rng.random() < 0.5:
                await one.settle()
            one.send(Query.QUEUE_POP, [f"{key}q"])
            if not await one.number() or await one.value() != "first":
                raise ViolationError("tcpstore wait", f"the queue {key}q has lost its first item after a wait")
            await self._race(one, other, f"{key}r")
            await self._gather(one, other, [f"{key}g/{rank}" for rank in range(3)])
            await self._connect_group(one, other, f"{key}//cpu//0/")
            await asyncio.sleep(self.rng.expovariate(1 / 3.0))

    async def _gather(self, one: StoreConnection, other: StoreConnection, keys: Sequence[str]) -> None:
        """Both wait for the same keys. Before the second begins, it overwrites or deletes a key that the first may have seen."""
        one.send(Query.SET, keys[:1], ["old"])
        await one.settle()
        first = self.loop.create_task(one.wait(keys, GET_TIMEOUT_S))
        await asyncio.sleep(self.rng.uniform(0.0, 4 * RACE_S))
        is_deleted = self.rng.random() < 0.5
        if is_deleted:
            other.send(Query.DELETE_KEY, keys[:1])
            await other.number()
        else:
            other.send(Query.SET, keys[:1], ["new"])
        other.send(Query.SET, keys[1:2], [keys[1]])
        self.handovers.unset.append(keys[2])
        for setter in self.handovers.setters.values():
            setter.set()
        if await other.wait(keys, GET_TIMEOUT_S):
            if is_deleted:
                raise ViolationError("tcpstore wait", f"a wait has found {keys[0]}, which was deleted before it")
            other.send(Query.MULTI_GET, keys)
            if (values := [await other.value() for _ in keys]) != ["new", *keys[1:]]:
                raise ViolationError("tcpstore", f"an all-gather of {keys} returns {values}")
        await first

    async def _set_traces(self, connection: StoreConnection) -> None:
        """Sets a trace key as NCCL's watchdog does. Then it reads it, deletes it, or rests until the cluster has it."""
        key, sequence = f"/{self.unique()}//cuda//NCCL_0_trace_start", 0
        while self.busy:
            for _ in range(self.rng.randint(1, 4)):
                sequence += 1
                connection.send(Query.SET, [key], [_trace(sequence)])
                await asyncio.sleep(self.rng.uniform(0.0, 0.2))
            ending = self.rng.choice(("read", "read", "delete", "rest"))
            if ending == "delete" and key not in self.handovers.traces:
                connection.send(Query.DELETE_KEY, [key])
                if not await connection.number() or await self._read_trace(connection, key):
                    raise ViolationError("tcpstore trace", f"the deletion of {key} has overtaken a set")
                continue
            if ending == "rest":
                await self._until_stored(key, _trace(sequence))
            if (found := await self._read_trace(connection, key)) != sequence:
                raise ViolationError("tcpstore trace", f"{key} was set to {sequence}, but its endpoint reads {found}")
            self.handovers.traces[key] = sequence
            foreign, at_least = self.rng.choice(list(self.handovers.traces.items()))
            if (found := await self._read_trace(connection, foreign)) < at_least:
                raise ViolationError("tcpstore trace", f"{foreign} has gone back from {at_least} to {found}")

    async def _read_trace(self, connection: StoreConnection, key: str) -> int:
        """Returns the sequence number; 0: the key does not exist."""
        connection.send(Query.GET, [key])
        return int((await connection.value())[:8] or 0)

    async def _until_stored(self, key: str, value: str) -> None:
        """Reads past the endpoint, which would write the value for a read."""
        await asyncio.sleep(REST_S)
        while True:
            stored = await self.client.range(NAMESPACE.key(to_bytes(key)))
            if [kv.value for kv in stored.kvs] == [to_bytes(value)]:
                return
            await asyncio.sleep(10 * POLL_INTERVAL_S)

    async def _connect_group(self, one: StoreConnection, other: StoreConnection, folder: str) -> None:
        """Both set and read addresses as gloo does. A third rank comes from any endpoint. Then `other` changes its address."""
        shared, late = self.handovers, f"{folder}2"
        shared.unset.append(late)
        for setter in shared.setters.values():
            setter.set()
        for attempt, own in enumerate(("0", self.rng.choice("03"))):
            expected = {folder + own: f"one {attempt}", f"{folder}1": f"other {attempt}", late: late}
            other.send(Query.SET, [f"{folder}1"], [f"other {attempt}"])
            if attempt:
                await other.settle()
            one.send(Query.SET, [folder + own], [f"one {attempt}"])
            for key, value in expected.items():
                if not await one.wait([key], GET_TIMEOUT_S if key == late else None):
                    continue
                one.send(Query.GET, [key])
                if (found := await one.value()) != value:
                    raise ViolationError("tcpstore gloo", f"{key} is {value}, but a rank reads {found}")

    async def _race(self, one: StoreConnection, other: StoreConnection, key: str) -> None:
        """Both add to a number at once, also beside a write. Then one reads keys while the other sets them together."""
        one.send(Query.ADD, [key], number=1)
        other.send(Query.ADD, [key], number=2)
        if (sums := [await one.number(), await other.number()]) not in ([1, 3], [3, 2]):
            raise ViolationError("tcpstore", f"adding 1 and 2 to the new key {key} returns {sums}")
        one.send(Query.ADD, [key], number=0)
        other.send(self.rng.choice((Query.SET, Query.APPEND)), [key], ["70"])
        other.send(Query.ADD, [key], number=1)
        if (sums := [await one.number(), await other.number()])[1] not in {71, 371}:
            raise ViolationError("tcpstore", f"an addition to {key} has overtaken its client's earlier write: {sums}")
        keys = [key + each for each in KEYS]
        for value in "1234":
            other.send(Query.MULTI_SET, keys, [value] * len(keys))
            await asyncio.sleep(self.rng.uniform(0.0, RACE_S))
            one.send(Query.MULTI_GET, keys)
            if len(values := {await one.value() for _ in keys}) > 1:
                raise ViolationError("tcpstore", f"{keys} are only set together, but a read returns {sorted(values)}")

    async def _set_keys(self, connection: StoreConnection) -> None:
        shared, wanted = self.handovers, asyncio.Event()
        shared.setters[self.number] = wanted
        while self.busy or shared.unset:
            if not shared.unset:
                wanted.clear()
                timer = self.loop.call_later(10 * POLL_INTERVAL_S, wanted.set)
                await wanted.wait()
                timer.cancel()
                continue
            key = shared.unset.popleft()
            try:
                await asyncio.sleep(self.rng.uniform(0.0, RACE_S))
                shared.begun.add(key)
                connection.send(Query.SET, [key], [key])
                await connection.settle()
            except asyncio.CancelledError:  # the process was killed
                shared.unset.append(key)
                raise


class TcpStoreModel(Model):
    """torch's own server, for the operations of StoreUser. The state is the sorted pairs of keys and values.

    Each pair of concurrent pushes would double the states until its items are popped. So the model looks ahead at the pops.
    """

    name = "tcpstore"

    def __init__(self, operations: Sequence[Operation]) -> None:
        self._pops = {each.outcome: each for each in operations if each.argument[0] == "QUEUE_POP"}

    def part(self, operation: Operation) -> Hashable:
        return OWN_KEYS.get(Query[operation.argument[0]], "keys")

    def _is_popped_before(self, item: str, other: str) -> bool:
        if item not in self._pops or other not in self._pops:
            return False
        return (self._pops[item].end or 0) < self._pops[other].call

    def initial(self) -> State:
        return ()

    def action(self, operation: Operation) -> Action | None:
        action = (*operation.argument, operation.outcome)
        return None if operation.end is None and self.reads(action) else action

    def reads(self, action: Action) -> bool:
        return action[0] in {"MULTI_GET", "CHECK", "QUEUE_LEN"}

    def step(self, state: State, action: Action) -> Sequence[State]:  # noqa: C901 (one case for each query)
        (query, keys, values, outcome), store = action, dict(state)
        key, result = keys[0], outcome
        match query:
            case "SET" | "MULTI_SET":
                store.update(zip(keys, values, strict=True))
            case "APPEND":
                store[key] = store.get(key, "") + values[0]
            case "MULTI_GET":
                result = tuple(store.get(each, "") for each in keys)
            case "CHECK":
                result = all(each in store for each in keys)
            case "ADD":
                result = store[key] = store.get(key, 0) + 1
            case "DELETE_KEY":
                result = int(store.pop(key, None) is not None)
            case "QUEUE_PUSH":
                items = store.get(key, ())
                if any(self._is_popped_before(values[0], each) for each in items):
                    return []
                store[key] = (*items, values[0] if values[0] in self._pops else "never seen")
            case "QUEUE_POP":
                items = store.get(key, ())
                result, store[key] = items[0] if items else "", items[1:]
            case "QUEUE_LEN":
                result = len(store.get(key, ()))
            case "COMPARE_SET":
                if store.get(key, "") == values[0]:
                    store[key] = values[1]
                result = store.get(key, values[0])
        return [tuple(sorted(store.items()))] if outcome is None or outcome == result else []
