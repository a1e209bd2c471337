"""Queues the responses of a streaming handler until the client has read them."""

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Callable
from contextlib import aclosing, nullcontext
from typing import Any, Final

from google.protobuf.message import Message

from raftkv.errors import RequestError, UnavailableError
from raftkv.server.rpc.method import RpcResponse

MAX_QUEUED_BYTES: Final = 64 * 1024
"""Unread data above which the handler is paused."""
RESPONSE_OVERHEAD_BYTES: Final = 256
"""The memory of a queued response in addition to its bytes."""


class GatewayResponseStream:
    """Implements rpc.method.ResponseStream. `take` is for a single reader."""

    def __init__(self) -> None:
        self.on_drained: Callable[[], None] | None = None
        self._responses: deque[RpcResponse] = deque()
        self._backlog = 0
        self._error: BaseException | None = None
        self._ended = False
        self._taken = False
        """Whether the reader has got a response and has not requested the next one."""
        self._arrived: asyncio.Future[None] | None = None
        self._not_full: asyncio.Future[None] | None = None

    @property
    def backlog(self) -> int:
        """See ResponseStream."""
        return self._backlog

    def send(self, message: bytes) -> None:
        """See ResponseStream."""
        self._add(message)

    def send_each(self, body: bytes, tails: list[bytes]) -> None:
        """See ResponseStream."""
        for tail in tails:
            self._add(body + tail)

    def end(self, error: BaseException | None) -> None:
        """See ResponseStream. None ends the stream without an error."""
        if not self._ended:
            self._ended, self._error = True, error
            _wake(self._arrived)

    def abandon(self) -> None:
        """See ResponseStream."""
        self._responses.clear()
        self._backlog = 0
        self.end(UnavailableError("raftkv: the client does not read its responses"))

    async def pull(self, responses: AsyncIterator[RpcResponse]) -> None:
        """Runs the handler's iterator and queues its responses."""
        try:
            async with aclosing(responses) if hasattr(responses, "aclose") else nullcontext():  # type: ignore[type-var] # it has
                async for response in responses:
                    self._add(response)
                    if self._backlog > MAX_QUEUED_BYTES:
                        self._not_full = asyncio.get_running_loop().create_future()
                        await self._not_full
        except (RequestError, ConnectionError) as error:
            self.end(drop_frames(error))  # the reader may end before it takes the error
        except Exception as error:  # noqa: BLE001 (passed on to the reader)
            self.end(error)
        else:
            self.end(None)

    async def take(self) -> RpcResponse | None:
        """Returns the next response after the client has read the previous one, or None after the last. Raises the error that
        ended the handler.
        """
        if self._taken and not self._responses:
            self._taken = False
            _wake(self._not_full)
            if self.on_drained is not None:
                self.on_drained()
        while not self._responses:
            if self._ended:
                if self._error is not None:
                    raise self._error
                return None
            self._arrived = asyncio.get_running_loop().create_future()
            await self._arrived
        response = self._responses.popleft()
        self._backlog -= _cost(response)
        self._taken = True
        return response

    def _add(self, response: RpcResponse) -> None:
        if self._ended:
            return
        self._responses.append(response)
        self._backlog += _cost(response)
        _wake(self._arrived)


def drop_frames[E: BaseException](error: E) -> E:
    """Removes the traceback and the context of an error that is not logged.

    A stream, a request's body and a TaskGroup keep their error, and its frames refer to them. That cycle would keep the call and
    its queued responses in memory.
    """
    error.__context__ = None
    return error.with_traceback(None)


def _cost(response: RpcResponse) -> int:
    size: Any = response.ByteSize() if isinstance(response, Message) else len(response)
    return RESPONSE_OVERHEAD_BYTES + int(size)


def _wake(waiter: asyncio.Future[None] | None) -> None:
    if waiter is not None and not waiter.done():
        waiter.set_result(None)
