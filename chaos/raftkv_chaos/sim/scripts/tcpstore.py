"""Scripts for the TCPStore endpoint, whose clients flood it, leave, and send what torch's server rejects, too."""

import asyncio

from raftkv.client.transport.method import UPDATE
from raftkv.errors import AnswerNotKeptError
from raftkv.pb.update import Change, UpdateRequest
from raftkv.tcpstore import protocol
from raftkv.tcpstore.endpoint import serve
from raftkv.tcpstore.keyspace import Namespace
from raftkv.tcpstore.protocol import Query, Request, encode
from raftkv_chaos.sim.checks.violation import ViolationError
from raftkv_chaos.sim.clients.tcpstore import StoreConnection
from raftkv_chaos.sim.scripts.script import TTL_S, Stage, eventually, raises, same
from raftkv_chaos.sim.thresholds import LARGE_ITEM_BYTES

_HUGE = (1 << 40).to_bytes(8, "little")
INVALID = (
    b"\xff",
    bytes([Query.GET]) + _HUGE,
    bytes([Query.WAIT]) + _HUGE,
    encode(Request(Query.VALIDATE, number=1)),
    encode(Request(Query.ADD, (b"/text",), number=1)),
    encode(Request(Query.BARRIER, (b"/text",), number=2)),
    encode(Request(Query.ADD, (b"/large",), number=1 << 62)),
)


async def _connections(stage: Stage, count: int) -> list[StoreConnection]:
    await stage.enter_async_context(serve(stage.client, Namespace(stage.name, "1", TTL_S)))
    return [StoreConnection(stage.program) for _ in range(count)]


async def _get(connection: StoreConnection, key: str) -> str:
    await connection.wait([key], None)
    connection.send(Query.GET, [key])
    return await connection.value()


async def invalid_requests(stage: Stage) -> None:
    """They close their own connection, and change nothing."""
    sound, *others = await _connections(stage, 1 + len(INVALID))
    sound.send(Query.MULTI_SET, ["/text", "/large"], ["text", str(1 << 62)])
    await sound.settle()
    for connection, request in zip(others, INVALID, strict=True):
        connection._transport.write(request)
        with raises(asyncio.IncompleteReadError):
            await connection.number(1)
    same([await _get(sound, "/text"), await _get(sound, "/large")], ["text", str(1 << 62)])


async def flood(stage: Stage) -> None:
    """Requests in any pieces take effect in order, also after their client has left. A late reader gets all responses."""
    (writer, reader), texts = await _connections(stage, 2), [f"{number:0100}" for number in range(23)]
    requests = [Request(Query.APPEND, (b"/log",), (text.encode(),)) for text in texts]
    requests += [Request(Query.MULTI_SET, (b"/a", b"/b", b"/done"), (b"", b"", b""))]
    data = b"".join(map(encode, requests))
    for piece in (data[:3], data[3:30], data[30:500], data[500:]):
        writer._transport.write(piece)
        await asyncio.sleep(0.001)
    writer._transport.close()
    await reader.wait(["/done"], None)
    reader._transport.pause_reading()
    for _ in range(5):
        reader.send(Query.GET, ["/log"])
    await asyncio.sleep(0.3)
    reader._transport.resume_reading()
    same([await reader.value() for _ in range(5)], ["".join(texts)] * 5)


async def large_items(stage: Stage) -> None:
    """More than the room for responses passes through a queue, because the client acknowledges them."""
    queue = stage.name.encode()

    async def push_and_pop(number: int) -> None:
        item = bytes([number]) * LARGE_ITEM_BYTES
        changes = [Change(kind=Change.PUSH, key=queue, value=item), Change(kind=Change.POP, key=queue)]
        try:
            response = await stage.client.call(UPDATE, UpdateRequest(changes=changes))
        except AnswerNotKeptError as error:
            raise ViolationError("script", "a response was dropped before its client had it") from error
        same(response.results[1].value, item)

    def is_room_limited() -> bool:
        records = [each.state.requests for each in stage.program.cluster.reachable() if each.instance]
        return any(each.leader_drops and each.honors_acknowledgements for each in records)

    await push_and_pop(0)
    await eventually(is_room_limited, True)
    for number in range(0, 30, 2):
        await asyncio.gather(stage.start(push_and_pop(number)), stage.start(push_and_pop(number + 1)))


async def waits(stage: Stage) -> None:
    """Waits for one key share its value, and those for one queue its items. A client may give up or leave meanwhile."""
    setter, leaver, *waiters = await _connections(stage, 5)

    async def is_signalled() -> bool:
        setter.send(Query.CHECK, ["/exception_dump"])
        return await setter.number(1) == protocol.READY[0]

    async def pop(connection: StoreConnection) -> str:
        while True:
            await connection.wait(["/queue"], None)
            connection.send(Query.QUEUE_POP, ["/queue"])
            if await connection.number():
                return await connection.value()

    same([await is_signalled(), await is_signalled(), await leaver.wait(["/key"], 0.0)], [False] * 3)
    leaver.send(stage.rng.choice((Query.WAIT, Query.BARRIER)), ["/never"], number=2)
    gets = [stage.start(_get(waiter, "/key")) for waiter in waiters]
    await asyncio.sleep(stage.rng.choice((0.002, 0.1)))
    leaver._transport.close()
    setter.send(Query.APPEND, ["/key"], ["value"])
    same([await _get(setter, "/key"), *await asyncio.gather(*gets)], ["value"] * 4)
    pops = [stage.start(pop(waiter)) for waiter in waiters]
    for item in "123":
        await asyncio.sleep(0.05)
        setter.send(Query.QUEUE_PUSH, ["/queue"], [item])
    same(sorted(await asyncio.gather(*pops)), list("123"))
    if stage.rng.choice((True, False)):
        setter.send(Query.SET, ["/exception_dump"], [""])
        await eventually(is_signalled, expected=True)
