"""Writes the items that one client puts into one queue, in the order of the calls.

One write is in flight at a time, because a worker could get a later item before an earlier one has arrived. Puts that wait meanwhile
share the next write, unless they have operations of the program.

Each write first reads the cluster's revision, which is the age of its items. So an item that was put before another `put` started
comes out before it, whichever clients have put them.
"""

import asyncio
from collections import deque
from collections.abc import Sequence
from contextlib import nullcontext
from contextvars import Context, copy_context
from dataclasses import dataclass, field
from functools import partial

from raftkv._runtime.clock import unix_time
from raftkv.errors import CompareFailedError, ConnectError, DeadlineExceededError, DuplicateItemError, RequestError
from raftkv.pb import rpc
from raftkv.recipes.cancellation import warn_if_cancelled
from raftkv.recipes.protocol import RESOLVES_DOUBT
from raftkv.recipes.queue_keys import QueueKeys, item_name
from raftkv.recipes.requests import changed_at, created_at, found, get, one, put, txn
from raftkv.recipes.session import UNREACHABLE_ERRORS, LeaseOptions, retry_until_known
from raftkv.recipes.sessions import Sessions

SHARED_ITEMS = 64
SHARED_BYTES = 1024 * 1024
"""With their ids, they stay within a server's default limits for a request."""

Stored = tuple[list[bytes], int]
"""The keys of the items, and the revision that has put them."""


@dataclass(slots=True, eq=False)
class Addition:
    """One call of `put` or `put_all`."""

    values: Sequence[bytes]
    ids: Sequence[str | None]
    priority: int
    compare: Sequence[rpc.Compare]
    success: Sequence[rpc.RequestOp]
    lease_options: LeaseOptions
    """Of the session whose lease makes the names unique."""
    is_sent: bool = False
    is_alone: bool = False
    """Whether the cluster has refused a write that it shared."""
    context: Context = field(default_factory=copy_context)
    result: asyncio.Future[Stored] = field(default_factory=lambda: asyncio.get_running_loop().create_future())

    @property
    def may_share(self) -> bool:
        """Whether it can succeed or fail together with others."""
        return len(self.values) == 1 and not (self.is_alone or self.compare or self.success)


class Producer:
    """Exists while a client has items to write."""

    def __init__(self, sessions: Sessions, name: str) -> None:
        self._sessions = sessions
        self._name = name
        self._keys = QueueKeys(name.encode())
        self._waiting: deque[Addition] = deque()
        self._batch: list[Addition] = []
        self._writing: asyncio.Task[None] | None = None
        self._producers = sessions.by_name(Producer)

    async def add(self, addition: Addition) -> Stored:
        """Waits for the earlier calls, and then for its own write."""
        self._waiting.append(addition)
        if self._writing is None:
            self._producers[self._name] = self
            self._start_writing()
        try:
            return await addition.result
        except asyncio.CancelledError:
            if self._writing is not None and all(each.result.done() for each in self._batch):
                self._writing.cancel()
            with warn_if_cancelled(f"{self._name}: put()") if addition.is_sent else nullcontext():
                raise

    def _after_write(self, writing: asyncio.Task[None]) -> None:
        if writing.cancelled():
            for each in self._batch:
                each.result.cancel()
        self._start_writing()

    def _start_writing(self) -> None:
        self._batch, size = [], 0
        ids: set[str] = set()
        while self._waiting and len(self._batch) < SHARED_ITEMS:
            first = self._waiting[0]
            if not first.result.done():
                size += sum(map(len, first.values))
                fits = size <= SHARED_BYTES and ids.isdisjoint(first.ids)
                if self._batch and not (fits and first.may_share and self._batch[0].may_share):
                    break
                ids.update(filter(None, first.ids))
                self._batch.append(first)
            self._waiting.popleft()
        if not self._batch:
            del self._producers[self._name]
            self._writing = None
            return
        self._writing = asyncio.get_running_loop().create_task(self._write_batch(), context=self._batch[0].context)
        self._writing.add_done_callback(self._after_write)

    async def _write_batch(self) -> None:
        clock = asyncio.get_running_loop().time
        batch, behind, began = self._batch, len(self._waiting), clock()
        try:
            await self._write()
        except Exception as error:  # noqa: BLE001   # the callers raise it
            if len(batch) > 1 and isinstance(error, RequestError) and _is_refusal(error):
                for each in reversed(batch):
                    each.is_alone, each.is_sent = True, False
                    self._waiting.appendleft(each)
                return
            _fail(batch, error)
            has_timed_out = isinstance(error, UNREACHABLE_ERRORS) and clock() - began > self._sessions.limit / 2
            if has_timed_out:  # those behind it have waited for the cluster just as long
                unsent = DeadlineExceededError(f"the item was not sent, because an earlier one has failed: {error}")
                _fail([self._waiting.popleft() for _ in range(behind)], error if isinstance(error, ConnectError) else unsent)

    async def _write(self) -> None:
        first = self._batch[0]
        session = await self._sessions.get(first.lease_options)
        may_repeat = not (first.compare or first.success)
        while True:
            revision, indexes = await self._read_indexes()
            batch = [each for each in self._batch if not each.result.done()]
            if not batch:
                return
            keys, writes = self._writes(batch, revision, session.key(b""))
            own = keys if may_repeat else []  # workers may have removed some of them before a repeated write
            read = {self._keys.index(each): indexes[each] for addition in batch for each in addition.ids if each is not None}
            compare = [*(created_at(key, 0) for key in own), *(changed_at(*each) for each in read.items()), *first.compare]
            request = txn(compare, [*writes, *first.success], [get(_without_value(key)) for key in (*own, *read)])
            for each in batch:
                each.is_sent = True
            response = await self._send(request, may_repeat=may_repeat)
            if response.succeeded:
                _succeed(batch, keys, response.header.revision)
                return
            if earlier := next(filter(None, (found(response, at) for at in range(len(own)))), None):  # its response was lost
                _succeed(batch, keys, earlier.create_revision)
                return
            for each in batch:
                each.is_sent = False
            if all(_changed_at(response, at) == before for at, before in enumerate(read.values(), len(own))):
                raise CompareFailedError(self._name, "nothing was added")

    async def _read_indexes(self) -> tuple[int, dict[str, int]]:
        """Returns the cluster's revision, and that of the index of each id. Ends the calls whose ids are in use.

        An index counts only if its item exists, because workers of 0.9 and operators delete items without it.
        """
        calls = self._sessions.calls
        ids = [each for addition in self._batch for each in addition.ids if each is not None]
        if not ids:
            return (await calls.range(one(self._keys.items))).header.revision, {}
        response = await calls.txn(txn([], [get(one(self._keys.index(each))) for each in ids]))
        if known := [(each, index.value) for at, each in enumerate(ids) if (index := found(response, at)) is not None]:
            places = [folder + name for _, name in known for folder in (self._keys.items, self._keys.dead)]
            there = await calls.txn(txn([], [get(_without_value(key)) for key in places]))
            in_use = {known[at // 2][0] for at in range(len(places)) if found(there, at) is not None}
            for addition in self._batch:
                if duplicates := [each for each in addition.ids if each is not None and each in in_use]:
                    _fail([addition], DuplicateItemError(self._name, duplicates))
        return response.header.revision, {each: _changed_at(response, at) for at, each in enumerate(ids)}

    def _writes(self, batch: Sequence[Addition], revision: int, unique: bytes) -> tuple[list[bytes], list[rpc.RequestOp]]:
        """Returns the keys of the new items, and the operations that put them."""
        name_of = partial(item_name, revision=revision, unique=unique, time=unix_time())
        keys: list[bytes] = []
        writes = []
        for addition in batch:
            for value, item_id in zip(addition.values, addition.ids, strict=True):
                name = name_of(priority=addition.priority, position=len(keys), item_id=item_id)
                keys.append(self._keys.items + name)
                writes.append(put(keys[-1], value))
                if item_id is not None:
                    writes.append(put(self._keys.index(item_id), name))
        return keys, writes

    async def _send(self, request: rpc.TxnRequest, *, may_repeat: bool) -> rpc.TxnResponse:
        """A worker may remove the items before a new call compares their keys, so the program's own writes are sent only once."""
        RESOLVES_DOUBT.set(True)  # in the context of this task only
        send = partial(self._sessions.calls.txn, request)
        return await (retry_until_known(send, within=self._sessions.limit) if may_repeat else send())


def _is_refusal(error: RequestError) -> bool:
    return error.executed is False and not isinstance(error, UNREACHABLE_ERRORS)


def _without_value(key: bytes) -> rpc.RangeRequest:
    return rpc.RangeRequest(key=key, keys_only=True)


def _changed_at(response: rpc.TxnResponse, position: int) -> int:
    key_value = found(response, position)
    return 0 if key_value is None else key_value.mod_revision


def _succeed(batch: Sequence[Addition], keys: list[bytes], revision: int) -> None:
    for position, each in enumerate(batch):  # only calls with one item share a write
        if not each.result.done():
            each.result.set_result((keys[position : position + len(each.values)], revision))


def _fail(additions: Sequence[Addition], error: Exception) -> None:
    for each in additions:
        if not each.result.done():
            each.result.set_exception(error)
