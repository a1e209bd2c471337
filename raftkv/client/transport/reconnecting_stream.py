"""A stream that reconnects, at another endpoint if necessary. Watches, lease keepalives and job status use it.

    idle --wanted--> opening --opened--> open --lost, or abandoned--> pausing --wanted--> opening ...
      ^                 `---- no endpoint reachable ------------------^  |
      `------------------------- not wanted any more --------------------'

Its `StreamUser` sends the first messages on each new stream, handles the received ones, and is notified of errors that no other
endpoint could fix. Streams require a leader (metadata `hasleader`): a node that has lost its leader ends them, because it no longer
gets any changes. A lease may expire during the wait for an election, so a rejected stream tries the other endpoints, while calls stay.
"""

import asyncio
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine
from random import Random
from typing import Any, NamedTuple, Protocol

from google.protobuf.message import DecodeError

from raftkv.client import forked
from raftkv.client.transport.channel import Metadata, StreamCall, error_of
from raftkv.client.transport.endpoint import ServerAddress
from raftkv.client.transport.endpoint_policy import is_election
from raftkv.client.transport.retry import MAX_BACKOFF_S, backoff
from raftkv.errors import ClientClosedError, Code, ConnectError, ConnectionBrokenError, RaftKVError, RequestError


class BackgroundTasks:
    """The background tasks of a dispatcher. Unlike a TaskGroup, it is not a block: it accepts tasks until `stop`.

    Tasks handle expected errors themselves; any other exception is a bug and goes to the event loop's exception handler. A forked
    child keeps its copies of the tasks unchanged (`forked`).
    """

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._tasks: set[asyncio.Task[None]] = set()
        self._stopped = False
        forked.keep_in_child(self)

    def start(self, work: Coroutine[Any, Any, None], name: str) -> asyncio.Task[None] | None:
        """Runs `work` until it ends or `stop` cancels it. Returns None if `stop` was called before."""
        if self._stopped:
            work.close()
            return None
        task = self._loop.create_task(work, name=name)
        self._tasks.add(task)
        task.add_done_callback(self._ended)
        return task

    async def stop(self) -> None:
        """Cancels all tasks and waits for them. Later tasks do not start."""
        self._stopped = True
        for task in self._tasks:
            task.cancel()
        if self._tasks:
            await asyncio.wait(self._tasks)

    def _ended(self, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        if not task.cancelled() and (error := task.exception()) is not None:
            self._loop.call_exception_handler({"message": f"{task.get_name()} failed", "exception": error, "task": task})


NEEDS_LEADER: Metadata = ((b"hasleader", b"true"),)

FINAL_CODES = {
    Code.INVALID_ARGUMENT,
    Code.PERMISSION_DENIED,
    Code.UNAUTHENTICATED,
    Code.UNIMPLEMENTED,
    Code.RESOURCE_EXHAUSTED,
}
"""Errors that every endpoint would send, unless the error is marked as retryable."""


class StreamContext(NamedTuple):
    """The functions and settings that a dispatcher passes to its reconnecting streams."""

    open: Callable[[str, Metadata, ServerAddress | None], Awaitable[tuple[StreamCall, ServerAddress]]]
    switch_from: Callable[[ServerAddress, RaftKVError], None]
    responded: Callable[[ServerAddress], None]
    renew_token: Callable[[RaftKVError], bool]
    """Returns whether a rejected stream may succeed with a new token, which the next stream then uses."""
    background: BackgroundTasks
    rng: Random
    loop: asyncio.AbstractEventLoop
    wait_for_ready: bool


class StreamUser(Protocol):
    """The user of the stream. All methods run on the event loop and must not block."""

    @property
    def wanted(self) -> bool:
        """Whether the stream is still needed."""
        ...

    def opened(self) -> None:
        """Called when there is a new stream, on which nothing has been sent."""
        ...

    def received(self, message: bytes) -> None:
        """Called with each message. Raises DecodeError."""
        ...

    def interrupted(self, error: RaftKVError) -> None:
        """Called when the stream was lost or could not be opened. It will reconnect."""
        ...

    def failed(self, error: RaftKVError) -> None:
        """Called when the stream has ended for good."""
        ...


class ReconnectingStream:
    """Keeps a stream open while its user needs it. The user limits the number of unsent messages."""

    def __init__(self, path: str, user: StreamUser, context: StreamContext, metadata: Metadata = ()) -> None:
        self._path = path
        self._metadata = (*NEEDS_LEADER, *metadata)
        self._user = user
        self._context = context
        self._outbox: deque[bytes | None] = deque()
        """None: no messages follow on this stream."""
        self._updated = asyncio.Event()
        self._stream: StreamCall | None = None
        self._running = False
        self._released = False
        self._failures = 0
        self._tried: ServerAddress | None = None
        """The last endpoint that has failed, from a rejection in an election until the next message."""

    @property
    def is_open(self) -> bool:
        """Whether there is a stream to send on."""
        return self._stream is not None

    def keep_open(self) -> None:
        """Starts to open the stream, unless it is open or being opened."""
        if not self._running:
            self._running = True
            self._context.background.start(self._run(), self._path)

    def send(self, message: bytes) -> None:
        """Sends a message on the open stream, in order. Messages that are unsent when the stream is lost are dropped."""
        if self._stream is not None:
            self._outbox.append(message)
            self._updated.set()

    def end(self) -> None:
        """Closes the sending direction of the open stream."""
        if self._stream is not None:
            self._outbox.append(None)
            self._updated.set()

    def abandon(self) -> None:
        """Cancels the current stream and reconnects at another endpoint."""
        if self._stream is not None:
            self._stream.cancel()

    def release(self) -> None:
        """Ends the current stream, because it is no longer needed."""
        self._released = True
        self.abandon()

    async def _run(self) -> None:
        try:
            while self._user.wanted:
                await self._open_once()
        except ClientClosedError as error:
            self._user.failed(error)
        finally:
            self._running = False
            self._tried = None

    async def _open_once(self) -> None:
        """Opens one stream, uses it until it ends, and pauses."""
        self._released = False
        started_at = self._context.loop.time()
        try:
            stream, endpoint = await self._context.open(self._path, self._metadata, self._tried)
        except ConnectError as unreachable:
            await self._pause(unreachable, started_at)
            return
        except RequestError as refused:  # the user could not be authenticated
            if _is_final(refused):
                self._user.failed(refused)
            else:
                await self._pause(refused, started_at)
            return
        failure = await self._exchange_messages(stream, endpoint)
        if self._released:
            return
        if _is_final(failure) and not self._context.renew_token(failure):
            self._user.failed(failure)
            return
        if self._tried is not None or is_election(failure):
            self._tried = endpoint
        self._context.switch_from(endpoint, failure)
        await self._pause(failure, started_at)

    async def _exchange_messages(self, stream: StreamCall, endpoint: ServerAddress) -> RaftKVError:
        """Sends and receives until the stream ends. Returns the reason."""
        self._outbox.clear()
        self._stream = stream
        try:
            async with asyncio.TaskGroup() as tasks:
                self._user.opened()
                sender = tasks.create_task(self._send_all(stream))
                failure = await self._receive_all(stream, endpoint)
                sender.cancel()
        finally:
            self._stream = None
            stream.cancel()
        return failure

    async def _send_all(self, stream: StreamCall) -> None:
        while True:
            while self._outbox:
                message = self._outbox.popleft()
                if message is None:
                    stream.end()
                    continue
                try:
                    await stream.send(message)
                except ConnectionBrokenError:
                    return  # `receive` raises the same error
            self._updated.clear()
            await self._updated.wait()

    async def _receive_all(self, stream: StreamCall, endpoint: ServerAddress) -> RaftKVError:
        try:
            while (message := await stream.receive()) is not None:
                self._tried = None
                self._context.responded(endpoint)
                self._user.received(message)
        except ConnectionBrokenError as error:
            return error
        except DecodeError as error:
            return RequestError(f"the server sent an invalid message on {self._path}: {error}", code=Code.INTERNAL)
        result = stream.result
        assert result is not None
        return error_of(result)

    async def _pause(self, failure: RaftKVError, started_at: float) -> None:
        """Waits before the next attempt. A stream that was open for some time resets the backoff."""
        self._user.interrupted(failure)
        if self._context.loop.time() - started_at > MAX_BACKOFF_S:
            self._failures = 0
        await asyncio.sleep(backoff(self._failures, self._context.rng))
        self._failures += 1


def _is_final(failure: RaftKVError) -> bool:
    return isinstance(failure, RequestError) and not failure.retryable and failure.code in FINAL_CODES


class ServerStream(ABC):
    """A call with one request and many responses, such as the status of a job. Reconnects from `begin` to `end`."""

    def __init__(self, context: StreamContext, path: str, request: bytes) -> None:
        self._stream = ReconnectingStream(path, self, context)
        self._request = request
        self._wanted = False
        self._updated = asyncio.Event()
        self.failure: RaftKVError | None = None
        """Why no more responses will arrive, if the stream has ended for good."""

    def begin(self) -> None:
        """Starts the stream. Idempotent."""
        self._wanted = True
        self._stream.keep_open()

    def end(self) -> None:
        """Ends the stream. Idempotent."""
        self._wanted = False
        self._stream.release()

    def _wake_reader(self) -> None:
        """Wakes the reader: there is a response, or there will be none."""
        self._updated.set()

    # --- StreamUser

    @property
    def wanted(self) -> bool:
        return self._wanted

    def opened(self) -> None:
        self._stream.send(self._request)
        self._stream.end()

    @abstractmethod
    def received(self, message: bytes) -> None:
        """Handles a response; see `StreamUser`."""

    def interrupted(self, error: RaftKVError) -> None:  # noqa: B027   # nothing to do
        """The stream reconnects. Until then the last response remains valid."""

    def failed(self, error: RaftKVError) -> None:
        self._wanted = False
        self.failure = error if not isinstance(error, ClientClosedError) else ClientClosedError()
        self._wake_reader()
