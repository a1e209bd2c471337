"""Simulated TCP connections between machines.

    connect --SYN acknowledged by the kernel--> open --close, abort, end of the process--> the other end is notified
                                                 |---power loss or a cut link------------> each end notices by its own timeouts

The event loop forwards `create_connection` and `create_server` to this module, so the code above is that of real nodes. A paused
machine accepts connections but does not read. Data on a cut or clogged link is retransmitted, as with TCP. The socket options
decide how long an end tolerates silence.

Buffers are finite: an end sends at most a window of data that the other process has not read. The rest waits in the transport, which
pauses its protocol. As on Linux, TCP_USER_TIMEOUT also ends a connection whose window stays closed (tcp(7)).
"""

import asyncio
import errno
import random
import socket
from collections import deque
from collections.abc import AsyncIterator, Callable, Collection, Iterable, Mapping
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any, Protocol

from raftkv import __version__
from raftkv.server.peer.codec import PeerMessage
from raftkv.server.peer.inbound import InboundConnection
from raftkv.server.peer.rpc import RPC_MESSAGES
from raftkv.server.peer.tcp import LocalNode, TcpTransport
from raftkv.server.raft.messages import InstallSnapshot
from raftkv_chaos.sim.checks.violation import ViolationError
from raftkv_chaos.sim.machine.network import LATENCY_S, ORDER_GAP_S, ConnectedNode, SimNetwork

RETRANSMIT_S = 0.25
"""The interval of retransmissions and of checks whether the other machine is alive."""
DEFAULT_TIMEOUT_S = 900.0
"""Linux's limit without socket options (tcp(7), tcp_retries2)."""


class Process(Protocol):
    """The event loop of a node (MachineTime) or of a client (ClientProcess)."""

    dead: bool

    def call_soon(self, callback: Callable[..., object], *args: Any) -> object:
        """Calls back as soon as the process runs."""
        ...

    def deliver(self, callback: Callable[..., object], *args: Any) -> object:
        """The same for input."""
        ...


@dataclass(frozen=True, slots=True)
class Host:
    """A machine between a start and the next stop, as the owner of connections."""

    number: int
    time: Process


CURRENT_HOST: ContextVar[Host] = ContextVar("CURRENT_HOST")
"""The machine on which the current task runs."""


class Socket:
    """Records the socket options."""

    def __init__(self) -> None:
        self._options: dict[tuple[int, int], int] = {}

    def setsockopt(self, level: int, option: int, value: int) -> None:
        """Like socket.setsockopt."""
        self._options[level, option] = value

    def timeout_s(self, *, unacknowledged: bool) -> float:
        """Returns how long the kernel tolerates silence. `unacknowledged`: data was sent and not acknowledged."""
        get = self._options.get
        if unacknowledged and (limit_ms := get((socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT), 0)):
            return limit_ms / 1000
        if unacknowledged:
            return DEFAULT_TIMEOUT_S
        interval, count = get((socket.IPPROTO_TCP, socket.TCP_KEEPINTVL), 75), get((socket.IPPROTO_TCP, socket.TCP_KEEPCNT), 9)
        return self.idle_s + interval * count

    @property
    def idle_s(self) -> float:
        """The idle time after which the kernel sends a keepalive probe."""
        if not self._options.get((socket.SOL_SOCKET, socket.SO_KEEPALIVE), 0):
            return float("inf")
        return self._options.get((socket.IPPROTO_TCP, socket.TCP_KEEPIDLE), 7200)


class ConnectionEnd(asyncio.Transport):
    """One end of a connection."""

    other: ConnectionEnd

    def __init__(self, sockets: Sockets, host: Host, target: int) -> None:
        super().__init__({"socket": Socket()})
        self.host = host
        self.known = True
        """Whether the kernel of this machine still knows the connection."""
        self._sockets = sockets
        self._target = target
        self._protocol: asyncio.Protocol
        self._closing = False
        self._waiting: deque[bytes | None] = deque()
        """Data to send; None closes the connection."""
        self._waiting_bytes = 0
        self._window = sockets.window_bytes
        """The number of bytes that the other end has room for."""
        self._received: list[bytes] = []
        """Data that the process has not read."""
        self._at_end = False
        """Whether the other end has closed after that data."""
        self._reading = True
        self._writing = True
        self._unacknowledged = False
        self._silent_since: float | None = None
        self._refused_s = 0.0
        """For how long the other process has kept the window closed on purpose."""
        self._half_open_s = 0.0
        """For how long the other machine has no longer known this connection."""
        self._last_arrival = 0.0

    def open(self, protocol: asyncio.Protocol) -> None:
        """Called when the connection is established."""
        self._protocol = protocol
        self._sockets.loop.call_later(RETRANSMIT_S, self._check_timeouts)

    def notify(self, callback: Callable[..., object], *args: Any) -> None:
        """Calls back into the process, as soon as it runs."""
        self.host.time.call_soon(callback, *args)

    # --- the transport ---------------------------------------------------------------------------------------------

    def write(self, data: bytes | bytearray | memoryview) -> None:
        if not self._closing and self.known:
            self._waiting.append(bytes(data))
            self._waiting_bytes += len(data)
            self._send()
            if self._writing and self._waiting_bytes > self._sockets.window_bytes:
                self._writing = False
                self._protocol.pause_writing()

    def get_write_buffer_size(self) -> int:
        return self._waiting_bytes if self._waiting else 0

    def is_closing(self) -> bool:
        return self._closing or not self.known

    def pause_reading(self) -> None:
        self._reading = False

    def resume_reading(self) -> None:
        if not self._reading:
            self._reading = True
            self.notify(self._read)

    def close(self) -> None:
        if not self.is_closing():
            self._closing = True
            self._waiting.append(None)
            self.notify(self._protocol.connection_lost, None)
            self._send()

    def abort(self) -> None:
        if self.known:
            if not self._closing:
                self.notify(self._protocol.connection_lost, None)
            self._closing = True
            self._waiting.clear()
            self._waiting.append(None)
            self._send()

    # --- the kernel ------------------------------------------------------------------------------------------------

    def drop(self) -> None:
        """Drops this end without notice, because its machine lost power."""
        self.known = False
        self._waiting.clear()

    def lose(self, error: OSError | None) -> None:
        """Ends the connection and notifies the process."""
        if self.known:
            self.known = False
            self._waiting.clear()
            if not self._closing:
                self.notify(self._protocol.connection_lost, error)

    def _send(self) -> None:
        """Sends the waiting data if the link is up."""
        sockets, source = self._sockets, self.host.number
        while self._waiting and self.known and sockets.passes(source, self._target):
            if self._waiting[0] is not None and not self._window:
                break
            data = self._take()
            self._unacknowledged = self._unacknowledged or not sockets.passes(self._target, source)
            arrival = max(sockets.arrival((source, self._target), len(data or b"")), self._last_arrival + ORDER_GAP_S)
            self._last_arrival = arrival
            sockets.loop.call_at(arrival, self.other._arrive, data)
            if data is None:
                self.known = False
        if not self._writing and not self._waiting:
            self.notify(self._resume_writing)

    def _take(self) -> bytes | None:
        """Returns as much of the waiting writes as the window allows. Separate segments would become ever smaller."""
        data = self._waiting.popleft()
        if data is not None:
            while len(data) < self._window and self._waiting and (more := self._waiting[0]) is not None:
                data += more
                self._waiting.popleft()
            if len(data) > self._window:
                self._waiting.appendleft(data[self._window :])
                data = data[: self._window]
            self._window -= len(data)
            self._waiting_bytes -= len(data)
        return data

    def _resume_writing(self) -> None:
        if not self._writing and not self._waiting and not self.is_closing():
            self._writing = True
            self._protocol.resume_writing()

    def _open_window(self, size: int) -> None:
        if not self._window:
            self._silent_since = None
        self._window += size
        if self._waiting:
            self._send()

    def _arrive(self, data: bytes | None) -> None:
        if not self.known:
            if data is not None:
                self._sockets.loop.call_later(
                    self._sockets.latency_s(), self.other.lose, ConnectionResetError(errno.ECONNRESET, "reset")
                )
        elif data is None:
            self._at_end = True
            self.host.time.deliver(self._read)
        else:
            self._sockets.network.arrived((self._target, self.host.number), data)
            self._received.append(data)
            if len(self._received) == 1:
                self.host.time.deliver(self._read)

    def _read(self) -> None:
        if not self._reading and not self._closing:
            return
        data, self._received = b"".join(self._received), []
        if data:
            self.other._open_window(len(data))
            if not self.is_closing():
                _feed(self._protocol, data)
        if self._at_end:
            self.lose(None)

    def _check_timeouts(self) -> None:
        """Retransmits, or ends the connection after too long a silence."""
        sockets = self._sockets
        if not self.known:
            return
        sockets.loop.call_later(RETRANSMIT_S, self._check_timeouts)
        linked = sockets.passes(self.host.number, self._target) and sockets.passes(self._target, self.host.number)
        blocked = bool(self._waiting) and not self._window
        self._refused_s = self._refused_s + RETRANSMIT_S if linked and blocked and not self.other._reading else 0.0
        if linked and blocked and not self.other.known:  # the response to a window probe
            self.lose(ConnectionResetError(errno.ECONNRESET, "reset"))
            return
        if linked and not blocked:
            self._silent_since, self._unacknowledged = None, False
            self._send()
            self._half_open_s += 0.0 if self.other.known else RETRANSMIT_S
            if self._half_open_s > self.get_extra_info("socket").idle_s:
                self.lose(ConnectionResetError(errno.ECONNRESET, "reset"))
            return
        now = sockets.loop.time()
        if self._silent_since is None:
            self._silent_since = now
        timeout_s = self.get_extra_info("socket").timeout_s(unacknowledged=self._unacknowledged or bool(self._waiting))
        if now - self._silent_since >= timeout_s:
            if self._refused_s >= timeout_s:
                raise ViolationError("connection", f"node {self.host.number} times out on a peer that only asked it to wait")
            self.lose(TimeoutError(errno.ETIMEDOUT, "timed out"))


def _feed(protocol: Any, data: bytes) -> None:
    if isinstance(protocol, asyncio.BufferedProtocol):
        memoryview(protocol.get_buffer(len(data)))[: len(data)] = data
        protocol.buffer_updated(len(data))
    else:
        protocol.data_received(data)


class Listener:
    """Accepts connections for one machine: the part of asyncio.Server that nodes use."""

    def __init__(self, host: Host, accept: Callable[[], asyncio.Protocol], closed: Callable[[], None]) -> None:
        self.host = host
        self.accept = accept
        self.sockets = [self]
        self._closed = closed

    def getsockname(self) -> tuple[str, int]:
        """Like socket.getsockname."""
        return f"n{self.host.number}", 2380

    def close(self) -> None:
        self._closed()

    async def wait_closed(self) -> None:
        """Returns at once."""


@dataclass(slots=True)
class Sockets:
    """All connections. Machine 3 has the host name `n3`. Ports are ignored."""

    loop: asyncio.AbstractEventLoop
    network: SimNetwork
    rng: random.Random
    window_bytes: int = 256 * 1024
    _listeners: dict[int, Listener] = field(default_factory=dict)
    _ends: list[ConnectionEnd] = field(default_factory=list)
    _powered_off: set[int] = field(default_factory=set)

    # --- for the event loop ----------------------------------------------------------------------------------------

    async def connect(self, make_protocol: Callable[[], asyncio.Protocol], name: str) -> tuple[ConnectionEnd, asyncio.Protocol]:
        """Like `loop.create_connection`, on the machine of the current task."""
        host, number = CURRENT_HOST.get(), int(name.removeprefix("n"))
        await self.reach(host.number, number)
        listener = self._listeners.get(number)
        if listener is None or listener.host.time.dead:
            raise ConnectionRefusedError(errno.ECONNREFUSED, "connection refused")
        protocol = make_protocol()
        return self.establish(host, protocol, listener.host, listener.accept()), protocol

    async def reach(self, source: int, target: int) -> None:
        """Returns when the target's kernel has responded to a SYN."""
        await asyncio.sleep(self.latency_s())
        while not (self.passes(source, target) and self.passes(target, source)):  # noqa: ASYNC110 (virtual time passes)
            await asyncio.sleep(1.0)  # the SYN is retransmitted

    def establish(self, host: Host, protocol: asyncio.Protocol, server: Host, accepted: asyncio.Protocol) -> ConnectionEnd:
        """Connects two protocols. Returns the end on `host`."""
        ours, theirs = ConnectionEnd(self, host, server.number), ConnectionEnd(self, server, host.number)
        ours.other, theirs.other = theirs, ours
        self._ends = [end for end in self._ends if end.known] + [ours, theirs]
        ours.open(protocol)
        theirs.open(accepted)
        theirs.notify(accepted.connection_made, theirs)
        protocol.connection_made(ours)
        return ours

    def serve(self, accept: Callable[[], asyncio.Protocol]) -> Listener:
        """Like `loop.create_server`."""
        return self.listen(CURRENT_HOST.get(), accept)

    def listen(self, host: Host, accept: Callable[[], asyncio.Protocol]) -> Listener:
        """Accepts connections to that machine, with a new protocol for each."""
        listener = Listener(host, accept, lambda: self._close(listener))
        self._listeners[host.number] = listener
        return listener

    def _close(self, listener: Listener) -> None:
        if self._listeners.get(listener.host.number) is listener:
            del self._listeners[listener.host.number]

    # --- machines --------------------------------------------------------------------------------------------------

    def join(self, member_id: int, node: ConnectedNode) -> SocketTransport:
        """Starts a node and its peer listener."""
        peers = SocketTransport(member_id, node)
        self.listen(Host(node.number, node.time), lambda: InboundConnection(peers.tcp))
        return peers

    def start(self, number: int) -> None:
        """Turns the machine on."""
        self._powered_off.discard(number)

    def end(self, number: int, *, power: bool) -> None:
        """Stops the machine's processes. With `power` the machine stays off until `start` and closes no connection."""
        self._listeners.pop(number, None)
        for end in [end for end in self._ends if end.host.number == number]:
            if power:
                end.drop()
            else:
                end.abort()
        if power:
            self._powered_off.add(number)

    def disconnect(self, host: Host, *, power: bool) -> None:
        """Ends the connections of a client's process."""
        for end in [end for end in self._ends if end.host is host]:
            (end.drop if power else end.abort)()

    # --- links -----------------------------------------------------------------------------------------------------

    def passes(self, source: int, target: int) -> bool:
        """Returns whether packets get from one machine's kernel to the other's."""
        return target not in self._powered_off and source not in self._powered_off and self.network.passes((source, target))

    def latency_s(self) -> float:
        """Returns the latency of a packet without faults."""
        return self.rng.uniform(*LATENCY_S)

    def arrival(self, link: tuple[int, int], size: int) -> float:
        """Returns the time at which data that is sent now arrives."""
        sent_at = self.loop.time() + self.network.transmit(link, size)
        return sent_at + self.latency_s() + self.network.extra_delay_s(link, RETRANSMIT_S)


class SocketTransport:
    """A node's real peer transport, with the simulator's hooks."""

    def __init__(self, member_id: int, node: ConnectedNode) -> None:
        self.tcp = TcpTransport(
            LocalNode(node.replica.settings.cluster_id, member_id, __version__),
            node.tasks,
            directories=node.directories,
            applied_index=lambda: node.replica.machine.applied_index,
        )
        self.tcp.receiver = node.replica
        self._node = node

    def send(self, messages: Iterable[PeerMessage]) -> None:
        messages, node = list(messages), self._node
        node.on_failpoint("raftBeforeLeaderSend" if node.replica.is_leader else "raftBeforeFollowerSend")
        for message in messages:
            if not isinstance(message, RPC_MESSAGES):
                node.on_send(message)
        self.tcp.send(messages)

    def room(self, node_id: int, drained: Callable[[], None]) -> int:
        return self.tcp.room(node_id, drained)

    async def send_snapshot(self, message: InstallSnapshot, frames: AsyncIterator[bytes]) -> None:
        self._node.on_failpoint("raftBeforeSaveSnap")
        await self.tcp.send_snapshot(message, frames)

    def set_members(self, addresses: Mapping[int, str]) -> None:
        self._node.on_failpoint("beforeApplyOneConfChange")
        self.tcp.set_members(addresses)

    def set_removed(self, node_ids: Collection[int]) -> None:
        self.tcp.set_removed(node_ids)
