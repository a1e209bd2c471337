"""A queue of work that all clients share. `queue_keys` has its keys.

    put --producer--> item --backlog chooses, delivery claims--> Job --done--> removed
                       ^-----------------failed, released, lost--'  '--failed in the last attempt--> dead letter

Each claim writes the item again, unchanged, so the version of its key counts all attempts, including those of workers that died.
After a failed attempt the claim stays, with a lease that is not renewed, and the item waits until it expires. So no clocks are
compared, and clients of earlier versions, which know only items and claims, wait as well.
"""

import asyncio
from collections.abc import AsyncGenerator, Callable, Iterable, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from math import inf
from typing import NamedTuple

from raftkv.errors import ArgumentError, ClientClosedError, LostError, QuotaExceededError, TooManyOperationsError
from raftkv.pb import kv, rpc
from raftkv.recipes import arguments
from raftkv.recipes.acquisition import delete_after, take_turn
from raftkv.recipes.arguments import DEFAULT_TTL_S, MAX_ATTEMPTS, RETRY_DELAY_S
from raftkv.recipes.backlog import Backlog
from raftkv.recipes.cancellation import Cancellable
from raftkv.recipes.delivery import Delivery, check_return, read_item
from raftkv.recipes.held import Held, describe
from raftkv.recipes.producer import Addition, Producer
from raftkv.recipes.protocol import UnaryKV
from raftkv.recipes.queue_job import UNREPORTED, Job, Retries, failure_now, set_aside
from raftkv.recipes.queue_keys import HALF_OF_PRIORITIES, ITEM, Failure, QueueKeys, id_of, name_of
from raftkv.recipes.requests import changed_at, created_at, delete, one, prefix_end, put, txn, under
from raftkv.recipes.session import CLOSED, RETRY_INTERVAL_S, UNREACHABLE_ERRORS, LeaseOptions, Session, retry_until_known
from raftkv.recipes.sessions import Sessions
from raftkv.recipes.waiters import Waiters, changed, leave, within

LETTERS_AT_ONCE = 16
"""Dead letters in one response, which must stay below its limit with the largest values."""
MAX_ID_BYTES = 256


class Item(NamedTuple):
    """An item of the queue."""

    key: bytes
    value: bytes
    revision: int
    """The revision that put it."""

    @property
    def id(self) -> str | None:
        """The id with which it was put."""
        return id_of(name_of(self.key))


class _FirstInLine(Held):
    """The place of the waiting worker that watches the items."""

    _REPORTED_AS_HOLDER = False


class Queue(Cancellable):
    """A queue of work, shared by all clients. Use `put`, and either `get` or `take`.

    Args:
        name: The name of the queue.
        ttl: Seconds after which another client gets the work of one that died or was disconnected.
        max_attempts: Number of failed attempts after which an item becomes a dead letter; None: no limit.
        retry_delay: Seconds before an item is available again after a failed attempt (at least 2, the shortest lease). Doubles
            with each further failure, up to 5 minutes.
        time_limit: Seconds after which a claim ends as a failed attempt, even if its worker lives; None: no limit.
    """

    def __init__(
        self,
        sessions: Sessions,
        name: str | bytes,
        *,
        ttl: float = DEFAULT_TTL_S,
        max_attempts: int | None = MAX_ATTEMPTS,
        retry_delay: float = RETRY_DELAY_S,
        time_limit: float | None = None,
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
        self._time_limit_s = None if time_limit is None else arguments.ttl("time_limit", time_limit)
        self._keys = QueueKeys(self.name.encode())

    def __repr__(self) -> str:
        return describe(self, self.name, f"ttl={self._ttl:g}s")

    async def put(
        self,
        value: bytes | str,
        *,
        priority: int = 0,
        id: str | None = None,  # noqa: A002   # the name that other queues use
        compare: Iterable[rpc.Compare] = (),
        success: Iterable[rpc.RequestOp] = (),
    ) -> Item:
        """Adds an item. Those of one client and priority come out in the order of its calls.

        Args:
            value: What the worker gets.
            priority: Smaller ones come out first; it may be negative.
            id: Adds nothing while an item or dead letter with this id exists.
            compare: Comparisons as for `txn`, such as `leadership.guard()`. Adds nothing unless all are true.
            success: Operations as for `txn`. They are committed with the item, or not at all.

        Raises:
            DuplicateItemError: The id is in use.
            CompareFailedError: A comparison is false.
        """
        ids = None if id is None else [id]
        return (await self.put_all([value], priority=priority, ids=ids, compare=compare, success=success))[0]

    async def put_all(
        self,
        values: Iterable[bytes | str],
        *,
        priority: int = 0,
        ids: Iterable[str] | None = None,
        compare: Iterable[rpc.Compare] = (),
        success: Iterable[rpc.RequestOp] = (),
    ) -> list[Item]:
        """As `put`, for several items in one transaction: it adds all or none. `ids` has one id for each value."""
        priority = arguments.whole("priority", priority, least=-arguments.MAX_INT64)
        if not -HALF_OF_PRIORITIES <= priority < HALF_OF_PRIORITIES:
            raise ArgumentError(f"a priority must fit into 32 bits, and {priority} does not")
        data = [arguments.data(each) for each in _several("values", values)]
        addition = Addition(data, _checked_ids(ids, len(data)), priority, [*compare], [*success], LeaseOptions(self._ttl))
        if not (data or addition.compare or addition.success):
            return []
        producer = self._sessions.by_name(Producer).get(self.name) or Producer(self._sessions, self.name)
        try:
            keys, revision = await producer.add(addition)
        except TooManyOperationsError as error:
            error.add_note("Each item is one operation, and each id another. Put fewer at once, or raise --max-txn-ops.")
            raise
        return [Item(key, value, revision) for key, value in zip(keys, data, strict=True)]

    async def qsize(self) -> int:
        """The number of items, including claimed ones and those that wait for another attempt."""
        return len(_only_items((await self.calls.range(under(self._keys.items, keys_only=True))).kvs, self._keys.items))

    async def size(self) -> int:
        """The same as `qsize`."""
        return await self.qsize()

    async def get(self, timeout: float | None = None) -> bytes:
        """Removes and returns the first item. Waits if the queue is empty.

        If the call is cancelled or fails, the item stays in the queue.
        If the program dies right after, the item is lost. Use `take` for work that must be done.

        Args:
            timeout: Maximum wait in seconds; 0: do not wait. None: no limit.

        Raises:
            TimeoutError: There was no item within `timeout`.
            RecipeError: A quota could keep an interrupted call from returning its item. Use `take`.
        """
        return (await self._get(timeout)).value

    async def _get(self, timeout: float | None) -> Job:
        seconds, clock = arguments.optional_seconds("timeout", timeout), asyncio.get_running_loop().time
        deadline = clock() + (inf if seconds is None else seconds)
        while True:
            job = await self._claim(seconds, removes=True)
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
                await (job.failed(error) if isinstance(error, Exception) else job.release())
            raise
        try:
            job._leave(block, None)
            if not job.ended.is_set():  # the block may have ended the claim itself
                await job._finish()
        finally:
            await job.release()

    async def claim(self, timeout: float | None = None) -> Job:
        """As `take`, without a block: end the claim with `done`, `failed` or `release` of the result."""
        job = await self._claim(timeout)
        if self._time_limit_s is not None:
            job._limit_time(self._time_limit_s)
        return job

    async def _claim(self, timeout: float | None, *, removes: bool = False) -> Job:
        seconds = arguments.optional_seconds("timeout", timeout)
        async with self._unless_cancelled(), within(seconds or None, lambda: f"no item in the queue {self.name}"):
            if removes:
                await check_return(self._sessions, self._keys)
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
        try:
            place = await take_turn(session, self.name, session.key(self._keys.line), Waiters(self._keys.line))
        except QuotaExceededError:  # a full queue has no room for its line, so each worker watches
            return await self._wait_and_claim(session, partial(session.check, self.name))
        waiting = _FirstInLine(self.name, session, place)
        try:
            job = await self._wait_and_claim(session, waiting.check)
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

    async def _wait_and_claim(self, session: Session, check: Callable[[], None]) -> Job:
        """Waits for an item, as the first of the waiting workers. `check` raises LostError if it has lost that place."""
        while True:
            revision = (await self._store.range(one(self._keys.items))).header.revision
            job = await self._claim_first(session, self._store)
            if job is not None:
                return job
            await session.run(self.name, changed(self._store, self._keys.claims, prefix_end(self._keys.items), revision))
            check()

    async def _claim_first(self, session: Session, calls: UnaryKV) -> Job | None:
        """Claims the first available item; None: there is none."""
        backlogs = self._sessions.by_name(Backlog)
        backlog = backlogs.get(self.name) or Backlog(self._keys)
        try:
            while not backlog.contended:
                if (item := await backlog.choose(calls)) is None:
                    return None
                if (job := await self._claim_item(session, calls, backlog, item)) is not None:
                    return job
            return await self._claim_with_ticket(session, calls, backlog)
        finally:
            backlog.keep_in(backlogs, self.name)

    async def _claim_with_ticket(self, session: Session, calls: UnaryKV, backlog: Backlog) -> Job | None:
        key = session.key(self._keys.tickets + b"t")  # without the letter, it would look like a lock
        taking = session.start(retry_until_known(partial(backlog.take_ticket, calls, key, session.lease), within=session.limit))
        try:
            ticket = await session.wait(self.name, taking)
            while (item := await backlog.choose(calls, ticket)) is not None:
                if (job := await self._claim_item(session, calls, backlog, item, [delete(key)])) is not None:
                    return job
        except BaseException as error:
            await session.undo(delete_after(taking, session, key), error)
            raise
        await session.finish(session.start(delete_after(taking, session, key)))
        return None

    async def _claim_item(
        self, session: Session, calls: UnaryKV, backlog: Backlog, item: kv.KeyValue, also: Sequence[rpc.RequestOp] = ()
    ) -> Job | None:
        """`item` has no value, because those of a whole window may exceed the limit of a response."""
        name = name_of(item.key)
        attempts = await _attempts(calls, item, self._keys.undelivered + name)
        if self.retries.is_last(attempts):
            if (dead := await read_item(calls, item.key, item.mod_revision)) is not None:
                unclaimed = created_at(self._keys.claims + name, 0)
                await set_aside(calls, self._keys, dead, unclaimed, failure_now(UNREPORTED, attempts))
            return None
        session.check(self.name)
        delivery = Delivery(self._sessions, session, item, self._keys, attempts)
        try:
            if not await delivery.claim(also):
                backlog.contended = True
                return None
            if await delivery.confirm(calls):
                return Job(self.name, session, delivery, self.retries)
        except BaseException as error:
            await delivery.take_back(error)
            raise
        await delivery.take_back()
        return None

    # --- dead letters

    async def dead_letters(self) -> list[Item]:
        """The items that have failed too often, in the order of the queue."""
        letters: list[Item] = []
        request = under(self._keys.dead, limit=LETTERS_AT_ONCE)
        while True:
            response = await self.calls.range(request)
            letters += [Item(each.key, each.value, each.mod_revision) for each in _only_items(response.kvs, self._keys.dead)]
            if not response.more:
                return letters
            request.key = response.kvs[-1].key + b"\0"

    async def failure(self, letter: Item) -> Failure | None:
        """The last error of a dead letter, with its time and worker; None: it has no record, because 0.9 or a full queue made it."""
        records = (await self.calls.range(one(self._keys.errors + name_of(letter.key)))).kvs
        return Failure.decode(records[0].value) if records and records[0].mod_revision == letter.revision else None

    async def remove(self, item: Item) -> bool:
        """Deletes an item or dead letter, and returns whether it existed. A worker that has claimed it loses its claim."""
        name = name_of(item.key)
        removals = self._keys.removal(name), self._keys.removal(name, dead=True)
        response = await self.calls.txn(txn([created_at(self._keys.dead + name, 0)], *removals))
        return bool(response.responses[0].response_delete_range.deleted)

    async def requeue(self, *letters: Item) -> int:
        """Puts dead letters back to their old positions in the queue, with a new count of attempts. Without arguments: all of them.

        Returns their number, without those that were already put back or deleted.
        """
        moved = 0
        for letter in letters or await self.dead_letters():
            name = name_of(letter.key)
            key = self._keys.items + name
            there = [changed_at(letter.key, letter.revision), created_at(key, 0)]
            request = txn(there, [put(key, letter.value), delete(letter.key), delete(self._keys.errors + name)])
            moved += (await self.calls.txn(request)).succeeded
        return moved


def _several[Element](name: str, elements: Iterable[Element]) -> list[Element]:
    if isinstance(elements, str | bytes):
        raise ArgumentError(f"{name} must be a list, not one {type(elements).__name__}")
    return list(elements)


def _checked_ids(ids: Iterable[str] | None, count: int) -> Sequence[str | None]:
    if ids is None:
        return [None] * count
    texts = [arguments.text(each, "an id") for each in _several("ids", ids)]
    if not count == len(texts) == len(set(texts)):
        raise ArgumentError(f"{count} values need {count} different ids, not {texts!r:.200}")
    for each in texts:
        if not 0 < len(each.encode()) <= MAX_ID_BYTES:
            raise ArgumentError(f"an id must have 1 to {MAX_ID_BYTES} bytes, not {each!r:.60}")
    return texts


def _only_items(key_values: Sequence[kv.KeyValue], folder: bytes) -> list[kv.KeyValue]:
    return [each for each in key_values if ITEM.fullmatch(each.key, len(folder))]


async def _attempts(calls: UnaryKV, item: kv.KeyValue, undelivered: bytes) -> int:
    """How often an unclaimed item has reached a worker."""
    if item.version == 1:
        return 0
    counts = (await calls.range(one(undelivered))).kvs
    # A client of an earlier version leaves the count behind when it makes the item a dead letter, which may be requeued.
    return item.version - 1 - sum(int(count.value) for count in counts if count.mod_revision > item.create_revision)
