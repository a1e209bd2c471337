"""The keys of one round of a job: reads, writes and waits, batched over all connections of an endpoint.

    /raftkv/store/<job>/<round>/<key>                   a key; the "/" before <key> is the one that torch puts before every key
    /raftkv/store/<job>/<round>/<key> <when pushed>     an item of the queue <key> (raftkv.server.state.updates)

Any etcd client can read and watch them. Job and round are quoted as in a URL. In keys, only control characters, spaces, "%" and
non-ASCII bytes are quoted.

All keys are attached to one lease, which every endpoint of the round renews. So the keys expire when the last endpoint has been
closed for the TTL, and an endpoint that ends does not delete the keys of the others. Each attempt to grant the lease is a log
entry. So in a large round one endpoint grants it, and the others are `lazy`: they begin to renew it with their first request, or after
a third of the TTL, and grant it only if it does not exist then.

Everything is linearizable, with three exceptions: `check` of the keys that NCCL polls, `set` of NCCL's trace keys (both in `nccl_keys`),
and a client that reads the addresses of a gloo group after it has set its own (`gloo_addresses`).
Clients share a read only if it is not sent yet: one in flight could return a state from before their call.
"""

import asyncio
import hashlib
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from typing import NamedTuple
from urllib.parse import quote_from_bytes, unquote_to_bytes

from raftkv.client import Client, Watch
from raftkv.client.jobs.store_keys import store_prefix
from raftkv.errors import Code, CompactedError, LeaseExistsError, LeaseLostError, RaftKVError, RequestError, WriteTooCostlyError
from raftkv.pb.kv import KeyValue
from raftkv.pb.rpc import RangeResponse, TxnRequest, TxnResponse
from raftkv.pb.update import Change, ChangeResult, UpdateResponse
from raftkv.tcpstore.batcher import ExpectedClients, RequestBatch, RequestBatcher
from raftkv.tcpstore.gloo_addresses import GlooAddresses
from raftkv.tcpstore.key_watches import KeyWatches
from raftkv.tcpstore.nccl_keys import PolledKeys, TraceKeys

TTL_S = 120
_PLAIN = bytes(range(0x21, 0x7F)).replace(b"%", b"")
_FOREIGN = b"%%"
"""Marks a key without torch's "/"; quoted keys never contain it."""
_AFTER = b"!"
"""Appended to a key: the end of the range of the key and its queue."""
CHANGES = 1024
"""Changes in one proposal; nodes accept no more."""
READS = 64
"""Keys in one read."""
MAX_READ_BATCHES = 4
MAX_MERGED_AMOUNT = 2**24
"""Adds up to this amount are merged. The sum of a batch then has far less than 64 bits."""
BATCH_BYTES = 1024 * 1024
"""A quarter of the HTTP/2 flow-control window, because the agent's heartbeats use the same connection."""


@dataclass(frozen=True, slots=True)
class Namespace:
    """Identifies the keys of one round of a job."""

    job: str
    round: str
    """Rounds do not share keys."""
    ttl_s: int = TTL_S
    """Seconds that the keys outlive the last endpoint."""

    @property
    def prefix(self) -> bytes:
        """The common prefix of the keys."""
        return store_prefix(self.job, self.round).encode()

    @property
    def lease_id(self) -> int:
        """The id of the round's lease, which is the same at all endpoints."""
        return int.from_bytes(hashlib.sha256(self.prefix).digest()[:8]) >> 1 or 1

    def key(self, name: bytes) -> bytes:
        """The key in the cluster for a key of the protocol."""
        return self.prefix + _quoted(name)

    def name(self, key: bytes) -> bytes:
        """The inverse of `key`."""
        quoted = key.removeprefix(self.prefix)
        foreign = quoted.startswith(_FOREIGN)
        return unquote_to_bytes(quoted[2:]) if foreign else b"/" + unquote_to_bytes(quoted)


def _quoted(name: bytes) -> bytes:
    """The key in the cluster, without the prefix."""
    rest = name.removeprefix(b"/")
    quoted = quote_from_bytes(rest, safe=_PLAIN).encode() if rest.strip(_PLAIN) else rest
    return quoted if len(rest) < len(name) else _FOREIGN + quoted


class Found(NamedTuple):
    """The result of reading a key."""

    value: bytes | None
    """None: the key does not exist."""
    queued: bool
    """Whether the key does not exist, but its queue has items."""
    revision: int
    """The revision of the read."""
    mod_revision: int = 0
    """The revision since which the key has this value; 0: not known."""

    @property
    def is_there(self) -> bool:
        return self.queued or self.value is not None


def changed_during(found: Sequence[Found]) -> list[int]:
    """The indexes of the results that may differ from their keys at the revision of the earliest one."""
    if len(found) <= 1:
        return []
    earliest = min(each.revision for each in found)
    return [index for index, each in enumerate(found) if (each.mod_revision or each.revision) > earliest]


class PoppedItem(NamedTuple):
    """An item that was popped from a queue."""

    key: bytes
    value: bytes


Written = tuple[RequestBatch[Change, UpdateResponse], int]
"""A submitted change: its batch, and its index in it."""


@dataclass(slots=True)
class _SharedWait:
    """A wait for several keys, behind which later waits for the same keys queue."""

    ended: asyncio.Event = field(default_factory=asyncio.Event)
    is_joined: bool = False
    found: list[Found] = field(default_factory=list)
    """The results of the first wait so far; empty until it has read the keys."""


class Space:
    """Access to the keys of a namespace; `opened` returns it."""

    def __init__(self, client: Client, namespace: Namespace, tasks: asyncio.TaskGroup) -> None:
        self._client = client
        self._namespace = namespace
        self._prefix = namespace.prefix
        self._lease_id = namespace.lease_id
        self.expected = ExpectedClients()
        self._writes: RequestBatcher[Change, UpdateResponse] = RequestBatcher(
            self._update, max_items=CHANGES, max_bytes=BATCH_BYTES, max_in_flight=1, expected=self.expected
        )
        self._reads: RequestBatcher[bytes, TxnResponse] = RequestBatcher(
            self._read, max_items=READS, max_bytes=BATCH_BYTES, max_in_flight=MAX_READ_BATCHES, expected=self.expected
        )
        self._polled_keys = PolledKeys(self._watch_puts, tasks)
        self._key_watches = KeyWatches(client, self._read_first, tasks, self._prefix, self._polled_keys.give_way)
        self.gloo_addresses = GlooAddresses(client, self._key, tasks)
        self._shared_waits: dict[tuple[bytes, ...], _SharedWait] = {}
        self.trace_keys = TraceKeys(lambda name, value: self.write(Change.SET, name, value)[0])
        self._used = asyncio.Event()
        self._leased: asyncio.Event | None = None
        """Requests wait for it until a lazy endpoint has the lease, so that it notices the loss of any key that it has seen."""

    # --- writes, in the order in which they are submitted

    def write(self, kind: Change.Kind, name: bytes, value: bytes = b"", *, expected: bytes = b"", amount: int = 0) -> Written:
        """Submits a change; `result` waits for its result.

        A batch has one event for each key, so a delete does not share one with the set that has to wake the waiting clients.
        """
        self.trace_keys.submit(name)
        key = _quoted(name)
        change = Change(kind=kind, key=key, value=value, expected=expected, amount=amount)
        size = len(key) + len(value) + len(expected)
        batch, place = self._writes.submit(change, size, name, shared=kind == Change.SET, apart=kind == Change.DELETE)
        self._polled_keys.on_write(name, batch)
        return batch, place

    def keep_together(self, names: Sequence[bytes], values: Sequence[bytes]) -> None:
        """Makes the following writes of these keys one revision, if they fit into a batch."""
        for name in names:
            self.trace_keys.submit(name)
        self._writes.make_room(len(names), sum(len(_quoted(name)) for name in names) + sum(map(len, values)))

    async def add(self, name: bytes, amount: int) -> int | None:
        """Adds to a counter, and returns the sum. None: the value is not a number, or the sum is too large.

        Adds to a key that follow each other in a batch become one change. None of them is negative, so all fit if their sum does.
        """
        self.trace_keys.submit(name)
        if 0 <= amount <= MAX_MERGED_AMOUNT:
            written = self._writes.unsent(name)
            if written is None or written[0].items[written[1]].kind != Change.ADD:
                key = _quoted(name)
                written = self._writes.submit(Change(kind=Change.ADD, key=key), len(key), name, shared=True)
            batch, place = written
            change = batch.items[place]
            change.amount = so_far = change.amount + amount
            result = (await batch.wait()).results[place]
            if not result.refused:
                return result.number - (change.amount - so_far)
        result = await self.result(self.write(Change.ADD, name, amount=amount))  # if the sum was refused, it may fit by itself
        return None if result.refused else result.number

    def put_back(self, item: PoppedItem) -> Written:
        """Submits the return of a popped item to its position."""
        key = item.key.removeprefix(self._prefix)
        return self._writes.submit(Change(kind=Change.SET, key=key, value=item.value), len(key) + len(item.value))

    async def result(self, written: Written) -> ChangeResult:
        """Returns the result of a change once it is committed."""
        batch, place = written
        return (await batch.wait()).results[place]

    async def pop(self, name: bytes) -> PoppedItem | None:
        """Pops the first item of a queue; None: the queue is empty."""
        result = await self.result(self.write(Change.POP, name))
        return PoppedItem(result.item, result.value) if result.number else None

    # --- reads

    async def read(self, names: Sequence[bytes]) -> list[Found]:
        """Reads keys at one revision, linearizably, although they may be in several batches."""
        while True:
            found = await self._read_each(names)
            if not (changed := changed_during(found)):
                return found
            with suppress(CompactedError):
                await self._read_earlier(names, found, changed)
                return found

    async def check(self, names: Sequence[bytes]) -> bool:
        """Whether all keys exist. Linearizable, except for a single key that NCCL polls."""
        if len(names) == 1 and self._polled_keys.poll(names[0]):
            return False
        found = await self.read(names)
        if len(names) == 1 and not found[0].is_there:
            self._polled_keys.watch(names[0], found[0].revision)
        return all(each.is_there for each in found)

    def _watch_puts(self, name: bytes, start_revision: int) -> Watch:
        key = self._key(name)
        return self._client.watch(key, key + _AFTER, start_revision=start_revision, deletes=False)

    async def _read_earlier(self, names: Sequence[bytes], found: list[Found], indexes: list[int]) -> None:
        """Replaces some results by those at the revision of the earliest one. Raises CompactedError."""
        revision = min(each.revision for each in found)
        for start in range(0, len(indexes), READS):
            part = indexes[start : start + READS]
            response = await self._read([self._key(names[index]) for index in part], revision, queues=False)
            for index, each in zip(part, response.responses, strict=True):
                value = next((kv.value for kv in each.response_range.kvs), None)
                found[index] = Found(value, queued=value is None and found[index].queued, revision=revision)

    async def _read_each(self, names: Sequence[bytes]) -> list[Found]:
        """Callers share the read of a key until it is sent; one that is in flight may be too old."""
        await self.trace_keys.before_read(names)
        submitted = [self._submit_read(name) for name in names]
        found = []
        for batch, place in submitted:
            found.append(_found(batch.items[place], (await batch.wait()).responses[place].response_range))
        return found

    def _submit_read(self, name: bytes) -> tuple[RequestBatch[bytes, TxnResponse], int]:
        return self._reads.unsent_in_any(name) or self._reads.submit(self._key(name), len(name), name, shared=True)

    async def read_own(self, names: Sequence[bytes]) -> list[Found] | None:
        """Reads keys whose sets are not sent yet, without a request: the read takes effect with the sets, during this call.

        Returns None at once for other keys. A set that is in flight may already be committed and overwritten.
        """
        values = []
        batch = None
        for name in names:
            self.trace_keys.submit(name)
            written = self._writes.unsent(name)
            if written is None:
                return None
            batch, place = written
            if batch.items[place].kind != Change.SET:
                return None
            values.append(batch.items[place].value)
        if batch is None:
            return None
        revision = (await batch.wait()).header.revision
        return [Found(value, queued=False, revision=revision) for value in values]

    async def wait(self, names: Sequence[bytes]) -> list[Found]:
        """Waits until each key, or an item of its queue, has existed; returns what was found."""
        with self.trace_keys.awaited(names):
            if len(names) <= 1:
                return await self._wait_for_missing(names, await self._read_each(names))
            if (shared := self._shared_waits.get(tuple(names))) is not None:
                return await self._wait_behind(shared, names)
            return await self._wait_first(names)

    async def _wait_first(self, names: Sequence[bytes]) -> list[Found]:
        """In an all-gather, as that of symmetric memory, each rank sets its key and waits for those of all ranks. Only the first
        rank of an endpoint reads and watches them. When it has seen all, the ranks share one more read, which is during the call of each.
        """
        shared = self._shared_waits[tuple(names)] = _SharedWait()
        try:
            shared.found = await self._read_each(names)
            found = await self._wait_for_missing(names, shared.found)
            for batch in self._writes.in_flight():
                if not batch.last.keys().isdisjoint(names):  # the last rank begins its wait after the response to its set
                    await asyncio.wait([batch.response])
        finally:
            del self._shared_waits[tuple(names)]
            shared.ended.set()
        if shared.is_joined and changed_during(found):
            await asyncio.sleep(0)  # the others resume now, so no batch is sent between their reads and this one
            again = await self._read_each(names)
            if all(each.is_there for each in again):
                return again
        return found

    async def _wait_behind(self, shared: _SharedWait, names: Sequence[bytes]) -> list[Found]:
        """A key that is missing in the end may have been deleted during this wait, so it counts if the first wait has seen it since
        this one's start. Otherwise it is read again as of that start, unless the cluster has compacted that revision.
        """
        start, place = self._submit_read(b"")  # only for its revision
        shared.is_joined = True
        await shared.ended.wait()
        found = await self._read_each(names)
        missing = [index for index, each in enumerate(found) if not each.is_there]
        if missing:
            revision = (await start.wait()).responses[place].response_range.header.revision
            seen = {index: each for index, each in enumerate(shared.found) if each.is_there and each.revision >= revision}
            found = [each if each.is_there else seen.get(index, each) for index, each in enumerate(found)]
            missing = [index for index in missing if index not in seen]
            for first in range(0, len(missing), READS):
                part = missing[first : first + READS]
                keys = [self._key(names[index]) for index in part]
                with suppress(CompactedError):
                    response = await self._read(keys, revision)
                    for index, key, each in zip(part, keys, response.responses, strict=True):
                        found[index] = _found(key, each.response_range)._replace(revision=revision)
        return await self._wait_for_missing(names, found)

    async def _wait_for_missing(self, names: Sequence[bytes], found: list[Found]) -> list[Found]:
        """With several keys, it also enters those that have arrived into `found` if it is cancelled."""
        if len(found) == 1:  # the usual case
            if found[0].is_there:
                return found
            key = self._key(names[0])
            future = self._key_watches.wait_for_put(key, key + _AFTER, found[0].revision)
            try:
                return [_arrived(key, await future)]
            finally:
                future.cancel()
        missing = {name: held.revision for name, held in zip(names, found, strict=True) if not held.is_there}
        keys = {name: self._key(name) for name in missing}
        futures = {name: self._key_watches.wait_for_put(key, key + _AFTER, missing[name]) for name, key in keys.items()}
        try:
            for future in futures.values():
                await future
        finally:
            for future in futures.values():
                future.cancel()
            arrived = {name: _arrived(keys[name], each.result()) for name, each in futures.items() if not each.cancelled()}
            found[:] = [arrived.get(name, held) for name, held in zip(names, found, strict=True)]
        return list(found)

    async def count_to(self, name: bytes, goal: int) -> None:
        """Waits until the number in a key has reached `goal`."""
        key = self._key(name)
        (found,) = await self.read([name])
        if not _reached(found.value, goal):
            reached = self._key_watches.wait_for_put(
                key, key + _AFTER, found.revision, lambda put: put.key == key and _reached(put.value, goal)
            )
            try:
                await reached
            finally:
                reached.cancel()

    async def queue_length(self, name: bytes) -> int:
        """Returns the length of a queue."""
        await self._until_leased()
        return (await self._client.range(self._key(name) + b" ", prefix=True, count_only=True)).count

    async def names(self) -> list[bytes]:
        """Returns all keys except queues."""
        await self.trace_keys.flush()
        await self._until_leased()
        found = await self._client.range(self._prefix, prefix=True, keys_only=True)
        return [self._namespace.name(kv.key) for kv in found.kvs if b" " not in kv.key]

    def _key(self, name: bytes) -> bytes:
        return self._prefix + _quoted(name)

    async def _read_first(self, key: bytes) -> tuple[KeyValue | None, int]:
        response = await self._client.range(key, key + _AFTER, limit=1)
        return (response.kvs[0] if response.kvs else None), response.header.revision

    # --- the cluster

    async def _update(self, changes: list[Change]) -> UpdateResponse:
        """If appends to large values are too much together, it splits before one of them, and so never within a `multi_set`."""
        await self._until_leased()
        try:
            return await self._client.update(changes, prefix=self._prefix, lease=self._lease_id)
        except WriteTooCostlyError:
            appends = [place for place, change in enumerate(changes) if change.kind == Change.APPEND]
            if len(appends) < 2:
                raise
        half = appends[len(appends) // 2]
        first = await self._update(changes[:half])
        first.MergeFrom(await self._update(changes[half:]))
        self.gloo_addresses.drop_all()  # no copy may reach this revision, which is later than that of the first half
        return first

    async def _read(self, keys: list[bytes], revision: int = 0, *, queues: bool = True) -> TxnResponse:
        """At an old revision `queues` is costly, because the cluster reads all versions in their ranges."""
        await self._until_leased()
        request = TxnRequest()
        for key in keys:
            read = request.success.add().request_range
            read.key = key
            if revision:
                read.revision = revision
            if queues:
                read.range_end, read.limit = key + _AFTER, 1
        try:
            return await self._client.txn(success=request.success)
        except RequestError as error:
            half = len(keys) // 2
            if error.code != Code.RESOURCE_EXHAUSTED or not half:
                raise  # otherwise the values are too large for one response
        first = await self._read(keys[:half], revision, queues=queues)
        second = await self._read(keys[half:], revision, queues=queues)
        first.responses.extend(second.responses)  # each has its own revision
        return first

    async def run(self) -> None:
        """Sends submitted requests until it is cancelled."""
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self._writes.run())
                tasks.create_task(self._reads.run())
                tasks.create_task(self.trace_keys.run())
        finally:
            self.gloo_addresses.close()
            self._polled_keys.close()

    async def hold_lease(self, granted: asyncio.Future[None]) -> None:
        """Renews the lease until it is cancelled. Raises LeaseLostError when the cluster reports that the lease has ended.

        A local timeout does not count, because the keys exist as long as the cluster keeps the lease.
        """
        try:
            await self._grant_lease()
        except RaftKVError as error:
            granted.set_exception(error)
            return
        granted.set_result(None)
        await self._renew_lease()

    async def hold_lease_lazily(self, started: asyncio.Future[None]) -> None:
        """Does the same as `hold_lease` from the first request on, and raises the error of the grant."""
        leased = self._leased = asyncio.Event()
        started.set_result(None)
        with suppress(TimeoutError):
            async with asyncio.timeout(self._namespace.ttl_s / 3):
                await self._used.wait()
        try:
            await self._renew_lease()
        except LeaseLostError:
            if leased.is_set():
                raise
            await self._grant_lease()
            await self._renew_lease()
        finally:
            leased.set()  # no request may wait for an endpoint that has ended

    async def _until_leased(self) -> None:
        if self._leased is not None:
            self._used.set()
            await self._leased.wait()

    async def _grant_lease(self) -> None:
        with suppress(LeaseExistsError):  # another endpoint has granted it
            await self._client.lease_grant(self._namespace.ttl_s, self._lease_id)

    async def _renew_lease(self) -> None:
        while True:
            async with self._client.adopt_lease(self._lease_id) as lease:
                if self._leased is not None:
                    self._leased.set()
                await lease.lost.wait()


def _found(key: bytes, response: RangeResponse) -> Found:
    kvs, revision = response.kvs, response.header.revision
    return _held(key, kvs[0], revision) if kvs else Found(None, queued=False, revision=revision)


def _reached(value: bytes | None, goal: int) -> bool:
    return value is not None and value.removeprefix(b"-").isdigit() and int(value) >= goal


def _arrived(key: bytes, put: KeyValue) -> Found:
    return _held(key, put, put.mod_revision)


def _held(key: bytes, first: KeyValue, revision: int) -> Found:
    """`first`: the first entry in the range of the key and its queue."""
    if first.key != key:
        return Found(None, queued=True, revision=revision)
    return Found(first.value, queued=False, revision=revision, mod_revision=first.mod_revision)


@asynccontextmanager
async def opened(client: Client, namespace: Namespace, *, lazy: bool = False) -> AsyncIterator[Space]:
    """Opens the keys of a namespace. A failure, such as a lost lease, cancels the block and is raised from it."""
    async with asyncio.TaskGroup() as tasks:
        space = Space(client, namespace, tasks)
        granted: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        hold_lease = space.hold_lease_lazily if lazy else space.hold_lease
        background = [tasks.create_task(hold_lease(granted)), tasks.create_task(space.run())]
        try:
            await granted
            yield space
        finally:
            for task in background:
                task.cancel()
