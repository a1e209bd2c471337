"""A worker's calls through the relay of its agent (relay.py), and around it while the agent does not respond.

    relayed --no frame after a ping--> bypassed --any frame--> relayed
       '--the connection closes, or cannot be opened--> direct, for the rest of the round

A bypass begins before the leader takes a heartbeat for late. A stalled agent may still send the calls that it has received, so only
those are repeated whose late copy does no harm. The others are sent only after the agent has responded to a ping. If it stalls
after that, they wait until it responds or ends, and heartbeats report that wait, so that the leader suspends the time limits.

A call whose error reaches the program is not passed to a disconnected agent. If that lasts for most of its timeout, the worker makes
it itself. So it raises the same error as without a relay, such as ConnectError, and a call that was not sent is never applied.
"""

import asyncio
import math
import socket
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from itertools import count
from typing import Any
from weakref import WeakValueDictionary

from google.protobuf.message import Message

from raftkv.client.jobs import relay_frames as frames
from raftkv.client.jobs.calls import RELAYED, JobClient, JobStatusWatch
from raftkv.client.lease import HeldLease
from raftkv.client.transport.dispatcher import CallDispatcher
from raftkv.client.transport.method import Method, Repeat
from raftkv.errors import ClientClosedError, DeadlineExceededError, WriteTimeoutError, error_of_status
from raftkv.pb import rendezvous as pb

PATIENCE_S = 0.2
"""A call waits this long before a ping, and the ping as long for a frame."""
IDLE_PING_S = 2.0
"""The interval of pings on a silent connection, which finds an agent that no longer passes on the status."""
_TURNS = 4
"""The wait for a frame has this many parts, so that a pause of this process does not count against the agent."""
_RAISED_TO_PROGRAM = frozenset({"Announce", "Checkpoints", "Discard", "Report"})
_DISCONNECTED_SHARE = 0.75
"""The part of its timeout for which such a call waits for a disconnected agent, so that an election adds no connections."""

_Result = tuple[int, bytes]
_REFUSED: _Result = frames.REFUSED, b""


class RelayLink:
    """The connection of one client to the relay, for one worker and one round."""

    def __init__(self, dispatcher: CallDispatcher, address: str, token: int, identity: bytes) -> None:
        self.dispatcher = dispatcher
        self.bypassed = False
        self.awaited_until = -math.inf
        """When `awaits_agent` last ended."""
        self._for_good = self._closed = False
        self._connection = frames.FrameConnection(self._on_frame, self._on_close)
        self._dialled = asyncio.Event()
        self._numbers = count(1)
        self._pending: dict[int, tuple[asyncio.Future[_Result], bool]] = {}
        """By number: the result, and whether a bypass repeats the call."""
        self._frames = 0
        self._bypasses = 0
        """Those since the connections to the cluster were last closed."""
        self._status: pb.RendezvousResponse | None = None
        self._watches: dict[RelayedStatusWatch, None] = {}
        task = dispatcher.background.start(self._run(address, token, identity), "link to the agent")
        if task is None:
            self._on_close()
        else:
            task.add_done_callback(lambda _: self._close())

    async def call(self, name: str, request: Message, limit_s: float, *, repeatable: bool) -> bytes | None:
        """Returns the response, or None if the caller has to send the request to the cluster. Raises RequestError."""
        await self._dialled.wait()
        body = name.encode() + b" " + request.SerializeToString()
        if len(body) > frames.MAX_CALL_BYTES:
            return None
        if name in _RAISED_TO_PROGRAM and limit_s < math.inf:
            if not await self._agent_connects(_DISCONNECTED_SHARE * limit_s):
                return None
        elif not repeatable and await self._exchange(frames.PING, b"", repeatable=True) is _REFUSED:
            return None
        kind, body = await self._exchange(frames.CALL, body, repeatable=repeatable)
        if kind == frames.ERROR:
            raise error_of_status(body[0], body[1:].decode())
        return body if kind == frames.RESPONSE else None

    async def _agent_connects(self, within_s: float) -> bool:
        """Returns whether the agent has just responded to a ping, and was connected to the cluster."""
        loop = self.dispatcher.loop
        deadline = loop.time() + within_s
        while (result := await self._exchange(frames.PING, b"", repeatable=True))[1] == frames.DISCONNECTED:
            if loop.time() >= deadline:
                self._bypasses += 1
                return False
            await asyncio.sleep(min(PATIENCE_S, deadline - loop.time()))
        return result is not _REFUSED

    async def _exchange(self, kind: int, body: bytes, *, repeatable: bool) -> _Result:
        """Sends a frame, and returns the agent's frame with the same number."""
        if self.bypassed or self._connection.congested:
            return _REFUSED
        number = next(self._numbers)
        result: asyncio.Future[_Result] = self.dispatcher.loop.create_future()
        self._pending[number] = result, repeatable
        self._connection.send(kind, number, body)
        late = self.dispatcher.loop.call_later(PATIENCE_S, self._ping, result)
        try:
            return await result
        finally:
            late.cancel()
            del self._pending[number]
            if not result.done() or result.cancelled() or result.result() is _REFUSED:
                self._connection.send(frames.CANCEL, number)

    @property
    def awaits_agent(self) -> bool:
        """Whether a stalled agent holds a call that cannot be repeated."""
        return self.bypassed and not all(result.done() for result, _ in self._pending.values())

    @asynccontextmanager
    async def time_limit(self, limit_s: float, *, extended: bool) -> AsyncIterator[None]:
        """As `asyncio.timeout`. `extended`: it begins anew after `awaits_agent`, because a node outlasts a stall up to its TTL."""
        loop = self.dispatcher.loop
        timer: asyncio.TimerHandle | None = None

        def expire() -> None:
            nonlocal timer
            left_s = max(limit_s, PATIENCE_S) if self.awaits_agent else self.awaited_until + limit_s - loop.time()
            if extended and left_s > 0:
                timer = loop.call_later(left_s, expire)
            else:
                limit.reschedule(loop.time())

        async with asyncio.timeout(None) as limit:
            if limit_s < math.inf:
                timer = loop.call_later(limit_s, expire)
            try:
                yield
            finally:
                if timer is not None:
                    timer.cancel()

    def retire(self) -> None:
        """Bypasses the agent for the rest of the round."""
        self._for_good = True
        self._set_bypassed(bypassed=True)

    def add_watch(self, watch: RelayedStatusWatch) -> None:
        """Passes the status on to a watch, from the current one on."""
        self._watches[watch] = None
        watch.use_stream(wanted=self.bypassed)
        if self._status is not None and not self.bypassed:
            watch.take(self._status)

    def remove_watch(self, watch: RelayedStatusWatch) -> None:
        """Ends `add_watch`. Idempotent."""
        self._watches.pop(watch, None)

    async def _run(self, address: str, token: int, identity: bytes) -> None:
        if not self.dispatcher.waits_for_ready:  # the agent would wait for the cluster, and this client must not
            return
        with suppress(OSError):
            await self._connect(address)
            self._connection.send(frames.HELLO, token, identity)
            self._dialled.set()
            while not self._closed:
                before, ended = self._frames, 0 if self.bypassed else self._bypasses
                await asyncio.sleep(IDLE_PING_S)
                if before == self._frames:
                    self._ping()
                if 0 < ended == self._bypasses:  # otherwise each stall would add connections for the rest of the round
                    self._bypasses = 0
                    self.dispatcher.close_idle_connections()

    async def _connect(self, address: str) -> None:
        loop, connection = self.dispatcher.loop, socket.socket(socket.AF_UNIX)
        try:
            connection.setblocking(False)
            await loop.sock_connect(connection, f"\0{address}")
            await loop.create_unix_connection(lambda: self._connection, sock=connection)
        except BaseException:
            connection.close()
            raise

    def _ping(self, waiting: asyncio.Future[_Result] | None = None) -> None:
        """`waiting`: the result of a call, until which the pings go on."""
        if not self.bypassed:
            self._connection.send(frames.PING)
            self._await_frame(self._frames, _TURNS, waiting)

    def _await_frame(self, before: int, turns: int, waiting: asyncio.Future[_Result] | None) -> None:
        if waiting is not None and waiting.done():
            return
        if self._frames != before:
            if waiting is not None:
                self.dispatcher.loop.call_later(PATIENCE_S, self._ping, waiting)
        elif turns:
            self.dispatcher.loop.call_later(PATIENCE_S / _TURNS, self._await_frame, before, turns - 1, waiting)
        else:
            self._set_bypassed(bypassed=True)

    def _set_bypassed(self, *, bypassed: bool) -> None:
        if bypassed == self.bypassed:
            return
        self.bypassed = bypassed
        self._bypasses += bypassed
        for watch in self._watches:
            watch.use_stream(wanted=bypassed)
        for result, repeatable in self._pending.values():
            if bypassed and repeatable and not result.done():
                result.set_result(_REFUSED)

    def _on_frame(self, kind: int, number: int, body: bytes) -> None:
        self._frames += 1
        self._end_wait()
        self._set_bypassed(bypassed=self._for_good)
        if kind == frames.STATUS:
            self._status = pb.RendezvousResponse.FromString(body)
            for watch in () if self.bypassed else list(self._watches):
                watch.take(self._status)
        elif number in self._pending and not (result := self._pending[number][0]).done():
            result.set_result((kind, body))

    def _end_wait(self) -> None:
        if self.awaits_agent:
            self.awaited_until = self.dispatcher.loop.time()

    def _close(self) -> None:
        self._connection.close()
        self._on_close()
        for watch in list(self._watches) if self.dispatcher.ended else ():
            watch.failed(ClientClosedError())

    def _on_close(self) -> None:
        self._closed = True
        self._end_wait()
        self.retire()
        self._dialled.set()
        for result, _ in self._pending.values():
            if not result.done():
                result.set_result(_REFUSED)


class RelayedStatusWatch(JobStatusWatch):
    """Gets the status from the agent, and has a stream of its own only during a bypass."""

    def __init__(self, link: RelayLink, job: str, node: str) -> None:
        super().__init__(link.dispatcher.stream_context, job, node)
        self._link = link

    def begin(self) -> None:
        self._link.add_watch(self)

    def end(self) -> None:
        self._link.remove_watch(self)
        super().end()

    def use_stream(self, *, wanted: bool) -> None:
        """Starts or ends its own stream."""
        if wanted:
            super().begin()
        else:
            super().end()


_LINKS: WeakValueDictionary[tuple[int, Any], RelayLink] = WeakValueDictionary()
"""By dispatcher and place. The task of a link keeps it here."""


class RelayedCalls:
    """The JobClient of a worker whose agent has a relay."""

    def __init__(self, direct: JobClient, session: Callable[[], CallDispatcher], place: Any) -> None:
        self._direct = direct
        self._dispatcher = session
        self._place = place
        self._link: RelayLink | None = None

    @property
    def endpoints(self) -> tuple[str, ...]:
        """As `Client.endpoints`."""
        return self._direct.endpoints

    def lease(self, ttl: int, *, disconnect_grace: float | None = None) -> HeldLease:
        """As `Client.lease`."""
        return self._direct.lease(ttl, disconnect_grace=disconnect_grace)

    def link(self) -> RelayLink:
        """Returns the link that all objects of this worker and client share."""
        dispatcher, place = self._dispatcher(), self._place
        if self._link is None or self._link.dispatcher is not dispatcher:
            key = id(dispatcher), place
            self._link = _LINKS[key] = _LINKS.get(key) or RelayLink(
                dispatcher, place.relay, place.token, frames.identity(self._direct, place.job, place.node)
            )
        return self._link

    async def call[Answered: Message](
        self, method: Method[Answered], request: Message, *, timeout: float | None = None
    ) -> Answered:
        """As `Client.call`."""
        name, link = method.path.rpartition("/")[2], self.link()
        if name not in RELAYED:
            return await self._direct.call(method, request, timeout=timeout)
        limit_s: float = getattr(self._direct, "_timeout", math.inf) if timeout is None else timeout
        began = link.dispatcher.loop.time()
        if isinstance(request, pb.HeartbeatRequest):
            request.sent_at_us = round(1e6 * began)
            if link.awaits_agent and request.section != pb.UNWATCHED:
                request.section, request.paused = pb.UNWATCHED, False
        try:
            async with link.time_limit(limit_s, extended=timeout is None):
                response = await link.call(name, request, limit_s, repeatable=_is_repeatable(method, request))
        except TimeoutError:
            text = f"{DeadlineExceededError.text}: no response through the agent within {limit_s:g} s"
            if method.repeat is Repeat.ALWAYS:
                raise DeadlineExceededError(text) from None
            raise WriteTimeoutError(f"{text}; the write may have been applied") from None
        if response is not None:
            return method.response.FromString(response)
        if isinstance(request, pb.AcknowledgePreemptionRequest):
            link.retire()  # the agent's status does not show this answer, which a later loop has to take back
        if timeout is None:
            began = max(began, link.awaited_until)
        return await self._direct.call(method, request, timeout=max(0.0, began + limit_s - link.dispatcher.loop.time()))


def _is_repeatable(method: Method[Any], request: Message) -> bool:
    """Whether a copy that arrives after later requests of this worker changes nothing."""
    if isinstance(request, pb.AcknowledgePreemptionRequest):
        return not (request.leaving or request.returning)
    return method.repeat is Repeat.ALWAYS or isinstance(request, pb.HandOverRequest | pb.PreemptRequest)


def watch_for(calls: JobClient, dispatcher: CallDispatcher, job: str, node: str) -> JobStatusWatch:
    """Returns a watch for a worker that makes its calls in this way."""
    if isinstance(calls, RelayedCalls):
        return RelayedStatusWatch(calls.link(), job, node)
    return JobStatusWatch(dispatcher.stream_context, job, node)
