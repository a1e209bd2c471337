"""The writes that bring an item of a queue to a worker, and those that take them back if the worker's call has ended before.

    queued --claim--> claimed --remove (only `get`)--> removed
       ^----unclaim------'^----------restore--------------'

Each write has a guard that makes it safe to repeat, and runs in a task that outlives its caller and its session.
"""

import asyncio
from collections.abc import Callable, Coroutine, Sequence
from contextlib import suppress
from functools import partial
from math import isinf
from typing import Any

from raftkv.errors import (
    AnswerNotKeptError,
    DeadlineExceededError,
    LeaseNotFoundError,
    NoSpaceError,
    QuotaExceededError,
    RecipeError,
)
from raftkv.pb import kv, rpc
from raftkv.recipes.log import ClientLogger
from raftkv.recipes.protocol import UnaryKV
from raftkv.recipes.queue_keys import CLAIM_MARK, QueueKeys, id_of, name_of
from raftkv.recipes.requests import changed_at, created_at, delete, found, get, has_value, nested, one, put, txn
from raftkv.recipes.session import RETRY_INTERVAL_S, UNREACHABLE_ERRORS, Session, retry_until_known
from raftkv.recipes.sessions import Sessions
from raftkv.recipes.waiters import CONFIRM_AFTER_S

CHECK_QUOTAS_EVERY_S = 1.0
UNSAFE_GET = (
    "`get` could lose an item to a quota while a member runs 0.9 or is unreachable; the items stay in the queue. "
    "Use `take`, or start all members with this version"
)
_LOG = ClientLogger("undo", quiet=False)


async def read_item(calls: UnaryKV, key: bytes, revision: int) -> kv.KeyValue | None:
    """An item with its value; None: it was changed or removed after `revision`."""
    stored = (await calls.range(one(key))).kvs
    return stored[0] if stored and stored[0].mod_revision == revision else None


async def check_return(sessions: Sessions, keys: QueueKeys) -> None:
    """Raises RecipeError if a quota could reject the return of a removed item, whose room producers may take at once."""
    (items, checked_at), now = sessions.last_unlimited, asyncio.get_running_loop().time()
    if sessions.may_limit_claims is None or (items == keys.items and now - checked_at < CHECK_QUOTAS_EVERY_S):
        return
    if await sessions.may_limit_claims(keys.items):
        raise RecipeError(UNSAFE_GET)
    sessions.last_unlimited = keys.items, now


class Delivery:
    """One attempt to deliver an item."""

    def __init__(self, sessions: Sessions, session: Session, item: kv.KeyValue, keys: QueueKeys, attempts: int) -> None:
        """`attempts`: how often the item has reached a worker before."""
        self.item, self.attempts = item, attempts
        """`item` has no value before the claim."""
        self._is_current = False
        """Whether `item` is the claimed version, with its value."""
        self.keys, self._name = keys, name_of(item.key)
        self.claim_key = keys.claims + self._name
        self.revision = 0
        """The revision of the claim; 0: there is none."""
        self._sessions, self._session = sessions, session
        self._own = session.key(CLAIM_MARK)
        """A value that identifies this claim."""
        self._version = item.version + 1
        """The version of the item's key under the claim."""
        self._removed = False
        self._sent = 0
        """How often the current write was sent. After the first time, a failed guard may be the effect of the write itself."""
        self._step: Callable[[], Coroutine[Any, Any, None]]
        self._writing: asyncio.Task[None]

    async def claim(self, also: Sequence[rpc.RequestOp]) -> bool:
        """Claims the item, which counts as an attempt, and executes `also` with that. False: another worker was faster."""
        clock = asyncio.get_running_loop().time
        began = clock()
        await self._run(lambda: self._claim(also))
        self._is_current &= clock() - began < CONFIRM_AFTER_S  # otherwise another worker may have the item by now
        return bool(self.revision)

    async def confirm(self, calls: UnaryKV) -> bool:
        """Reads the item, unless a prompt response to the claim has had it. False: it has changed since the claim."""
        if not self._is_current and (claimed := await read_item(calls, self.item.key, self.revision)) is not None:
            self.item, self._is_current = claimed, True
        return self._is_current

    async def remove(self) -> bool:
        """Removes the claimed item. False: the claim has ended, or the item was changed."""
        await check_return(self._sessions, self.keys)  # the worker may have waited for long
        await self._run(self._remove)
        return self._removed

    async def take_back(self, failure: BaseException | None = None) -> None:
        """Leaves the item in the queue as it was before `claim`. `failure`: what has ended the worker's call."""
        await self._sessions.undo(self._take_back, f"the return of {self.item.key!r} to its queue", failure)

    async def _run(self, step: Callable[[], Coroutine[Any, Any, None]]) -> None:
        limit = self._sessions.limit
        self._step, self._sent = step, 0
        self._writing = self._sessions.start(step())
        await asyncio.wait([self._writing], timeout=None if isinf(limit) else limit)
        if not self._writing.done() or self._writing.cancelled():
            raise DeadlineExceededError(f"the cluster has not responded within {limit:g} s; the item stays in the queue")
        self._writing.result()

    async def _write(self, request: rpc.TxnRequest) -> rpc.TxnResponse:
        while True:
            self._sent += 1
            with suppress(*UNREACHABLE_ERRORS):
                return await self._sessions.store.txn(request)
            await asyncio.sleep(RETRY_INTERVAL_S)

    async def _claim(self, also: Sequence[rpc.RequestOp]) -> None:
        free = [created_at(self.claim_key, 0), changed_at(self.item.key, self.item.mod_revision)]
        claim = partial(self._claim_with, free, [self._write_again(prev_kv=True), *also], self._session.lease)
        try:
            response = await claim()
        except AnswerNotKeptError:  # the response with a large value was lost; that of a repetition is small
            response = await claim()
        if response.succeeded:
            self.item.value, self.item.mod_revision = response.responses[1].response_put.prev_kv.value, self.revision
            self._is_current = True

    def _write_again(self, *, prev_kv: bool = False) -> rpc.RequestOp:
        return rpc.RequestOp(request_put=rpc.PutRequest(key=self.item.key, ignore_value=True, prev_kv=prev_kv))

    async def _claim_with(self, free: list[rpc.Compare], writes: list[rpc.RequestOp], lease: int) -> rpc.TxnResponse:
        key = self.claim_key
        response = await self._write(txn(free, [put(key, self._own, lease), *writes], [get(one(key))]))
        if response.succeeded:
            self.revision = response.header.revision
        elif (claim := found(response, 0)) is not None and claim.value == self._own:  # only the response was lost
            self.revision = claim.create_revision
        return response

    async def _remove(self) -> None:
        key, claim = self.item.key, self.claim_key
        claimed = [created_at(claim, self.revision), changed_at(key, self.revision)]
        response = await self._write(txn(claimed, self.keys.removal(self._name), [get(one(key)), get(one(claim))]))
        self._removed = response.succeeded or (self._sent > 1 and found(response, 0) is None and found(response, 1) is None)

    async def _take_back(self) -> None:
        """Continues where an earlier run was cancelled, as all tasks are at the end of an event loop."""
        await asyncio.wait([self._writing])
        while self._writing.cancelled():
            self._writing = self._sessions.start(self._step())
            await asyncio.wait([self._writing])
        if self._removed:
            await self._restore()
        if self.revision:
            await self._unclaim()

    async def _restore(self) -> None:
        """Puts the item back under a claim, so that a repeated write cannot follow its removal by another worker, and a full
        quota admits it.
        """
        absent, restore = [created_at(self.item.key, 0)], [put(self.item.key, self.item.value)]
        if (item_id := id_of(self._name)) is not None:
            index = self.keys.index(item_id)
            restore.append(nested(txn([created_at(index, 0)], [put(index, self._name)])))
        lease, warned = self._session.lease, False
        while True:
            try:
                await self._claim_with(absent, restore, lease)
                break
            except LeaseNotFoundError:  # the session has ended
                lease = (await retry_until_known(lambda: self._sessions.calls.grant(self._session.ttl))).ID
            except (NoSpaceError, QuotaExceededError) as error:
                if not warned:
                    _LOG.error(
                        "an interrupted get holds %r until there is room; do not end this process: %s", self.item.key, error
                    )
                warned = True
                await asyncio.sleep(RETRY_INTERVAL_S)
        self._removed, self._version = False, 1

    async def _unclaim(self) -> None:
        """Ends the claim, and corrects the count of attempts, also if the claim has expired."""
        version, correction = self._version, []
        if version == 1 and self.attempts:  # workers read no correction for the first version
            version, correction = 2, [self._write_again()]
        if undelivered := version - 1 - self.attempts:
            correction.append(put(self.keys.undelivered + self._name, b"%d" % undelivered))
        unclaim = nested(txn([has_value(self.claim_key, self._own)], [delete(self.claim_key)]))
        request = txn([changed_at(self.item.key, self.revision)], [*correction, unclaim], [unclaim])
        await self._session.give_up_key(self.claim_key, lambda: self._write(request))
