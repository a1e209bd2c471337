"""Compares what the cluster accepts and denies with the model of raftkv_chaos.sim.checks.access_model, while the run goes on.

A node decides with its state at some index between its applied index when the request was sent and the commit index when the response
arrived. The decision is right if the model makes it at one of these indexes.
"""

from collections.abc import Callable, Sequence

from raftkv.pb.command import Command
from raftkv.server.raft.messages import EntryKind
from raftkv_chaos.sim.checks.access_model import AccessModel, Login, Need
from raftkv_chaos.sim.checks.invariants import SimInvariants
from raftkv_chaos.sim.checks.violation import ViolationError


class AccessChecker:
    """The model at each index of the committed log. The methods `expect...` raise ViolationError."""

    def __init__(self, invariants: SimInvariants) -> None:
        self._invariants = invariants
        self.decisions = 0
        """The number of those that were checked."""
        self._models = [AccessModel()]
        self._put_at: dict[bytes, int] = {}
        self._expired_at_s: dict[int, float] = {}
        self._granted_at_s: dict[int, float] = {}

    @property
    def committed(self) -> int:
        """The present commit index."""
        return self._invariants.last_committed

    def index_of_put(self, value: bytes) -> int:
        """The index at which a value was written; 0: unknown."""
        self._read_log()
        return self._put_at.get(value, 0)

    def expiry_time_s(self, lease_id: int) -> float | None:
        """The time at which the expiry of a lease was committed, after the last grant of its id."""
        self._read_log()
        return self._expired_at_s.get(lease_id)

    def lifetime_s(self, lease_id: int) -> float | None:
        """The time from the last grant of an id to the next expiry of that id."""
        expired_at_s = self.expiry_time_s(lease_id)
        return None if expired_at_s is None else expired_at_s - self._granted_at_s[lease_id]

    def expect_decision(self, what: str, login: Login, needs: Sequence[Need], since: int, *, allowed: bool) -> None:
        """Checks that a request was accepted or denied rightly."""
        text = f"{what} by {login.user or 'an anonymous client'}, which needs {list(needs)}, was {'accepted' if allowed else 'denied'}"
        self.expect(lambda model: model.allows(login, needs) == allowed, since, text)

    def expect(self, holds: Callable[[AccessModel], bool], since: int, text: str) -> None:
        """Checks that something holds at an index from `since` on."""
        self._read_log()
        self.decisions += 1
        if not any(map(holds, self._models[min(since, self.committed) :])):
            raise ViolationError("access", f"{text}, but at no index from {since} to {self.committed} in the model")

    def _read_log(self) -> None:
        for index in range(len(self._models), self.committed + 1):
            entry = self._invariants.committed.get(index)
            if entry is None or entry.kind != EntryKind.NORMAL:
                self._models.append(self._models[-1])
                continue
            command = Command.FromString(entry.data)
            self._models.append(self._models[-1].after(command, index))
            self._put_at.setdefault(command.put.value, index)
            if command.HasField("lease_grant"):
                self._granted_at_s[command.lease_grant.ID] = self._invariants.committed_at[index]
                self._expired_at_s.pop(command.lease_grant.ID, None)
            if command.expire_leases.term == entry.term:
                for lease_id in command.expire_leases.ids:
                    self._expired_at_s.setdefault(lease_id, self._invariants.committed_at[index])
