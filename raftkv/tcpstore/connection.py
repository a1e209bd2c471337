"""The connection of one TCPStore client: executes its requests in order and sends the responses.

    bytes -> requests (inbox) -> executed one after the other

Writes are submitted without waiting for their results, and each response waits until all earlier writes are committed. Sets of
NCCL's trace keys are deferred instead (`nccl_keys`).

A client waits for each response before its next request, with two exceptions: requests without a response, thousands of which
may arrive in a row, and CANCEL_WAIT during a WAIT.

A client that sets a key and then waits for another, as in a hand-over, is served without a delay: the wait starts while the set
is in flight, because the other key usually does not exist yet. If the wait was decided at a revision before the set, it is
repeated after the set.

Each `get` of torch is a WAIT and a GET. The value that the WAIT has found is the response to the GET that follows: for the
caller both are one operation, and the value was read during it. Keys that may never have had their values together are read again.
Nothing is kept from one call to the next, not even from a `wait` to the `get` after it: in between, the client may have learned in
a collective that the key was overwritten or deleted. The addresses of gloo's groups are the exception (`gloo_addresses`).

In torch, a push wakes one waiting client. Here the waiting clients are on many machines, and all of them see the push. So an
endpoint pops the item before it wakes its client, and keeps it for the QUEUE_POP that follows. If another request follows, or
none within RESERVATION_S, the item returns to its position, so a client that only waits for a queue removes nothing.
"""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable
from typing import cast

import structlog

from raftkv.errors import RaftKVError
from raftkv.pb.update import Change, ChangeResult, UpdateResponse
from raftkv.tcpstore import protocol
from raftkv.tcpstore.batcher import RequestBatch
from raftkv.tcpstore.gloo_addresses import FolderCopy
from raftkv.tcpstore.keyspace import Found, PoppedItem, Space, Written, changed_during
from raftkv.tcpstore.protocol import ProtocolError, Query, Request, RequestDecoder

MAX_INBOX = 1024
"""Requests that are read ahead of the current one."""
MAX_UNSETTLED = 4096
"""Writes of one client that may be in flight."""

RESERVATION_S = 0.2
"""How long an item is kept for a client that has waited for its queue."""

_GETS = (Query.GET, Query.MULTI_GET)
_READS = (*_GETS, Query.WAIT, Query.CANCEL_WAIT, Query.CHECK, Query.PING)


log = structlog.get_logger()


class ClientConnection(asyncio.BufferedProtocol):
    """`run` executes the requests, and returns when the client has disconnected.

    `buffer` receives the bytes, and the connections of an event loop may share it. Without it, asyncio allocates 256 KiB for each read.
    """

    def __init__(self, space: Space, started: Callable[[ClientConnection], None], buffer: memoryview) -> None:
        self._space = space
        self._started = started
        self._buffer = buffer
        self._decoder = RequestDecoder()
        self._inbox: deque[Request] = deque()
        self._received = asyncio.Event()
        self._room = asyncio.Event()
        self._room.set()
        self._paused = False
        self._disconnected = False
        self._transport: asyncio.Transport
        self._validated = False
        self._unconfirmed: list[RequestBatch[Change, UpdateResponse]] = []
        """Batches with writes of this client that may not be committed yet."""
        self._unsettled = 0
        """The number of these writes."""
        self._own: set[bytes] = set()
        """The keys of these writes."""
        self._has_deferred = False
        """Whether this client has set a trace key."""
        self._waiting: asyncio.Task[object] | None = None
        """The task of `run`, while a WAIT or BARRIER can be ended."""
        self._found: dict[bytes, Found] = {}
        """The keys that a WAIT has found, from its response until the next request."""
        self._reserved: tuple[bytes, PoppedItem] | None = None
        """A queue, and the item that was popped from it for the next QUEUE_POP."""
        self._reservation_timer: asyncio.TimerHandle | None = None
        """Puts the reserved item back."""
        self._copy: FolderCopy | None = None
        """Of the folder in which this client has set its address, until its next write."""
        self._written_at = 0
        """The revision of this client's last committed write without a response."""
        self._responses: dict[bytes, bytes] | None = None
        """Those of the copy, while it is recent enough and no request is in progress."""
        self._handlers: dict[Query, Callable[[Request], Awaitable[None]]] = {
            Query.VALIDATE: self._validate,
            Query.SET: self._set,
            Query.COMPARE_SET: self._compare_set,
            Query.GET: self._get,
            Query.ADD: self._add,
            Query.CHECK: self._check,
            Query.WAIT: self._wait,
            Query.GETNUMKEYS: self._count,
            Query.DELETE_KEY: self._delete,
            Query.APPEND: self._append,
            Query.MULTI_GET: self._get,
            Query.MULTI_SET: self._multi_set,
            Query.CANCEL_WAIT: self._cancel_wait,
            Query.PING: self._ping,
            Query.QUEUE_PUSH: self._push,
            Query.QUEUE_POP: self._pop,
            Query.QUEUE_LEN: self._queue_length,
            Query.LIST_KEYS: self._list,
            Query.BARRIER: self._barrier,
        }

    # --- asyncio.BufferedProtocol

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)  # uvloop's transports do not inherit from it
        self._started(self)

    def get_buffer(self, sizehint: int) -> memoryview:  # noqa: ARG002 (any size will do)
        return self._buffer

    def buffer_updated(self, nbytes: int) -> None:
        if self._responses and (response := self._responses.get(self._buffer[:nbytes].tobytes())) is not None:
            self._transport.write(response)
            return
        self._responses = None
        self._decoder.feed(self._buffer[:nbytes])
        try:
            while (request := self._decoder.next()) is not None:
                if self._inbox or not (self._found and self._get_found(request)):
                    self._inbox.append(request)
        except ProtocolError as error:
            self._refuse(error)
        if len(self._inbox) > MAX_INBOX and not self._paused:
            self._paused = True
            self._transport.pause_reading()
        if self._inbox:
            self._received.set()
        if self._waiting is not None and self._is_wait_cancelled():
            self._end_wait()

    def pause_writing(self) -> None:
        self._room.clear()
        self._responses = None

    def resume_writing(self) -> None:
        self._room.set()

    def connection_lost(self, exc: Exception | None) -> None:  # noqa: ARG002 (the reason does not matter)
        self._disconnected = True
        self._room.set()
        self._received.set()
        self._end_wait()

    # --- execution

    async def run(self) -> None:
        """Executes requests until the client has disconnected, and its writes are committed."""
        try:
            while self._inbox or await self._receive():
                request = self._next()
                if not (self._found and self._get_found(request)):
                    await self._handlers[request.query](request)
                if not self._room.is_set():
                    await self._room.wait()
            self._put_back()
            await self._settle()
            if self._has_deferred:
                await self._space.trace_keys.flush()
        except RaftKVError as error:
            self._refuse(error)
        finally:
            self._space.expected.discard(self)
            self._put_back()
            self._transport.close()

    async def _receive(self) -> bool:
        """Waits for a request. Returns False if the client has disconnected."""
        while not self._inbox:
            if self._disconnected or self._transport.is_closing():
                return False
            is_idle = self._decoder.is_empty and not (self._unconfirmed or self._found or self._reserved)
            if self._copy is not None and is_idle and self._copy.has((), self._written_at):
                self._responses = self._copy.responses
            self._received.clear()
            await self._received.wait()
        return True

    def _next(self) -> Request:
        """Takes the next request from the inbox, and prepares its execution."""
        request = self._inbox.popleft()
        self._space.expected.discard(self)
        if self._paused and len(self._inbox) <= MAX_INBOX // 2:
            self._paused = False
            self._transport.resume_reading()
        if not self._validated and request.query is not Query.VALIDATE:
            raise ProtocolError("the first request has to be VALIDATE")
        if request.query not in _READS:
            self._copy = None
        if self._reserved is not None and (request.query, *request.keys) != (Query.QUEUE_POP, self._reserved[0]):
            self._put_back()
        return request

    def _refuse(self, error: RaftKVError) -> None:
        """Closes the connection: the protocol has no error responses, and torch's server does the same."""
        log.warning("store.client.refused", error=str(error), client=self._transport.get_extra_info("peername"))
        self._inbox.clear()
        self._transport.abort()

    def _put_back(self) -> None:
        item = self._take_reserved()
        if item is not None:
            self._copy = None
            self._note(self._space.put_back(item))

    def _take_reserved(self) -> PoppedItem | None:
        if self._reserved is None:
            return None
        (_, item), self._reserved = self._reserved, None
        if self._reservation_timer is not None:
            self._reservation_timer.cancel()
        return item

    # --- writes without a response

    async def _set(self, request: Request) -> None:
        if self._space.trace_keys.defer(request.keys[0], request.values[0]):
            self._has_deferred = True
            return
        await self._write(Change.SET, request)
        self._copy = self._space.gloo_addresses.copy_for(request.keys[0])
        if self._copy is not None and self._space.gloo_addresses.may_delay(request.keys[0]) and self._unconfirmed:
            self._unconfirmed[-1].collective = True

    async def _multi_set(self, request: Request) -> None:
        if self._unsettled + len(request.keys) > MAX_UNSETTLED:
            await self._settle()  # not between its keys
        self._space.keep_together(request.keys, request.values)
        await self._write(Change.SET, request)

    async def _append(self, request: Request) -> None:
        await self._write(Change.APPEND, request)

    async def _push(self, request: Request) -> None:
        await self._write(Change.PUSH, request)

    async def _write(self, kind: Change.Kind, request: Request) -> None:
        for key, value in zip(request.keys, request.values, strict=True):
            self._note(self._space.write(kind, key, value))
            self._own.add(key)
            if self._unsettled >= MAX_UNSETTLED:
                await self._settle()

    def _note(self, written: Written) -> None:
        if not self._unconfirmed or self._unconfirmed[-1] is not written[0]:
            self._unconfirmed.append(written[0])
        self._unsettled += 1

    async def _settle(self) -> int:
        """Waits until all writes of this client are committed, and returns their revision. Raises the error of the first failure."""
        revision = 0
        for batch in self._unconfirmed:
            revision = self._written_at = (await batch.wait()).header.revision
        self._unconfirmed.clear()
        self._own.clear()
        self._unsettled = 0
        return revision

    async def _result(self, written: Written) -> ChangeResult:
        """Returns the result of a write with a response, after all earlier writes are committed."""
        result = await self._space.result(written)
        await self._settle()
        return result

    # --- writes with a response: they are committed after all earlier writes

    async def _add(self, request: Request) -> None:
        number = await self._space.add(request.keys[0], request.number)
        await self._settle()
        if number is None:
            raise ProtocolError(
                f"cannot add {request.number} to {request.keys[0]!r}: its value is not a number, or the sum is too large"
            )
        self._send(protocol.encode_number(number))

    async def _compare_set(self, request: Request) -> None:
        expected, value = request.values
        written = self._space.write(Change.COMPARE_SET, request.keys[0], value, expected=expected)
        self._send(protocol.encode_bytes((await self._result(written)).value))

    async def _delete(self, request: Request) -> None:
        written = self._space.write(Change.DELETE, request.keys[0])
        self._send(protocol.encode_number((await self._result(written)).number))

    async def _pop(self, request: Request) -> None:
        reserved = self._take_reserved()
        if reserved is not None:
            self._send(protocol.encode_number(1) + protocol.encode_bytes(reserved.value))
            return
        popped = await self._space.pop(request.keys[0])
        await self._settle()
        self._send(
            protocol.encode_number(0) if popped is None else protocol.encode_number(1) + protocol.encode_bytes(popped.value)
        )

    # --- reads, after the client's earlier writes are committed

    async def _get(self, request: Request) -> None:
        await self._settle()
        if self._copy is not None and self._copy.has(request.keys, self._written_at):
            self._send(b"".join([self._copy.values[name] for name in request.keys]))
        else:
            self._send_values(await self._space.read(request.keys))

    def _get_found(self, request: Request) -> bool:
        """Takes the request after a WAIT, and responds if it gets the keys that the WAIT has found. Needs no turn of the task."""
        found, self._found = self._found, {}
        if request.query not in _GETS or not all(map(found.__contains__, request.keys)):
            return False
        self._space.expected.discard(self)
        self._send_values([found[name] for name in request.keys])
        return True

    def _send_values(self, found: list[Found]) -> None:
        self._send(b"".join([protocol.encode_bytes(held.value or b"") for held in found]))

    async def _check(self, request: Request) -> None:
        exist = bool(await self._read_own(request.keys)) or await self._space.check(request.keys)
        self._send(protocol.READY if exist else protocol.NOT_READY)

    async def _read_own(self, names: tuple[bytes, ...]) -> list[Found] | None:
        """Waits until all writes of this client are committed. Returns the keys if that has also read them."""
        found = await self._space.read_own(names) if self._own.issuperset(names) else None
        await self._settle()
        return found

    async def _count(self, request: Request) -> None:  # noqa: ARG002 (the signature of handlers)
        await self._settle()
        self._send(protocol.encode_number(len(await self._space.names())))

    async def _list(self, request: Request) -> None:  # noqa: ARG002 (as above)
        await self._settle()
        self._send(protocol.encode_list(await self._space.names()))

    async def _queue_length(self, request: Request) -> None:
        await self._settle()
        self._send(protocol.encode_number(await self._space.queue_length(request.keys[0])))

    # --- waiting

    async def _wait(self, request: Request) -> None:
        found = await self._unless_cancelled(lambda: self._present(request.keys))
        if found is None:
            return
        if len(found) == 1 and found[0].value is None and not await self._reserve(request):
            await self._wait(request)
            return
        if found and self._reserved is None and not changed_during(found):
            self._found = dict(zip(request.keys, found, strict=True))
        self._send(protocol.STOP_WAITING)

    async def _barrier(self, request: Request) -> None:
        """Counts this client, and waits until the count has reached the world size."""
        key = request.keys[0]
        number = await self._space.add(key, 1)
        await self._settle()
        if number is None:
            raise ProtocolError(f"{key!r} cannot count a barrier: its value is not a number")

        async def count_reached() -> bool:
            if number < request.number:
                await self._space.count_to(key, request.number)
            return True

        if await self._unless_cancelled(count_reached):
            self._send(protocol.STOP_WAITING)

    async def _unless_cancelled[T](self, wait: Callable[[], Awaitable[T]]) -> T | None:
        """Returns the result of `wait`, or None if the client cancels it or disconnects. Raises the error of a failed earlier write."""
        if self._is_wait_cancelled():
            return None
        task = self._waiting = asyncio.current_task()
        assert task is not None
        try:
            return await wait()
        except asyncio.CancelledError:
            if self._waiting is not None or task.uncancel():
                raise  # not only `_end_wait` has cancelled the task
        finally:
            self._waiting = None
        if not self._is_wait_cancelled():
            await self._settle()
        return None

    async def _present(self, names: tuple[bytes, ...]) -> list[Found]:
        """Waits for the keys; the result is as of a revision at which all earlier writes of the client are committed. It is
        empty if the keys are in the copy, from which the GET then takes them.
        """
        if (copy := self._copy) is not None and copy.covers(names):
            await self._settle()
            if await copy.wait(names, self._written_at):
                return []
        if self._unconfirmed and self._own.isdisjoint(names):
            for batch in self._unconfirmed:
                batch.response.add_done_callback(self._written)
            found = await self._space.wait(names)
            if min((each.revision for each in found), default=0) >= await self._settle():
                return found
        if self._unconfirmed and (own := await self._read_own(names)):
            return own
        return await self._space.wait(names)

    def _written(self, response: asyncio.Future[UpdateResponse]) -> None:
        """Ends the wait if one of the client's own writes has failed."""
        if response.cancelled() or response.exception() is not None:
            self._end_wait()

    def _end_wait(self) -> None:
        if self._waiting is not None:
            self._waiting.cancel()
            self._waiting = None

    def _is_wait_cancelled(self) -> bool:
        return self._disconnected or (bool(self._inbox) and self._inbox[0].query is Query.CANCEL_WAIT)

    async def _reserve(self, request: Request) -> bool:
        """Pops the first item of a queue for the QUEUE_POP that follows. Returns False if other clients have taken all items."""
        item = await self._space.pop(request.keys[0])
        if item is not None:
            self._reserved = request.keys[0], item
            self._reservation_timer = asyncio.get_running_loop().call_later(RESERVATION_S, self._put_back)
        return item is not None

    async def _cancel_wait(self, request: Request) -> None:  # noqa: ARG002 (the signature of handlers)
        """Confirms the end of the WAIT: it has ended already, with a response or because this request arrived."""
        self._send(protocol.WAIT_CANCELED)

    # --- other requests

    async def _validate(self, request: Request) -> None:
        if request.number != protocol.MAGIC:
            raise ProtocolError(f"invalid magic number {request.number:#x}")
        self._validated = True

    async def _ping(self, request: Request) -> None:
        await self._settle()
        self._send(protocol.encode_nonce(request.number))

    def _send(self, response: bytes) -> None:
        self._transport.write(response)
        self._space.expected.add(self)
