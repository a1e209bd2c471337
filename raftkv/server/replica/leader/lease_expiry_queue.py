r"""The expiry times of leases on the leader: plain values; the time is an argument.

    running ---deadline passed, `due`---> ending: its revocation is proposed
       ^  \---renew---v                      |---`forget`: it is revoked
       '--------------'                      '---`extend`: certainly not revoked, runs again

A lease that is ending cannot be renewed, because the leader could not keep the promise. One whose deadline has passed, but
whose revocation is not proposed yet, can.

The heap has each lease at a time at or before its deadline. A renewal only changes the deadline; the heap is updated when the
old one passes. So a renewal costs a dict lookup, and once in a TTL a heap operation.

A new leader takes over all leases in slices, because there may be very many. Queries and renewals of a lease that is not taken
over yet get the same answer as afterwards: its time counts from the beginning of the leader, not from the slice. So no lease
expires early, and one may expire late only by the duration of the slices.
"""

from collections.abc import Hashable, Iterable, Mapping, Sequence
from heapq import heapify, heappop, heappush
from math import ceil, inf
from typing import NamedTuple

from raftkv.server.state.lease import Lease
from raftkv.server.state.mvcc.sliced_work import SLICE_ROWS, SlicedWork
from raftkv.server.threshold import Threshold

SPREAD = 0.75
"""If many leases expire at the same time under a new leader, they are spread over time at this fraction of the
revocation rate.
"""
STEPS: Threshold = 1000
"""Heap rows that are checked at once: a millisecond."""
STALE_ROWS: Threshold = 1000
"""The heaps are rebuilt when they have so many rows more than twice the number of leases."""
_EARLIER_LEADERS = "earlier leaders"
"""The sender of the renewals that this leader has not seen. They are never shortened."""


class _LeaseTimer:
    """The timer of one lease."""

    __slots__ = (
        "checkpoint",
        "checkpoint_row",
        "deadline",
        "ending",
        "frozen",
        "others",
        "renewed_by",
        "row",
        "shortened_to",
        "ttl_s",
    )

    def __init__(self, lease: Lease, deadline: float) -> None:
        self.ttl_s = lease.ttl_s
        self.frozen = lease.frozen
        self.deadline = deadline
        self.row = deadline
        """Its time in the heap. Rows with another time are outdated."""
        self.checkpoint_row = 0.0
        """As `row`, in the heap of checkpoints."""
        self.ending = False
        self.renewed_by: Hashable | None = None
        """The node that sent the last renewal, which lasts until `deadline`. None: there is none, or its client's connection closed."""
        self.others: dict[Hashable, float] | None = None
        """The ends of earlier renewals, by the nodes that sent them. None: there were none, as for most leases."""
        self.shortened_to = -inf
        """The end of its last grace period. A `deadline` after it comes from a renewal."""
        self.checkpoint = 0
        """The number of the checkpoint by which the log may have less than the whole TTL; 0: there is none."""

    def renew(self, sender: Hashable, now: float) -> None:
        """Restarts the TTL."""
        if self.renewed_by != sender:
            if self.renewed_by is not None:
                self.others = {other: end for other, end in (self.others or {}).items() if end > now}
                self.others[self.renewed_by] = self.deadline
            if self.others:
                self.others.pop(sender, None)
            self.renewed_by = sender
        self.deadline = now + self.ttl_s

    def shorten(self, sender: Hashable, end: float) -> float:
        """Ends the renewals through a node at `end`. Returns the new end of the lease: that of the last renewal through any node."""
        if self.renewed_by == sender:
            self.others = {**(self.others or {}), sender: min(end, self.deadline)}
            self.renewed_by = None
        elif self.others and sender in self.others:
            self.others[sender] = min(end, self.others[sender])
        return self.deadline if self.renewed_by is not None or not self.others else max(self.others.values())


class RenewalResult(NamedTuple):
    """The result of a renewal request."""

    ttls: list[int]
    """The new TTL of each lease; 0: it does not exist, or is frozen."""
    ending: bool
    """Whether some leases are ending: retry when their revocation is settled. No lease may count as renewed before."""
    understated: list[int]
    """Leases for which the log may have less time than the renewal promises. It must be updated before the response."""


class LeaseExpiryQueue:
    """The lease timers of one leader."""

    def __init__(self, *, revokes_per_s: float, checkpoint_interval_s: float) -> None:
        self._gap_s = 1 / (SPREAD * revokes_per_s)
        self._checkpoint_interval_s = checkpoint_interval_s
        self._timed: dict[int, _LeaseTimer] = {}
        self._heap: list[tuple[float, int]] = []
        self._checkpoints: list[tuple[float, int]] = []
        self._checkpoint = 0
        self._untimed: Mapping[int, Lease] = {}
        """All leases, while those that existed before this leader are being taken over."""
        self._began_at = 0.0
        self._extension_s = 0.0

    def __len__(self) -> int:
        return len(self._timed)

    def clear(self) -> None:
        """Drops everything, because this node does not lead."""
        self._timed.clear()
        self._heap.clear()
        self._checkpoints.clear()
        self._untimed = {}

    def begin(self, leases: Mapping[int, Lease], now: float, extension_s: float) -> SlicedWork[None]:
        """Starts to take over leases. A new leader knows no renewals, so each lease gets its whole TTL, or the time that was
        left at its last checkpoint, and the duration of an election. `leases` is the live mapping of all leases. Run the
        returned generator to its end, or drop it if leadership ends first.
        """
        self.clear()
        self._untimed, self._began_at, self._extension_s = leases, now, extension_s
        return self._take_over(list(leases.values()))

    def _take_over(self, leases: list[Lease]) -> SlicedWork[None]:
        """Takes over the leases in the order of their expiry. If many would expire together, each expires a little after the
        previous one.
        """
        by_time: dict[int, list[Lease]] = {}
        for number, lease in enumerate(leases, start=1):
            by_time.setdefault(_left_s(lease), []).append(lease)
            if number % SLICE_ROWS == 0:
                yield
        slot, gap_s = self._began_at, self._gap_s
        begun = self._began_at + self._extension_s
        number = 0
        for time_s in sorted(by_time):
            for lease in by_time[time_s]:
                slot = max(begun + time_s, slot + gap_s)
                if self._is_untimed(lease):
                    self._take_up(lease, slot)
                number += 1
                if number % SLICE_ROWS == 0:
                    yield
        self._untimed = {}

    def _is_untimed(self, lease: Lease) -> bool:
        """Whether the lease existed before this leader, still exists, and was not requested since."""
        return self._untimed.get(lease.id) is lease and lease.id not in self._timed

    def _take_up(self, lease: Lease, deadline: float) -> _LeaseTimer:
        """Adds a lease that existed before this leader."""
        timed = self._add(lease, deadline, self._began_at)
        timed.renewed_by = _EARLIER_LEADERS
        if lease.remaining_s:
            timed.checkpoint = -1
        return timed

    def _add(self, lease: Lease, deadline: float, since: float) -> _LeaseTimer:
        timed = self._timed[lease.id] = _LeaseTimer(lease, deadline)
        heappush(self._heap, (deadline, lease.id))
        self._remind(lease.id, timed, since + self._checkpoint_interval_s)
        return timed

    def grant(self, lease: Lease, now: float) -> None:
        """Adds a new lease."""
        assert lease.id not in self._timed, f"lease {lease.id} has the timer of an earlier grant"
        self._add(lease, now + lease.ttl_s, now)

    def forget(self, lease_id: int) -> None:
        """Removes a revoked lease."""
        if self._timed.pop(lease_id, None) is not None:
            self._clean()

    def remaining_s(self, lease_id: int, now: float) -> int:
        """The remaining time of an existing lease, in whole seconds."""
        timed = self._timed.get(lease_id) or self._untimed_one(lease_id)
        assert timed is not None, "the caller has checked that the lease exists"
        return max(0, int(timed.deadline - now))

    def _untimed_one(self, lease_id: int) -> _LeaseTimer | None:
        """Takes over a lease that is requested before its slice. Returns None if it does not exist."""
        lease = self._untimed.get(lease_id)
        if lease is None:
            return None
        return self._take_up(lease, self._began_at + self._extension_s + _left_s(lease))

    # --- renewing -------------------------------------------------------------------------------------------------

    def renew(self, lease_ids: Sequence[int], now: float, sender: Hashable = 0) -> RenewalResult:
        """Restarts the TTL of each lease. `sender`: the node whose clients sent the keepalives."""
        ttls: list[int] = []
        ending = False
        understated: list[int] = []
        find = self._timed.get
        for lease_id in lease_ids:
            timed = find(lease_id) or self._untimed_one(lease_id)
            if timed is None or timed.frozen:
                ttls.append(0)
                continue
            ttls.append(timed.ttl_s)
            if timed.ending:
                ending = True
                continue
            timed.renew(sender, now)
            if timed.checkpoint:
                understated.append(lease_id)
        return RenewalResult(ttls, ending, understated)

    def awaits_entry(self, lease_id: int) -> bool:
        """Whether a renewal needs an entry of the log first: the lease is ending, or the log may have less than its TTL."""
        timed = self._timed.get(lease_id)
        return timed is not None and (timed.ending or timed.checkpoint != 0)

    def shorten(self, lease_id: int, deadline: float, sender: Hashable) -> None:
        """Ends a node's renewals of a lease at `deadline`. Those through other nodes count as before, because a node that stood still
        may send the last renewal and the end of a connection long after its client has moved to another node.
        """
        timed = self._timed.get(lease_id)
        if timed is None or timed.ending:
            return
        end = timed.shorten(sender, deadline)
        if end < timed.deadline:
            timed.deadline = timed.row = end
            timed.shortened_to = deadline
            heappush(self._heap, (end, lease_id))
            self._clean()

    def is_disconnected(self, lease_id: int) -> bool:
        """Whether only the grace period of a closed connection keeps a lease alive."""
        timed = self._timed.get(lease_id)
        return timed is not None and timed.deadline <= timed.shortened_to

    def checkpoint_number(self) -> int:
        """The number of the latest checkpoint, for `restated`."""
        return self._checkpoint

    def restated(self, lease_ids: Iterable[int], checkpoint: int) -> None:
        """The log has the whole TTL for these leases again, by an entry that was proposed after that checkpoint."""
        for lease_id in lease_ids:
            timed = self._timed.get(lease_id)
            if timed is not None and timed.checkpoint <= checkpoint:
                timed.checkpoint = 0

    # --- ending ---------------------------------------------------------------------------------------------------

    def due(self, now: float, limit: int) -> list[int]:
        """Returns expired leases, the oldest first, at most `limit`. They are ending from now on."""
        due: list[int] = []
        heap = self._heap
        for _ in range(STEPS):
            if not heap or heap[0][0] > now or len(due) >= limit:
                break
            row, lease_id = heappop(heap)
            timed = self._timed.get(lease_id)
            if timed is None or timed.row != row or timed.ending:
                continue
            if timed.deadline > now:
                timed.row = timed.deadline
                heappush(heap, (timed.row, lease_id))
            else:
                timed.ending = True
                due.append(lease_id)
        return due

    def still_ending(self, lease_ids: Iterable[int]) -> list[int]:
        """The leases that are not revoked yet. A later grant with the same id is another lease."""
        return [lease_id for lease_id in lease_ids if (timed := self._timed.get(lease_id)) is not None and timed.ending]

    def extend(self, lease_ids: Iterable[int], until: float) -> None:
        """These leases were certainly not revoked: they run until then, unless they are renewed."""
        for lease_id in self.still_ending(lease_ids):
            timed = self._timed[lease_id]
            timed.ending = False
            timed.deadline = timed.row = until
            heappush(self._heap, (until, lease_id))

    # --- checkpoints ----------------------------------------------------------------------------------------------

    def checkpoints_due(self, now: float, limit: int) -> list[tuple[int, int]]:
        """Leases whose remaining time the log should have, with that time in seconds; at most `limit`."""
        due: list[tuple[int, int]] = []
        heap = self._checkpoints
        self._checkpoint += 1
        for _ in range(STEPS):
            if not heap or heap[0][0] > now or len(due) >= limit:
                break
            row, lease_id = heappop(heap)
            timed = self._timed.get(lease_id)
            if timed is None or timed.checkpoint_row != row or timed.ending:
                continue
            left = timed.deadline - now
            renewed = now - timed.ttl_s + left
            if (
                now - renewed < self._checkpoint_interval_s
            ):  # renewed meanwhile: the log still has the whole TTL, which is right
                self._remind(lease_id, timed, renewed + self._checkpoint_interval_s)
                continue
            self._remind(lease_id, timed, now + self._checkpoint_interval_s)
            if left > 0:
                timed.checkpoint = self._checkpoint
                due.append((lease_id, min(ceil(left), timed.ttl_s)))
        return due

    def _remind(self, lease_id: int, timed: _LeaseTimer, at: float) -> None:
        """Schedules a checkpoint. Leases with a shorter TTL need none."""
        if timed.ttl_s > self._checkpoint_interval_s:
            timed.checkpoint_row = at
            heappush(self._checkpoints, (at, lease_id))

    # --- inside ---------------------------------------------------------------------------------------------------

    def _clean(self) -> None:
        """Rebuilds the heaps if they have too many outdated rows, which leases that were revoked early leave behind."""
        most = 2 * len(self._timed) + STALE_ROWS
        if len(self._heap) > most:
            self._heap = [(timed.row, lease_id) for lease_id, timed in self._timed.items() if not timed.ending]
            heapify(self._heap)
        if len(self._checkpoints) > most:
            rows = self._checkpoints
            self._checkpoints = [row for row in rows if (timed := self._timed.get(row[1])) and timed.checkpoint_row == row[0]]
            heapify(self._checkpoints)


def _left_s(lease: Lease) -> int:
    """The remaining time of a lease according to the log."""
    return lease.remaining_s or lease.ttl_s
