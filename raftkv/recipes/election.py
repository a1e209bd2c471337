"""Leader elections: campaign, lead until that is lost or released, and observe the leader.

    async with client.election("scheduler").campaign("node-1") as leadership:
        ...                          # cancelled, with LostError, when leadership is lost

The keys are those of etcd (`candidacy`), so etcd's clients and `etcdctl elect` can take part.
"""

import asyncio
import logging
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import aclosing
from contextvars import ContextVar
from inspect import isawaitable
from typing import NamedTuple, Self

from raftkv.errors import HeldAlreadyError, LostError, NoElectedLeaderError, NotElectedError
from raftkv.recipes import arguments, candidacy
from raftkv.recipes.acquisition import Acquirable, take_turn
from raftkv.recipes.arguments import DEFAULT_TTL_S
from raftkv.recipes.caller import CALLING_THREAD
from raftkv.recipes.cancellation import Cancellable
from raftkv.recipes.contenders import Contender
from raftkv.recipes.health import Health, Healthy
from raftkv.recipes.held import Held, Token, describe
from raftkv.recipes.log import ClientLogger
from raftkv.recipes.requests import get, one, txn
from raftkv.recipes.session import RETRY_INTERVAL_S, UNREACHABLE_ERRORS, Session, retry_until_known
from raftkv.recipes.sessions import Sessions
from raftkv.recipes.signal import call_back
from raftkv.recipes.waiters import Position, WaitingFor

READS_PER_TXN = 64
"""Servers allow 128 operations by default."""
CALLBACK_TERM: ContextVar[Leadership | None] = ContextVar("raftkv_callback_term", default=None)
"""The term for which a blocking elector runs the current callback."""


class Leader(NamedTuple):
    """The last known leader."""

    value: bytes
    """The value that it has published."""
    token: Token
    """Its fencing token."""


class Leadership(Held):
    """The leadership of an election, until it is released or lost."""

    _LOG, _LEVEL, _BEGUN, _ENDED = ClientLogger("election"), logging.INFO, "elected", "resigned"

    def __init__(self, name: str, session: Session, place: Position) -> None:
        super().__init__(name, session, place)
        self._candidacy = place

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
            self._lose("its key was deleted")
            raise LostError(self.name, self.lost_reason) from None

    def _with_same_key(self) -> Self:
        """Ends this term without deleting its key, and returns the next one."""
        self._mark_released()
        successor = type(self)(self.name, self._session, self._candidacy)
        successor._watched_revision, successor._stop_timeout_s = self._watched_revision, self._stop_timeout_s
        return successor

    async def resign(self) -> None:
        """Lets the next candidate lead. The same as `release`."""
        await self.release()


class Campaign(Acquirable[Leadership]):
    """A candidacy, for `async with` or `acquire()`."""

    _outlasts_refusals = False
    """For an elector, which has no caller to raise a refusal to."""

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
        stop_timeout: float | None = None,
    ) -> None:
        super().__init__(
            sessions,
            name,
            ttl=ttl,
            timeout=timeout,
            blocking=blocking,
            disconnect_grace=disconnect_grace,
            stop_timeout=stop_timeout,
        )
        self._parents = () if election is None else (election,)
        self._health = None if healthy is None else Health(sessions, self.name, healthy, ttl, stop_timeout=stop_timeout)
        self._value = value

    async def contenders(self) -> list[Contender]:
        """As for a lock. Reads the values by key, because other keys under the prefix may have large ones."""
        found, values = await super().contenders(), dict[bytes, bytes]()
        for first in range(0, len(found), READS_PER_TXN):
            response = await self._sessions.calls.txn(
                txn([], [get(one(each.key)) for each in found[first : first + READS_PER_TXN]])
            )
            values.update((each.key, each.value) for read in response.responses for each in read.response_range.kvs)
        return [each._replace(value=values[each.key]) for each in found if each.key in values]

    async def _acquire_if_healthy(self, session: Session, *, blocking: bool, waiting_for: WaitingFor) -> Leadership:
        if blocking and self._waits_for_own_callback():
            raise HeldAlreadyError(self.name)
        return await super()._acquire_if_healthy(session, blocking=blocking, waiting_for=waiting_for)

    def _waits_for_own_callback(self) -> bool:
        term = CALLBACK_TERM.get()
        if term is None or term.name != self.name or term.store is not self._sessions.store or term._key_lost:
            return False
        return any(block.main and block.running and block.thread == CALLING_THREAD.get() for block in term._work)

    async def _acquire(self, session: Session, *, blocking: bool, waiting_for: WaitingFor) -> Leadership:
        key = session.key(self._prefix)
        place = await take_turn(
            session,
            self.name,
            key,
            self._ahead,
            self._value,
            blocking=blocking,
            waiting_for=waiting_for,
            outlasts_refusals=self._outlasts_refusals,
        )
        return Leadership(self.name, session, place)


class Election(Cancellable):
    """An election. `Client.election` describes the arguments."""

    def __init__(
        self,
        sessions: Sessions,
        name: str | bytes,
        *,
        ttl: float = DEFAULT_TTL_S,
        disconnect_grace: float | None = None,
        stop_timeout: float | None = None,
    ) -> None:
        super().__init__()
        self.name = arguments.text(name)
        self._sessions = sessions
        self._ttl = arguments.ttl("ttl", ttl)
        self._stop_timeout_s = arguments.optional_seconds("stop_timeout", stop_timeout)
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
            stop_timeout=self._stop_timeout_s,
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

    async def observe(self) -> AsyncGenerator[Leader]:
        """Yields the leaders from the current one on, and the values that they proclaim, in order. Close it after use
        (`contextlib.aclosing`).
        """
        sessions = self._sessions
        async with aclosing(candidacy.observe(sessions.store, self._prefix, first=sessions.calls)) as leaders:
            async for observed in leaders:
                yield _leader(observed)

    async def run[Result](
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
        If `resign` ends the term, it never runs again, and a cancellation raises LostError. `healthy`: as for `campaign`.

        If the cluster cannot be reached at the start, this raises an error, as any call does. After the first campaign it waits
        for the cluster without a limit.
        """
        arguments.check_function("work", work, may_be_coroutine_function=True)
        if on_lost is not None:
            arguments.check_function("on_lost", on_lost, may_be_coroutine_function=True)
        arguments.check_not_generator("work", work)
        campaign = self.campaign(value, healthy=healthy)
        has_led = False
        while True:
            leadership = None
            try:
                async with campaign as leadership:
                    result = work(leadership)
                    return arguments.finished(await result if isawaitable(result) else result, leadership)
            except LostError as error:
                if error.name != self.name or (leadership is not None and leadership._resigned):
                    raise
                has_led = True
                if on_lost is not None:
                    call_back(on_lost, error)
            except UNREACHABLE_ERRORS:
                if leadership is not None or not has_led:
                    raise
                await asyncio.sleep(RETRY_INTERVAL_S)


def _leader(observed: candidacy.ObservedLeader) -> Leader:
    key_value = observed.key_value
    return Leader(key_value.value, Token(key_value.create_revision, key_value.key))
