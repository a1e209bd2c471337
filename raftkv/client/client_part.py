"""The base class of the parts of `Client`, each of which has the methods for one subject."""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import AsyncGenerator, Sequence
from math import inf, isinf

from google.protobuf.message import Message

from raftkv.client.transport.channel import Metadata, StreamCall, error_of
from raftkv.client.transport.dispatcher import CallDispatcher
from raftkv.client.transport.method import Method
from raftkv.errors import DeadlineExceededError
from raftkv.recipes.sessions import Sessions


class ClientPart(ABC):
    """A part of `Client`. Makes its calls through `call`."""

    _timeout: float
    _sessions: Sessions

    @abstractmethod
    async def _revoke_at_exit(self, leases: Sequence[int]) -> None:
        """Revokes leases over new connections, when the process exits."""

    @abstractmethod
    async def call[Response: Message](
        self,
        method: Method[Response],
        request: Message,
        *,
        metadata: Metadata = (),
        endpoint: str | None = None,
        timeout: float | None = None,
    ) -> Response:
        """As `Client.call`."""

    @abstractmethod
    def _get_dispatcher(self) -> CallDispatcher:
        """The dispatcher of the running event loop; a new one on first use, and in a forked child."""

    async def _responses(
        self, path: str, request: Message, metadata: Metadata = (), *, timeout: float = inf
    ) -> AsyncGenerator[bytes]:
        """Yields the encoded responses of a server-streaming method. Waits for each at most `timeout` seconds.

        Raises DeadlineExceededError, and the error that ends the stream.
        """
        stream: StreamCall | None = None
        try:
            while True:
                async with asyncio.timeout(None if isinf(timeout) else timeout):
                    if stream is None:
                        stream, body = await self._get_dispatcher().server_stream(path, request, metadata, timeout)
                    else:
                        body = await stream.receive()
                if body is None:
                    break
                yield body
            if (result := stream.result) is not None and result.code:
                raise error_of(result)
        except TimeoutError:
            raise DeadlineExceededError(f"{DeadlineExceededError.text}: no response within {timeout:g} s") from None
        finally:
            if stream is not None:
                stream.cancel()
