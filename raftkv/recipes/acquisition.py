"""`Acquirable`: the base of all recipes that are used like a lock.

held = await lock.acquire()          release it with `await held.release()` or `await lock.release()`
async with lock as held: ...         released at the end; if the lock is lost, the block is cancelled and LostError is raised
"""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from math import inf
from types import TracebackType
from typing import Any

from raftkv.errors import LostError, NotAcquiredError, RequestError, SessionExpiredError
from raftkv.pb.kv import KeyValue
from raftkv.recipes import arguments, key_names
from raftkv.recipes.cancellation import Cancellable
from raftkv.recipes.contenders import Contender
from raftkv.recipes.health import Health
from raftkv.recipes.held import Held, describe
from raftkv.recipes.log import ClientLogger
from raftkv.recipes.name_conflicts import OtherKind
from raftkv.recipes.open_blocks import OpenBlocks
from raftkv.recipes.session import LeaseOptions, Session, retry_until_known
from raftkv.recipes.sessions import Sessions
from raftkv.recipes.shared_locks import Callers
from raftkv.recipes.signal import call_back
from raftkv.recipes.trouble import Trouble
from raftkv.recipes.waiters import (
    CONFIRM_AFTER_S,
    FRONT,
    EnterResult,
    Position,
    Waiters,
    WaitingFor,
    enter,
    must_wait,
    oldest,
    wait_at_front,
    wait_for_turn,
    withdraw,
    within,
)
from raftkv.recipes.work import Block

REFUSED_PAUSE_S = 3.0
"""Between the attempts of a waiter that cannot watch. It may begin its turn this much later."""
_LOG = ClientLogger("elector", quiet=False)


async def take_turn(
    session: Session,
    name: str,
    key: bytes,
    ahead: Waiters,
    value: bytes = b"",
    *,
    blocking: bool = True,
    waiting_for: WaitingFor | None = None,
    outlasts_refusals: bool = False,
) -> Position:
    """Adds `key` to the waiters, and returns when none of those in `ahead` is before it. Deletes the key if that fails.

    Adding the key obeys the client's timeout. Waiting for other clients lasts as long as the session, and with
    `outlasts_refusals` also while the cluster refuses its watches or reads.

    Raises:
        NotAcquiredError: Another client is before it, and `blocking` is false.
        LostError: The session or the key was lost.
        NameConflictError: An older client uses the name for another kind of lock.
    """
    other_kind = OtherKind(name, key)
    ahead = ahead.checked_by(other_kind.reject)
    attempt = partial(enter, session.calls, ahead, key, session.lease, value, front=FRONT, also_read=other_kind.first_read)
    entering = session.start(retry_until_known(attempt, within=session.limit))
    try:
        try:
            place = await _wait_for_turn(session, name, entering, ahead, other_kind, blocking=blocking, waiting_for=waiting_for)
        except RequestError as error:
            if not outlasts_refusals or isinstance(error, SessionExpiredError):
                raise
            place = (await session.wait(name, entering)).place  # raises if the key itself was refused
            await session.run(name, _wait_after_refusal(session, name, ahead, place, error))
        session.check(name)  # no work may start under a lease that has ended during the wait
    except BaseException as error:
        session.owners.remove(key)
        await session.undo(delete_after(entering, session, key), error)
        if isinstance(error, SessionExpiredError):
            raise LostError(name, "its key was deleted while it waited") from error
        raise
    return place


async def _wait_for_turn(
    session: Session,
    name: str,
    entering: asyncio.Task[EnterResult],
    ahead: Waiters,
    other_kind: OtherKind,
    *,
    blocking: bool,
    waiting_for: WaitingFor | None,
) -> Position:
    clock = asyncio.get_running_loop().time
    began = clock()
    entry = await session.wait(name, entering)
    await other_kind.check(session.calls, entry)
    late = clock() - began >= CONFIRM_AFTER_S  # a retry gets the response to the first attempt, even if the key is gone by now
    if entry.before is None and not late:
        return entry.place
    if blocking:
        session.owners.add(entry.place.key, holds=False)
        if late or not await session.run(name, wait_at_front(session.store, ahead, entry, waiting_for)):
            await session.run(name, wait_for_turn(session.store, ahead, entry.place, waiting_for=waiting_for))
    elif await session.run(name, must_wait(session.calls, ahead, entry, late=late)):
        raise NotAcquiredError(name)
    return entry.place


async def _wait_after_refusal(session: Session, name: str, ahead: Waiters, place: Position, refusal: RequestError) -> None:
    """Keeps the key, because a new one costs two writes. Each attempt begins with a read, so it gets its turn without a watch, too."""
    trouble = Trouble(_LOG, name, failed="cannot wait for its turn", recovered="has its turn")
    trouble.report(refusal)
    while trouble.error is not None:
        await asyncio.sleep(min(session.ttl / 3, REFUSED_PAUSE_S))
        try:
            await wait_for_turn(session.store, ahead, place)
            trouble.end()
        except SessionExpiredError:
            raise
        except RequestError as error:
            trouble.report(error)


async def delete_after(putting: asyncio.Task[Any], session: Session, *keys: bytes) -> None:
    """Waits until a task that puts `keys` has ended, then deletes them at once. Only for keys that no other caller uses."""
    await asyncio.wait([putting])
    failure = None if putting.cancelled() else putting.exception()
    was_refused = isinstance(failure, RequestError) and failure.executed is False
    attempt = partial(withdraw, session.store, *keys)
    with suppress(RequestError):
        if was_refused:  # a caller that is always refused must not start retries with each call
            await retry_until_known(attempt)
        else:
            await session.give_up_key(keys[0], attempt)


class Acquirable[AnyHeld: Held](Cancellable, ABC):
    """Something that can be acquired and held. It can be acquired again, and by several tasks.

    `waiting_for` may be set to a function, which is called with the key (bytes) of the client that this one waits for, and again
    when that changes. It is not called if there is no need to wait.
    """

    _KIND = key_names.LOCK

    def __init__(
        self,
        sessions: Sessions,
        name: str | bytes,
        *,
        ttl: float = arguments.DEFAULT_TTL_S,
        timeout: float | None = None,
        blocking: bool = True,
        delay: float = 0.0,
        disconnect_grace: float | None = None,
        stop_timeout: float | None = None,
    ) -> None:
        super().__init__()
        self.name = arguments.text(name)
        self._prefix = self.name.encode() + b"/"
        self._sessions = sessions
        self._lease_options = LeaseOptions(
            arguments.ttl("ttl", ttl),
            arguments.finite_seconds("delay", delay),
            arguments.optional_grace("disconnect_grace", disconnect_grace),
        )
        self._timeout = arguments.optional_seconds("timeout", timeout)
        self._blocking = blocking
        self._blocks: OpenBlocks[tuple[AnyHeld, Block]] = OpenBlocks()
        """The `async with` blocks of each task. A task may hold several slots of a semaphore, and leaves their blocks in reverse
        order.
        """
        self._stop_timeout_s = arguments.optional_seconds("stop_timeout", stop_timeout)
        self._callers: Callers[AnyHeld] = Callers()
        self._health: Health | None = None
        self.waiting_for: WaitingFor | None = None
        """Called with the key of the client that this one waits for."""

    @abstractmethod
    async def _acquire(self, session: Session, *, blocking: bool, waiting_for: WaitingFor) -> AnyHeld:
        """Waits in the queue of the recipe, and returns what is held. `waiting_for`: as the attribute."""

    @property
    def _ahead(self) -> Waiters:
        """The clients to wait for."""
        return Waiters(self._prefix)

    async def acquire(
        self,
        blocking: bool | None = None,  # noqa: FBT001   # as for the locks of threading
        timeout: float | None = None,
        *,
        owner: object = None,
    ) -> AnyHeld:
        """Waits until it is held. Release it with `release()` of the result or of this object.

        Args:
            blocking: False: do not wait for another holder. None: as given to the constructor.
            timeout: Maximum wait in seconds; 0: do not wait. None: as given to the constructor.
            owner: The owner, to detect that it would wait for itself; None: the current task.

        Raises:
            TimeoutError: It was not acquired within `timeout`.
            NotAcquiredError: Another client holds it, and `blocking` is false.
            HeldAlreadyError: The owner already holds it.
            NameConflictError: The name is in use for another kind of lock.
            ConnectError, DeadlineExceededError: The cluster did not respond within the client's timeout.
            LostError: The lease ended during the wait.
            ClientClosedError: The client was closed during the wait.
            WaitCancelledError: `cancel` was called.
        """
        return await self._acquire_with(self._acquire_if_healthy, blocking=blocking, timeout=timeout, owner=owner)

    async def _acquire_with(
        self, acquire: Callable[..., Awaitable[AnyHeld]], *, blocking: bool | None, timeout: float | None, owner: object
    ) -> AnyHeld:
        """Implements the timeout, cancellation and ownership around `acquire`, which has the parameters of `_acquire`."""
        owner = owner or asyncio.current_task()
        identity = self._identity  # a semaphore or party returns a new one each time
        self._sessions.reject_reentry(identity, self.name, owner)
        seconds = self._timeout if timeout is None else arguments.seconds("timeout", timeout)
        wait = self._blocking if blocking is None else blocking
        others: set[bytes] = set()

        def waiting_for(key: bytes) -> None:
            if self.waiting_for is not None and key not in others:
                call_back(self.waiting_for, key)
            others.add(key)

        def missing() -> str:
            if self._health is not None and self._health.unhealthy:
                return f"{self.name}: no health check has passed"
            return f"{NotAcquiredError(self.name)}: not acquired" if others else f"{self.name}: no response from the cluster"

        try:
            async with self._unless_cancelled(), within(seconds or None, missing):
                held = await self._sessions.use(
                    self._lease_options,
                    lambda session: acquire(session, blocking=wait and seconds != 0, waiting_for=waiting_for),
                )
        except NotAcquiredError as error:
            if wait:
                raise TimeoutError(str(error)) from None
            raise
        self._sessions.add_owner(identity, owner)
        held._stop_timeout_s = inf if self._stop_timeout_s is None else self._stop_timeout_s
        self._callers.add(held, owner)
        held.ended.add_callback(lambda: self._sessions.remove_owner(identity, owner))
        return held

    async def _acquire_if_healthy(self, session: Session, *, blocking: bool, waiting_for: WaitingFor) -> AnyHeld:
        acquire = partial(self._acquire, session, blocking=blocking, waiting_for=waiting_for)
        held = await (acquire() if self._health is None else self._health.acquire(acquire, session, wait=blocking))
        if held is None:
            raise NotAcquiredError(self.name)
        return held

    async def release(self, *, owner: object = None) -> bool:
        """Releases what this task has acquired through this object. Returns whether it has ended a hold.

        Raises:
            NotHolderError: Only another task has a hold, as after `create_task(lock.acquire())`. Call `release` of that result.
        """
        held = self._callers.to_release(owner or asyncio.current_task())
        if held is None:
            return False
        was_held = not held.lost.announced
        await held.release()
        return was_held

    async def locked(self) -> bool:
        """Whether any client, including this one, holds it or waits for it, according to the cluster."""
        return (await oldest(self._sessions.calls, self._ahead))[1] is not None

    async def contenders(self) -> list[Contender]:
        """The holders, and then the waiting clients in their order, each with its host, its process and since when."""
        found = sorted(await self._read_contenders(), key=lambda each: each.create_revision)
        holders = key_names.owner_keys(self._KIND, self._prefix, found)
        contenders = [Contender(each.key, each.value, each.create_revision, each.lease, each.key in holders) for each in found]
        return await self._sessions.key_owners.describe(sorted(contenders, key=lambda each: not each.holds))

    async def _read_contenders(self) -> list[KeyValue]:
        """One key for each client that holds it or waits for it."""
        line = self._line_of_all
        return line.members((await self._sessions.calls.range(line.all())).kvs)

    @property
    def _line_of_all(self) -> Waiters:
        """All clients that hold it or wait for it."""
        return self._ahead

    @property
    def _holds(self) -> list[Held]:
        return [held for held in self._callers if not (held.inherited or held.ended.announced)]

    def __repr__(self) -> str:
        return describe(
            self,
            self.name,
            f"ttl={self._lease_options.ttl:g}s",
            *(f"held token={int(held.token)}" for held in self._holds),
        )

    @property
    def _identity(self) -> object:
        """Identifies the resource, which the same owner cannot hold twice."""
        return type(self), self.name

    async def __aenter__(self) -> AnyHeld:
        held = await self.acquire()
        self._blocks.enter(asyncio.current_task(), (held, held._enter()))
        return held

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        held, block = self._blocks.leave(asyncio.current_task())
        try:
            held._leave(block, error)
        finally:
            await held._release_after_work()
