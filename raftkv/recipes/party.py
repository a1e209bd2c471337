"""A party: a group whose members come and go, each with some data."""

from collections.abc import AsyncGenerator
from contextlib import aclosing

from raftkv.recipes import arguments
from raftkv.recipes.arguments import DEFAULT_TTL_S
from raftkv.recipes.discovery import PartyObserver, Registration
from raftkv.recipes.health import Healthy
from raftkv.recipes.held import describe
from raftkv.recipes.seats import Joining, Member, Roster, Seat, Seats
from raftkv.recipes.sessions import Sessions

__all__ = ["Joining", "Member", "Party", "Seat"]


class Party:
    """The members of a group.

    Args:
        name: The name of the group.
        ttl: Seconds after which a member that died or was disconnected is removed.
    """

    def __init__(self, sessions: Sessions, name: str | bytes, *, ttl: float = DEFAULT_TTL_S) -> None:
        self.name = arguments.text(name)
        self._sessions = sessions
        self._ttl = arguments.ttl("ttl", ttl)
        self._seats = Seats(sessions, self.name)

    def __repr__(self) -> str:
        return describe(self, self.name, f"ttl={self._ttl:g}s")

    def join(self, data: bytes | str = b"", *, healthy: Healthy | None = None) -> Joining:
        """Joins for the duration of an `async with` block. The other members see `data`, such as an address.

        The seat is lost with its lease, or if the check `healthy` fails. Use `register` to join again after that.
        """
        return Joining(self._sessions, self.name, arguments.data(data), ttl=self._ttl, healthy=healthy)

    def register(self, data: bytes | str = b"", *, healthy: Healthy | None = None) -> Registration:
        """Stays in the party during an `async with` block: joins in the background, and again after each loss.

        Args:
            data: What the other clients see, such as an address.
            healthy: A health check; see `HealthCheck`. An unhealthy member leaves, and joins again when it is healthy.
        """
        return Registration(self.join(data, healthy=healthy))

    def observer(self) -> PartyObserver:
        """A list of the members that follows the cluster during its `async with` block, and stays while that is unreachable."""
        return PartyObserver(self.name, self._seats, self._ttl)

    async def members(self) -> list[Member]:
        """The current members, the oldest first."""
        return await self._seats.members()

    async def watch(self) -> AsyncGenerator[list[Member]]:
        """Yields the current members, and those after each change, the oldest first. Close it after use (`contextlib.aclosing`)."""
        async with aclosing(self._seats.watch(Roster())) as lists:
            async for members in lists:
                yield members
