"""Methods of all four kinds. The key of a request names the action of the handler, the value is its argument."""

import asyncio
from collections.abc import AsyncIterator, Callable
from typing import Any

from raftkv.errors import LeaseNotFoundError, NoSpaceError, UnavailableError
from raftkv.pb.rpc import PutRequest
from raftkv.server.rpc.method import Call, Kind, RpcMethod, RpcResponse
from raftkv.server.rpc.stream_handler import StreamHandler

SERVICE = "/test.Echo/"


class Recording(StreamHandler):
    """Records how its call ended."""

    full = False

    def __init__(self) -> None:
        self.events: list[str] = []
        self.closed = asyncio.Event()

    def take(self, request: PutRequest) -> None:
        pass

    def finish(self, ended: Callable[[], None]) -> None:
        ended()

    def connection_lost(self) -> None:
        self.events.append("connection lost")

    def close(self) -> None:
        self.events.append("closed")
        self.closed.set()

    def __aiter__(self) -> Any:
        raise AssertionError("nobody iterates a listener here")


class Echo:
    """The service under test, with the calls of its handlers."""

    def __init__(self) -> None:
        self.begun: asyncio.Queue[str] = asyncio.Queue()
        self.cancelled: asyncio.Queue[str] = asyncio.Queue()
        self.closing: asyncio.Queue[Any] = asyncio.Queue()
        self.go_on = asyncio.Event()
        self.calls: list[Call] = []
        self.sent = 0
        self.listener = Recording()

    def methods(self) -> list[RpcMethod]:
        shapes = (
            ("Unary", Kind.UNARY, self.unary),
            ("Future", Kind.UNARY, self.future),
            ("Later", Kind.UNARY, self.later),
            ("Now", Kind.UNARY, self.now),
            ("Down", Kind.SERVER_STREAM, self.down),
            ("Up", Kind.CLIENT_STREAM, self.up),
            ("Both", Kind.BIDI, self.both),
            ("Listen", Kind.BIDI, self.listen),
            ("Deaf", Kind.SERVER_STREAM, self.deaf),
        )
        return [RpcMethod(SERVICE + name, kind, PutRequest, PutRequest, handler) for name, kind, handler in shapes]

    async def act(self, request: PutRequest) -> None:
        """Runs the action of the request, before the response."""
        match request.key:
            case b"fail":
                raise LeaseNotFoundError
            case b"fail with":
                raise UnavailableError(request.value.decode())
            case b"crash":
                raise ValueError("a bug")
            case b"wait":
                await self.wait(request.value.decode())

    async def wait(self, name: str) -> None:
        self.begun.put_nowait(name)
        try:
            await self.go_on.wait()
        except asyncio.CancelledError:
            self.cancelled.put_nowait(name)
            raise

    async def unary(self, request: PutRequest, call: Call) -> RpcResponse:
        self.calls.append(call)
        await self.act(request)
        return request

    def future(self, request: PutRequest, call: Call) -> asyncio.Future[RpcResponse]:
        """Returns a completed future."""
        outcome: asyncio.Future[RpcResponse] = asyncio.get_running_loop().create_future()
        if request.key == b"fail":
            outcome.set_exception(LeaseNotFoundError())
        else:
            outcome.set_result(request.SerializeToString())
        return outcome

    def later(self, request: PutRequest, call: Call) -> asyncio.Future[RpcResponse]:
        """Completes in the next turn, or never, unless it is cancelled."""
        loop = asyncio.get_running_loop()
        outcome: asyncio.Future[RpcResponse] = loop.create_future()
        if request.key == b"fail":
            loop.call_soon(_settle, outcome, NoSpaceError())
        elif request.key == b"wait":
            self.begun.put_nowait("later")
            outcome.add_done_callback(lambda done: self.cancelled.put_nowait("later") if done.cancelled() else None)
        else:
            loop.call_soon(_settle, outcome, request)
        return outcome

    def now(self, request: PutRequest, call: Call) -> asyncio.Future[RpcResponse]:
        """Raises before it returns a future."""
        raise LeaseNotFoundError

    async def down(self, request: PutRequest, call: Call) -> AsyncIterator[RpcResponse]:
        """Sends `lease` responses, then runs the action of the request."""
        self.calls.append(call)
        try:
            for number in range(request.lease):
                self.sent += 1
                yield PutRequest(value=request.value, lease=number)
            await self.act(request)
        finally:
            if request.key == b"tell":
                self.cancelled.put_nowait("down")
            elif request.key == b"close slowly":
                self.closing.put_nowait(asyncio.current_task())
                await self.go_on.wait()

    async def up(self, requests: AsyncIterator[PutRequest], call: Call) -> RpcResponse:
        """Joins all values."""
        self.calls.append(call)
        whole = PutRequest()
        async for request in requests:
            await self.act(request)
            whole.value += request.value
            whole.lease += 1
            if request.key == b"enough":
                break
        return whole

    async def both(self, requests: AsyncIterator[PutRequest], call: Call) -> AsyncIterator[RpcResponse]:
        """Returns each request."""
        self.calls.append(call)
        async for request in requests:
            await self.act(request)
            yield request
            if request.key == b"enough":
                return

    def listen(self, requests: AsyncIterator[PutRequest], call: Call) -> Recording:
        self.begun.put_nowait("listen")
        return self.listener

    async def deaf(self, request: PutRequest, call: Call) -> AsyncIterator[RpcResponse]:
        """Continues after it was cancelled."""
        try:
            await self.wait("deaf")
        except asyncio.CancelledError:
            yield request


def _settle(outcome: asyncio.Future[RpcResponse], what: RpcResponse | Exception) -> None:
    """Completes the future, unless the client has cancelled."""
    if outcome.done():
        return
    if isinstance(what, Exception):
        outcome.set_exception(what)
    else:
        outcome.set_result(what)
