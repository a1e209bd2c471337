"""The seats of a party: how a member takes one, and how others read them.

name/<lease>-seat    the key of a member. Earlier versions used `name/<lease>`, so these keys count as members, too
"""

from collections.abc import AsyncGenerator, Iterable
from contextlib import aclosing
from typing import NamedTuple

from raftkv.errors import CompactedError
from raftkv.pb import kv, rpc
from raftkv.recipes import arguments
from raftkv.recipes.acquisition import Acquirable, delete_after
from raftkv.recipes.contenders import Contender
from raftkv.recipes.health import Health, Healthy
from raftkv.recipes.held import Held
from raftkv.recipes.log import ClientLogger
from raftkv.recipes.protocol import WatchCreated
from raftkv.recipes.requests import created_at, get, one, prefix_end, put, txn, under
from raftkv.recipes.session import Session, retry_until_known
from raftkv.recipes.sessions import Sessions
from raftkv.recipes.waiters import Position, WaitingFor, after_lease

LOG = ClientLogger("party", quiet=False)


class Member(NamedTuple):
    """A member of the party."""

    data: bytes
    token: int
    """The revision at which it joined. Older members have smaller ones."""
    key: bytes


class Seat(Held):
    """The membership in a party, until it is released or lost."""

    _LOG, _BEGUN, _ENDED = LOG, "joined", "left"
    _EXCLUSIVE = False

    async def update(self, data: bytes | str) -> None:
        """Publishes new data. Raises LostError."""
        await self.txn(success=[put(self.key, arguments.data(data), self.lease)])


class Joining(Acquirable[Seat]):
    """The result of `Party.join`, for `async with` or `acquire()`."""

    def __init__(
        self, sessions: Sessions, name: str | bytes, data: bytes, *, ttl: float, healthy: Healthy | None = None
    ) -> None:
        super().__init__(sessions, name, ttl=ttl, timeout=None, blocking=True)
        self._health = None if healthy is None else Health(sessions, self.name, healthy, ttl, exclusive=False)
        self.data = data

    @property
    def _identity(self) -> object:
        return object()  # one owner may join several times

    async def locked(self) -> bool:
        """Always False, because the number of members is not limited."""
        return False

    async def contenders(self) -> list[Contender]:
        """Always empty, for the same reason; see `Party.members`."""
        return []

    async def _acquire(self, session: Session, *, blocking: bool, waiting_for: WaitingFor) -> Seat:  # noqa: ARG002   # joining never waits
        key = session.key(self._prefix) + b"-seat"
        joining = session.start(retry_until_known(lambda: self._put(session, key), within=session.limit))
        try:
            place = await session.wait(self.name, joining)
        except BaseException as error:
            await session.undo(delete_after(joining, session, key), error)
            raise
        return Seat(self.name, session, place)

    async def _put(self, session: Session, key: bytes) -> Position:
        request = txn([created_at(key, 0)], [put(key, self.data, session.lease)], [get(one(key))])
        response = await session.calls.txn(request)
        if response.succeeded:
            return Position(key, response.header.revision)
        return Position(key, response.responses[0].response_range.kvs[0].create_revision)


class Seats:
    """Reads the members of a party."""

    def __init__(self, sessions: Sessions, name: str) -> None:
        self._sessions = sessions
        self._prefix = name.encode() + b"/"

    async def members(self) -> list[Member]:
        """The current members, the oldest first."""
        return _members(filter(self._is_seat, (await self._sessions.calls.range(under(self._prefix))).kvs))

    async def watch(self, created: WatchCreated | None = None) -> AsyncGenerator[list[Member]]:
        """Yields the current members, and those after each change, the oldest first. Close it after use (`contextlib.aclosing`)."""
        calls = self._sessions.calls
        while True:
            response = await calls.range(under(self._prefix))
            calls = self._sessions.store  # continues while the cluster is unreachable
            present = {each.key: each for each in response.kvs if self._is_seat(each)}
            yield _members(present.values())
            request = rpc.WatchCreateRequest(
                key=self._prefix, range_end=prefix_end(self._prefix), start_revision=response.header.revision + 1
            )
            try:
                async with aclosing(self._sessions.store.watch(request, created=created)) as changes:
                    async for change in changes:
                        if self._apply(present, change):
                            yield _members(present.values())
            except CompactedError:
                continue

    def _is_seat(self, key_value: kv.KeyValue) -> bool:
        rest = after_lease(self._prefix, key_value)
        return rest == b"" or (rest is not None and rest.startswith(b"-") and b"/" not in rest)

    def _apply(self, present: dict[bytes, kv.KeyValue], change: rpc.WatchResponse) -> bool:
        """Applies the events. Returns whether the members have changed."""
        members_changed = False
        for event in change.events:
            if event.type == kv.Event.DELETE:
                members_changed |= present.pop(event.kv.key, None) is not None
            elif self._is_seat(event.kv):
                present[event.kv.key] = event.kv
                members_changed = True
        return members_changed


def _members(key_values: Iterable[kv.KeyValue]) -> list[Member]:
    oldest_first = sorted(key_values, key=lambda each: each.create_revision)
    return [Member(each.value, each.create_revision, each.key) for each in oldest_first]
