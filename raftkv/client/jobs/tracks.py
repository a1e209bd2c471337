"""The last reading of one worker, and how its counters have moved."""

from ast import literal_eval
from typing import NamedTuple

from raftkv.pb.rendezvous import WorkerReading

WAKING_MOVES = 3
"""A watchdog that aborts the communicators wakes its worker, which may begin further collectives for so many polls before its end."""


class Pause(NamedTuple):
    """A time in which a worker has neither begun a collective nor been seen in one."""

    place: str = ""
    length_s: float = 0.0
    ended_at: float = 0.0


class Track(NamedTuple):
    """Times are those at which the agent has received readings."""

    reading: WorkerReading = WorkerReading()
    """Never changed. Its groups are the last ones that the worker had."""
    moved_at: float = 0.0
    read_at: float = 0.0
    pause: Pause = Pause()
    """The last one that was longer than the rest of the one before."""
    missed_polls: int = 0
    stack: int = 0
    """A hash of the calls of its main thread."""
    standstill: Track | None = None
    """The longest one that has ended within the last WAKING_MOVES moves."""
    moves: int = 0
    """Since that one."""
    stack_changed_at: float = 0.0

    @property
    def counters(self) -> dict[str, int]:
        """The sequence numbers, by group."""
        return _counters(self.reading)

    @property
    def still_s(self) -> float:
        return self.read_at - self.moved_at

    @property
    def is_moving(self) -> bool:
        """As WorkerReading.moving. In the first half, a worker may still have been on its way into a hang."""
        return self.stack_changed_at - self.moved_at > self.still_s / 2

    def unanswered(self) -> Track:
        return self._replace(missed_polls=self.missed_polls + 1)

    def after(self, text: str, now: float) -> Track:
        """`text`: a reading, as raftkv.training.observer.collectives sends it."""
        fields = literal_eval(text)
        stack = fields.pop("stack")
        reading, last = WorkerReading(**fields), self.reading
        reading.current = bool(reading.groups)
        if not reading.current:
            reading.groups.extend(last.groups)
        if self.read_at and _counters(reading) == self.counters:
            if not _has_records(reading) and _has_records(last):  # they hold while the counters stand still
                del reading.groups[:]
                reading.groups.extend(last.groups)
                reading.may_send = last.may_send
                reading.blocked |= last.blocked and reading.place == last.place
            changed_at = self.stack_changed_at if stack == self.stack else now
            return self._replace(reading=reading, read_at=now, missed_polls=0, stack=stack, stack_changed_at=changed_at)
        pause = self.pause
        if not last.blocked and self.still_s > max(0.0, pause.length_s - (now - pause.ended_at)):
            pause = Pause(last.place, self.still_s, now)
        moved = Track(reading, now, now, pause, stack=stack)
        if self.standstill is not None and self.standstill.still_s > self.still_s and self.moves < WAKING_MOVES:
            return moved._replace(standstill=self.standstill, moves=self.moves + 1)
        return moved._replace(standstill=self._replace(standstill=None), moves=1)


def _counters(reading: WorkerReading) -> dict[str, int]:
    return {each.name: each.sequence for each in reading.groups}


def _has_records(reading: WorkerReading) -> bool:
    return any(each.HasField("collectives") for each in reading.groups)
