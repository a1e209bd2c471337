"""The one row that stands for all equal shards of a checkpoint. The workers of most jobs announce the same folder.

A job has to ask for it with the setting `common_shards`, because programs may read or watch the key of each shard.
The first announcement of a large world becomes the common shard. A worker that announces the same only sets a bit, and the bits are
deleted when the checkpoint is complete. A node whose workers announce anything else has a row for each shard, as in a small world.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from typing import Any, Self

from raftkv.pb.rendezvous import AnnounceRequest

COMMON = "common"
"""The last part of its key, which sorts behind the ranks."""
GROUP_RANKS = 64
"""The bits of this many ranks share a row."""


@dataclass(slots=True)
class CommonShard:
    """The common shard of an incomplete checkpoint."""

    location: str
    data: str
    workers: int
    """The number on each node; 0: a shard is that of a whole node."""
    groups: dict[int, int] = field(default_factory=dict)
    """For each group of ranks, a bit for each worker that has announced it."""

    @classmethod
    def read(cls, row: dict[str, Any]) -> Self:
        return cls(row["location"], row["data"], row["workers"])

    def row(self) -> dict[str, Any]:
        return {"location": self.location, "data": self.data, "workers": self.workers}

    def restore(self, groups: dict[int, int]) -> None:
        self.groups = groups

    def matches(self, request: AnnounceRequest) -> bool:
        return (self.location, self.data, self.workers) == (request.location, request.data, request.workers)

    def announced(self, rank: int) -> list[int]:
        """Returns the workers of a node that have announced it."""
        width = self.workers or 1
        bits = self.groups.get(rank // GROUP_RANKS, 0) >> (rank % GROUP_RANKS * width)
        return [worker for worker in range(width) if bits >> worker & 1]

    @property
    def count(self) -> int:
        """The number of shards that it stands for."""
        return sum(bits.bit_count() for bits in self.groups.values())

    def by_rank(self) -> Iterator[tuple[int, list[int]]]:
        """Yields each rank that has announced it, with those workers."""
        for group in sorted(self.groups):
            for rank in range(group * GROUP_RANKS, (group + 1) * GROUP_RANKS) if self.groups[group] else ():
                if workers := self.announced(rank):
                    yield rank, workers

    def set_announced(self, rank: int, workers: Iterable[int]) -> int:
        """Replaces the bits of a node, and returns its group."""
        width, group = self.workers or 1, rank // GROUP_RANKS
        shift = rank % GROUP_RANKS * width
        rest = self.groups.get(group, 0) & ~(((1 << width) - 1) << shift)
        self.groups[group] = rest | sum({1 << worker for worker in workers}) << shift
        return group
