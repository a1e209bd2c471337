"""The seats of a party: how a member takes one, and how others read them.

name/<lease>-seat    the key of a member. Earlier versions used `name/<lease>`, so these keys count as members, too
"""

from collections.abc import AsyncGenerator, Iterable
from contextlib import aclosing
from operator import attrgetter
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
from raftkv.recipes.states import Readers
from raftkv.recipes.waiters import Position, WaitingFor, after_lease

LOG = ClientLogger("party", quiet=False)
_AGE = attrgetter("token", "key")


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


class Roster:
    """Members by key, the oldest first. A change takes constant time, unless it adds a member that is not the youngest."""

    def __init__(self) -> None:
        self.members: dict[bytes, Member] = {}
        self.revision = 0
        """The members show all changes up to this one."""
        self.readers: Readers[Member] = Readers()

    @property
    def youngest(self) -> Member | None:
        """None: there is no member."""
        return next(reversed(self.members.values()), None)

    def replace(self, members: Iterable[Member]) -> None:
        """Replaces all members."""
        before, self.members = self.members, _oldest_first(members)
        self.readers.replaced(before, self.members)

    def set(self, key: bytes, member: Member | None) -> bool:
        """Adds or changes a member; None removes it. Returns whether there was or is one."""
        before = self.members.get(key)
        self.readers.changed(key, before, member)
        if member is None:
            return self.members.pop(key, None) is not None
        if before is not None and before.token == member.token:
            self.members[key] = member
            return True
        self.members.pop(key, None)
        youngest, self.members[key] = self.youngest, member
        if youngest is not None and _AGE(youngest) > _AGE(member):
            self.members = _oldest_first(self.members.values())
        return True


class Seats:
    """Reads the members of a party."""

    def __init__(self, sessions: Sessions, name: str) -> None:
        self._sessions = sessions
        self._prefix = name.encode() + b"/"

    async def members(self) -> list[Member]:
        """The current members, the oldest first."""
        return sorted(self._members_in(await self._sessions.calls.range(under(self._prefix))), key=_AGE)

    async def header(self) -> rpc.ResponseHeader:
        """The header of a read that needs the same permission as `members`, and returns no keys."""
        request = rpc.RangeRequest(key=self._prefix, range_end=prefix_end(self._prefix), count_only=True)
        return (await self._sessions.calls.range(request)).header

    async def watch(self, roster: Roster, created: WatchCreated | None = None) -> AsyncGenerator[list[Member]]:
        """Keeps `roster` current. Yields its members after a read and after each change. Close it after use (`contextlib.aclosing`)."""
        calls = self._sessions.calls
        while True:
            response = await calls.range(under(self._prefix))
            calls = self._sessions.store  # continues while the cluster is unreachable
            roster.replace(self._members_in(response))
            roster.revision = response.header.revision
            yield list(roster.members.values())
            request = rpc.WatchCreateRequest(
                key=self._prefix, range_end=prefix_end(self._prefix), start_revision=response.header.revision + 1
            )
            try:
                async with aclosing(self._sessions.store.watch(request, created=created)) as changes:
                    async for change in changes:
                        if self._apply(roster, change):
                            yield list(roster.members.values())
            except CompactedError:
                continue

    def _members_in(self, response: rpc.RangeResponse) -> Iterable[Member]:
        return filter(None, map(self._member, response.kvs))

    def _member(self, key_value: kv.KeyValue) -> Member | None:
        """None: the key is no seat."""
        rest = after_lease(self._prefix, key_value)
        is_seat = rest == b"" or (rest is not None and rest.startswith(b"-") and b"/" not in rest)
        return Member(key_value.value, key_value.create_revision, key_value.key) if is_seat else None

    def _apply(self, roster: Roster, change: rpc.WatchResponse) -> bool:
        """Applies the events. Returns whether the members have changed."""
        members_changed = False
        for event in change.events:
            members_changed |= roster.set(event.kv.key, None if event.type == kv.Event.DELETE else self._member(event.kv))
            roster.revision = event.kv.mod_revision
        return members_changed


def _oldest_first(members: Iterable[Member]) -> dict[bytes, Member]:
    return {member.key: member for member in sorted(members, key=_AGE)}
