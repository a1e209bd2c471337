"""Requests of simulated clients, without a transport: the request and its response take some time, or get lost.

    refused     the node does not run: the request was not sent
    responded   with a message, or with an error that proves that nothing was changed
    unknown     the node stopped, the request timed out, or the error does not show whether it was applied

A paused node neither accepts requests nor sends responses. Clients behind a partition do not notice that it has stopped.
"""

import asyncio
import random
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import suppress
from typing import Any

from google.protobuf.message import Message

from raftkv.errors import Code, RequestError
from raftkv.server.reply import Reply
from raftkv.server.rpc.method import Call
from raftkv_chaos.faults import CLIENTS, Link
from raftkv_chaos.sim.machine.network import ORDER_GAP_S, SimNetwork
from raftkv_chaos.sim.machine.node import NodeInstance, SimMachine

AMBIGUOUS_CODES = frozenset(
    {Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED, Code.CANCELLED, Code.INTERNAL, Code.UNKNOWN, Code.DATA_LOSS}
)
"""Codes after which a write may have been applied, or may still be."""
LATENCY_S = (0.0001, 0.001)
"""The least and the greatest latency between a client and a node."""


class RefusedError(Exception):
    """Connection refused: the request was not sent."""


class UnknownOutcomeError(Exception):
    """The request may or may not have been applied."""


class SimCaller:
    """Sends requests for a client."""

    def __init__(self, loop: asyncio.AbstractEventLoop, rng: random.Random, network: SimNetwork) -> None:
        self._loop = loop
        self._rng = rng
        self.network = network

    def latency_s(self) -> float:
        """Returns the latency between a client and a node, in one direction."""
        return self._rng.uniform(*LATENCY_S)

    async def call[T: Message](
        self,
        machine: SimMachine,
        path: str,
        request: Message,
        response_type: type[T],
        *,
        timeout_s: float,
        metadata: dict[str, str | bytes] | None = None,
    ) -> T:
        """Sends a unary request and returns the response.

        Raises:
            RequestError: the node rejected it without effect.
            RefusedError: the node does not run.
            UnknownOutcomeError: see the head of the module.
        """
        instance = machine.instance
        if instance is None:
            await self.expect_refusal(machine, timeout_s)
            raise RefusedError
        outcome: asyncio.Future[Any] = self._loop.create_future()
        call = Call(path, metadata or {}, body=request.SerializeToString())
        _PendingCall(self, instance, request, call, outcome)
        try:
            async with asyncio.timeout(timeout_s):
                response = await outcome
        except TimeoutError:
            raise UnknownOutcomeError("timed out") from None
        return _parse(response, response_type)

    async def expect_refusal(self, machine: SimMachine, timeout_s: float) -> None:
        """Returns if the connection would be refused. Raises UnknownOutcomeError if a partition hides that."""
        for link in _links(machine.number):
            if self.network.is_cut(link):
                await asyncio.sleep(timeout_s)
                raise UnknownOutcomeError("timed out")
        await asyncio.sleep(self.latency_s())

    def later(self, link: Link, callback: Callable[..., object], *args: Any) -> None:
        """Calls back after the latency, unless the link is cut."""
        self._loop.call_later(self.latency_s(), self.network.when_connected, link, callback, *args)


def _links(number: int) -> tuple[Link, Link]:
    """Returns both directions between the clients and a node."""
    return (CLIENTS, number), (number, CLIENTS)


def _parse[T: Message](response: Any, response_type: type[T]) -> T:
    """Handlers return a message, its bytes, or a list of parts."""
    if isinstance(response, list):
        response = b"".join(response)
    if isinstance(response, bytes):
        return response_type.FromString(response)
    assert isinstance(response, response_type)
    return response


class _PendingCall:
    """A unary call in progress."""

    def __init__(
        self, caller: SimCaller, instance: NodeInstance, request: Message, call: Call, outcome: asyncio.Future[Any]
    ) -> None:
        self._caller = caller
        self._instance = instance
        self._request = request
        self._call = call
        self._outcome = outcome
        self._to_node, self._to_client = _links(instance.number)
        instance.on_stop.append(self._reset)
        caller.later(self._to_node, instance.time.call_soon, self._start_handler)

    def _reset(self) -> None:
        self._caller.network.when_connected(self._to_client, self._on_reset)

    def _on_reset(self) -> None:
        if not self._outcome.done():
            self._outcome.set_exception(UnknownOutcomeError("connection reset"))

    def _start_handler(self) -> None:
        """Called within a step of the node."""
        try:
            response: Any = self._instance.methods[self._call.path].handler(self._request, self._call)
        except RequestError as error:
            self._respond(None, error)
            return
        if isinstance(response, Reply):
            response.add_done_callback(self._on_done)
        else:
            task = self._instance.tasks.create_task(self._wait(response))
            if asyncio.iscoroutine(response):  # never awaited if the node stops before the task starts
                task.add_done_callback(lambda _: response.close())

    def _on_done(self, reply: Reply[Any]) -> None:
        error = reply.exception()
        self._respond(None if error is not None else reply.result(), error)

    async def _wait(self, response: Awaitable[Any]) -> None:
        try:
            self._respond(await response, None)
        except RequestError as error:
            self._respond(None, error)

    def _respond(self, response: Any, error: BaseException | None) -> None:
        if not isinstance(error, RequestError | None):
            raise error
        if isinstance(response, Message):
            response = response.SerializeToString()  # now, because the message may change later
        self._caller.later(self._to_client, self._on_response_arrival, response, error)

    def _on_response_arrival(self, response: Any, error: RequestError | None) -> None:
        with suppress(ValueError):
            self._instance.on_stop.remove(self._reset)
        if self._outcome.done():
            return
        if error is None:
            self._outcome.set_result(response)
        elif error.code in AMBIGUOUS_CODES:
            self._outcome.set_exception(UnknownOutcomeError(str(error)))
        else:
            self._outcome.set_exception(error)


class SimStream:
    """A bidirectional stream: passes responses to `on_response` in order until the stream ends."""

    def __init__(
        self,
        caller: SimCaller,
        instance: NodeInstance,
        path: str,
        on_response: Callable[[bytes], None],
        metadata: Mapping[str, str | bytes] | None = None,
    ) -> None:
        self._metadata = metadata or {}
        self._caller = caller
        self._instance = instance
        self._on_response = on_response
        self._requests: asyncio.Queue[Any] = asyncio.Queue()
        self.on_drained: Callable[[], None] | None = None
        self.open = True
        self.ended: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self.stalled = False
        """Whether the client has stopped reading."""
        self._handler: Any = None
        self._last_arrival = self._last_departure = 0.0
        self._to_node, self._to_client = _links(instance.number)
        self._let_pass = caller.network.when_connected
        instance.on_stop.append(self._reset)
        self._path = path
        self._let_pass(self._to_node, instance.time.call_soon, self._start_handler)

    # --- the client's side -----------------------------------------------------------------------------------------

    def send_request(self, request: Message) -> None:
        """Sends a request."""
        loop = asyncio.get_running_loop()
        self._last_departure = max(self._last_departure + ORDER_GAP_S, loop.time() + self._caller.latency_s())
        loop.call_at(
            self._last_departure, self._let_pass, self._to_node, self._instance.time.call_soon, self._pass_to_handler, request
        )

    def resume_reading(self) -> None:
        """Continues to read after a stall."""
        self.stalled = False
        if self.open and self.on_drained is not None:
            self._let_pass(self._to_node, self._instance.time.call_soon, self._resume_sending)

    def close(self) -> None:
        """Cancels the stream."""
        if self.open:
            self.open = False
            self._caller.later(self._to_node, self._instance.time.call_soon, self._on_close)
        self._end()

    def disconnect(self) -> None:
        """The client's end of the connection closes without a GOAWAY, as when its process is killed."""
        if self.open:
            self.open = False
            self._caller.later(self._to_node, self._instance.time.call_soon, self._on_disconnect)
        self._end()

    # --- the node's side (ResponseStream) ------------------------------------------------------------------------------------

    @property
    def backlog(self) -> int:
        """The number of unread bytes: above every limit while the client does not read."""
        return 1 << 20 if self.stalled else 0

    def send(self, message: bytes) -> None:
        """Sends a response."""
        self._instance.on_failpoint("beforeSendWatchResponse")
        if self.open:
            loop = asyncio.get_running_loop()
            self._last_arrival = max(self._last_arrival + ORDER_GAP_S, loop.time() + self._caller.latency_s())
            loop.call_at(self._last_arrival, self._let_pass, self._to_client, self._on_message, message)

    def send_each(self, body: bytes, tails: list[bytes]) -> None:
        """Sends a response for each tail."""
        for tail in tails:
            self.send(body + tail)

    def end(self, error: RequestError) -> None:  # noqa: ARG002 (part of the interface)
        """Ends the stream with a status."""
        self._reset()

    def abandon(self) -> None:
        """Ends the stream and drops unread responses."""
        self._instance.time.call_soon(self._on_close)
        self._reset()

    # --- internal --------------------------------------------------------------------------------------------------

    def _on_message(self, message: bytes) -> None:
        if self.open:
            self._on_response(message)

    def _start_handler(self) -> None:
        call = Call(self._path, self._metadata, response_stream=self)
        try:
            handler: Any = self._instance.methods[self._path].handler(self._received_requests(), call)
        except RequestError:
            self._reset()
            return
        if hasattr(handler, "take"):
            self._handler = handler
            while not self._requests.empty():
                self._pass_to_handler(self._requests.get_nowait())
        else:
            self._task = self._instance.tasks.create_task(self._iterate(handler))

    def _pass_to_handler(self, request: Message) -> None:
        if self._handler is None:
            self._requests.put_nowait(request)
            return
        try:
            self._handler.take(request)
        except RequestError:
            self._handler.close()
            self._reset()

    async def _received_requests(self) -> AsyncIterator[Any]:
        while True:
            yield await self._requests.get()

    async def _iterate(self, handler: Any) -> None:
        with suppress(RequestError, StopAsyncIteration):
            await handler.__anext__()
        self._reset()

    def _on_disconnect(self) -> None:
        if self._handler is not None:
            self._handler.connection_lost()
        self._on_close()

    def _on_close(self) -> None:
        if self._handler is not None:
            self._handler.close()
        elif hasattr(self, "_task"):
            self._task.cancel()

    def _resume_sending(self) -> None:
        if self.on_drained is not None:
            self.on_drained()

    def _reset(self) -> None:
        self._let_pass(self._to_client, self._on_reset)

    def _on_reset(self) -> None:
        self.open = False
        self._end()

    def _end(self) -> None:
        with suppress(ValueError):
            self._instance.on_stop.remove(self._reset)
        if not self.ended.done():
            self.ended.set_result(None)
