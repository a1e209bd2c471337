"""An endpoint whose requests to the cluster are recorded."""

import asyncio
from collections.abc import AsyncIterator
from typing import Any, cast

import pytest

from raftkv.client import Client, Watch
from raftkv.pb.rpc import RequestOp, TxnResponse
from raftkv.pb.update import Change, UpdateResponse
from raftkv.tcpstore import Endpoint, Namespace, serve
from raftkv.tcpstore.protocol import Query
from tests.tcpstore.wire_client import WireClient


class Recorded:
    """A client that records the requests that the cluster has executed, and can delay their responses."""

    def __init__(self, client: Client) -> None:
        self.client = client
        self.reads: list[int] = []
        self.updates: list[int] = []
        """The number of keys in each request."""
        self.watches: list[bytes] = []
        self.responds = asyncio.Event()
        self.responds.set()
        self._changed = asyncio.Event()

    def __getattr__(self, name: str) -> Any:
        return getattr(self.client, name)

    async def until(self, *, reads: int = 0, updates: int = 0, watches: int = 0) -> None:
        while len(self.reads) < reads or len(self.updates) < updates or len(self.watches) < watches:
            self._changed.clear()
            await self._changed.wait()

    async def txn(self, success: list[RequestOp]) -> TxnResponse:
        response = await self.client.txn(success=success)
        await self._executed(self.reads, len(success))
        return response

    async def update(self, changes: list[Change], **options: Any) -> UpdateResponse:
        response = await self.client.update(changes, **options)
        await self._executed(self.updates, len(changes))
        return response

    def watch(self, key: bytes, *args: Any, **options: Any) -> Watch:
        self.watches.append(key)
        self._changed.set()
        return self.client.watch(key, *args, **options)

    async def _executed(self, requests: list[int], keys: int) -> None:
        requests.append(keys)
        self._changed.set()
        await self.responds.wait()


@pytest.fixture
async def recorded(client: Client) -> Recorded:
    return Recorded(client)


@pytest.fixture
async def endpoint(recorded: Recorded, namespace: Namespace) -> AsyncIterator[Endpoint]:
    async with serve(cast("Client", recorded), namespace) as endpoint:
        yield endpoint


async def commit(client: WireClient, pairs: dict[bytes, bytes]) -> None:
    client.send(Query.MULTI_SET, *pairs, values=tuple(pairs.values()))
    await client.ping(1)
