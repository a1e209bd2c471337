"""Leader elections: campaign, lead until that is lost or released, and observe the leader.

    async with client.election("scheduler").campaign("node-1") as leadership:
        ...                          # cancelled, with LostError, when leadership is lost

The keys are those of etcd (`candidacy`), so etcd's clients and `etcdctl elect` can take part.
"""

import asyncio
import logging
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine
from contextlib import aclosing
from contextvars import ContextVar
from inspect import isawaitable
from math import inf
from typing import Any, NamedTuple, Protocol, TypeVar

from raftkv.errors import HeldAlreadyError, LostError, NoElectedLeaderError, NotElectedError
from raftkv.recipes import arguments, candidacy
from raftkv.recipes.acquisition import Acquirable, take_turn
from raftkv.recipes.arguments import DEFAULT_TTL_S
from raftkv.recipes.calling_tasks import records_caller
from raftkv.recipes.cancellation import Cancellable
from raftkv.recipes.contenders import Contender
from raftkv.recipes.health import Health, Healthy
from raftkv.recipes.held import Held, Token, describe, work_of
from raftkv.recipes.log import ClientLogger
from raftkv.recipes.requests import get, one, txn
from raftkv.recipes.session import RETRY_INTERVAL_S, UNREACHABLE_ERRORS, Session, retry_until_known
from raftkv.recipes.sessions import Sessions
from raftkv.recipes.signal import call_back
from raftkv.recipes.waiters import Position, Waiters, WaitingFor
from raftkv.recipes.work import CALLING_THREAD

Result = TypeVar("Result")
READS_PER_TXN = 64
"""Servers allow 128 operations by default."""
CALLBACK_TERM: ContextVar["Leadership | None"] = ContextVar("raftkv_callback_term", default=None)
"""The term for which a blocking elector runs the current callback."""


class PolledWork(Protocol):
    """The work of a term that is in no block, because it polls `is_leader`."""

    def excuse_caller(self) -> None:
        """Called by code that ends the term, which cannot wait for itself."""

    async def stopped(self) -> None:
        """Returns when the key may be deleted."""


class Leader(NamedTuple):
    """The last known leader."""

    value: bytes
    """The value that it has published."""
    token: Token
    """Its fencing token."""


class Leadership(Held):
    """The leadership of an election, until it is released or lost."""

    _LOG, _LEVEL, _BEGUN, _ENDED = ClientLogger("election"), logging.INFO, "elected", "resigned"
    _THREAD_TIMEOUT_S = inf
    _LEADS = True

    def __init__(self, name: str, session: Session, place: Position) -> None:
        super().__init__(name, session, place)
        self._candidacy = place
        self._polled: PolledWork | None = None

    async def proclaim(self, value: bytes | str) -> None:
        """Publishes a new value to all clients that observe the election. Raises LostError."""
        self.check()
        session = self._session
        try:
            await retry_until_known(
                lambda: candidacy.proclaim(session.calls, self._candidacy, self.lease, arguments.data(value)),
                within=session.limit,
            )
        except NotElectedError:
            raise self._lose_key() from None

    @records_caller
    async def resign(self) -> None:
        """Lets the next candidate lead. If other code than the leader's work calls this, that work ends first. Idempotent."""
        await self.release()

    async def _end_hold(self, attempt: Callable[[], Coroutine[Any, Any, Any]]) -> bool:
        if self._polled is not None and not (self._released or self._key_lost):
            self._polled.excuse_caller()
        return await super()._end_hold(attempt)

    async def _delete_key(self) -> None:
        if self._polled is not None and not self._key_lost:
            await self._polled.stopped()
            self._polled = None  # a retry must not wait for the work of a later term
        await super()._delete_key()

    def _next_term(self) -> "Leadership":
        """Abandons a hand-over that waits for the work. Returns a new term with the same key and token."""
        assert self._ending is not None
        self._ending.cancel()
        self._mark_released()
        term = Leadership(self.name, self._session, self._candidacy)
        term._watched_revision = self._watched_revision
        return term

    def _lose_key(self) -> LostError:
        self._lose("its key was deleted")
        return LostError(self.name, self.lost_reason)


class Campaign(Acquirable[Leadership]):
    """A candidacy, for `async with` or `acquire()`."""

    def __init__(
        self,
        sessions: Sessions,
        name: str | bytes,
        value: bytes,
        *,
        ttl: float,
        timeout: float | None,
        blocking: bool,
        disconnect_grace: float | None = None,
        election: Cancellable | None = None,
        healthy: Healthy | None = None,
    ) -> None:
        super().__init__(sessions, name, ttl=ttl, timeout=timeout, blocking=blocking, disconnect_grace=disconnect_grace)
        self._parents = () if election is None else (election,)
        self._health = None if healthy is None else Health(sessions, self.name, healthy, ttl)
        self._value = value
        self._kept: Leadership | None = None
        self._prefix = self.name.encode() + b"/"

    @property
    def _ahead(self) -> Waiters:
        return Waiters(self._prefix)

    async def contenders(self) -> list[Contender]:
        """As for a lock. Reads the values by key, because other keys under the prefix may have large ones."""
        found, values = await super().contenders(), dict[bytes, bytes]()
        for first in range(0, len(found), READS_PER_TXN):
            response = await self._sessions.calls.txn(
                txn([], [get(one(each.key)) for each in found[first : first + READS_PER_TXN]])
            )
            values.update((each.key, each.value) for read in response.responses for each in read.response_range.kvs)
        return [each._replace(value=values[each.key]) for each in found if each.key in values]

    def _refuse_hand_over(self, leadership: Leadership) -> None:
        """Keeps the key for the next `acquire`, which must follow at once."""
        self._kept = leadership._next_term()  # noqa: SLF001   # of this module
        if self._health is not None:
            self._health.check_holder(self._kept)

    async def _acquire_if_healthy(self, session: Session, *, blocking: bool, waiting_for: WaitingFor) -> Leadership:
        kept, self._kept = self._kept, None
        if kept is not None and not kept.ended.is_set():
            return kept
        if blocking and self._waits_for_own_callback():
            raise HeldAlreadyError(self.name)
        return await super()._acquire_if_healthy(session, blocking=blocking, waiting_for=waiting_for)

    def _waits_for_own_callback(self) -> bool:
        term = CALLBACK_TERM.get()
        if term is None or term.name != self.name or term.store is not self._sessions.store or term._key_lost:  # noqa: SLF001
            return False
        return work_of(term).running and work_of(term).callback_thread == CALLING_THREAD.get()

    async def _acquire(self, session: Session, *, blocking: bool, waiting_for: WaitingFor) -> Leadership:
        key = session.key(self._prefix, marked=not self._value)
        place = await take_turn(session, self.name, key, self._ahead, self._value, blocking=blocking, waiting_for=waiting_for)
        return Leadership(self.name, session, place)


class Election(Cancellable):
    """An election.

    Args:
        name: The name of the election.
        ttl: Seconds after which a leader that died or was disconnected is replaced.
        disconnect_grace: Seconds after which a leader is replaced if its connection has closed unexpectedly, for example because
            it was killed. None: after `ttl`.
    """

    def __init__(
        self, sessions: Sessions, name: str | bytes, *, ttl: float = DEFAULT_TTL_S, disconnect_grace: float | None = None
    ) -> None:
        super().__init__()
        self.name = arguments.text(name)
        self._sessions = sessions
        self._ttl = arguments.ttl("ttl", ttl)
        self._disconnect_grace = arguments.optional_grace("disconnect_grace", disconnect_grace)
        self._prefix = self.name.encode() + b"/"

    def __repr__(self) -> str:
        return describe(self, self.name, f"ttl={self._ttl:g}s")

    def campaign(
        self, value: bytes | str = b"", *, timeout: float | None = None, blocking: bool = True, healthy: Healthy | None = None
    ) -> Campaign:
        """Campaigns for leadership.

        Args:
            value: What the other clients see of the leader, such as a name or an address.
            timeout: Maximum wait in seconds; None: no limit.
            blocking: False: raise NotAcquiredError if another client leads.
            healthy: A health check; see `HealthCheck`. An unhealthy process does not campaign, and an unhealthy leader hands over.
        """
        return Campaign(
            self._sessions,
            self.name,
            arguments.data(value),
            ttl=self._ttl,
            timeout=timeout,
            blocking=blocking,
            disconnect_grace=self._disconnect_grace,
            election=self,
            healthy=healthy,
        )

    async def leader(self) -> Leader | None:
        """The current leader; None: there is none."""
        try:
            observed = await candidacy.current(self._sessions.calls, self._prefix)
        except NoElectedLeaderError:
            return None
        return _leader(observed)

    async def contenders(self) -> list[Contender]:
        """The leader, and then the other candidates in their order, each with its host, its process and since when."""
        return await self.campaign().contenders()

    async def observe(self) -> AsyncGenerator[Leader, None]:
        """Yields the leaders from the current one on, and the values that they proclaim, in order. Close it after use
        (`contextlib.aclosing`).
        """
        sessions = self._sessions
        async with aclosing(candidacy.observe(sessions.store, self._prefix, first=sessions.calls)) as leaders:
            async for observed in leaders:
                yield _leader(observed)

    async def run(
        self,
        work: Callable[[Leadership], Awaitable[Result]],
        value: bytes | str = b"",
        *,
        on_lost: Callable[[LostError], object] | None = None,
        healthy: Healthy | None = None,
    ) -> Result:
        """Runs `work`, a coroutine function, while this process leads, and returns its result.

        If leadership is lost, `work` is cancelled, and runs again from the start once this process leads again. Any other
        exception ends `run` and lets the next candidate lead. `on_lost` is called after each loss; its exceptions are logged.
        `healthy`: as for `campaign`.

        If the cluster cannot be reached at the start, this raises an error, as any call does. After the first campaign it waits
        for the cluster without a limit.
        """
        arguments.check_function("work", work, may_be_coroutine_function=True)
        if on_lost is not None:
            arguments.check_function("on_lost", on_lost, may_be_coroutine_function=True)
        arguments.check_not_generator("work", work)
        return await self._run(work, self.campaign(value, healthy=healthy), on_lost)

    async def _run(
        self,
        work: Callable[[Leadership], Awaitable[Result]],
        campaign: Campaign,
        on_lost: Callable[[LostError], object] | None = None,
    ) -> Result:
        has_led = False
        while True:
            campaigning = True
            try:
                async with campaign as leadership:
                    campaigning = False
                    result = work(leadership)
                    return arguments.finished(await result if isawaitable(result) else result, leadership)
            except LostError as error:
                if error.name != self.name:
                    raise
                has_led = True
                if on_lost is not None:
                    call_back(on_lost, error)
            except UNREACHABLE_ERRORS:
                if not (campaigning and has_led):
                    raise
                await asyncio.sleep(RETRY_INTERVAL_S)


def _leader(observed: candidacy.ObservedLeader) -> Leader:
    key_value = observed.key_value
    return Leader(key_value.value, Token(key_value.create_revision, key_value.key))
