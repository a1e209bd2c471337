"""Sizes the replication windows and the number of read rounds by the measured latency of each link.

    latency     the minimum round trip of the recent probes (raftkv.server.replica.peer_prober)
    messages    one for each MESSAGE_INTERVAL_S of latency, so that a request rarely waits for an earlier one's response
    bytes       what the link has been seen to deliver within its latency plus MAX_QUEUE_TICKS

Heartbeats share the connection with entries, so the bytes must follow the bandwidth, too. For example, with a latency of 0.2 s the time
allowed is 0.5 s. If 1 MB in flight is acknowledged after 0.25 s, the window grows to 2 MB. If that takes 1 s, it shrinks to 0.5 MB.

No window is smaller than Raft's configuration has it, which suits a local network.
"""

from collections import deque
from typing import NamedTuple

from raftkv.server.raft.progress import BULK_BYTES
from raftkv.server.raft.raft import Raft

RECENT_PROBES = 8
"""A busy member delays most probes, but rarely all of these."""
MESSAGE_INTERVAL_S = 0.004
"""Longer than a turn under load, so that busy members on a local network keep their large batches."""
MAX_MESSAGES = 128
MAX_WINDOW_BYTES = 16 * 1024 * 1024
MAX_BYTES_PER_S = 1e9
"""A window beyond the latency times this rate would only fill queues."""
MAX_QUEUE_TICKS = 3
"""How long a heartbeat may wait behind the entries of a widened window. An election timeout has at least five ticks."""


class _Flight(NamedTuple):
    """The unacknowledged entries of a follower at one time."""

    last_index: int
    size: int
    sent_at: float


class _LinkEstimate:
    """The measurements of the link to one member."""

    def __init__(self) -> None:
        self.round_trips_s: deque[float] = deque(maxlen=RECENT_PROBES)
        self.latency_s = 0.0
        self.window_bytes = 0
        self.flights: deque[_Flight] = deque()

    def probed(self, round_trip_s: float) -> None:
        if not self.flights:
            self.window_bytes //= 2  # the bandwidth may change while it is not used
        elif round_trip_s > self.latency_s:
            return  # it has waited behind entries. Counting that as latency would widen the window without end
        self.round_trips_s.append(round_trip_s)
        self.latency_s = min(self.round_trips_s)

    def delivered(self, size: int, took_s: float, max_queue_s: float) -> None:
        allowed_s = self.latency_s + max_queue_s
        window = int(size * allowed_s / max(took_s, MESSAGE_INTERVAL_S))
        if took_s <= allowed_s:  # there may have been little to send
            window = max(window, self.window_bytes)
        self.window_bytes = min(window, int(self.latency_s * MAX_BYTES_PER_S), MAX_WINDOW_BYTES)


class FlowControl:
    """One member's estimates of its links. They outlive terms, so a new leader starts with the right windows."""

    def __init__(self, raft: Raft, *, tick_s: float) -> None:
        self._raft = raft
        self._max_queue_s = MAX_QUEUE_TICKS * tick_s
        self._links: dict[int, _LinkEstimate] = {}
        self.quorum_latency_s = 0.0
        """The round trip to the nearest quorum or to the leader, whichever is longer. A read round takes up to two of them."""

    def probed(self, member: int, round_trip_s: float) -> None:
        """Records the round trip of a probe."""
        self._links.setdefault(member, _LinkEstimate()).probed(round_trip_s)
        voters, learners = self._raft.membership
        self._links = {each: link for each, link in self._links.items() if each in voters or each in learners}
        if voters:
            latencies_s = sorted([self._latency_s(voter) for voter in voters])
            self.quorum_latency_s = max(latencies_s[len(voters) // 2], self._latency_s(self._raft.leader))

    def _latency_s(self, member: int) -> float:
        link = self._links.get(member)
        return 0.0 if link is None else link.latency_s

    def resize_windows(self, now: float) -> None:
        """Called before Raft sends: learns from the acknowledgements of this turn."""
        for member, link in self._links.items():
            progress = self._raft.progress(member)
            if progress is None:
                link.flights.clear()
                continue
            while link.flights and link.flights[0].last_index <= progress.match:
                flight = link.flights.popleft()
                link.delivered(flight.size, now - flight.sent_at, self._max_queue_s)
            if link.flights and not progress.inflights.size:  # they were lost
                link.flights.clear()
            progress.inflights.widen(messages=messages_in_flight(link.latency_s), size=link.window_bytes)

    def sent(self, now: float) -> None:
        """Called after Raft has sent."""
        for member, link in self._links.items():
            progress = self._raft.progress(member)
            if progress is None or progress.inflights.size < BULK_BYTES:
                continue
            last_index = progress.next - 1
            if not link.flights or link.flights[-1].last_index < last_index:
                link.flights.append(_Flight(last_index, progress.inflights.size, now))


def messages_in_flight(latency_s: float) -> int:
    """The number of unacknowledged Appends or read rounds that suits a latency."""
    return min(int(latency_s / MESSAGE_INTERVAL_S), MAX_MESSAGES)
