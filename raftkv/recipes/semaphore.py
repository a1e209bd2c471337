"""A semaphore: a fair lock for several holders. Only the first waiting client watches the holders.

name/line/...    the waiting clients, in order. The first takes a free place and leaves the queue
name/held/...    the holders

A client that does not wait takes a place from any position, if that leaves one for each client before it. The limit holds, because
the holder that entered the queue last has counted all the others, as holders or as clients before it.
"""

from functools import partial
from math import inf

from raftkv.errors import LostError, NotAcquiredError
from raftkv.recipes import arguments, key_names
from raftkv.recipes.acquisition import Acquirable, delete_after, take_turn
from raftkv.recipes.arguments import DEFAULT_TTL_S
from raftkv.recipes.held import Held
from raftkv.recipes.requests import created_at, delete, get, one, prefix_end, put, txn
from raftkv.recipes.session import Session, retry_until_known
from raftkv.recipes.sessions import Sessions
from raftkv.recipes.signal import call_back
from raftkv.recipes.waiters import DELETES, Position, Waiters, WaitingFor, changed


class Semaphore(Acquirable[Held]):
    """At most `limit` clients hold it at the same time. All clients must use the same limit.

    Args:
        name: The name of the semaphore.
        limit: The number of holders.
        ttl: Seconds after which a holder that died or was disconnected loses its place.
        timeout: Maximum wait in seconds; None: no limit.
        blocking: False: do not wait, but raise NotAcquiredError if no place is free.
    """

    _KIND = key_names.SEMAPHORE

    def __init__(
        self,
        sessions: Sessions,
        name: str | bytes,
        limit: int,
        *,
        ttl: float = DEFAULT_TTL_S,
        timeout: float | None = None,
        blocking: bool = True,
        stop_timeout: float | None = None,
    ) -> None:
        super().__init__(sessions, name, ttl=ttl, timeout=timeout, blocking=blocking, stop_timeout=stop_timeout)
        self._limit = arguments.whole("limit", limit, least=1)
        self._line = self._prefix + b"line/"
        self._holders = self._prefix + b"held/"

    @property
    def _identity(self) -> object:
        return object()  # one owner may hold several places

    @property
    def _ahead(self) -> Waiters:
        return Waiters(self._line)

    @property
    def _line_of_all(self) -> Waiters:
        return Waiters(self._holders, self._line)

    async def locked(self) -> bool:
        """Whether all places are taken, according to the cluster."""
        holders = Waiters(self._holders)
        return len(holders.members((await self._sessions.calls.range(holders.all())).kvs)) >= self._limit

    async def _acquire(self, session: Session, *, blocking: bool, waiting_for: WaitingFor) -> Held:
        key = session.key(self._line)
        ahead = self._ahead if blocking else Waiters(key + b"/")  # an empty range: `_take` counts the clients before it
        place = await take_turn(session, self.name, key, ahead, blocking=blocking, waiting_for=waiting_for)
        key = session.key(self._holders)
        session.owners.add(place.key, holds=False)
        taking = session.start(self._take(session, place, key, blocking=blocking, waiting_for=waiting_for))
        try:
            taken = await session.wait(self.name, taking)
        except BaseException as error:
            taking.cancel()
            await session.undo(delete_after(taking, session, place.key, key), error)
            raise
        finally:
            session.owners.remove(place.key)
        return Held(self.name, session, taken)

    async def _take(
        self, session: Session, place: Position, key: bytes, *, blocking: bool, waiting_for: WaitingFor
    ) -> Position:
        """Exchanges a position in the queue for a place among the holders."""
        calls, limit, selection = session.calls, session.limit, Waiters(self._holders)
        reads = [get(selection.all())] if blocking else [get(selection.all()), get(self._ahead.all())]
        while True:
            response = await calls.txn(txn([], reads))
            keys = [each for read in response.responses for each in read.response_range.kvs]
            holders = selection.members(keys)
            before = sum(each.create_revision < place.revision for each in self._ahead.members(keys))
            own = next((holder for holder in holders if holder.key == key), None)
            if own is not None:
                return Position(key, own.create_revision)
            if len(holders) + before < self._limit:
                request = txn(
                    [created_at(place.key, place.revision), created_at(key, 0)],
                    [put(key, b"", session.lease), delete(place.key)],
                    [get(one(key))],
                )
                exchanged = await retry_until_known(partial(calls.txn, request), within=limit)
                if exchanged.succeeded:
                    return Position(key, exchanged.header.revision)
                if not exchanged.responses[0].response_range.kvs:
                    raise LostError(self.name, "its key was deleted while it waited")
                continue
            if not blocking:
                raise NotAcquiredError(self.name)
            call_back(waiting_for, holders[0].key)
            calls, limit = session.store, inf  # from here on it waits even while the cluster is unreachable
            await changed(session.store, self._holders, prefix_end(self._holders), response.header.revision, DELETES)
