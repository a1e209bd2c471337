"""The network between nodes, and between clients and nodes: a proxy in front of each port, and a wire for each direction.

    node a ──► proxy of b's peer port ──► node b          clients ──► proxy of b's client port ──► node b
               wires a>b and b>a                                      wires clients>b and b>clients

Nodes and clients only know the proxies' ports. `sources` finds out which node opened a connection.

`Network` is the interface that the rest of a run uses; `namespaces` implements it with packets.
"""

import asyncio
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from random import Random
from typing import Protocol

from raftkv.testing.ports import Ports
from raftkv_chaos.live.relay import Relay, Wires
from raftkv_chaos.live.sources import source_of
from raftkv_chaos.live.wire import NO_FAULTS, LinkFaults, Wire

CLIENTS = "clients"
"""The end of a link that stands for all clients."""
UNKNOWN_SOURCE = "stranger"
"""A connection that no running node opened. It has no faults."""


HOST = "127.0.0.1"


@dataclass(frozen=True, slots=True)
class NodePorts:
    """The ports of a node, and those of its proxies, which others use."""

    host: str
    client: int
    peer: int
    client_relay: int
    peer_relay: int


class Network(Protocol):
    """All links. Each direction has its own faults."""

    def add_node(self, node: str) -> NodePorts:
        """Reserves the ports of a new node."""
        ...

    def command(self, node: str) -> Sequence[str]:
        """Returns the prefix of the node's command line."""
        ...

    async def forward(self, node: str, *, peer: tuple[int, int], client: tuple[int, int], tasks: asyncio.TaskGroup) -> None:
        """Starts to forward connections to a node. Each pair is (port that others use, port of the node)."""
        ...

    def set_faults(self, source: str, target: str, faults: LinkFaults) -> None:
        """Sets the faults of one direction."""
        ...

    def clear(self, ends: Iterable[tuple[str, str]]) -> None:
        """Ends the faults of some directions."""
        ...

    def clear_all(self) -> None:
        """Ends all faults."""
        ...

    def break_connections(self, source: str, target: str) -> None:
        """Breaks the connections that use one direction."""
        ...

    def stop(self) -> None:
        """Stops forwarding."""
        ...


class RelayNetwork:
    """All wires and proxies. `processes` returns the process id of each running node."""

    def __init__(self, rng: Random, processes: Callable[[], Mapping[str, int]]) -> None:
        self._rng = rng
        self._processes = processes
        self._wires: dict[tuple[str, str], Wire] = {}
        self._relays: list[Relay] = []
        self._ports = Ports()

    def add_node(self, node: str) -> NodePorts:  # noqa: ARG002 (all nodes are alike)
        """Reserves free ports of this machine."""
        return NodePorts(HOST, *(self._ports.take() for _ in range(4)))

    def command(self, node: str) -> Sequence[str]:  # noqa: ARG002  (as above)
        """Nodes need no prefix."""
        return ()

    def wire(self, source: str, target: str) -> Wire:
        """Returns the wire from one end to another."""
        key = (source, target)
        if key not in self._wires:
            self._wires[key] = Wire(self._rng)
        return self._wires[key]

    async def forward(self, node: str, *, peer: tuple[int, int], client: tuple[int, int], tasks: asyncio.TaskGroup) -> None:
        """Starts the proxies of a node. Each pair is (port that others use, port of the node)."""
        for (port, target), from_clients in ((peer, False), (client, True)):
            relay = Relay(port, target, self._choice(node, from_clients=from_clients), tasks)
            await relay.start()
            self._relays.append(relay)

    def set_faults(self, source: str, target: str, faults: LinkFaults) -> None:
        """Sets the faults of one direction."""
        self.wire(source, target).set_faults(faults)

    def clear(self, ends: Iterable[tuple[str, str]]) -> None:
        """Ends the faults of some directions."""
        for source, target in ends:
            self.set_faults(source, target, NO_FAULTS)

    def clear_all(self) -> None:
        """Ends all faults."""
        for wire in self._wires.values():
            wire.set_faults(NO_FAULTS)

    def break_connections(self, source: str, target: str) -> None:
        """Breaks the connections that use one direction, like a firewall that has lost its state."""
        wire = self.wire(source, target)
        for relay in self._relays:
            relay.break_all(wire)

    def stop(self) -> None:
        """Stops all proxies."""
        self.clear_all()
        for relay in self._relays:
            relay.stop()
        self._ports.release()

    def _choice(self, node: str, *, from_clients: bool) -> Callable[[int], Wires]:
        def choose(port: int) -> Wires:
            source = CLIENTS if from_clients else source_of(port, self._processes()) or UNKNOWN_SOURCE
            return self.wire(source, node), self.wire(node, source)

        return choose
