"""The connections of a run to its cluster: clients, and raw gRPC streams, which resume and reorder nothing, so that the checkers see every fault."""

import asyncio
from collections.abc import AsyncIterator, Sequence
from typing import Any

from google.protobuf.message import Message

from raftkv.client import Client
from raftkv.client.transport.channel import StreamCall
from raftkv.client.transport.method import WATCH_PATH
from raftkv.errors import ConnectionBrokenError, RaftKVError
from raftkv.pb import rpc
from raftkv.recipes.requests import prefix_end
from raftkv_chaos.live import ballast


class Access:
    """The endpoints of a cluster, and the prefix of all keys of the run; without a prefix, the run has the store to itself."""

    def __init__(self, endpoints: Sequence[str], prefix: str = "", **arguments: Any) -> None:
        """`arguments` are those of every `Client`, such as `user` and `tls`."""
        self.endpoints = list(endpoints)
        self.prefix = prefix
        self._arguments = arguments
        self.members = {
            endpoint: self.client([endpoint], dial_timeout=1.0, keepalive_timeout=1.0, max_message_bytes=1 << 30)
            for endpoint in endpoints
        }
        """A client for each endpoint. Streams use its token, so that they do not authenticate each time."""

    def client(self, endpoints: Sequence[str] = (), **defaults: Any) -> Client:
        """Returns a new client of some endpoints, or of all."""
        return Client(endpoints or self.endpoints, **defaults | self._arguments)

    def keys(self, start: str = "") -> tuple[str, str]:
        """Returns the range of the run's keys that begin with `start`, without the ballast."""
        begin = self.prefix + start
        return (begin, prefix_end(begin.encode()).decode()) if begin else (ballast.END.decode(), "\0")


class MessageStream[Response: Message]:
    """A stream on its own connection. The iteration ends with the stream."""

    def __init__(self, access: Access, endpoint: str, path: str, response: type[Response]) -> None:
        self._path = path
        self._response = response
        self._prefix, self._client = access.prefix, access.members[endpoint]
        self._channel = self._client._open_channel(self._client._endpoints[0])  # noqa: SLF001  (the client has no raw streams)
        self._stream: StreamCall | None = None

    async def open(self) -> bool:
        """Connects. Returns whether that succeeded."""
        try:
            if self._prefix:  # renews the token: etcd accepts a stream with an old one, and then rejects its watches
                await self._client.range(self._prefix, serializable=True)
            self._stream = await self._client._get_dispatcher()._open_stream(self._channel, self._path, ())  # noqa: SLF001  (as above)
        except RaftKVError:
            return False
        return True

    async def send(self, request: Message, *, last: bool = False) -> bool:
        """Sends a request; `last` half-closes the stream. Returns whether the stream is still open."""
        assert self._stream is not None
        try:
            await self._stream.send(request.SerializeToString())
        except ConnectionBrokenError:
            return False
        if last:
            self._stream.end()
        return True

    async def responses(self, silence_s: float) -> AsyncIterator[Response | None]:
        """Yields the responses, and None after each silent interval."""
        assert self._stream is not None
        while True:
            try:
                async with asyncio.timeout(silence_s):
                    message = await self._stream.receive()
            except TimeoutError:
                yield None
                continue
            except ConnectionBrokenError:
                return
            if message is None:
                return
            yield self._response.FromString(message)

    async def close(self) -> None:
        """Cancels the stream and closes its connection."""
        if self._stream is not None:
            self._stream.cancel()
        await self._channel.close()


def watch_stream(access: Access, endpoint: str) -> MessageStream[rpc.WatchResponse]:
    """Returns a stream of the Watch service."""
    return MessageStream(access, endpoint, WATCH_PATH, rpc.WatchResponse)
