"""The sums of one worker's samples, for `raftkv job profile`."""

from collections import defaultdict

from raftkv.pb.rendezvous import WorkerProcess, WorkerReading
from raftkv.training.round_end.record import activity_text

MAX_SHARES = 16


class Samples:
    """Each counts for the time since the one before, because a call that holds the interpreter's lock delays its sample."""

    def __init__(self) -> None:
        self.is_requested = False
        self._count = 0
        self._last_at = 0.0
        self._seconds: dict[tuple[str, bool], float] = defaultdict(float)

    def add(self, at: float, place: str, activity: str, waits: str) -> None:
        """The texts are those of `Collectives.sample` in raftkv.training.observer."""
        if doing := activity_text(WorkerReading.Activity.Value(activity)):
            place += f" ({doing})"
        if self._last_at:
            self._seconds[place, bool(waits)] += at - self._last_at
            self._count += 1
        self._last_at = at
        self.is_requested = False

    def sums(self, rank: int) -> WorkerProcess:
        total = sum(self._seconds.values()) or 1.0
        waiting = sum(seconds for (_, waits), seconds in self._seconds.items() if waits)
        process = WorkerProcess(rank=rank, samples=self._count, waiting=round(waiting / total, 3))
        for (place, waits), seconds in sorted(self._seconds.items(), key=lambda item: -item[1])[:MAX_SHARES]:
            process.shares.add(place=place, waits=waits, share=round(seconds / total, 3))
        return process
