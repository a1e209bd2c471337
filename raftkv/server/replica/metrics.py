"""The metrics of a replica: plain numbers, because the hot path updates them."""

from bisect import bisect_left
from collections.abc import Sequence
from typing import Final

DISK_BOUNDS_S: Final = tuple(0.001 * 2**power for power in range(14))
"""etcd's buckets for the disk: 1 ms to 8.2 s."""
LONG_BOUNDS_S: Final = tuple(0.1 * 2**power for power in range(13))
"""etcd's buckets for operations that may take minutes: 100 ms to 410 s."""
TTL_BOUNDS_S: Final = tuple(float(2**power) for power in range(24))
"""etcd's buckets for leases: 1 s to 97 days."""
BATCH_BOUNDS: Final = tuple(float(2**power) for power in range(13))


class Histogram:
    """A histogram. One thread observes values; other threads may read, and see each count on its own."""

    __slots__ = ("bounds", "counts", "total")

    def __init__(self, bounds: Sequence[float]) -> None:
        """`bounds`: the inclusive upper bounds of the buckets, ascending. One more bucket takes larger values."""
        self.bounds = tuple(bounds)
        self.counts = [0] * (len(self.bounds) + 1)
        self.total = 0.0

    def observe(self, value: float) -> None:
        """Adds a value."""
        self.counts[bisect_left(self.bounds, value)] += 1
        self.total += value


class ReplicaMetrics:
    """The metrics of one replica."""

    __slots__ = (
        "apply_s",
        "archive_s",
        "batch_entries",
        "commit_s",
        "compared_at",
        "compared_members",
        "defragment_s",
        "gc_s",
        "gc_step_s",
        "late_heartbeats",
        "leader_changes",
        "log_bytes",
        "proposals_failed",
        "slow_applies",
        "snapshot_s",
        "sync_s",
    )

    def __init__(self) -> None:
        self.sync_s = Histogram(DISK_BOUNDS_S)
        """Synced batches: log entries, votes, and the rows written with them. Observed on the storage thread."""
        self.commit_s = Histogram(DISK_BOUNDS_S)
        """All batches, synced or not: nearly all contain rows of the state. Observed on the storage thread."""
        self.batch_entries = Histogram(BATCH_BOUNDS)
        """Log entries in a synced batch: the number of requests that shared a sync."""
        self.log_bytes = 0
        """The size of log entries written to disk."""
        self.apply_s = Histogram(DISK_BOUNDS_S)
        """The event loop's time for applying entries, in each turn."""
        self.slow_applies = 0
        """Entries that took longer than --warning-apply-duration to apply."""
        self.archive_s = Histogram(LONG_BOUNDS_S)
        """Completed backups."""
        self.defragment_s = Histogram(LONG_BOUNDS_S)
        self.snapshot_s = Histogram(LONG_BOUNDS_S)
        """Snapshots from other members, from the first byte until they were installed."""
        self.gc_s = Histogram(LONG_BOUNDS_S)
        """Removals of compacted versions, from beginning to end, including pauses."""
        self.gc_step_s = Histogram(DISK_BOUNDS_S)
        """Steps of such removals, which block the event loop."""
        self.compared_at = 0.0
        """The end of the last corruption check of this node that has covered a majority, on the node's clock."""
        self.compared_members = 0
        """The members in that check; 0: there was none."""
        self.late_heartbeats = 0
        """Ticks of this node as the leader that were so late that followers may start an election."""
        self.leader_changes = 0
        """Leaders seen."""
        self.proposals_failed = 0
        """Proposals that timed out."""
