"""Classifies the end of a round by how soon it allows a signal to workers that do not wait. stops.py applies the result."""

import math
from typing import NamedTuple

from raftkv.client import Round
from raftkv.pb import rendezvous as pb
from raftkv.training.round_end.compat import end_of
from raftkv.training.round_end.record import FAILURES, LOSSES

GRACE_S = 30.0
"""Longer than c10d needs to notice a lost node."""
DEPARTURES = LOSSES | {pb.End.LEFT, pb.End.EXCLUDED}
"""The ends of a round after which torch restarts workers even without --max-restarts."""
CLOSED_BY_AGENT = "restarts are off, and "
"""Begins the reason with which an adopted agent closes its job after a node has left. That is no order of a user."""


class Limit(NamedTuple):
    """Seconds from an event."""

    work_s: float
    """After this, only the writing of a file delays the signal."""
    write_s: float


NO_LIMIT, SOON, LATER = Limit(math.inf, math.inf), Limit(0, GRACE_S), Limit(GRACE_S, 2 * GRACE_S)


class StopEvents:
    """For one agent."""

    def __init__(self, *, restarts: int | None, has_standstill_timeout: bool, is_adopted: bool = False) -> None:
        """`restarts`: --max-restarts of the command; None: its backend is the static one, whose agents ignore other nodes."""
        self._restarts = restarts
        self._has_standstill_timeout = has_standstill_timeout
        self.ordered = Limit(0, math.inf if is_adopted else 0)
        """After a command, a fatal exit code, or this node's own loss."""
        self.master_has_ended = False
        """Of an adopted launch."""

    def limit(self, status: pb.JobStatus, world: Round) -> Limit:
        """For the workers of `world`."""
        end = end_of(status)
        if status.token == world.token:  # nodes wait to join, or the master has ended
            return NO_LIMIT if self._restarts is None else SOON
        is_closed = status.outcome == pb.SUCCEEDED or (end.kind == pb.End.CLOSED and not end.text.startswith(CLOSED_BY_AGENT))
        if is_closed or status.exit_code or status.paused or status.preempted:
            return self.ordered
        if end.kind == pb.End.HANG or (self._has_standstill_timeout and (end.wait or end.gave_up)):
            return SOON
        return NO_LIMIT if self._restarts is None else self._limit_under_c10d(status, world, self._restarts)

    def _limit_under_c10d(self, status: pb.JobStatus, world: Round, restarts: int) -> Limit:
        """Its agents stop their workers when they lose the master, or when a node joins, also after a restart of its own."""
        kind = end_of(status).kind
        if status.phase == pb.CLOSED and not self.master_has_ended:
            return NO_LIMIT
        if self.master_has_ended or kind not in FAILURES | DEPARTURES or (kind in FAILURES and world.restarts < restarts):
            return SOON
        nodes = status.world_size + 1 if status.token else status.ready and status.ready + status.awaited  # with this one
        return LATER if nodes >= world.world_size and (restarts or kind in DEPARTURES) else NO_LIMIT
