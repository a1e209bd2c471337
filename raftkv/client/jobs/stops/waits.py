"""Decides whether the workers of one node can be stopped without harming a save: all wait for other ranks, and none writes a file."""

from collections.abc import Mapping

from raftkv._runtime.log_line import log_line
from raftkv.client.jobs.observers import Observers
from raftkv.client.jobs.stops.open_files import CLOCK, OpenFiles
from raftkv.training.job_account import printable

POLL_S = 0.25
STILL_S = 3.0
"""It is counted in polls, because the clock also runs while the whole job is suspended."""
OPEN_FILE_S = 30.0
"""A file that is open for writing counts for so long after its last progress."""
EXPLAIN_POLLS = 20


class Waits:
    """For one stop. Workers are local ranks."""

    def __init__(self, observers: Observers | None) -> None:
        self._observers = observers
        self._files = OpenFiles()
        self._seen: object = None
        self._still_polls = self._polls = 0
        self._obstacle = ""
        self._explained: set[str] = set()

    def poll_files(self, running: Mapping[int, int]) -> None:
        """`running`: the ids of the processes that have not ended."""
        self._files.poll(running.values(), CLOCK.now())

    def poll(self, running: Mapping[int, int], still_s: float = STILL_S) -> bool:
        """Call it every POLL_S, after `poll_files`. Returns whether they only wait."""
        places = {} if self._observers is None else self._observers.waits(running, POLL_S)
        waiting = all(map(places.get, running))
        seen = places, self._files.output  # a daemon thread or a child may write a log
        self._still_polls = self._still_polls + 1 if waiting and seen == self._seen else 0
        self._seen, self._polls = seen, self._polls + 1
        if file := self.written(OPEN_FILE_S):
            self._obstacle = f"a worker is writing {printable(file)}"
        elif unread := sorted(running.keys() - places.keys()):
            self._obstacle = f"raftkv cannot read whether local rank {unread[0]} is saving"
        else:
            self._obstacle = "" if self._still_polls * POLL_S >= still_s else "a worker is still working, and may be saving"
        return not self._obstacle

    def written(self, within_s: float) -> str:
        """As `OpenFiles.written`."""
        return self._files.written(within_s)

    def explain(self, whose: str) -> None:
        """Logs each reason of a long wait once."""
        reason = self._obstacle or "they may be waiting for a save on another node"
        kind = reason.partition(" /")[0]
        if self._polls >= EXPLAIN_POLLS and kind not in self._explained:
            self._explained.add(kind)
            log_line(f"the workers of {whose} get no signal, because {reason}. The option write_timeout limits this wait")
