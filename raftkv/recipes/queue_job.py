"""A worker's claim of an item of a queue, and the ways in which it ends."""

import asyncio
from collections.abc import Iterable
from datetime import UTC, datetime
from functools import partial
from math import ceil
from traceback import format_exception_only
from typing import NamedTuple

from raftkv._runtime.clock import unix_time
from raftkv.errors import CompareFailedError, LeaseNotFoundError, LostError, QuotaExceededError, RaftKVError, RequestError
from raftkv.pb import kv, rpc
from raftkv.recipes.delivery import Delivery
from raftkv.recipes.held import Held
from raftkv.recipes.protocol import UnaryKV
from raftkv.recipes.queue_keys import Failure, QueueKeys, id_of, name_of
from raftkv.recipes.requests import changed_at, delete, nested, put, txn
from raftkv.recipes.session import Session, retry_until_known
from raftkv.recipes.waiters import Position

MAX_ERROR_CHARACTERS = 1000
UNREPORTED = "the last attempt has ended without a report: its worker died, or lost or released its claim"
MAX_RETRY_DELAY_S = 300.0
"""The maximum pause."""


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


def failure_now(error: str, attempts: int, worker: str | None = None) -> Failure:
    """The record of a last attempt that has just ended."""
    return Failure(error[:MAX_ERROR_CHARACTERS], attempts, datetime.fromtimestamp(unix_time(), UTC), worker)


async def set_aside(calls: UnaryKV, keys: QueueKeys, item: kv.KeyValue, guard: rpc.Compare, failure: Failure) -> bool:
    """Makes an item a dead letter, if `guard` is true and the item is unchanged."""
    name, compare = name_of(item.key), [guard, changed_at(item.key, item.mod_revision)]
    move = [put(keys.dead + name, item.value), *map(delete, (item.key, keys.claims + name, keys.undelivered + name))]
    try:
        return (await calls.txn(txn(compare, [*move, put(keys.errors + name, failure.encode())]))).succeeded
    except QuotaExceededError:  # the move alone needs no room
        return (await calls.txn(txn(compare, move))).succeeded


class Job(Held):
    """A claimed item. The claim ends with `done`, `failed` or `release`."""

    def __init__(self, name: str, session: Session, delivery: Delivery, retries: Retries) -> None:
        self._time_limit: asyncio.TimerHandle | None = None
        super().__init__(name, session, Position(delivery.claim_key, delivery.revision))
        self.value = delivery.item.value
        self.id = id_of(name_of(self.key))
        """The id with which the item was put."""
        self.attempt = delivery.attempts + 1
        """1 for the first worker that gets the item, 2 for the next."""
        self._delivery = delivery
        self._retries = retries
        self._refusal: RaftKVError | None = None
        """Why a `done` has left the claim."""

    def guard(self) -> rpc.Compare:
        """A comparison that makes a transaction effective only while this is held."""
        return changed_at(self.key, self.token)  # a failed attempt writes the key again

    async def done(self, *, compare: Iterable[rpc.Compare] = (), success: Iterable[rpc.RequestOp] = ()) -> None:
        """Removes the item, because the work is done.

        Args:
            compare: Comparisons as for `txn`. The item is removed only if all are true.
            success: Operations as for `txn`, such as the put of a result. They are committed with the removal, or not at all.

        Raises:
            CompareFailedError: A comparison is false. The claim stays, as it does if the cluster refuses these arguments. Unless
                another `done` succeeds, the end of a `take` block then counts as a failed attempt.
            LostError: The claim was lost, so another worker may do the work again.
            ConnectError, DeadlineExceededError: The cluster did not respond. The item returns to the queue if it still exists.
        """
        compare, success = [*compare], [*success]
        claimed = [self.guard(), changed_at(self._delivery.item.key, self.token)]
        removal = self._delivery.keys.removal(name_of(self.key))
        request = txn([*claimed, *compare], [*success, *removal], [nested(txn(claimed))] if compare else [])
        self.check()
        self._end_watching()
        removed = False
        refusal: RaftKVError | None = None
        try:
            response = await self._session.calls.txn(request)
            removed = response.succeeded
            if not removed and any(each.response_txn.succeeded for each in response.responses):
                refusal = self._refusal = CompareFailedError(self.name, "the item was not removed")
        except RequestError as error:
            if not (compare or success) or error.executed is not False:
                raise
            refusal = self._refusal = error
        finally:
            if refusal is not None and not self._release_queued:
                self._resume()
            else:
                self._mark_released()
                if not removed:
                    self._session.start(self._session.give_up_key(self.key, self._delete_key))
        if not removed:
            raise refusal or LostError(self.name, "its claim has ended, or the item was changed")

    async def _finish(self) -> None:
        """Called when its block has ended normally. After a refused `done`, a removal would lose the program's writes."""
        await (self.done() if self._refusal is None else self.failed(self._refusal))

    async def failed(self, error: BaseException | str = "the worker has reported a failure") -> None:
        """Reports that the work has failed. The item is available again after a pause.

        After the last attempt it becomes a dead letter, which records `error`.
        """
        text = "".join(format_exception_only(error)).strip() if isinstance(error, BaseException) else str(error)
        await self._end_hold(partial(self._fail, text))

    async def _fail(self, error: str) -> None:
        session, calls = self._session, self._session.store
        if self._retries.is_last(self.attempt):
            failure = failure_now(error, self.attempt, session.owners.process())
            if not await set_aside(calls, self._delivery.keys, self._delivery.item, self.guard(), failure):
                await self._delete_key()  # the item was changed in the meantime, so it counts as another one
            return
        pause = (await retry_until_known(lambda: session.calls.grant(self._retries.pause_after(self.attempt)))).ID
        try:
            await calls.txn(txn([self.guard()], [put(self.key, b"", pause)]))  # never larger, so no quota refuses it
        except LeaseNotFoundError:  # a call was late, and the pause has passed
            await self._delete_key()

    # --- the time limit

    def _limit_time(self, seconds: float) -> None:
        """Called when the worker gets this job."""
        self._time_limit_s = seconds
        if not self._over.done():
            self._time_limit = asyncio.get_running_loop().call_later(seconds, self._expire)

    def _expire(self) -> None:
        reason = f"its time limit of {self._time_limit_s:g} s has passed"
        self._lose(reason)
        if self._session.usable and not self._session.ending:
            self._session.start(self._session.give_up_key(self.key, partial(self._fail, reason)))

    def _end_watching(self) -> None:
        super()._end_watching()
        if self._time_limit is not None:
            self._time_limit.cancel()

    def _resume(self) -> None:
        """Reverses `_end_watching`."""
        if self._time_limit is not None:
            self._time_limit = asyncio.get_running_loop().call_at(self._time_limit.when(), self._expire)
        self._begin_watching()

    # --- jobs that no worker gets

    async def _remove(self) -> bool:
        """As `done`, before a worker has got the item. Unless this returns True, the item stays in the queue."""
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
        self._mark_released()
        await self._delivery.take_back(failure)
