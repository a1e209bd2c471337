"""Faults as values. The simulator and the live runs inject the same faults, each with its own means.

A fault has a start time and a duration; duration 0 is a single event. Nodes are numbered from 1 in the order of the initial
cluster; LEADER stands for the leader at the start of the fault. Faults are plain data: they can be drawn from a seed, written as
JSON, removed from a schedule and replayed.
"""

from collections.abc import Iterable, Mapping
from dataclasses import asdict, dataclass
from math import isfinite
from typing import Any, ClassVar, get_args, get_type_hints

LEADER = 0
"""Instead of a node: the leader at the start of the fault."""

CLIENTS = -1
"""Instead of a node at one end of a link: all clients."""

Link = tuple[int, int]
"""One direction between two nodes, or between the clients and a node: (source, target)."""

FAILPOINTS = (
    "raftBeforeSave",  # before entries, a term or a vote are written
    "raftAfterSave",  # after they are on disk, before anything is sent
    "beforeCommit",  # before the rows of applied entries are written
    "afterCommit",  # after they are written
    "raftBeforeLeaderSend",  # before a leader sends messages
    "raftBeforeFollowerSend",  # before any other node sends messages
    "raftBeforeSaveSnap",  # before the state is frozen for a snapshot
    "raftBeforeApplySnap",  # before a received snapshot replaces the state
    "raftAfterApplySnap",  # after it has replaced the state, before it is loaded
    "raftBeforeWALRelease",  # before the log is compacted
    "raftAfterWALRelease",  # after it is compacted
    "compactBeforeCommitBatch",  # before compacted versions are deleted
    "compactAfterCommitBatch",  # after they are deleted
    "beforeApplyOneConfChange",  # after a configuration change is applied in memory, before it has any other effect
    "beforeSendWatchResponse",  # before watch responses are sent
)
"""The points at which a node can be made to crash or pause. The names are those of etcd's failpoints."""
AFTER_RESPONSE = "afterResponse"
"""A failpoint that only the simulator has: a client has just got the response to a write."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Fault:
    """Base of all faults."""

    kind: ClassVar[str]
    at_s: float
    """Seconds since the start of the run."""
    for_s: float = 0.0
    """Duration in seconds; 0 for a single event."""

    @property
    def end_s(self) -> float:
        """The end of the fault, in seconds since the start of the run."""
        return self.at_s + self.for_s

    def describe(self) -> str:
        """Returns the fault as one line of text."""
        fields = {name: value for name, value in asdict(self).items() if name not in {"at_s", "for_s"} and value}
        if getattr(self, "node", None) == LEADER:
            fields["node"] = "leader"
        shown = " ".join(f"{name}={value}" for name, value in fields.items())
        until = f" for {self.for_s:.2f} s" if self.for_s else ""
        return f"{self.at_s:7.2f} s  {self.kind}{until}  {shown}".rstrip()


@dataclass(frozen=True, slots=True, kw_only=True)
class Partition(Fault):
    """These links drop all messages; connections stay open. May include links between clients and nodes, in one or both
    directions.
    """

    kind: ClassVar[str] = "partition"
    links: tuple[Link, ...]
    shape: str = ""
    """The pattern of the broken links: halves, isolate, ring, bridge or one-way. Only for reports."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PacketFaults(Fault):
    """These links delay, lose, repeat and reorder messages. No links: all links."""

    kind: ClassVar[str] = "weather"
    links: tuple[Link, ...] = ()
    delay_s: float = 0.0
    jitter_s: float = 0.0
    """Added to the delay, uniformly random for each message, so messages can overtake each other."""
    loss: float = 0.0
    duplication: float = 0.0
    bytes_per_s: float = 0.0
    """The bandwidth of each link, only in the simulator; 0: unlimited."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Clog(Fault):
    """These links hold messages back and deliver all of them at the end, like RandomClogging in FoundationDB's simulation."""

    kind: ClassVar[str] = "clog"
    links: tuple[Link, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Crash(Fault):
    """A node crashes, and restarts when the fault ends. With a `point`, it crashes when it next reaches that failpoint, if it
    ever does.
    """

    kind: ClassVar[str] = "crash"
    node: int
    power: bool = False
    """The machine loses power, too: unsynced writes are lost."""
    point: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Pause(Fault):
    """A node is suspended (SIGSTOP). With a `point`, from the time when it next reaches that failpoint."""

    kind: ClassVar[str] = "pause"
    node: int
    point: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class DiskFault(Fault):
    """A node's disk fails. `damage` is one of DAMAGES."""

    kind: ClassVar[str] = "disk"
    node: int
    damage: str
    delay_s: float = 0.0
    """With `slow`: the duration of a sync."""


DAMAGES = ("slow", "eio-write", "eio-sync", "enospc", "torn", "hung", "bit-flip", "misdirect", "rollback")
"""In this order: slow syncs; a failing write; a failing sync; a full disk; power loss during a write; writes that hang until the
machine restarts at the end of the fault; a flipped bit in stored data; a write that lands in the place of another one; a
volume that is replaced by an older copy of itself. `bit-flip` and `misdirect` have no effect until the next start or until the row
is read.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class FrozenMachine(Fault):
    """A machine freezes: it accepts connections but never responds. Then it is power-cycled without closing its connections."""

    kind: ClassVar[str] = "silence"
    node: int


@dataclass(frozen=True, slots=True, kw_only=True)
class LostVolume(Fault):
    """A machine stops, and restarts with an empty disk and the flags of its first start."""

    kind: ClassVar[str] = "volume"
    node: int


@dataclass(frozen=True, slots=True, kw_only=True)
class FullLogDisk(Fault):
    """The disk for log files is full on all nodes."""

    kind: ClassVar[str] = "logs"


@dataclass(frozen=True, slots=True, kw_only=True)
class ClockFault(Fault):
    """A node's clocks are wrong: the wall clock jumps, and the monotonic clock runs fast or slow."""

    kind: ClassVar[str] = "clock"
    node: int
    jump_s: float = 0.0
    drift: float = 0.0
    """0.1: the clock runs 10 % fast."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MemberChange(Fault):
    """An operator changes the membership. `action` is one of ACTIONS."""

    kind: ClassVar[str] = "member"
    action: str
    node: int = LEADER


ACTIONS = ("add", "add-learner", "promote", "remove", "replace")
"""In this order: add a voter; add a learner; promote a learner; remove a node; replace a node with a new one."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RollingRestart(Fault):
    """The nodes restart gracefully, one after the other, spread over the duration. With `upgrade` they return with other
    settings, as a newer version would have them.
    """

    kind: ClassVar[str] = "restart"
    nodes: tuple[int, ...]
    upgrade: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Admin(Fault):
    """An operator's routine work: `action` is compact, defragment or transfer (of leadership, to `node`)."""

    kind: ClassVar[str] = "admin"
    action: str
    node: int = LEADER


FAULTS: dict[str, type[Fault]] = {
    each.kind: each
    for each in (
        Partition,
        PacketFaults,
        Clog,
        Crash,
        Pause,
        DiskFault,
        FrozenMachine,
        LostVolume,
        FullLogDisk,
        ClockFault,
        MemberChange,
        RollingRestart,
        Admin,
    )
}
"""By kind, as in JSON and `--nemesis`."""
_WORDS: dict[tuple[type[Fault], str], tuple[str, ...]] = {
    (Crash, "point"): ("", AFTER_RESPONSE, *FAILPOINTS),
    (Pause, "point"): ("", AFTER_RESPONSE, *FAILPOINTS),
    (DiskFault, "damage"): DAMAGES,
    (MemberChange, "action"): ACTIONS,
    (Admin, "action"): ("compact", "defragment", "transfer"),
}
"""The values of these fields. With any other, a run would pass without the fault."""


def to_json(fault: Fault) -> dict[str, Any]:
    """Returns the fault as a JSON object."""
    return {"kind": fault.kind, **asdict(fault)}


def from_json(fields: Mapping[str, Any]) -> Fault:
    """Parses the result of `to_json`.

    Raises:
        ValueError: `fields` are not those of a fault.
    """
    named = {name: _frozen(value) for name, value in fields.items()}
    kind = FAULTS.get(named.pop("kind", ""))
    if kind is None:
        raise ValueError(f"unknown fault: {fields.get('kind')!r}")
    for name, annotation in get_type_hints(kind).items():
        if name in named and not _is_of_type(named[name], annotation):
            raise ValueError(f"{fields}: {name} cannot be {fields[name]!r}")
        if (words := _WORDS.get((kind, name))) and name in named and named[name] not in words:
            raise ValueError(f"unknown {name} {named[name]!r}. Choose from {', '.join(filter(None, words))}")
    try:
        return kind(**named)
    except TypeError as error:
        raise ValueError(f"{fields}: {error}") from error


def _is_of_type(value: Any, annotation: Any) -> bool:
    if items := get_args(annotation):  # a tuple whose items have one type
        has_length = isinstance(value, tuple) and (items[-1] is ... or len(value) == len(items))
        return has_length and all(_is_of_type(each, items[0]) for each in value)
    if annotation is float:
        return isinstance(value, int | float) and isfinite(value)
    return isinstance(value, int if annotation is bool else annotation)


def _frozen(value: Any) -> Any:
    return tuple(_frozen(each) for each in value) if isinstance(value, list) else value


def both_ways(pairs: Iterable[Link]) -> tuple[Link, ...]:
    """Returns each link and the one in the opposite direction."""
    return tuple(link for source, target in pairs for link in ((source, target), (target, source)))
