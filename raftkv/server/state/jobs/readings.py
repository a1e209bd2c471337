"""The readings of collectives as plain values, and what their comparison marks on each rank."""

from dataclasses import dataclass
from typing import NamedTuple

from raftkv.pb.rendezvous import GroupReading, Readings, WorkerReading

RUNNING, FINISHED = WorkerReading.RUNNING, WorkerReading.FINISHED
LOST_PEER, CRASHED, DESTROYED = WorkerReading.LOST_PEER, WorkerReading.CRASHED, WorkerReading.DESTROYED
MUTE = (WorkerReading.SILENT, WorkerReading.STOPPED)


class Group(NamedTuple):
    """As GroupReading."""

    name: str
    size: int
    sequence: int
    collectives: int
    """-1: unknown."""
    operation: str
    counts_sends: bool
    lowest_rank: int
    """-1: unknown."""
    repeats: int
    gloo: bool


class Reading(NamedTuple):
    """As WorkerReading."""

    rank: int
    state: int
    place: str
    groups: tuple[Group, ...]
    current: bool
    blocked: bool
    """Also after a failed collective, but not if it is only known from an earlier moment."""
    gave_up: bool
    may_send: bool
    on_device: bool
    still_ms: int
    pause_place: str
    pause_ms: int
    resumed_ms: int
    activity: WorkerReading.Activity
    on_host: bool
    pid: int
    stood_still: bool
    steady: bool
    initializing: bool
    may_wait: bool
    moving: bool


class NodeReadings(NamedTuple):
    """As Readings. The fields of messages are slow to read, so each report does that, and not the verdict for all at once."""

    host: str
    workers: tuple[Reading, ...]
    final: bool
    overdue: bool

    @classmethod
    def of(cls, readings: Readings) -> NodeReadings:
        return cls(readings.host, tuple(map(_reading_of, readings.workers)), readings.final, readings.overdue)


def _reading_of(worker: WorkerReading) -> Reading:
    return Reading(
        rank=worker.rank,
        state=worker.state,
        place=worker.place,
        groups=tuple(map(_group_of, worker.groups)),
        current=worker.current,
        blocked=worker.state == LOST_PEER or (worker.blocked and (worker.state == RUNNING or worker.gave_up)),
        gave_up=worker.gave_up,
        may_send=worker.may_send,
        on_device=worker.on_device,
        still_ms=worker.still_ms,
        pause_place=worker.pause.place,
        pause_ms=worker.pause.length_ms,
        resumed_ms=worker.pause.ended_ms,
        activity=worker.activity,
        on_host=worker.on_host,
        pid=worker.pid,
        stood_still=worker.stood_still,
        steady=worker.steady,
        initializing=worker.initializing,
        may_wait=worker.may_wait,
        moving=worker.moving,
    )


def _group_of(group: GroupReading) -> Group:
    collectives = group.collectives if group.HasField("collectives") else -1
    lowest_rank = group.lowest_rank if group.HasField("lowest_rank") else -1
    return Group(
        group.name,
        group.size,
        group.sequence,
        collectives,
        group.operation,
        group.counts_sends,
        lowest_rank,
        group.repeats,
        group.gloo,
    )


@dataclass(slots=True, eq=False)
class Rank:
    """A worker, in comparison with the other members of its groups."""

    node: str
    host: str
    reading: Reading
    state: int
    """A rank that has destroyed its groups counts as finished."""
    blocked: bool
    ahead: str = ""
    """A group in which it has begun more collectives than another member."""
    behind: bool = False
    """Than a member that has not finished. Unless its reading is current, it may have caught up since."""
    doubtful: bool = False
    """It may wait for a rank without a reading, or for a message."""
    operation: str = ""
    """Set if another member has begun a different one in its place."""
    may_wait_for_device: bool = False
    """Then it may be behind only because it has enqueued less than the others while a link stalls."""

    @property
    def waits(self) -> bool:
        return self.blocked or bool(self.ahead)

    @property
    def may_wait_for_gloo(self) -> bool:
        """By its stack alone. Unlike NCCL, gloo blocks a rank only in a call that waits for the result."""
        if self.blocked:
            return True
        return self.state == RUNNING and self.reading.may_wait and not (self.reading.moving or self.reading.on_host)

    @property
    def is_suspect(self) -> bool:
        """For an awaited rank: whether it may wait itself."""
        return self.may_wait_for_device or (self.state == RUNNING and (self.doubtful or self.reading.may_send))
