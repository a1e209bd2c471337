"""What all parts of a job share: the rows from which they are restored, and the effects of their changes.

An effect is a row, a timer or a notification. Replicas know the durations of timers, not when they began, because the log has no
clock. The leader measures them (raftkv.server.replica.leader.job_timers) and proposes their expiry. A new leader starts them from 0.
"""

import json
from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple, Protocol

from raftkv.pb.rendezvous import JobTimer
from raftkv.server.state.jobs.keys import head_key
from raftkv.server.state.jobs.writer import JobWriter

Json = dict[str, Any]

quote: Callable[[str], str] = json.encoder.encode_basestring
"""Encodes a JSON string."""
encode = json.JSONEncoder(separators=(",", ":"), ensure_ascii=False).encode
"""Encodes a row."""


class Stored(NamedTuple):
    """The rows of a job. They are in key order, so a restarted replica has members, arrivals and shards in another order than
    one that applied them. Code that writes a row for each of several nodes therefore sorts them first.
    """

    head: Mapping[str, Any] = {}
    """It lacks the fields that are empty or newer than its writer."""
    kinds: Mapping[str, Sequence[tuple[str, Any]]] = {}

    def rows(self, kind: str) -> Sequence[tuple[str, Any]]:
        """The names and values of one kind, such as "members"."""
        return self.kinds.get(kind, ())


NOTHING_STORED = Stored()


class Timer(NamedTuple):
    """A timeout. `number` distinguishes it from earlier ones of the same job and kind."""

    job: str
    kind: JobTimer.Kind
    subject: str
    number: int


class TimerObserver(Protocol):
    """Measures timeouts. Its methods must not change replicated state."""

    def armed(self, timer: Timer, duration_ms: int) -> None:
        """A timeout starts."""
        ...

    def disarmed(self, timer: Timer) -> None:
        """A timeout is canceled, or has expired."""
        ...

    def elapsed_s(self, timer: Timer) -> float:
        """For how long a cool-down has run, as far as this member knows."""
        ...


class _NoObserver:
    def armed(self, timer: Timer, duration_ms: int) -> None:
        """No-op."""

    def disarmed(self, timer: Timer) -> None:
        """No-op."""

    def elapsed_s(self, timer: Timer) -> float:  # noqa: ARG002 (the protocol's)
        return 0.0


class Timers:
    """The running timeouts of all jobs."""

    def __init__(self) -> None:
        self.running: dict[Timer, int] = {}
        """Durations in milliseconds."""
        self.observer: TimerObserver = _NoObserver()

    def arm(self, timer: Timer, duration_ms: int) -> None:
        self.running[timer] = duration_ms
        self.observer.armed(timer, duration_ms)

    def disarm(self, timer: Timer) -> None:
        if self.running.pop(timer, None) is not None:
            self.observer.disarmed(timer)


class Effects[JobType]:
    """Collects the effects of an entry, for all jobs."""

    def __init__(self, writer: JobWriter) -> None:
        self.writer = writer
        self.timers = Timers()
        self.jobs: dict[str, JobType] = {}
        self.by_lease: dict[int, dict[tuple[str, str], None]] = {}
        """The jobs and members that are attached to each lease."""
        self.moved: dict[str, JobType] = {}
        """Jobs whose status has changed for all of their nodes."""
        self.affected: dict[tuple[str, str], None] = {}
        """Single nodes whose status has changed. An empty name stands for watches without a node, barrier_topic for waits at a barrier."""


class Part:
    """A part of a job. Only its own module assigns to its fields, and it reads only the parts that its constructor gets."""

    def __init__(self, name: str, effects: Effects[Any]) -> None:
        self.name = name
        """Of the job."""
        self.effects = effects
        self._writer = effects.writer

    def notify(self, node: str) -> None:
        """The status of one node has changed."""
        self.effects.affected[self.name, node] = None

    def notify_all(self) -> None:
        self.effects.moved[self.name] = self.effects.jobs[self.name]

    def save(self) -> None:
        """Writes the job's head, without a message to its nodes, of which there may be thousands: only observers of the job get one."""
        self._put_head()
        self.notify("")

    def publish(self) -> None:
        """Writes the job's head, and notifies all of its nodes."""
        self._put_head()
        self.notify_all()

    def _put_head(self) -> None:
        self._writer.put(head_key(self.name), encode(self.effects.jobs[self.name].row()))

    def _arm(self, kind: JobTimer.Kind, number: int, duration_ms: int, subject: str = "") -> None:
        self.effects.timers.arm(Timer(self.name, kind, subject, number), duration_ms)

    def _disarm(self, kind: JobTimer.Kind, number: int, subject: str = "") -> None:
        self.effects.timers.disarm(Timer(self.name, kind, subject, number))
