"""A semaphore: a fair lock with numbered slots. `slot_keys` describes its keys.

    name/line/...  --the first client waits until it fits, and exchanges its keys-->  name/held/...

Only the first waiting client watches the holders and the stored limit, so a release wakes one client.

The limit. A client that does not wait takes its slots from any position, if that leaves enough for the clients before it. The
limit holds, because the holder that entered the line last has counted all the others, as holders or as clients before it. That
includes clients of 0.9, which count keys. An exchange fails if the stored limit has changed since the client has read it.

The numbers. A client takes the lowest free ones, after those that the clients before it need. Clients that do not wait may still
choose the same number. So each write of numbers also reads the other holders, and the later writer chooses again before its hold
begins. A comparison of all holders would instead admit one such client per round trip.
"""

import asyncio
from collections.abc import Callable, Coroutine, Iterable, Sequence
from contextlib import suppress
from functools import partial
from itertools import count as count_from
from itertools import islice
from math import inf
from typing import Any, NamedTuple

from raftkv.errors import (
    AnswerNotKeptError,
    ArgumentError,
    LimitConflictError,
    LimitTooLowError,
    LostError,
    NotAcquiredError,
    SessionExpiredError,
)
from raftkv.pb import kv, rpc
from raftkv.recipes import arguments, key_names
from raftkv.recipes.acquisition import Acquirable, delete_after
from raftkv.recipes.arguments import DEFAULT_TTL_S
from raftkv.recipes.cancellation import warn_if_cancelled
from raftkv.recipes.held import Held
from raftkv.recipes.key_names import HAND_OVER
from raftkv.recipes.protocol import UnaryKV
from raftkv.recipes.requests import changed_at, created_at, delete, found, get, one, prefix_end, put, txn, under
from raftkv.recipes.session import Session, retry_until_known
from raftkv.recipes.sessions import Sessions
from raftkv.recipes.signal import call_back
from raftkv.recipes.slot_keys import HELD, LINE, Holder, holder_of, limit_key, limit_of
from raftkv.recipes.waiters import (
    FRONT,
    EnterResult,
    Position,
    Waiters,
    WaitingFor,
    changed,
    enter,
    wait_at_front,
    wait_for_turn,
)

MAX_COUNT = 63
"""An exchange has two operations for each slot and one read, and a transaction has at most 128 by default."""
MAX_LABEL_CHARS = 255
"""Each acquisition reads the labels of all holders."""
MAX_LOST_RESPONSES = 3
"""For one write. A response that exceeds the client's limit raises the same error each time."""
_DELETED = "its key was deleted while it waited"


class HeldSlots(Held):
    """One or more slots of a semaphore. They have one token, and are released or lost together."""

    def __init__(self, name: str, session: Session, place: Position, holder: Holder, further_keys: Sequence[bytes]) -> None:
        self.slots = holder.slots
        """Its numbers in ascending order, from 0 on and below the limit. No other holder has one of them."""
        self.label = holder.label
        self._further_keys = further_keys
        super().__init__(name, session, place)

    async def _delete_key(self) -> None:
        keys = [self.key, self.key + HAND_OVER] if self.hand_over_requested.announced else [self.key]
        further = [delete(key) for key in self._further_keys]
        await self._session.store.txn(txn([self.guard()], [*map(delete, keys), *further], further))

    def _lose(self, reason: str) -> None:
        """If another client has deleted the first key, the further ones would block clients of 0.9 while the lease lasts."""
        session = self._session
        if self._further_keys and not (self._released or self._key_lost) and session.usable and not session.ending:
            request = txn([self.guard()], [], map(delete, self._further_keys))
            session.start(session.give_up_key(self._further_keys[0], partial(session.store.txn, request)))
        super()._lose(reason)


class Semaphore(Acquirable[HeldSlots]):
    """A lock with `limit` numbered slots, which clients get in the order of their requests.

    `Client.semaphore` describes the arguments.
    """

    _KIND = key_names.SEMAPHORE

    def __init__(
        self,
        sessions: Sessions,
        name: str | bytes,
        limit: int,
        *,
        count: int = 1,
        label: str = "",
        ttl: float = DEFAULT_TTL_S,
        timeout: float | None = None,
        blocking: bool = True,
        delay: float = 0.0,
        disconnect_grace: float | None = None,
        stop_timeout: float | None = None,
    ) -> None:
        super().__init__(
            sessions,
            name,
            ttl=ttl,
            timeout=timeout,
            blocking=blocking,
            delay=delay,
            disconnect_grace=disconnect_grace,
            stop_timeout=stop_timeout,
        )
        self._default = _checked_holder(limit, count, label)
        self._keys = _Keys(self._prefix + LINE, self._prefix + HELD, limit_key(self.name.encode()))

    @property
    def _identity(self) -> object:
        return object()  # one owner may have several holds

    async def acquire(
        self,
        blocking: bool | None = None,  # noqa: FBT001   # as for the locks of threading
        timeout: float | None = None,
        *,
        count: int | None = None,
        label: str | None = None,
        owner: object = None,
    ) -> HeldSlots:
        """Waits until `count` slots are free, and takes them at once. Later requests wait behind this one, even smaller ones.

        `count` and `label` default to those of the semaphore. The other arguments and errors are those of a lock's `acquire`.

        Raises:
            LimitConflictError: No limit is stored, and a holder or waiting client has passed another one.
            LimitTooLowError: `count` exceeds the limit, at the call or when the client is the first in line.
        """
        limit, size, _, default_label, _ = self._default
        holder = _checked_holder(limit, size if count is None else count, default_label if label is None else label)
        return await self._acquire_with(partial(self._acquire, holder=holder), blocking=blocking, timeout=timeout, owner=owner)

    async def set_limit(self, limit: int | None) -> None:
        """Stores a limit, which overrides the argument of all clients. None removes it.

        A higher limit admits waiting clients. After a lower one, the holders keep their slots, and new holders wait until they fit.
        """
        key = self._keys.limit
        write = delete(key) if limit is None else put(key, b"%d" % arguments.whole("limit", limit, least=1))
        with warn_if_cancelled(f"{self.name}: set_limit()"):
            await self._sessions.calls.txn(txn([], [write]))

    async def get_limit(self) -> int:
        """The limit that applies to this client: the stored one, or else its argument."""
        response = await self._sessions.calls.range(one(self._keys.limit))
        return _Usage(self._keys, response.header.revision, response.kvs).stored_limit or self._default.limit

    async def locked(self) -> bool:
        """Whether all slots are taken, according to the cluster."""
        usage = await self._keys.read(self._sessions.calls)
        return _size(usage.holds) >= (usage.stored_limit or self._default.limit)

    async def _read_contenders(self) -> list[kv.KeyValue]:
        usage = await self._keys.read(self._sessions.calls, line_before=arguments.MAX_INT64)
        return [each for each, _ in usage.holds + usage.ahead]

    async def _acquire(
        self, session: Session, *, blocking: bool, waiting_for: WaitingFor, holder: Holder | None = None
    ) -> HeldSlots:
        return await _Acquisition(session, self.name, self._keys, holder or self._default).run(
            waiting_for if blocking else None
        )


def _checked_holder(limit: int, count: int, label: str) -> Holder:
    holder = Holder(
        arguments.whole("limit", limit, least=1), arguments.whole("count", count, least=1), (), arguments.text(label, "a label")
    )
    if holder.size > MAX_COUNT:
        raise ArgumentError(f"count must be at most {MAX_COUNT}, not {count!r}")
    if len(holder.label) > MAX_LABEL_CHARS:
        raise ArgumentError(f"a label must have at most {MAX_LABEL_CHARS} characters, not {len(holder.label)}")
    return holder


# --- reading


class _Keys(NamedTuple):
    """The two folders of a semaphore, and the key of its stored limit."""

    line: bytes
    held: bytes
    limit: bytes

    async def read(self, calls: UnaryKV, *, line_before: int = 0) -> _Usage:
        """Reads the holders and the stored limit, and the waiting clients that are older than the revision `line_before`."""
        reads = [under(self.held)]
        if line_before:
            reads.append(rpc.RangeRequest(key=self.line, range_end=prefix_end(self.line), max_create_revision=line_before - 1))
        response = await calls.txn(txn([], map(get, reads)))
        return _Usage(self, response.header.revision, *(each.response_range.kvs for each in response.responses))


type _Client = tuple[kv.KeyValue, Holder | None]
"""The first key of a hold or a waiting client, and its value; None for 0.9."""


def _clients(folder: bytes, keys: Iterable[kv.KeyValue]) -> list[_Client]:
    members = Waiters(folder).members(keys)
    return [(each, holder) for each in members if (holder := holder_of(each.value)) is None or holder.first]


def _size(clients: Iterable[_Client]) -> int:
    return sum(1 if holder is None else holder.size for _, holder in clients)


class _Usage:
    """The holds and the limit at one revision."""

    def __init__(self, keys: _Keys, revision: int, held: Sequence[kv.KeyValue], ahead: Sequence[kv.KeyValue] = ()) -> None:
        self.revision = revision
        self.holds = _clients(keys.held, held)
        self.ahead = sorted(_clients(keys.line, ahead), key=lambda client: client[0].create_revision)
        stored = next((each for each in held if each.key == keys.limit), None)
        self.stored_limit = None if stored is None else limit_of(stored.value)
        self.limit_revision = 0 if stored is None else stored.mod_revision

    def passed_limits(self) -> list[int]:
        """Those of the holders, or else that of the first waiting client. A later one may be about to fail for its limit."""
        limits = [holder.limit for _, holder in self.holds if holder is not None]
        return limits or [holder.limit for _, holder in self.ahead if holder is not None][:1]

    def numbers_of_others(self, key: bytes, *, written_before: float = inf) -> set[int]:
        """The numbers of all holds except that of `key`."""
        return {
            slot
            for each, holder in self.holds
            if holder is not None and each.key != key and each.mod_revision < written_before
            for slot in holder.slots
        }

    def choose(self, key: bytes, size: int) -> tuple[int, ...]:
        """Free numbers for the hold of `key`. They are below any limit that it fits into, together with the clients ahead."""
        taken = self.numbers_of_others(key)
        reserved = sum(holder.size for _, holder in self.ahead if holder is not None)
        return tuple(islice((slot for slot in count_from() if slot not in taken), reserved, reserved + size))


# --- acquiring


async def _until_answered[Result](write: Callable[[], Coroutine[Any, Any, Result]], within_s: float) -> Result:
    """Repeats an idempotent write that also reads the holders. If its response is lost, the cluster may not have kept it."""
    for _ in range(MAX_LOST_RESPONSES):
        with suppress(AnswerNotKeptError):
            return await retry_until_known(write, within=within_s)
    return await retry_until_known(write, within=within_s)


class _Acquisition:
    """One attempt to acquire, with keys of its own."""

    def __init__(self, session: Session, name: str, keys: _Keys, holder: Holder) -> None:
        self._session = session
        self._name = name
        self._keys = keys
        self._holder = holder
        self._line_keys = [session.key(keys.line) for _ in range(holder.size)]
        self._held_keys = [session.key(keys.held) for _ in range(holder.size)]
        self._calls, self._within_s = session.calls, session.limit

    async def run(self, waiting_for: WaitingFor | None) -> HeldSlots:
        """Returns the hold, or deletes all its keys. Without `waiting_for`, it does not wait for other clients."""
        session, key = self._session, self._line_keys[0]
        entering = session.start(_until_answered(self._enter, session.limit))
        try:
            entry = await session.wait(self._name, entering)
            session.owners.add(key, holds=False)
            place = await session.run(self._name, self._take(entry, waiting_for))
        except BaseException as error:
            await session.undo(self._withdraw(entering), error)
            if isinstance(error, SessionExpiredError):
                raise LostError(self._name, _DELETED) from error
            raise
        finally:
            session.owners.remove(key)
        return HeldSlots(self._name, session, place, self._holder, self._held_keys[1:])

    async def _withdraw(self, entering: asyncio.Task[EnterResult]) -> None:
        """Leaves the line first, so that an exchange in flight either fails or precedes the second deletion."""
        await delete_after(entering, self._session, *self._line_keys)
        if self._holder.slots:
            await delete_after(entering, self._session, *self._held_keys)

    async def _enter(self) -> EnterResult:
        line, key, value = Waiters(self._keys.line), self._line_keys[0], self._holder.encode()
        held, further = under(self._keys.held), self._puts(self._line_keys)[1:]
        return await enter(self._calls, line, key, self._session.lease, value, front=FRONT, also_read=held, also_write=further)

    def _puts(self, keys: Sequence[bytes]) -> list[rpc.RequestOp]:
        return [put(key, self._holder._replace(first=key == keys[0]).encode(), self._session.lease) for key in keys]

    async def _take(self, entry: EnterResult, waiting_for: WaitingFor | None) -> Position:
        """Waits until the slots are free, and takes them."""
        assert entry.also_read is not None, "`_enter` reads the holders"
        keys, usage = self._keys, _Usage(self._keys, entry.header.revision, entry.also_read.kvs)
        line_before = 0
        if entry.before is not None:
            if waiting_for is None:
                line_before = entry.place.revision
            else:
                await self._wait_in_line(entry, usage, waiting_for)
            usage = await keys.read(self._calls, line_before=line_before)
        while True:
            if _size(usage.holds + usage.ahead) + self._holder.size <= self._checked_limit(usage):
                if (place := await self._exchange(entry.place, usage)) is not None:
                    return place
            elif waiting_for is None:
                raise NotAcquiredError(self._name)
            else:
                self._remove_call_timeout()
                call_back(waiting_for, usage.holds[0][0].key)
                await changed(self._session.store, keys.held, prefix_end(keys.held), usage.revision)
            usage = await keys.read(self._calls, line_before=line_before)

    async def _wait_in_line(self, entry: EnterResult, usage: _Usage, waiting_for: WaitingFor) -> None:
        """Checks the limit first, so that a wrong one fails without a wait."""
        if usage.stored_limit is None and not usage.passed_limits():
            usage = await self._keys.read(self._calls, line_before=entry.place.revision)
        self._checked_limit(usage)
        self._remove_call_timeout()
        store, line = self._session.store, Waiters(self._keys.line)
        if not await wait_at_front(store, line, entry, waiting_for):
            await wait_for_turn(store, line, entry.place, waiting_for=waiting_for)

    def _remove_call_timeout(self) -> None:
        """A client that has begun to wait continues to wait while the cluster is unreachable."""
        self._calls, self._within_s = self._session.store, inf

    def _checked_limit(self, usage: _Usage) -> int:
        limit = usage.stored_limit or self._holder.limit
        if usage.stored_limit is None and (others := set(usage.passed_limits()) - {limit}):
            raise LimitConflictError(self._name, limit, min(others))
        if self._holder.size > limit:
            raise LimitTooLowError(self._name, self._holder.size, limit)
        return limit

    async def _exchange(self, place: Position, usage: _Usage) -> Position | None:
        """Replaces its keys in the line by keys among the holders. None: the stored limit has changed."""
        keys, key = self._keys, self._held_keys[0]
        self._holder = self._holder._replace(slots=usage.choose(key, self._holder.size))
        newer = rpc.RangeRequest(key=keys.held, range_end=prefix_end(keys.held), min_mod_revision=usage.revision + 1)
        response = await self._write(
            [created_at(place.key, place.revision), changed_at(keys.limit, usage.limit_revision)],
            [get(newer), *self._puts(self._held_keys), *map(delete, self._line_keys)],
            [get(one(place.key))],
        )
        if response.succeeded:
            if self._usage_in(response).numbers_of_others(key).isdisjoint(self._holder.slots):
                return Position(key, response.header.revision)
        elif found(response, 0) is not None:
            return None
        return await self._confirm_numbers()

    async def _confirm_numbers(self) -> Position:
        """Chooses again while an earlier writer has one of its numbers. Also finds an exchange whose response was lost."""
        key, read = self._held_keys[0], get(under(self._keys.held))
        usage = await self._keys.read(self._calls)
        while True:
            own, holder = next(((each, holder) for each, holder in usage.holds if each.key == key), (None, None))
            if own is None or holder is None:
                raise LostError(self._name, _DELETED)
            if usage.numbers_of_others(key, written_before=own.mod_revision).isdisjoint(holder.slots):
                self._holder = holder
                return Position(key, own.create_revision)
            self._holder = holder._replace(slots=usage.choose(key, holder.size))
            response = await self._write([changed_at(key, own.mod_revision)], [*self._puts(self._held_keys), read], [read])
            usage = self._usage_in(response, -1)

    async def _write(
        self, compare: Sequence[rpc.Compare], success: Sequence[rpc.RequestOp], failure: Sequence[rpc.RequestOp]
    ) -> rpc.TxnResponse:
        return await _until_answered(partial(self._calls.txn, txn(compare, success, failure)), self._within_s)

    def _usage_in(self, response: rpc.TxnResponse, position: int = 0) -> _Usage:
        return _Usage(self._keys, response.header.revision, response.responses[position].response_range.kvs)
