"""Wires and relays: effects of partitions, delays and loss on the bytes of a connection."""

import asyncio
from collections.abc import Callable
from random import Random
from typing import Any

from raftkv.testing.ports import Ports
from raftkv_chaos.live.network import CLIENTS, RelayNetwork
from raftkv_chaos.live.wire import MAX_WAITING_BYTES, NO_FAULTS, Flow, LinkFaults, Wire


class FakeLoop:
    """An event loop whose time moves only in `advance`."""

    def __init__(self) -> None:
        self.now = 0.0
        self.due: list[tuple[float, Callable[[], None]]] = []

    def time(self) -> float:
        return self.now

    def call_at(self, when: float, act: Callable[[], None]) -> Any:
        self.due.append((when, act))
        return asyncio.Event()  # never cancelled here

    def advance(self, seconds: float) -> None:
        self.now += seconds
        ready, self.due = [each for each in self.due if each[0] <= self.now], [each for each in self.due if each[0] > self.now]
        for _, act in ready:
            act()


class Sink:
    """Records what is written to it."""

    def __init__(self) -> None:
        self.received: list[bytes | None] = []

    def write(self, data: bytes) -> None:
        self.received.append(data)

    def close(self) -> None:
        self.received.append(None)

    def is_closing(self) -> bool:
        return False


def flow_over(wire: Wire) -> tuple[Flow, Sink, FakeLoop, list[bool]]:
    loop, sink = FakeLoop(), Sink()
    held: list[bool] = []
    flow = Flow(wire, loop, held.append)  # type: ignore[arg-type]  # all of a loop that a flow uses
    flow.sink = sink
    return flow, sink, loop, held


async def test_blocked_wire_delays_data_and_close_and_loses_nothing() -> None:
    wire = Wire(Random(1))
    flow, sink, _, _ = flow_over(wire)
    wire.set_faults(LinkFaults(blocked=True))
    for piece in (b"a", b"b", None):
        flow.feed(piece)
    assert sink.received == []
    wire.set_faults(NO_FAULTS)
    assert sink.received == [b"a", b"b", None]


async def test_delayed_bytes_stay_in_order() -> None:
    wire = Wire(Random(1))
    flow, sink, loop, _ = flow_over(wire)
    wire.set_faults(LinkFaults(delay_s=0.1, jitter_s=0.5))
    for number in range(20):
        flow.feed(bytes([number]))
    loop.advance(0.05)
    assert sink.received == []
    for _ in range(20):
        loop.advance(0.1)
    assert sink.received == [bytes([number]) for number in range(20)]


async def test_sender_is_paused_while_the_buffer_is_full() -> None:
    wire = Wire(Random(1))
    flow, _, _, held = flow_over(wire)
    wire.set_faults(LinkFaults(blocked=True))
    flow.feed(bytes(MAX_WAITING_BYTES + 1))
    assert held == [True]
    wire.set_faults(NO_FAULTS)
    assert held == [True, False]


async def test_a_relay_forwards_blocks_and_breaks_connections() -> None:
    network = RelayNetwork(Random(1), dict)
    async with asyncio.TaskGroup() as tasks:
        with Ports() as ports:
            relay_port, echo_port, peer, peer_target = (ports.take() for _ in range(4))
            server = await asyncio.start_server(echo, "127.0.0.1", echo_port)
            await network.forward("n1", peer=(peer, peer_target), client=(relay_port, echo_port), tasks=tasks)
            reader, writer = await asyncio.open_connection("127.0.0.1", relay_port)
            writer.write(b"1")
            assert await reader.readexactly(1) == b"1"
            network.set_faults("n1", CLIENTS, LinkFaults(blocked=True))
            writer.write(b"2")
            late = tasks.create_task(reader.readexactly(1))
            await asyncio.wait([late], timeout=0.05)
            assert not late.done()
            network.clear([("n1", CLIENTS)])
            assert await late == b"2"
            network.break_connections(CLIENTS, "n1")
            assert await reader.read() == b""
            writer.close()
            network.stop()
            server.close()


async def echo(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    while data := await reader.read(100):
        writer.write(data)
    writer.close()
