"""`Barrier`, which one client raises and removes, and `DoubleBarrier`, which a number of clients enter and leave together."""

import asyncio
from math import inf
from types import TracebackType
from weakref import WeakKeyDictionary

from raftkv.errors import DeadlineExceededError, LostError
from raftkv.recipes import arguments
from raftkv.recipes.acquisition import delete_after
from raftkv.recipes.arguments import DEFAULT_TTL_S
from raftkv.recipes.cancellation import Cancellable
from raftkv.recipes.held import Held, describe
from raftkv.recipes.key_names import AT_BARRIER
from raftkv.recipes.open_blocks import OpenBlocks
from raftkv.recipes.protocol import UnaryKV
from raftkv.recipes.requests import created_at, delete, found, get, none_under, one, put, txn
from raftkv.recipes.session import LeaseOptions, Session, retry_until_known
from raftkv.recipes.sessions import Sessions
from raftkv.recipes.waiters import DELETES, LIMIT_GROWTH, PUTS, Position, Waiters, changed, oldest, within
from raftkv.recipes.work import Block


class Barrier(Cancellable):
    """A barrier that one client raises (`hold`), others wait at (`wait`), and any client removes (`release`)."""

    def __init__(self, sessions: Sessions, name: str | bytes) -> None:
        super().__init__()
        self.name = arguments.text(name)
        self._store = sessions.store
        self._calls, self._limit = sessions.calls, sessions.limit
        self._key = self.name.encode()

    def __repr__(self) -> str:
        return describe(self, self.name)

    async def hold(self) -> None:
        """Raises the barrier, unless it is already raised. From now on `wait` waits."""
        await retry_until_known(
            lambda: self._calls.txn(txn([created_at(self._key, 0)], [put(self._key, b"")])), within=self._limit
        )

    async def release(self) -> None:
        """Removes the barrier: all waiting clients continue."""
        await retry_until_known(lambda: self._calls.txn(txn([], [delete(self._key)])), within=self._limit)

    async def wait(self, timeout: float | None = None) -> None:
        """Returns when the barrier is removed, also if it is raised again at once.

        Args:
            timeout: Maximum wait in seconds; 0: do not wait. None: no limit.

        Raises:
            TimeoutError: The barrier was not removed within `timeout`.
        """
        seconds = arguments.optional_seconds("timeout", timeout)
        calls: UnaryKV = self._calls
        raised_at = 0
        async with self._unless_cancelled(), within(seconds or None, lambda: f"the barrier {self.name} was not removed"):
            while (response := await calls.range(one(self._key))).kvs:
                raised_at = raised_at or response.kvs[0].create_revision
                if response.kvs[0].create_revision != raised_at:
                    return
                if seconds == 0:
                    raise TimeoutError(f"the barrier {self.name} exists")
                calls = self._store  # from here on it waits even while the cluster is unreachable
                await changed(self._store, self._key, b"", response.header.revision, DELETES)


class DoubleBarrier(Cancellable):
    """`count` clients begin together and end together: `async with`, or `enter` and `leave`.

        name/in/...    one key for each client that is inside or wants to enter
        name/ready     exists during a round: put by the last client to enter, deleted by the last to leave

    A client that arrives while others leave waits for the next round. One that died counts as having left.

    Args:
        name: The name of the barrier.
        count: The number of clients.
        ttl: Seconds after which the others stop waiting for a client that died or was disconnected.
        timeout: Maximum wait for the others in seconds, for entering and for leaving; None: no limit.
    """

    def __init__(
        self,
        sessions: Sessions,
        name: str | bytes,
        count: int,
        *,
        ttl: float = DEFAULT_TTL_S,
        timeout: float | None = None,
    ) -> None:
        super().__init__()
        self.name = arguments.text(name)
        self._count = arguments.whole("count", count, least=1)
        self._sessions = sessions
        self._ttl = arguments.ttl("ttl", ttl)
        self._timeout = arguments.optional_seconds("timeout", timeout)
        self._inside = self.name.encode() + b"/in/"
        self._clients = Waiters(self._inside)
        self._ready = self.name.encode() + b"/ready"
        self._blocks: OpenBlocks[tuple[Held, Block]] = OpenBlocks()
        self._began: WeakKeyDictionary[Held, int] = WeakKeyDictionary()
        """The revision at which the round began."""

    def __repr__(self) -> str:
        return describe(self, self.name, f"count={self._count}", f"ttl={self._ttl:g}s")

    async def enter(self) -> Held:
        """Returns when all clients have entered. A client that gives up before leaves no key. Raises TimeoutError, LostError."""
        async with (
            self._unless_cancelled(),
            within(self._timeout, lambda: f"{self.name}: not all {self._count} clients have entered"),
        ):
            return await self._sessions.use(LeaseOptions(self._ttl), self._enter)

    async def _enter(self, session: Session) -> Held:
        key = session.key(self._inside)
        calls, limit = session.calls, session.limit
        while True:
            entering = session.start(self._enter_round(calls, limit, session.lease, key))
            try:
                entered = await session.wait(self.name, entering)
                if isinstance(entered, Position):
                    began = await session.run(self.name, self._wait_until_full(entered))
                    held = Held(self.name, session, entered)
                    self._began[held] = began
                    return held
            except BaseException as error:
                await session.undo(delete_after(entering, session, key), error)
                raise
            calls, limit = session.store, inf  # from here on it waits even while the cluster is unreachable
            await session.run(self.name, self._wait_until_empty(entered, calls, limit))

    async def leave(self, held: Held) -> None:
        """Returns when all clients of the round have left. Raises TimeoutError."""
        began = self._began[held]
        await self._release(held)
        await self._wait_for_others(held, began)

    async def _release(self, held: Held) -> None:
        if not await held.release_in_time():
            raise DeadlineExceededError("the cluster does not respond, so it is unknown whether the others have left")

    async def _wait_for_others(self, held: Held, began: int) -> None:
        if held.inherited:
            return
        async with (
            self._unless_cancelled(),
            within(self._timeout, lambda: f"{self.name}: not all {self._count} clients have left"),
        ):
            await self._wait_until_empty(began, self._sessions.calls, self._sessions.limit)

    async def __aenter__(self) -> Held:
        held = await self.enter()
        self._blocks.enter(asyncio.current_task(), (held, held._enter()))
        return held

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        held, block = self._blocks.leave(asyncio.current_task())
        try:
            held._leave(block, error)
        finally:
            await self.leave(held)

    async def _enter_round(self, calls: UnaryKV, limit: float, lease: int, key: bytes) -> Position | int:
        """Enters the next round. If the previous one has not ended yet, returns the revision at which it began."""
        read = get(one(key))  # also after the put, because an earlier attempt may have created the key
        request = txn([created_at(self._ready, 0)], [put(key, AT_BARRIER, lease), read], [get(one(self._ready)), read])
        while True:
            response = await retry_until_known(lambda: calls.txn(request), within=limit)
            own = found(response, 1)
            if own is not None:
                return Position(key, own.create_revision)
            if not await self._end_round(calls, limit):
                return response.responses[0].response_range.kvs[0].create_revision

    async def _end_round(self, calls: UnaryKV, limit: float) -> bool:
        """Ends a round that no client is in any more."""
        request = txn([none_under(self._inside)], [delete(self._ready)], [get(self._clients.oldest()), get(one(self._ready))])
        response = await retry_until_known(lambda: calls.txn(request), within=limit)
        if response.succeeded:
            return True
        inside, ready = found(response, 0), found(response, 1)
        if inside is None or self._clients.has(inside) or (await oldest(calls, self._clients))[1] is not None:
            return False
        # The remaining keys do not belong to clients of the barrier. No client can enter while this round is marked.
        unchanged = [created_at(self._ready, 0 if ready is None else ready.create_revision)]
        return (await retry_until_known(lambda: calls.txn(txn(unchanged, [delete(self._ready)])), within=limit)).succeeded

    async def _wait_until_full(self, place: Position) -> int:
        """Returns the revision at which the round began, as soon as all clients have entered."""
        store = self._sessions.store
        begin = txn([created_at(self._ready, 0), created_at(*place)], [put(self._ready, b"")])
        while True:
            response = await store.txn(txn([], [get(one(self._ready)), get(self._clients.all())]))
            ready, keys = (each.response_range.kvs for each in response.responses)
            inside = self._clients.members(keys)
            if not any(each.key == place.key and each.create_revision == place.revision for each in inside):
                raise LostError(self.name, "its key was deleted while it waited")
            if ready:
                return ready[0].create_revision
            if len(inside) >= self._count:
                await retry_until_known(lambda: store.txn(begin))
            else:
                await changed(store, self._ready, b"", response.header.revision, PUTS)

    async def _wait_until_empty(self, began: int, calls: UnaryKV, limit: float) -> None:
        """Returns when all clients that were in the round at its beginning have left."""
        store, further = self._sessions.store, 1
        while not await self._end_round(calls, limit):
            request = txn([], [get(self._clients.youngest_before(began, further)), get(one(self._ready))])
            response = await calls.txn(request)
            calls, limit = store, inf
            ready = found(response, 1)
            if ready is None or ready.create_revision != began:
                return
            inside = response.responses[0].response_range
            last = next(filter(self._clients.has, inside.kvs), None)
            if last is not None:
                await changed(store, last.key, b"", response.header.revision, DELETES)
            elif not inside.more:
                return
            else:
                further *= LIMIT_GROWTH
