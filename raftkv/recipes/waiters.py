"""The queue of waiting clients, on which all locks and elections are built. It is fair, and a change wakes at most four clients.

Each client puts a key of its own under a common prefix. The revision that created the key is its position. The client with the
oldest key has its turn. Each other client watches only the next older key, so that a deletion wakes one client and not all of
them (ZooKeeper's recipes call this avoiding the herd effect).

    key              create revision
    name/694d81      17               <- has its turn; 17 is its fencing token
    name/694d7e      23                  watches name/694d81
    name/694d9a      24                  watches name/694d7e
    name/7/694d9a    20                  waits for name/7, and is ignored here

The first few clients instead watch their own key and all older ones, which saves two reads for each turn (`wait_at_front`).

Only the create revisions determine the order. The keys have leases, so those of dead clients disappear. The keys are the same as
in etcd's concurrency package, so etcd's clients wait in the same queue.
"""

import asyncio
import re
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from contextlib import aclosing, asynccontextmanager, suppress
from math import isinf
from typing import NamedTuple

from raftkv.errors import CompactedError, SessionExpiredError
from raftkv.pb import kv, rpc
from raftkv.recipes.protocol import KV, UnaryKV
from raftkv.recipes.requests import created_at, delete, found, get, one, prefix_end, put, txn
from raftkv.recipes.signal import call_back

LIMIT_GROWTH = 32
"""If the returned key does not belong to a waiting client, the next request is for this many times more keys."""

FRONT = 5
"""The number of keys that `wait_at_front` may watch. So a deletion wakes fewer than this number of clients."""
CONFIRM_AFTER_S = 0.5
"""After a longer wait, a read confirms the turn: responses and events may be old, because of a pause or a reconnection."""

WaitingFor = Callable[[bytes], object]
"""Called with the key of the client that this one waits for, and again when that changes."""
CheckOlder = Callable[[Iterable[kv.KeyValue]], None]
"""Raises an error to end the wait."""

_NUMBER = re.compile(rb"(-[0-9a-f]+)?")


def after_lease(prefix: bytes, key_value: kv.KeyValue) -> bytes | None:
    """The rest of a key after `<prefix><lease>`; None: the key is not named after its lease."""
    own = prefix + b"%x" % key_value.lease
    return key_value.key.removeprefix(own) if key_value.lease and key_value.key.startswith(own) else None


class Waiters:
    """Selects the keys of waiting clients: the keys directly under the prefixes that are named after their lease.

    Other keys may have the same prefix: data, with or without a lease, and locks such as `job/7` beside `job`. The server cannot
    distinguish them. So a request first reads one key, and for more only if that one does not belong to a waiting client.
    """

    __slots__ = ("_end", "_first", "_prefixes", "check")

    def __init__(self, *prefixes: bytes, check: CheckOlder | None = None) -> None:
        self.check = check
        self._prefixes = prefixes
        self._first = min(prefixes)
        self._end = prefix_end(max(prefixes))

    def checked_by(self, check: CheckOlder) -> Waiters:
        """The same selection, with a function that sees all older keys that a waiting client reads."""
        return Waiters(*self._prefixes, check=check)

    def has(self, key_value: kv.KeyValue) -> bool:
        """Whether a key belongs to a waiting client: `<prefix><lease>`, or `<prefix><lease>-<number>` if a lease has several."""
        return any(_NUMBER.fullmatch(rest) for prefix in self._prefixes if (rest := after_lease(prefix, key_value)) is not None)

    def members(self, key_values: Iterable[kv.KeyValue]) -> list[kv.KeyValue]:
        """The keys that belong to waiting clients."""
        return [each for each in key_values if self.has(each)]

    def all(self) -> rpc.RangeRequest:
        """Requests all keys under the prefixes, without values."""
        return rpc.RangeRequest(key=self._first, range_end=self._end, keys_only=True)

    def oldest(self, limit: int = 1, revision: int = 0) -> rpc.RangeRequest:
        """Requests the oldest keys, as of a revision; without values if there may be several."""
        return rpc.RangeRequest(
            key=self._first,
            range_end=self._end,
            limit=limit,
            revision=revision,
            keys_only=limit > 1,
            sort_order=rpc.RangeRequest.ASCEND,
            sort_target=rpc.RangeRequest.CREATE,
        )

    def youngest_before(self, revision: int, limit: int = 1) -> rpc.RangeRequest:
        """Requests the youngest of the keys that are older than `revision`."""
        return rpc.RangeRequest(
            key=self._first,
            range_end=self._end,
            limit=limit,
            keys_only=limit > 1,
            max_create_revision=revision - 1,
            sort_order=rpc.RangeRequest.DESCEND,
            sort_target=rpc.RangeRequest.CREATE,
        )


class Position(NamedTuple):
    """The position of a waiting client."""

    key: bytes
    revision: int
    """The revision that created the key."""


class EnterResult(NamedTuple):
    """The result of `enter`."""

    place: Position
    header: rpc.ResponseHeader
    value: bytes | None
    """The previous value, if the key already existed."""
    before: kv.KeyValue | None
    """The oldest key, if it is another one. It may belong to a waiting client or not."""
    front: Sequence[kv.KeyValue] = ()
    """The oldest keys, in order."""
    also_read: rpc.RangeResponse | None = None


async def enter(
    store: UnaryKV,
    waiters: Waiters,
    key: bytes,
    lease: int,
    value: bytes = b"",
    *,
    front: int = 1,
    also_read: rpc.RangeRequest | None = None,
    also_write: Iterable[rpc.RequestOp] = (),
) -> EnterResult:
    """Puts the key, or returns its position if it exists, and reads the `front` oldest keys and `also_read`. Idempotent.

    `also_write` is executed with the put, after the reads.
    """
    reads = [get(each) for each in (waiters.oldest(front), also_read) if each is not None]
    request = txn([created_at(key, 0)], [put(key, value, lease), *reads], [get(one(key)), *reads])
    request.success.extend(also_write)
    response = await store.txn(request)
    oldest = found(response, 1)
    if response.succeeded:
        place, before = Position(key, response.header.revision), None
    else:
        known = found(response, 0)
        assert known is not None, "the comparison has found a key"
        place, before = Position(key, known.create_revision), known.value
    is_first = oldest is None or oldest.create_revision == place.revision
    head, *others = (each.response_range for each in response.responses[1 : 1 + len(reads)])
    return EnterResult(place, response.header, before, None if is_first else oldest, head.kvs, *others)


async def must_wait(store: UnaryKV, waiters: Waiters, entry: EnterResult, *, late: bool = False) -> bool:
    """Whether a client that has just entered must wait. `late`: `entry` may be old."""
    if not late and (entry.before is None or waiters.has(entry.before)):
        return entry.before is not None
    return (await _look_ahead(store, waiters, entry.place))[1] is not None


async def wait_at_front(store: KV, waiters: Waiters, entry: EnterResult, waiting_for: WaitingFor | None = None) -> bool:
    """Waits without a read, if `enter` has returned all older keys. Returns whether it has its turn; if not, call `wait_for_turn`.

    No older key can appear, and one watch reports deletions in order. So when it has reported all older keys but not the own one,
    that was the oldest key at that revision, which is all that a read would show.
    """
    own, clock = entry.place.key, asyncio.get_running_loop().time
    front = waiters.members(entry.front)
    keys = [each.key for each in front if each.key == own or each.create_revision != entry.place.revision]
    if own not in keys:
        return False
    ahead, began = keys[: keys.index(own)], clock()
    if not ahead:
        return True
    request = rpc.WatchCreateRequest(
        key=min(keys), range_end=max(keys) + b"\0", start_revision=entry.header.revision + 1, filters=[DELETES]
    )
    if waiting_for is not None:
        call_back(waiting_for, ahead[-1])
    with suppress(CompactedError):
        async with aclosing(store.watch(request)) as responses:
            async for response in responses:
                deleted = {event.kv.key for event in response.events}
                if deleted == set(ahead):
                    return clock() - began < CONFIRM_AFTER_S
                if ahead[-1] in deleted or not deleted.issubset(ahead):  # a client gave up, or other keys are in the range
                    break
                ahead = [key for key in ahead if key not in deleted]
    return False


async def wait_for_turn(
    store: KV, waiters: Waiters, place: Position, *, waiting_for: WaitingFor | None = None
) -> rpc.ResponseHeader:
    """Returns when no client is before this position. The header is that of the read that showed this, and that the key still
    exists.

    `waiters`: the clients to wait for, which may be only a part of the queue.

    Raises:
        SessionExpiredError: The key was deleted during the wait.
    """
    while True:
        header, before = await _look_ahead(store, waiters, place)
        if before is None:
            return header
        if waiting_for is not None:
            call_back(waiting_for, before.key)
        await wait_until_deleted(store, before, header.revision)


async def _look_ahead(store: UnaryKV, waiters: Waiters, place: Position) -> tuple[rpc.ResponseHeader, kv.KeyValue | None]:
    """The youngest key before a position. Raises SessionExpiredError if the key of the position no longer exists."""
    limit = 1
    while True:
        response = await store.txn(txn([], [get(one(place.key)), get(waiters.youngest_before(place.revision, limit))]))
        own = found(response, 0)
        if own is None or own.create_revision != place.revision:
            raise SessionExpiredError
        ahead = response.responses[1].response_range
        if waiters.check is not None:
            waiters.check(ahead.kvs)
        before = next(filter(waiters.has, ahead.kvs), None)
        if before is not None or not ahead.more:
            return response.header, before
        limit *= LIMIT_GROWTH


async def oldest(store: UnaryKV, waiters: Waiters, revision: int = 0) -> tuple[rpc.ResponseHeader, kv.KeyValue | None]:
    """The client that has its turn, now or as of a revision. Raises CompactedError."""
    limit = 1
    while True:
        response = await store.range(waiters.oldest(limit, revision))
        first = next(filter(waiters.has, response.kvs), None)
        if first is not None and limit > 1:
            as_of = revision or response.header.revision
            first = (await store.range(one(first.key, as_of))).kvs[0]
        if first is not None or not response.more:
            return response.header, first
        limit *= LIMIT_GROWTH


async def wait_until_deleted(store: KV, key_value: kv.KeyValue, revision: int) -> None:
    """Returns when a key that existed at `revision` has been deleted, or may have been because the history is compacted."""
    await changed(store, key_value.key, b"", revision, DELETES)


async def leave(store: UnaryKV, place: Position) -> rpc.TxnResponse:
    """Deletes the key, unless it was created again at a later revision."""
    return await store.txn(txn([created_at(place.key, place.revision)], [delete(place.key)]))


async def withdraw(store: UnaryKV, *keys: bytes) -> None:
    """Undoes an `enter` with unknown outcome. Only for keys that no other caller uses."""
    await store.txn(txn([], map(delete, keys)))


PUTS = rpc.WatchCreateRequest.NODELETE
DELETES = rpc.WatchCreateRequest.NOPUT


@asynccontextmanager
async def within(seconds: float | None, missing: Callable[[], str]) -> AsyncIterator[None]:
    """Raises TimeoutError if the block takes longer. None and math.inf: no limit.

    `missing` returns what did not happen in time, such as "the barrier x was not removed".
    """
    limit = asyncio.timeout(None if seconds is None or isinf(seconds) else seconds)
    try:
        async with limit:
            yield
    except TimeoutError:
        if not limit.expired():
            raise
        raise TimeoutError(f"{missing()} within {seconds:g} s") from None


async def changed(
    store: KV, key: bytes, range_end: bytes, revision: int, only: rpc.WatchCreateRequest.FilterType | None = None
) -> None:
    """Returns when a key of the range was changed after `revision`, or may have been because the history is compacted. `only`:
    PUTS, DELETES.
    """
    request = rpc.WatchCreateRequest(
        key=key, range_end=range_end, start_revision=revision + 1, filters=[] if only is None else [only]
    )
    try:
        async with aclosing(store.watch(request)) as responses:
            async for response in responses:
                if response.events:
                    return
    except CompactedError:
        return
    raise AssertionError("a watch ends with an error or not at all")
