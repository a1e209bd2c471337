"""An acquired resource: a lock, a place in a semaphore, the leadership of an election, a seat in a party.

held --session at risk--> at risk --renewed--> held
|--- lease ended, or key deleted by another client ---> lost
|--- release by its own work ---> released
'--- release by other code, hand-over, bad health ---> stopping ---its blocks have ended (`work`)---> released
"""

import asyncio
import logging
from collections.abc import Callable, Coroutine, Iterable
from contextlib import aclosing
from types import TracebackType
from typing import Any, NoReturn, Self

from raftkv.errors import CompactedError, ConnectError, LostError
from raftkv.pb import kv, rpc
from raftkv.recipes.calling_tasks import records_caller
from raftkv.recipes.key_names import HAND_OVER
from raftkv.recipes.log import ClientLogger
from raftkv.recipes.open_blocks import OpenBlocks
from raftkv.recipes.protocol import KV, UnaryKV
from raftkv.recipes.requests import created_at, delete, found, get, one, txn
from raftkv.recipes.session import CLOSED, RETRY_INTERVAL_S, Session, retry_until_known
from raftkv.recipes.signal import PROCESS_ENDS, Signal
from raftkv.recipes.waiters import Position
from raftkv.recipes.work import ANY_THREAD, CANCEL_AFTER_S, OTHER_WORK_TIMEOUT_S, REPORT_AFTER_S, THREAD_TIMEOUT_S, Block, Work

RELEASED = "it was released"
REQUESTED = "a hand-over was requested"
_OVERLAP_LOG = ClientLogger("overlap", quiet=False)

WATCH_AFTER_S = 0.05
"""A key that is held for less than this time is not watched. No deletion is missed, because the watch starts at the key's
revision.
"""


class Token(int):
    """A fencing token: the revision that created the holder's key. Later holders have larger ones.

    It is an int, which the protected resource stores and compares. It also has the key, which `verify` reads in the cluster.
    `encode` and `decode` convert both to text and back.
    """

    key: bytes

    def __new__(cls, revision: int, key: bytes) -> Self:
        """Combines the revision with its key."""
        token = super().__new__(cls, revision)
        token.key = key
        return token

    def __getnewargs__(self) -> tuple[int, bytes]:  # type: ignore[override]  # for pickle: int's own method returns only the number
        return int(self), self.key

    def encode(self) -> str:
        """The token as text."""
        return f"{int(self)}@{self.key.hex()}"

    @classmethod
    def decode(cls, text: str) -> Self:
        """The token from the text of `encode`. Raises ValueError."""
        revision, at, key = text.partition("@")
        if not at:
            raise ValueError(f"{text!r} is not a fencing token")
        return cls(int(revision), bytes.fromhex(key))

    def guard(self) -> rpc.Compare:
        """A comparison that is true in a transaction while the token's holder holds."""
        return created_at(self.key, self)

    async def verify(self, calls: UnaryKV) -> bool:
        """Whether the token's holder still holds, according to the cluster."""
        response = await calls.range(one(self.key))
        return bool(response.kvs) and response.kvs[0].create_revision == self


class Held:
    """Something that is held: a lock, a place in a semaphore, a leadership.

    `ended`, `lost` and `at_risk` are signals with `is_set()`, `await wait()` and `add_callback()`. They use the clock: after the
    process was paused for longer than the TTL, the first `is_set()` already reports the loss.

    A forked child does not hold what its parent holds: there it counts as lost, and releasing it has no effect.
    """

    _LOG, _LEVEL, _BEGUN, _ENDED = ClientLogger("lock"), logging.DEBUG, "acquired", "released"
    _THREAD_TIMEOUT_S = THREAD_TIMEOUT_S
    _LEADS = False

    def __init__(self, name: str, session: Session, place: Position) -> None:
        session.check(name)  # the response may be late, and a block that begins after the loss would never be cancelled
        self.name = name
        self.key = place.key
        self.token = Token(place.revision, place.key)
        """The fencing token. Send it to the protected resource, which rejects smaller ones."""
        self.lost = Signal(self._is_lost_by_clock)
        """Set when it is lost; not set when it is released."""
        self.lost_reason = ""
        self.ended = Signal(self._is_lost_by_clock)
        """Set when it is lost or released. The holder's helper tasks wait for this one."""
        self.hand_over_requested = Signal()
        """Set when an operator requests a hand-over. A block then ends as after a loss; code without a block should release it."""
        self._session = session
        self._released = self._releasing = self._key_lost = False
        self._request_pending = False
        """Whether an operator still waits for a hand-over."""
        self._watched_revision = place.revision
        self._work = Work(self.check, self.check_lost, exclusive=self._THREAD_TIMEOUT_S > 0)
        self._blocks: OpenBlocks[Block] = OpenBlocks()
        self._ending: asyncio.Task[None] | None = None
        """Waits for the work, and then ends the hold in the cluster."""
        self._checking: asyncio.Task[None] | None = None
        session.work[self._work] = None
        self._watching: asyncio.TimerHandle | asyncio.Task[None]
        self._watching = asyncio.get_running_loop().call_later(WATCH_AFTER_S, self._start_watching)
        self._LOG.log(self._LEVEL, "%s: %s, token %d", name, self._BEGUN, self.token)
        session.owners.add(self.key, holds=True)
        session.on_risk[self._log_risk] = None
        session.lost.add_callback(self._session_lost)

    async def __aenter__(self) -> Self:
        self.check()
        self._blocks.enter(asyncio.current_task(), self._work.enter())
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        try:
            if self._blocks:  # `ExitStack.push` and destructors leave without having entered
                self._work.leave(self._blocks.leave(asyncio.current_task()), kind)
        finally:
            await self.release()

    @property
    def inherited(self) -> bool:
        """Whether this process was forked after it was acquired. It then belongs to the parent."""
        return self._session.inherited

    @property
    def at_risk(self) -> Signal:
        """Set while the lease has not been renewed for two thirds of its TTL: time to save what the holder is working on."""
        return self._session.at_risk

    @property
    def lease(self) -> int:
        """The id of its lease. Keys that are put with this lease are deleted together with it."""
        return self._session.lease

    @property
    def remaining(self) -> float:
        """The seconds for which it is held at least, even if no further renewal succeeds; 0 after its end."""
        return 0.0 if self._released or self.ended.is_set() else self._session.remaining

    @property
    def store(self) -> KV:
        """The KV of the cluster."""
        return self._session.store

    def check(self) -> None:
        """Raises LostError if it was lost, as far as the client knows, or released."""
        self.check_lost()
        if self._released:
            raise LostError(self.name, RELEASED)
        if self._session.inherited:
            self._session.check(self.name)
        if self._releasing:
            raise LostError(self.name, RELEASED)

    def check_lost(self) -> None:
        """Raises LostError if it was lost, but not if it was released, or if this is a forked child, which never held it."""
        if self._session.inherited:
            return
        if not (self._released or self.lost.announced):
            try:
                self._session.check(self.name)
            except LostError as error:
                self._lose(error.reason)
                raise
        if self.lost.announced:
            raise LostError(self.name, self.lost_reason)

    def __reduce__(self) -> NoReturn:
        """Fails, because a process of its own does not hold this."""
        raise TypeError("what this process holds cannot be pickled: pass its `token`, and check it with `client.verify(token)`")

    def __repr__(self) -> str:
        if self._released:
            state = "released"
        elif self.ended.is_set():
            state = "lost"
        else:
            state = f"remaining={self.remaining:.1f}s"
        return describe(self, self.name, f"token={int(self.token)}", state)

    async def verify(self) -> bool:
        """Whether it is still held, according to the cluster."""
        return not (self._released or self._session.inherited) and await self.token.verify(self._session.calls)

    def guard(self) -> rpc.Compare:
        """A comparison that makes a transaction effective only while this is held."""
        return self.token.guard()

    async def txn(
        self,
        compare: Iterable[rpc.Compare] = (),
        success: Iterable[rpc.RequestOp] = (),
        failure: Iterable[rpc.RequestOp] = (),
    ) -> rpc.TxnResponse:
        """Executes a transaction only while this is held. Raises LostError if it is not."""
        if self._released:
            raise LostError(self.name, RELEASED)
        if self._session.inherited:
            self._session.check(self.name)
        inner = rpc.RequestOp(request_txn=txn(compare, success, failure))
        response = await self._session.calls.txn(txn([self.guard()], [inner]))
        if not response.succeeded:
            self._lose("its key was deleted")
            raise LostError(self.name, self.lost_reason)
        result = response.responses[0].response_txn
        result.header.CopyFrom(response.header)
        return result

    @records_caller
    async def release(self) -> None:
        """Releases it, so that the next client gets it at once. Idempotent.

        If another task or thread is in its `with` block, that block ends first.
        If the cluster does not respond within the client's timeout, or the caller is cancelled, this continues in the background.
        """
        await self.release_in_time()

    @records_caller
    async def release_in_time(self) -> bool:
        """As `release`. Returns whether the cluster has responded within the client's timeout."""
        return await self._end_hold(self._delete_key)

    async def _delete_key(self) -> None:
        keys = [self.key, self.key + HAND_OVER] if self.hand_over_requested.announced else [self.key]
        await self._session.store.txn(txn([self.guard()], map(delete, keys)))

    async def _end_hold(self, attempt: Callable[[], Coroutine[Any, Any, Any]]) -> bool:
        """Ends the work, and then the hold by `attempt`, unless it has already ended. Returns the same as `release_in_time`."""
        if self._session.abandoned or self._session.inherited:
            return True
        releaser = asyncio.current_task()
        self._work.excuse_releaser(releaser, leads=self._LEADS)
        if self._released or self._key_lost:
            return True
        if self._ending is None:
            self._announce_release()  # first, because a thread enters its block and then checks `ended`
            self._ending = self._session.start(self._end_after_work(attempt))
            if self._work.running:
                asyncio.get_running_loop().call_later(CANCEL_AFTER_S, self._cancel_work, releaser, OTHER_WORK_TIMEOUT_S)
                self._work.give_up_after(self._THREAD_TIMEOUT_S, self._log_overlap, only_threads=True)
        if not self._work.running:
            self._mark_released()
        return await self._session.finish(self._ending)

    def _cancel_work(self, releaser: asyncio.Task[Any] | None, left_s: float) -> None:
        self._work.excuse_releaser(releaser, leads=self._LEADS)  # by now, a block may wait for nothing but the release
        if left_s > 0 and self._work.awaits(releaser):
            asyncio.get_running_loop().call_later(CANCEL_AFTER_S, self._cancel_work, releaser, left_s - CANCEL_AFTER_S)
        else:
            self._work.cancel(only_awaited=True)

    async def _end_after_work(self, attempt: Callable[[], Coroutine[Any, Any, Any]]) -> None:
        await self._work.stopped()
        self._mark_released()
        await retry_until_known(attempt)

    def _hand_over(self, reason: str) -> None:
        """Ends the work as a loss does, but keeps the key until the work has stopped."""
        if self._ending is None:
            self._ending = self._session.start(self._end_after_work(self._delete_key))
            self._announce_loss(reason)

    def _hand_over_after(self, failure: Callable[[], Coroutine[Any, Any, str]], stop_timeout_s: float) -> None:
        """Hands over when `failure` returns a reason. The work then has `stop_timeout_s` to stop."""

        async def check() -> None:
            reason = await failure()
            if not self._work.running:  # without a block, only `release` shows that the work has stopped
                self._work.enter(ANY_THREAD)
            self._hand_over(reason)
            self._work.give_up_after(stop_timeout_s, self._log_overlap)

        self._checking = self._session.start(check())

    def _log_overlap(self) -> None:
        _OVERLAP_LOG.error("%s: released although its work has not stopped; token %d is no longer valid", self.name, self.token)

    def _announce_release(self) -> None:
        """Notifies the holder's work that it must end. Until `release`, no other client gets it and `txn` works."""
        self._releasing = True
        self.ended.set()

    def _mark_released(self) -> None:
        """From now on the deletion of the key does not count as a loss."""
        if self._released:
            return
        self._released = True
        self._LOG.log(self._LEVEL, "%s: %s", self.name, self._ENDED)
        self._end_watching()
        self.ended.set()

    # --- losses

    def _is_lost_by_clock(self) -> bool:
        """Whether it is lost by the clock. The session's timer then notifies the waiting tasks."""
        return not self._released and self._session.lost.is_set()

    def _start_watching(self) -> None:
        if self._session.usable and not self._session.ending:
            self._watching = self._session.start(self._watch())

    async def _watch(self) -> None:
        """Watches the key, because another client may delete it or revoke the lease long before the next renewal would show that."""
        revision: int | None = self._watched_revision
        while revision is not None:
            try:
                await self._watch_after(revision)
                break
            except CompactedError:
                revision = await retry_until_known(self._read_keys)
            except ConnectError:  # of a client that does not wait for the cluster
                await asyncio.sleep(RETRY_INTERVAL_S)
        self._lose("its key was deleted")

    async def _watch_after(self, revision: int) -> None:
        """Handles requests for a hand-over, until the key is deleted."""
        request = rpc.WatchCreateRequest(key=self.key, range_end=self.key + HAND_OVER + b"\0", start_revision=revision + 1)
        async with aclosing(self._session.store.watch(request)) as responses:
            async for response in responses:
                if any(event.type == kv.Event.DELETE and event.kv.key == self.key for event in response.events):
                    return
                if requests := [event for event in response.events if event.kv.key == self.key + HAND_OVER]:
                    self._on_request(requests[-1].kv.mod_revision, pending=requests[-1].type == kv.Event.PUT)

    async def _read_keys(self) -> int | None:
        """Replaces events that were compacted. Returns the current revision; None: the key was deleted."""
        response = await self._session.store.txn(txn([self.guard()], [get(one(self.key + HAND_OVER))]))
        if not response.succeeded:
            return None
        self._on_request(response.header.revision, pending=found(response, 0) is not None)
        return response.header.revision

    def _on_request(self, revision: int, *, pending: bool) -> None:
        self._watched_revision, self._request_pending = revision, pending
        if not pending:
            return
        self.hand_over_requested.set()
        if self._work.running:
            self._hand_over(REQUESTED)

    def _session_lost(self) -> None:
        self._lose(self._session.lost_reason)

    def _lose(self, reason: str) -> None:
        if self._released or self._key_lost:
            return
        self._key_lost = True
        self._end_watching()
        self._announce_loss(reason)
        if self._work.exclusive:
            self._work.report_if_open(self._log_work_after_loss)

    def _announce_loss(self, reason: str) -> None:
        self.lost_reason = reason
        if not PROCESS_ENDS.is_set():
            self._LOG.log(self._LEVEL if reason == CLOSED else logging.WARNING, "%s: lost: %s", self.name, reason)
        self._work.cancel()
        self.lost.set()
        self.ended.set()

    def _log_work_after_loss(self) -> None:
        _OVERLAP_LOG.error(
            "%s: its work still runs %g s after the loss, perhaps beside another holder", self.name, REPORT_AFTER_S
        )

    def _log_risk(self) -> None:
        if self.at_risk.announced:
            self._LOG.warning("%s: at risk: lost in %.1f s unless its lease is renewed", self.name, self.remaining)
        else:
            self._LOG.info("%s: no longer at risk", self.name)

    def _end_watching(self) -> None:
        self._session.owners.remove(self.key)
        self._session.on_risk.pop(self._log_risk, None)
        self._session.lost.remove_callback(self._session_lost)
        if self._checking is not None:
            self._checking.cancel()
        if self._watching is not asyncio.current_task():
            self._watching.cancel()


def work_of(held: Held) -> Work:
    """The open blocks of a hold, for the recipes. Programs do not use them."""
    return held._work  # noqa: SLF001   # of this module


def describe(thing: object, name: str, *facts: str) -> str:
    """`<Held 'x' token=9141 remaining=9.8s>`: the class, the name, and the current state."""
    return " ".join([f"<{type(thing).__name__.lstrip('_')} {name!r}", *filter(None, facts)]) + ">"
