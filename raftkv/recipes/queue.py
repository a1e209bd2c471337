"""A queue of work that all clients share.

    name/items/<priority><revision>-<unique>   the items, in order: by priority, the smallest first, then by age
    name/claims/<as above>                     the claims of workers, with their lease: if it ends, the item is available again
    name/dead/<as above>                       items that have failed too often; no worker gets them
    name/undelivered/<as above>                the number of claims that reached no worker, which are no attempts (`delivery`)
    name/line/...                              workers that wait; only the first watches, so a new item wakes one worker

The age of an item is the cluster's revision at the start of `put`. An item that was put before another `put` started comes
out before it. Items that are put at the same time may come out in any order.

Each claim writes the item again, unchanged, so the version of its key counts all attempts, including those of workers that died.
After a failed attempt the claim stays, with a lease that is not renewed, and the item waits until it expires. So no clocks are
compared, and clients of earlier versions, which know only items and claims, wait as well.
"""

import asyncio
import re
from collections.abc import AsyncGenerator, Sequence
from contextlib import asynccontextmanager, suppress
from math import ceil, inf
from typing import NamedTuple

from raftkv.errors import ArgumentError, ClientClosedError, LeaseNotFoundError, LostError
from raftkv.pb import kv, rpc
from raftkv.recipes import arguments
from raftkv.recipes.acquisition import take_turn
from raftkv.recipes.arguments import DEFAULT_TTL_S, MAX_ATTEMPTS, RETRY_DELAY_S
from raftkv.recipes.cancellation import Cancellable, warn_if_cancelled
from raftkv.recipes.delivery import Delivery, ItemKeys
from raftkv.recipes.held import Held, describe
from raftkv.recipes.protocol import RESOLVES_DOUBT, UnaryKV
from raftkv.recipes.requests import changed_at, created_at, delete, get, one, prefix_end, put, txn, under
from raftkv.recipes.session import CLOSED, RETRY_INTERVAL_S, UNREACHABLE_ERRORS, LeaseOptions, Session, retry_until_known
from raftkv.recipes.sessions import Sessions
from raftkv.recipes.waiters import Position, Waiters, changed, leave, within

ITEM = re.compile(rb"[0-9a-f]{24}-[^/]+")
"""The part of an item's key after `name/items/`. Other keys there are ignored."""
HALF_OF_PRIORITIES = 1 << 31
LOOK_AHEAD = 16
"""The number of items to read in addition to the claimed ones. If another worker claims one first, there are others to choose
from.
"""
LETTERS_AT_ONCE = 16
"""Dead letters in one response, which must stay below its limit with the largest values."""

MAX_RETRY_DELAY_S = 300.0
"""The maximum pause."""


class Item(NamedTuple):
    """An item of the queue."""

    key: bytes
    value: bytes
    revision: int
    """The revision that put it."""


class Retries(NamedTuple):
    """The retry policy for items."""

    attempts: int | None
    """The number of attempts after which an item becomes a dead letter; None: no limit."""
    delay: float
    """Seconds before the second attempt. Doubles for each further one."""

    def pause_after(self, attempt: int) -> int:
        """The pause after an attempt, in whole seconds, as leases have them."""
        return ceil(min(self.delay * 2.0 ** min(attempt - 1, 30), max(self.delay, MAX_RETRY_DELAY_S)))

    def is_last(self, attempt: int) -> bool:
        """Whether no other attempt follows."""
        return self.attempts is not None and attempt >= self.attempts


class Job(Held):
    """A claimed item. The claim ends with `done`, `failed` or `release`."""

    def __init__(
        self, queue: Queue, session: Session, place: Position, item: Item, attempt: int, *, delivery: Delivery | None = None
    ) -> None:
        super().__init__(queue.name, session, place)
        self.value = item.value
        self.attempt = attempt
        """1 for the first worker that gets the item, 2 for the next."""
        self._queue = queue
        self._delivery = delivery
        self._item = item

    async def done(self) -> None:
        """Removes the item, because the work is done.

        Raises:
            LostError: The claim was lost, so another worker may do the work again.
            ConnectError, DeadlineExceededError: The cluster did not respond. The item returns to the queue if it still exists.
        """
        self.check()
        self._end_watching()
        item = self._item
        keys = [self.key] if self._delivery is None else [*self._delivery.keys]
        request = txn([self.guard(), changed_at(item.key, item.revision)], map(delete, (item.key, *keys)))
        removed = False
        try:
            removed = (await self._session.calls.txn(request)).succeeded
        finally:
            self._mark_released()
            if not removed:
                self._session.start(self._session.give_up_key(self.key, self._delete_key))
        if not removed:
            raise LostError(self.name, "its claim has ended, or the item was changed")

    async def failed(self) -> None:
        """Reports that the work has failed. The item is available again after a pause; after the last attempt it becomes a dead letter."""
        await self._end_hold(self._fail)

    async def _fail(self) -> None:
        queue, calls = self._queue, self._session.store
        if queue.retries.is_last(self.attempt):
            if not (await calls.txn(queue.make_dead_letter(self._item, [self.guard()], [delete(self.key)]))).succeeded:
                await self._delete_key()  # the item was changed in the meantime, so it counts as another one
            return
        pause = (await retry_until_known(lambda: queue.calls.grant(queue.retries.pause_after(self.attempt)))).ID
        try:
            await calls.txn(txn([self.guard()], [put(self.key, b"%x" % pause, pause)]))
        except LeaseNotFoundError:  # a call was late, and the pause has passed
            await self._delete_key()

    async def _remove(self) -> bool:
        """As `done`, before a worker has got the item. Unless this returns True, the item stays in the queue."""
        assert self._delivery is not None
        self._mark_released()
        try:
            removed = await self._delivery.remove()
        except BaseException as error:
            await self._take_back(error)
            raise
        if not removed:
            await self._take_back()
        return removed

    async def _take_back(self, failure: BaseException | None = None) -> None:
        """Called if no worker gets this job."""
        assert self._delivery is not None
        self._mark_released()
        await self._delivery.take_back(failure)


class Queue(Cancellable):
    """A queue of work, shared by all clients. Use `put`, and either `get` or `take`.

    Args:
        name: The name of the queue.
        ttl: Seconds after which another client gets the work of one that died or was disconnected.
        max_attempts: Number of failed attempts after which an item becomes a dead letter; None: no limit.
        retry_delay: Seconds before an item is available again after a failed attempt (at least 2, the shortest lease). Doubles
            with each further failure, up to 5 minutes.
    """

    def __init__(
        self,
        sessions: Sessions,
        name: str | bytes,
        *,
        ttl: float = DEFAULT_TTL_S,
        max_attempts: int | None = MAX_ATTEMPTS,
        retry_delay: float = RETRY_DELAY_S,
    ) -> None:
        super().__init__()
        self.name = arguments.text(name)
        self.retries = Retries(
            None if max_attempts is None else arguments.whole("max_attempts", max_attempts, least=1),
            arguments.ttl("retry_delay", retry_delay),
        )
        self.calls = sessions.calls
        self._sessions = sessions
        self._store = sessions.store
        self._ttl = arguments.ttl("ttl", ttl)
        prefix = self.name.encode()
        self._items = prefix + b"/items/"
        self._claims = prefix + b"/claims/"
        self._dead = prefix + b"/dead/"
        self._undelivered = prefix + b"/undelivered/"
        self._line = prefix + b"/line/"

    def __repr__(self) -> str:
        return describe(self, self.name, f"ttl={self._ttl:g}s")

    async def put(self, value: bytes | str, *, priority: int = 0) -> Item:
        """Adds an item. Smaller priorities come out first; they may be negative."""
        priority = arguments.whole("priority", priority, least=-arguments.MAX_INT64)
        if not -HALF_OF_PRIORITIES <= priority < HALF_OF_PRIORITIES:
            raise ArgumentError(f"a priority must fit into 32 bits, and {priority} does not")
        data = arguments.data(value)
        session = await self._sessions.get(LeaseOptions(self._ttl))
        revision = (await self.calls.range(one(self._items))).header.revision
        key = session.key(self._items + b"%08x%016x-" % (priority + HALF_OF_PRIORITIES, revision))
        return await self._add(key, data)

    async def _add(self, key: bytes, value: bytes) -> Item:
        request = txn([created_at(key, 0)], [put(key, value)])

        async def write() -> rpc.TxnResponse:
            before = RESOLVES_DOUBT.set(True)  # a worker may remove the item before a new call compares its key
            try:
                return await self.calls.txn(request)
            finally:
                with suppress(ValueError):  # the garbage collector closes a coroutine in another context
                    RESOLVES_DOUBT.reset(before)

        with warn_if_cancelled(f"{self.name}: put()"):
            response = await retry_until_known(write, within=self._sessions.limit)
        return Item(key, value, response.header.revision)

    async def qsize(self) -> int:
        """The number of items, including claimed ones and those that wait for another attempt."""
        return len(self._only_items((await self.calls.range(under(self._items, keys_only=True))).kvs, self._items))

    async def size(self) -> int:
        """The same as `qsize`."""
        return await self.qsize()

    def _only_items(self, key_values: Sequence[kv.KeyValue], prefix: bytes) -> list[kv.KeyValue]:
        return [each for each in key_values if ITEM.fullmatch(each.key, len(prefix))]

    async def get(self, timeout: float | None = None) -> bytes:
        """Removes and returns the first item. Waits if the queue is empty.

        If the call is cancelled or fails, the item stays in the queue.
        If the program dies right after, the item is lost. Use `take` for work that must be done.

        Args:
            timeout: Maximum wait in seconds; 0: do not wait. None: no limit.

        Raises:
            TimeoutError: There was no item within `timeout`.
        """
        return (await self._get(timeout)).value

    async def _get(self, timeout: float | None) -> Job:
        seconds, clock = arguments.optional_seconds("timeout", timeout), asyncio.get_running_loop().time
        deadline = clock() + (inf if seconds is None else seconds)
        while True:
            job = await self.claim(seconds)
            if await job._remove():  # of this module
                return job
            seconds = max(0.0, deadline - clock())

    @asynccontextmanager
    async def take(self, timeout: float | None = None) -> AsyncGenerator[Job]:
        """Claims the first item for an `async with` block. The item is removed if the block ends normally.

        If the block raises an error, that counts as a failed attempt (`Job.failed`). If it is cancelled or interrupted, the item
        returns to the queue at once. If the session is lost, the block is cancelled and LostError is raised, because another
        worker may have claimed the item.
        """
        job = await self.claim(timeout)
        block = job._enter()
        try:
            yield job
        except BaseException as error:
            try:
                job._leave(block, error)
            finally:
                await (job.failed() if isinstance(error, Exception) else job.release())
            raise
        try:
            job._leave(block, None)
            if not job.ended.is_set():  # the block may have ended the claim itself
                await job.done()
        finally:
            await job.release()

    async def claim(self, timeout: float | None = None) -> Job:
        """As `take`, without a block: end the claim with `done`, `failed` or `release` of the result."""
        seconds = arguments.optional_seconds("timeout", timeout)
        async with self._unless_cancelled(), within(seconds or None, lambda: f"no item in the queue {self.name}"):
            try:
                job = await self._claim_now()
            except LostError:  # it held nothing, so it continues with a new session
                job = await self._claim_now()
            if job is not None:
                return job
            if seconds == 0:
                raise TimeoutError(f"no item in the queue {self.name}")
            while True:
                with suppress(LostError, *UNREACHABLE_ERRORS):  # a waiting worker holds nothing, so it outlasts an outage
                    return await self._sessions.use(LeaseOptions(self._ttl), self._wait_in_line)
                await asyncio.sleep(RETRY_INTERVAL_S)

    async def _claim_now(self) -> Job | None:
        try:
            return await self._sessions.use(LeaseOptions(self._ttl), lambda session: self._claim_first(session, session.calls))
        except LostError as error:
            if error.reason == CLOSED:
                raise ClientClosedError from None
            raise

    async def _wait_in_line(self, session: Session) -> Job:
        place = await take_turn(session, self.name, session.key(self._line), Waiters(self._line))
        waiting = Held(self.name, session, place)
        try:
            job = await self._wait_and_claim(session, waiting)
        except BaseException as error:
            waiting._mark_released()  # `release` leaves the key of a lost session, which may outlast an outage
            await session.undo(session.give_up_key(place.key, lambda: leave(self._store, place)), error)
            raise
        try:
            await waiting.release()
            job.check()
        except BaseException as error:
            await job._take_back(error)  # of this module
            raise
        return job

    async def _wait_and_claim(self, session: Session, waiting: Held) -> Job:
        """Waits for an item, as the first of the waiting workers."""
        while True:
            revision = (await self._store.range(one(self._items))).header.revision
            job = await self._claim_first(session, self._store)
            if job is not None:
                return job
            await session.run(self.name, changed(self._store, self._claims, prefix_end(self._items), revision))
            waiting.check()

    async def _claim_first(self, session: Session, calls: UnaryKV) -> Job | None:
        """Claims the first available item; None: there is none."""
        claims = 0
        while True:
            first_items = get(under(self._items, limit=claims + LOOK_AHEAD, keys_only=True))
            response = await calls.txn(txn([], [get(under(self._claims, keys_only=True)), first_items]))
            claimed, items = (each.response_range for each in response.responses)
            taken = {claim.key.removeprefix(self._claims) for claim in claimed.kvs}
            free = [
                each for each in self._only_items(items.kvs, self._items) if each.key.removeprefix(self._items) not in taken
            ]
            if not free and not items.more:
                return None
            claims = len(claimed.kvs) if free else max(len(claimed.kvs), 2 * claims + LOOK_AHEAD)
            job = await self._claim_one_of(session, calls, free)
            if job is not None:
                return job

    async def _claim_one_of(self, session: Session, calls: UnaryKV, items: Sequence[kv.KeyValue]) -> Job | None:
        """`items` have no values, because all of them together may exceed the limit of a response."""
        for item in items:
            keys = self._keys_of(item.key)
            attempts = await _attempts(calls, item, keys)
            if self.retries.is_last(attempts):  # the last worker died, and could not report the failure
                if (dead := await _read_item(calls, item.key, item.mod_revision)) is not None:
                    await calls.txn(self.make_dead_letter(dead, [created_at(keys.claim, 0)]))
                continue
            session.check(self.name)
            delivery = Delivery(self._sessions, session, item, keys, attempts)
            try:
                if not await delivery.claim():
                    continue
                if (claimed := await _read_item(calls, item.key, delivery.revision)) is not None:
                    delivery.item.value = claimed.value
                    return Job(self, session, Position(keys.claim, delivery.revision), claimed, attempts + 1, delivery=delivery)
            except BaseException as error:
                await delivery.take_back(error)
                raise
            await delivery.take_back()
        return None

    def _keys_of(self, item: bytes) -> ItemKeys:
        name = item.removeprefix(self._items)
        return ItemKeys(self._claims + name, self._undelivered + name)

    # --- dead letters

    def make_dead_letter(
        self, item: Item, compare: Sequence[rpc.Compare], more: Sequence[rpc.RequestOp] = ()
    ) -> rpc.TxnRequest:
        """The transaction that makes an item a dead letter, if `compare` is true."""
        dead = put(self._dead + item.key.removeprefix(self._items), item.value)
        return txn(
            [*compare, changed_at(item.key, item.revision)],
            [dead, delete(item.key), delete(self._keys_of(item.key).undelivered), *more],
        )

    async def dead_letters(self) -> list[Item]:
        """The items that have failed too often, in the order of the queue."""
        letters: list[Item] = []
        request = under(self._dead, limit=LETTERS_AT_ONCE)
        while True:
            response = await self.calls.range(request)
            letters += [Item(each.key, each.value, each.mod_revision) for each in self._only_items(response.kvs, self._dead)]
            if not response.more:
                return letters
            request.key = response.kvs[-1].key + b"\0"

    async def requeue(self, *letters: Item) -> int:
        """Puts dead letters back to their old positions in the queue, with a new count of attempts. Without arguments: all of them.

        Returns their number, without those that were already put back or deleted.
        """
        moved = 0
        for letter in letters or await self.dead_letters():
            key = self._items + letter.key.removeprefix(self._dead)
            there = [changed_at(letter.key, letter.revision), created_at(key, 0)]
            request = txn(there, [put(key, letter.value), delete(letter.key)])
            moved += (await self.calls.txn(request)).succeeded
        return moved


async def _read_item(calls: UnaryKV, key: bytes, revision: int) -> Item | None:
    """An item with its value; None: it was changed or removed after `revision`."""
    stored = (await calls.range(one(key))).kvs
    return Item(key, stored[0].value, revision) if stored and stored[0].mod_revision == revision else None


async def _attempts(calls: UnaryKV, item: kv.KeyValue, keys: ItemKeys) -> int:
    """How often an unclaimed item has reached a worker."""
    if item.version == 1:
        return 0
    counts = (await calls.range(one(keys.undelivered))).kvs
    # A client of an earlier version leaves the count behind when it makes the item a dead letter, which may be requeued.
    return item.version - 1 - sum(int(count.value) for count in counts if count.mod_revision > item.create_revision)
