"""The configuration of a job: keys that are deleted with the job. Any etcd client can read, write and watch them."""

import asyncio
import json
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Mapping
from dataclasses import dataclass

from raftkv.client.jobs.calls import JobClient
from raftkv.client.request import Delete, ModRevision, Put, range_request, txn_request, watch_request
from raftkv.client.transport.dispatcher import CallDispatcher
from raftkv.client.transport.method import RANGE, TXN
from raftkv.client.watch import Watch
from raftkv.errors import InvalidArgumentError, RevisionMismatchError, RoundOverError, WatchCompactedError
from raftkv.pb import kv, rpc

PREFIX = "/raftkv/rendezvous/"
OPEN_TIMEOUT_S = 5.0


@dataclass(frozen=True, slots=True)
class Setting:
    """A value and its revision."""

    value: str
    revision: int
    """The revision that set it."""


class JobConfig:
    """The names and values of one job's configuration."""

    def __init__(self, calls: JobClient, session: Callable[[], CallDispatcher], job: str) -> None:
        """For `Rendezvous.config` and `Worker.config`."""
        self._calls = calls
        self._dispatcher = session
        self._head = f"{PREFIX}{job}/job"
        self.prefix = f"{PREFIX}{job}/config/"
        """The prefix of the keys."""

    async def get(self, name: str) -> Setting | None:
        """One value; None: it is not set."""
        response = await self._calls.call(RANGE, range_request(self._key(name)))
        return _setting(response.kvs[0]) if response.kvs else None

    async def all(self) -> dict[str, Setting]:
        """All values by name, as of one revision."""
        return self._settings(await self._range())

    async def set(self, name: str, value: str, *, revision: int | None = None, token: int = 0) -> int:
        """Sets a value, and returns its revision.

        Args:
            name: May contain slashes.
            value: Any text.
            revision: Set it only if its current revision is this one; 0: only if it is not set.
            token: Set it only during the round with this token; 0: always.

        Raises:
            RevisionMismatchError: Another client has set or deleted it.
            RoundOverError: The round with this token has ended.
        """
        return await self._write(name, Put(self._key(name), value), revision=revision, token=token)

    async def delete(self, name: str, *, revision: int | None = None, token: int = 0) -> None:
        """Deletes a value. The arguments are those of `set`."""
        await self._write(name, Delete(self._key(name)), revision=revision, token=token)

    async def watch(self) -> AsyncGenerator[dict[str, Setting]]:
        """Yields all values now and after each change. A slow reader may miss intermediate states, but not the latest."""
        while True:
            response = await self._range()
            settings = self._settings(response)
            yield dict(settings)
            try:
                async for newer in self._follow(settings, response.header.revision + 1):
                    yield dict(newer)
            except WatchCompactedError:
                continue  # the reader was slower than the compaction, so read again

    async def _follow(self, settings: dict[str, Setting], revision: int) -> AsyncIterator[dict[str, Setting]]:
        create = watch_request(self.prefix, prefix=True, start_revision=revision)
        async with Watch(self._dispatcher, create, timeout=OPEN_TIMEOUT_S) as watch:
            async for batch in watch:
                for event in batch.events:
                    name = self._name(event.kv)
                    if event.type == kv.Event.DELETE:
                        settings.pop(name, None)
                    else:
                        settings[name] = _setting(event.kv)
                if batch.events:
                    yield settings

    # --- internals

    async def _range(self) -> rpc.RangeResponse:
        return await self._calls.call(RANGE, range_request(self.prefix, prefix=True))

    def _settings(self, response: rpc.RangeResponse) -> dict[str, Setting]:
        return {self._name(pair): _setting(pair) for pair in response.kvs}

    def _key(self, name: str) -> str:
        if not name:
            raise InvalidArgumentError("raftkv: a setting needs a name")
        return self.prefix + name

    def _name(self, pair: kv.KeyValue) -> str:
        return pair.key.decode(errors="replace").removeprefix(self.prefix)

    async def _write(self, name: str, operation: rpc.RequestOp, *, revision: int | None, token: int) -> int:
        """Fenced by the job's state, which changes with each round: it is read first, and must be unchanged when the value is
        written.
        """
        own = [] if revision is None else [ModRevision(self._key(name)) == revision]
        while True:
            fence = [ModRevision(self._head) == await self._head_revision(token)] if token else []
            response = await self._calls.call(TXN, txn_request([*own, *fence], [operation], [_get(self._key(name))]))
            if response.succeeded:
                return response.header.revision
            now = response.responses[0].response_range.kvs
            actual = now[0].mod_revision if now else 0
            if revision is not None and actual != revision:
                raise RevisionMismatchError(name, revision, actual)
            await asyncio.sleep(0)  # the job's state has changed, perhaps for another reason

    async def _head_revision(self, token: int) -> int:
        response = await self._calls.call(RANGE, range_request(self._head))
        head: Mapping[str, object] = json.loads(response.kvs[0].value) if response.kvs else {}
        if head.get("token") != token:
            raise RoundOverError
        return response.kvs[0].mod_revision


def _get(key: str) -> rpc.RequestOp:
    return rpc.RequestOp(request_range=range_request(key))


def _setting(pair: kv.KeyValue) -> Setting:
    return Setting(pair.value.decode(errors="replace"), pair.mod_revision)
