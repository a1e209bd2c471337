"""Probes the other members once a second: round trip, clock difference, version, replication progress.

Every node probes every other one, because each has other network paths. The results are for flow control, leader priorities,
metrics and operators. Raft and leases compare no clocks, but certificates, logs and people do.
"""

import asyncio
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial
from struct import Struct
from typing import Final

from raftkv._runtime.clock import Clock
from raftkv.errors import MalformedRequestError, RequestError
from raftkv.server.peer.rpc import PeerMethod
from raftkv.server.raft.quorum import is_quorum
from raftkv.server.replica.metrics import Histogram
from raftkv.server.replica.replica import Replica
from raftkv.server.reply import Reply

INTERVAL_S: Final = 1.0
TIMEOUT_S: Final = 3.0
ROUND_TRIP_BOUNDS_S: Final = tuple(0.0001 * 2**power for power in range(15))
"""etcd's buckets: 0.1 ms to 1.6 s."""
MAX_VERSION_BYTES: Final = 32

_answer = Struct("<d")


@dataclass(frozen=True, slots=True)
class ProbeResult:
    """The result of one probe."""

    clock_ahead_s: float
    """The offset of the member's clock from this node's; wrong by at most half of the round trip."""
    version: str
    """The member's version of raftkv."""
    received_at: float
    """On this node's monotonic clock."""


class PeerProber:
    """One node's view of the others. The mappings are replaced and never changed, because other threads read them."""

    def __init__(self, replica: Replica, clock: Clock, unix_time: Callable[[], float], version: str) -> None:
        self._replica = replica
        self._clock = clock
        self._unix_time = unix_time
        self._version = version.encode()[:MAX_VERSION_BYTES]
        self.round_trip_s: Mapping[int, Histogram] = {}
        self.last: Mapping[int, ProbeResult] = {}
        """The latest result of each member that has responded."""
        self.match_indexes: Mapping[int, int] = {}
        """On a leader: the match index of each follower."""
        replica.peer_rpc.register(PeerMethod.PROBE, self._answer)

    async def run(self) -> None:
        """Probes all members periodically. Runs until it is cancelled."""
        while True:
            self.probe()
            await asyncio.sleep(INTERVAL_S)

    def probe(self) -> None:
        """Probes each member once."""
        replica = self._replica
        others = [member for member in replica.members if member != replica.settings.node_id]
        self.round_trip_s = {member: self.round_trip_s.get(member) or Histogram(ROUND_TRIP_BOUNDS_S) for member in others}
        self.last = {member: probe for member, probe in self.last.items() if member in self.round_trip_s}
        self.match_indexes = replica.match_indexes()
        for member in others:
            response = replica.peer_rpc.call(member, PeerMethod.PROBE, b"", TIMEOUT_S)
            response.add_done_callback(partial(self._answered, member, self._clock.now(), self._unix_time()))

    def leader_ahead_s(self) -> float:
        """The offset of the leader's clock from this node's; 0 on the leader, and if it is unknown."""
        probe = self.last.get(self._replica.leader)
        return 0.0 if probe is None else probe.clock_ahead_s

    def reaches_quorum(self) -> bool:
        """Whether the voters that have responded recently form a quorum with this node."""
        recent = self._clock.now() - TIMEOUT_S
        reached = {member for member, probe in self.last.items() if probe.received_at >= recent}
        reached.add(self._replica.settings.node_id)
        voters = self._replica.machine.membership.voters
        return is_quorum(len(reached.intersection(voters)), voters)

    def _answered(self, member: int, began: float, wall: float, reply: Reply[bytes]) -> None:
        error = reply.exception()
        if error is not None:
            if not isinstance(error, RequestError):
                raise error
            return
        took = self._clock.now() - began
        histogram = self.round_trip_s.get(member)
        if histogram is None or len(reply.result()) < _answer.size:
            return
        histogram.observe(took)
        self._replica.flow_control.probed(member, took)
        (theirs,) = _answer.unpack_from(reply.result())
        version = reply.result()[_answer.size :].decode(errors="replace")
        self.last = {**self.last, member: ProbeResult(theirs - (wall + took / 2), version, began + took)}

    def _answer(self, body: bytes, source: int) -> Reply[bytes]:  # noqa: ARG002 (all members may probe)
        if body:
            raise MalformedRequestError
        reply: Reply[bytes] = Reply()
        reply.set_result(_answer.pack(self._unix_time()) + self._version)
        return reply
