"""Decides when a node forms or joins a cluster, removes a member, or gives up its data.

`raftkv serve`, `Member` and the keepers of a job observe and act, and `decide` is all that lies between. It has no I/O, so the
simulator runs it too (raftkv_chaos.sim.members).

    without data    a member reports a cluster that does not expect this node's first start     JOIN
                    a member has data of another cluster, which has had no leader yet           WAIT
                    all others have responded, or a majority runs and expects this node         FORM
                    the user accepts a majority, and one has responded for STRAGGLER_S          FORM

    with data       a quorum has ended the job's run                                            DELETE
                    a quorum has removed this member, or a majority has another history         SET_ASIDE
                    restarts of its process do not help, and the others have a quorum           REMOVE it
                    its process is silent                                                       RESTART
                    a member that the user took off the list is silent                          REMOVE it
                    it is the only member, and has another peer URL now                         UPDATE
                    the list or the peer URL allows no quorum                                   REFUSE

Silence may be a pause of any length, so it leads only to steps that lose nothing: a restart, or a change that a quorum must commit.
The exception is a first start by a majority, for which the user vouches.
One peer's word does not set data aside: it may belong to another cluster with the same flags, and thus the same member ids.
"""

from collections.abc import Mapping, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import NamedTuple

STRAGGLER_S = 2.0
"""A majority waits this long for the others, because after a power failure the members with data may be the last to respond."""
ABSENT_S = 5.0
"""Longer than a restart of a process or an election."""
SILENT_S = 30.0
"""A process that has not responded for this long is started again: it may be trying to join a cluster that no longer exists."""
ATTEMPTS = 3
"""Failures of a process in a row that show that it cannot run."""


class Action(Enum):
    """See the head of the module."""

    WAIT = auto()
    FORM = auto()
    JOIN = auto()
    RESTART = auto()
    REMOVE = auto()
    UPDATE = auto()
    SET_ASIDE = auto()
    DELETE = auto()
    REFUSE = auto()


class Decision(NamedTuple):
    """The next step of a node."""

    action: Action
    member: str = ""
    """The one to join through or to remove, or the one that is in the way."""
    reason: str = ""
    """For the log."""


class Answer(NamedTuple):
    """What a node without data learns from another one of its list."""

    node_id: int
    same_cluster: bool
    """Its cluster has the id that follows from this node's list and token."""
    has_data: bool
    started: bool
    """Its cluster has had a leader."""
    expects: bool
    """It knows this node as a first member that has never run."""


@dataclass(frozen=True, slots=True, kw_only=True)
class WithoutData:
    """The observations of a node that is no member yet."""

    size: int
    """Of its list, which includes itself."""
    answers: Mapping[str, Answer]
    """Those to its latest requests, by name."""
    accepts_majority: bool = False
    was_member: bool = False
    """It has set data aside, so this is no first start."""
    unchanged_s: float = 0.0
    """For how long the same nodes have responded."""


class Quorum(NamedTuple):
    """What a linearizable read has returned."""

    members: AbstractSet[str]
    history: str = ""
    """A random id of a job's data; empty before its first run."""


@dataclass(frozen=True, slots=True, kw_only=True)
class WithData:
    """The observations of a member. A default means that the caller has no such evidence."""

    own: str
    listed: AbstractSet[str]
    """The members that the user asks for."""
    retired: AbstractSet[str] = frozenset()
    """Those that an earlier list had."""
    members: AbstractSet[str] = frozenset()
    """According to its own data."""
    history: str = ""
    ended: bool = False
    removed: bool = False
    """A node reports its removal. That may be one of an earlier cluster, which had the same ids."""
    started_anew: bool = False
    """The user has started it since it last was a member. A supervisor's restart does not count."""
    moved: bool = False
    """Its data has another peer URL for it than its settings."""
    failures: int = 0
    """Of its process, since that last had a quorum."""
    restarts: int = 0
    """Since then. Each doubles SILENT_S and ATTEMPTS, because a start from a slow file system may take longer."""
    silent_s: Mapping[str, float] = field(default_factory=dict)
    """By member, which may be this one."""
    without_quorum_s: float | None = None
    """None: it has one."""
    others: Sequence[Quorum] = ()
    """From each other listed member that has a quorum."""


def decide(seen: WithoutData | WithData) -> Decision:
    """Follows the table at the head of this module."""
    if isinstance(seen, WithoutData):
        return _first_start(seen)
    return _own_data(seen) or _own_process(seen) or _other_members(seen)


def _first_start(seen: WithoutData) -> Decision:
    for name, answer in seen.answers.items():
        if answer.started and not (answer.same_cluster and answer.expects):
            return Decision(Action.JOIN, name)
    for name, answer in seen.answers.items():
        if answer.has_data and not answer.same_cluster:
            return Decision(Action.WAIT, name, "it has the data of another cluster, such as a restored one")
    # By id, because a stale name may lead to a node that has responded under its own name, too.
    agreeing = {each.node_id: each for each in seen.answers.values() if each.same_cluster}
    running = sum(each.started for each in agreeing.values())
    if len(agreeing) + 1 == seen.size or running >= majority(seen.size):
        return Decision(Action.FORM)
    is_first_start = seen.accepts_majority and not seen.was_member
    if is_first_start and len(agreeing) + 1 >= majority(seen.size) and seen.unchanged_s >= STRAGGLER_S:
        return Decision(Action.FORM)
    return Decision(Action.WAIT)


def _own_data(seen: WithData) -> Decision | None:
    if seen.ended:
        return Decision(Action.DELETE, reason="a quorum has ended the run")
    if seen.removed:
        rejoins = seen.started_anew and _is_removal_confirmed(seen)
        return Decision(Action.SET_ASIDE if rejoins else Action.REFUSE, reason="a quorum has removed this member")
    # One report is not enough: a stale name may lead to a member of another run.
    foreign = [each for each in seen.others if each.history not in {"", seen.history}]
    if seen.history and len(foreign) >= majority(len(seen.listed)):
        return Decision(Action.SET_ASIDE, reason="a majority of the members has another history")
    return None


def _own_process(seen: WithData) -> Decision | None:
    fails = seen.failures >= ATTEMPTS * 2**seen.restarts
    is_silent = seen.silent_s.get(seen.own, 0.0) >= SILENT_S * 2**seen.restarts
    if (fails or is_silent) and len(seen.others) >= majority(len(seen.listed)):
        if _is_removal_confirmed(seen):
            return Decision(Action.SET_ASIDE, reason="a quorum has removed this member")
        if fails or seen.restarts:
            return Decision(Action.REMOVE, seen.own, "it does not respond after a restart either")
    return Decision(Action.RESTART, reason="it does not respond") if is_silent else None


def _is_removal_confirmed(seen: WithData) -> bool:
    return bool(seen.others) and all(seen.own not in each.members for each in seen.others)


def _other_members(seen: WithData) -> Decision:
    absent = sorted(each for each in seen.members - seen.listed if seen.silent_s.get(each, 0.0) >= ABSENT_S)
    if seen.without_quorum_s is None:
        if seen.moved and len(seen.members) == 1:
            return Decision(Action.UPDATE, seen.own)
        for each in absent:
            if each in seen.retired:  # one that no list of this member has had may be new
                return Decision(Action.REMOVE, each, "it is no longer one of the endpoints, and does not respond")
        if absent:
            return Decision(Action.WAIT, absent[0], "it is a member, but none of the endpoints, and does not respond")
    elif seen.without_quorum_s >= ABSENT_S:
        if seen.moved:
            return Decision(Action.REFUSE, reason="its data was created with another secret, tls, peer_port or endpoint")
        gone = [each for each in absent if each in seen.retired]
        if gone and len(seen.members) - len(gone) < majority(len(seen.members)):
            return Decision(Action.REFUSE, reason=f"its cluster has no quorum without {', '.join(gone)}")
    return Decision(Action.WAIT)


def majority(size: int) -> int:
    """The size of a quorum."""
    return size // 2 + 1


def loss_warning(voters: int, responding: int, missing: Sequence[str]) -> str:
    """What the absence of the members at the endpoints `missing` means for a job; empty if there are none."""
    if not missing:
        return ""
    spare = responding - majority(voters)
    absent = f"no member responds at {', '.join(missing)}"
    if spare < 0:
        return f"{absent}: the job has no quorum, and forms no new round until they return"
    if spare == 0:
        return f"{absent}: the job survives no further loss of a member's host"
    return f"{absent}: the job survives the loss of {spare} more"
