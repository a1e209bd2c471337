"""Simulated agents of a training job, many to a connection.

Each agent sends what `raftkv.client.Participant` sends: it is granted a lease, keeps that alive, watches its own status in the job,
joins, and joins again as soon as it notices that its round has ended. Each write has a request id of the agent's own. The frames are
written and read here, because a complete client for each agent would need several times the CPU time of the cluster.
"""

import asyncio
import os
from collections import Counter, deque
from collections.abc import Callable, Sequence
from functools import partial
from random import Random
from typing import NamedTuple, cast

from raftkv._net.wire import PREFIX_BYTES, frame_message
from raftkv.client.jobs.participant import DISCONNECT_GRACE_S
from raftkv.client.transport.lease_keepalive import DISCONNECT_GRACE_HEADER
from raftkv.client.transport.retry import backoff
from raftkv.errors import Code
from raftkv.pb.rendezvous import GATHERING, MEMBER, JobSettings, JoinRequest, LookRequest, RendezvousResponse
from raftkv.pb.rpc import LeaseGrantRequest, LeaseKeepAliveRequest, LeaseKeepAliveResponse
from raftkv.server.http2 import frames, hpack

RENDEZVOUS = "/raftkv.v1.Rendezvous/"
GRANT = "/etcdserverpb.Lease/LeaseGrant"
KEEP_ALIVE = "/etcdserverpb.Lease/LeaseKeepAlive"
NEEDS_LEADER = ("hasleader", "true")
UNAVAILABLE = str(int(Code.UNAVAILABLE))
RETRYABLE = {UNAVAILABLE, str(int(Code.RESOURCE_EXHAUSTED))}
RENEWALS_PER_TTL = 3
RENEWAL_STEPS = 50
"""The renewals of a connection are sent in so many portions, because real agents do not renew at the same time."""
PER_CONNECTION = 900
"""A connection carries 1,000 calls: the status watch of each agent, some joins, and one stream for all keepalives."""


class AgentsFailedError(Exception):
    """The server has refused a request, or ended a connection."""


class Call(NamedTuple):
    """A call with its only request; None: requests follow."""

    path: str
    metadata: tuple[tuple[str, str], ...]
    request: bytes | None
    receiver: Callable[[bytes], None]
    attempts: int = 0


class Agent:
    """One node of the job. Its lease has its number as id."""

    __slots__ = ("client", "connection", "incarnation", "joins", "name", "number", "revision", "token", "writes")

    def __init__(self, number: int) -> None:
        self.number = number
        self.name = f"node-{number:06}"
        self.client = os.urandom(16).hex()
        self.incarnation = os.urandom(8).hex()
        self.writes = 0
        self.revision = 0
        """Of the latest status."""
        self.token = 0
        """Of the last world that the agent was in."""
        self.joins = False
        """Whether it has joined, and has no rank yet."""
        self.connection: Connection


class Crowd:
    """All agents of the job."""

    def __init__(self, job: str, size: int, settings: JobSettings, ttl: int) -> None:
        self.job = job
        self.settings = settings
        self.ttl = ttl
        self.agents = [Agent(number) for number in range(1, size + 1)]
        self.connections: list[Connection] = []
        self.refused: Counter[str] = Counter()
        """Refused requests by their errors. They are repeated."""
        self.noticed_at = 0.0
        """The time at which the last agent noticed that its round has ended, by the event loop's clock."""
        self.rng = Random(size)
        self._left = 0
        self._done: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    async def connect(self, endpoints: Sequence[str]) -> None:
        """Connects all agents. The last one has a connection of its own, with which it can die."""
        loop = asyncio.get_running_loop()
        *others, last = self.agents
        size = max(1, min(PER_CONNECTION, -(-len(others) // len(endpoints))))
        groups = [others[first : first + size] for first in range(0, len(others), size)]
        for position, group in enumerate([*groups, [last]]):
            host, _, port = endpoints[position % len(endpoints)].rpartition(":")
            _, connection = await loop.create_connection(partial(Connection, self, group), host, int(port))
            self.connections.append(connection)
            await connection.opened

    async def open(self) -> None:
        """Grants all leases and begins all watches, one connection after the other."""
        for connection in self.connections:
            await self._all(Connection.open, len(connection.agents), [connection])

    async def join(self) -> None:
        """Lets all agents join. Returns when each of them has its rank."""
        await self._all(Connection.join_all, len(self.agents))

    async def lose_one(self) -> None:
        """Ends the connection of the last agent as a crash does. Returns when all others have their ranks in the next round."""
        self.agents.pop()
        await self._all(lambda connection: connection.crash(), len(self.agents), self.connections[-1:])

    def close(self) -> None:
        """Ends all connections."""
        for connection in self.connections:
            connection.crash()

    async def _all(
        self, begin: Callable[[Connection], None], agents: int, connections: Sequence[Connection] | None = None
    ) -> None:
        self._left = agents
        self._done = asyncio.get_running_loop().create_future()
        for connection in self.connections if connections is None else connections:
            begin(connection)
        await self._done

    def reached(self) -> None:
        """An agent has reached the state that all wait for."""
        self._left -= 1
        if not self._left and not self._done.done():
            self._done.set_result(None)

    def fail(self, reason: str) -> None:
        """The measurement cannot go on."""
        if not self._done.done():
            self._done.set_exception(AgentsFailedError(reason))


class Connection(asyncio.Protocol):
    """An HTTP/2 connection that carries the calls of several hundred agents."""

    def __init__(self, crowd: Crowd, agents: Sequence[Agent]) -> None:
        self._crowd = crowd
        self.agents = agents
        self._loop = asyncio.get_running_loop()
        self.opened: asyncio.Future[None] = self._loop.create_future()
        self._transport: asyncio.Transport
        self._rest = b""
        self._next_stream = 1
        self._out: list[bytes] = []
        self._flush_due = False
        self._calls: dict[int, Call] = {}
        self._heads: dict[str, bytes] = {}
        self._keepalives = 0
        """The stream that renews all leases."""
        self._due: deque[Agent] = deque()
        self._renewal: asyncio.TimerHandle | None = None
        self._crashed = False
        self.received_bytes = 0
        for agent in agents:
            agent.connection = self

    # --- what agents do

    def open(self) -> None:
        """Grants the leases, binds them to the connection, and begins the watches."""
        self._keep_alive()
        for agent in self.agents:
            request = LeaseGrantRequest(ID=agent.number, TTL=self._crowd.ttl).SerializeToString()
            self._write(agent, GRANT, request, partial(self._granted, agent))
        self._renew_some()

    def _granted(self, agent: Agent, _: bytes) -> None:
        self._renew(agent)
        self._due.append(agent)
        request = LookRequest(job=self._crowd.job, node=agent.name).SerializeToString()
        self._begin(Call(RENDEZVOUS + "Watch", (NEEDS_LEADER,), request, partial(self._follow, agent)))

    def join_all(self) -> None:
        """Lets the agents of this connection join."""
        for agent in self.agents:
            self._join(agent)

    def _join(self, agent: Agent) -> None:
        agent.joins = True
        request = JoinRequest(
            job=self._crowd.job,
            node=agent.name,
            incarnation=agent.incarnation,
            lease=agent.number,
            after_token=agent.token,
            settings=self._crowd.settings,
            address=f"{agent.name}.cluster:29500",
        )
        self._write(agent, RENDEZVOUS + "Join", request.SerializeToString(), partial(self._follow, agent))

    def _follow(self, agent: Agent, message: bytes) -> None:
        """Handles a status: after the first one the agent is ready to join, and it joins again when its round has ended."""
        response = RendezvousResponse.FromString(message)
        revision, standing = response.header.revision, response.standing
        if revision < agent.revision:
            return
        if not agent.revision:
            self._crowd.reached()
        agent.revision = revision
        if agent.joins and standing.role == MEMBER and standing.token != agent.token:
            agent.joins, agent.token = False, standing.token
            self._crowd.reached()
        elif agent.token and not agent.joins and standing.phase == GATHERING:
            self._crowd.noticed_at = self._loop.time()
            self._join(agent)

    def crash(self) -> None:
        """Closes the connection without a goodbye."""
        self._crashed = True
        self._transport.abort()

    # --- keepalives

    def _keep_alive(self) -> None:
        """Opens the stream for keepalives, and binds all leases to it."""
        grace = (DISCONNECT_GRACE_HEADER.decode(), f"{1000 * DISCONNECT_GRACE_S:.0f}")
        self._keepalives = self._begin(Call(KEEP_ALIVE, (NEEDS_LEADER, grace), None, self._renewed))
        for agent in self._due:
            self._renew(agent)

    def _renew(self, agent: Agent) -> None:
        self._send(self._keepalives, LeaseKeepAliveRequest(ID=agent.number).SerializeToString(), last=False)

    def _renewed(self, message: bytes) -> None:
        if LeaseKeepAliveResponse.FromString(message).TTL <= 0:
            self._crowd.fail("a lease has ended")

    def _renew_some(self) -> None:
        steps = min(RENEWAL_STEPS, len(self.agents))
        self._renewal = self._loop.call_later(self._crowd.ttl / RENEWALS_PER_TTL / steps, self._renew_some)
        for _ in range(-(-len(self._due) // steps)):
            self._renew(self._due[0])
            self._due.rotate(-1)

    # --- HTTP/2

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        window = frames.settings([(frames.SettingId.INITIAL_WINDOW_SIZE, frames.MAX_WINDOW)])
        self._transport.write(frames.PREFACE + window + frames.window_update(0, frames.MAX_WINDOW - frames.DEFAULT_WINDOW))

    def connection_lost(self, exc: Exception | None) -> None:
        if self._renewal is not None:
            self._renewal.cancel()
        if not self._crashed:
            self._crowd.fail(f"a connection has ended: {exc}")

    def data_received(self, data: bytes) -> None:
        self.received_bytes += len(data)
        data, at = self._rest + data, 0
        while len(data) - at >= frames.HEADER_SIZE:
            length, flags, stream = frames.HEADER.unpack_from(data, at)
            start = at + frames.HEADER_SIZE
            end = start + (length >> 8)
            if end > len(data):
                break
            self._frame(length & 0xFF, flags, stream, data[start:end])
            at = end
        self._rest = data[at:]

    def _frame(self, kind: int, flags: int, stream: int, payload: bytes) -> None:
        if kind == frames.DATA:
            self._calls[stream].receiver(payload[PREFIX_BYTES:])
        elif kind == frames.HEADERS and flags & frames.END_STREAM:
            call = self._calls.pop(stream)
            if b"grpc-status\x010" not in payload:
                self._refused(call, dict(hpack.Decoder().decode(payload)))
        elif kind == frames.SETTINGS and not flags & frames.ACK:
            self._transport.write(frames.SETTINGS_ACK)
            if not self.opened.done():
                self.opened.set_result(None)
        elif kind == frames.PING and not flags & frames.ACK:
            self._transport.write(frames.ping(payload, ack=True))
        elif kind == frames.RST_STREAM and stream in self._calls:  # otherwise it only ends the requests of an answered call
            self._refused(self._calls.pop(stream), {"grpc-status": UNAVAILABLE, "grpc-message": f"reset {payload!r}"})
        elif kind == frames.GOAWAY:
            self._crowd.fail(f"the server has ended a connection: {payload!r}")

    def _write(self, agent: Agent, path: str, request: bytes, receiver: Callable[[bytes], None]) -> None:
        """Makes a call with the agent's next request id."""
        agent.writes += 1
        self._begin(Call(path, (("raftkv-request-id", f"{agent.client}-{agent.writes}"),), request, receiver))

    def _refused(self, call: Call, trailers: dict[str, str]) -> None:
        """Repeats a call as the client does, which is safe because of its request id."""
        if trailers["grpc-status"] not in RETRYABLE:
            self._crowd.fail(f"{call.path} was refused: {trailers}")
            return
        self._crowd.refused[trailers["grpc-message"]] += 1
        pause_s = backoff(call.attempts, self._crowd.rng)
        if call.request is None:
            self._loop.call_later(pause_s, self._keep_alive)
        else:
            self._loop.call_later(pause_s, self._begin, call._replace(attempts=call.attempts + 1))

    def _begin(self, call: Call) -> int:
        """Begins a call on a new stream, and sends its request if it has only one."""
        head = self._heads.get(call.path)
        if head is None:
            fields = [(":method", "POST"), (":scheme", "http"), (":path", call.path), (":authority", "raftkv")]
            fields += [("te", "trailers"), ("content-type", "application/grpc")]
            head = self._heads[call.path] = hpack.encode(fields)
        stream, self._next_stream = self._next_stream, self._next_stream + 2
        self._calls[stream] = call
        self._out.append(frames.frame(frames.HEADERS, frames.END_HEADERS, stream, head + hpack.encode(call.metadata)))
        if call.request is not None:
            self._send(stream, call.request, last=True)
        return stream

    def _send(self, stream: int, message: bytes, *, last: bool) -> None:
        self._out.append(frames.frame(frames.DATA, frames.END_STREAM if last else 0, stream, frame_message(message)))
        if not self._flush_due:
            self._flush_due = True
            self._loop.call_soon(self._flush)

    def _flush(self) -> None:
        self._flush_due = False
        out, self._out = self._out, []
        self._transport.write(b"".join(out))
