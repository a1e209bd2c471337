"""Decides from the readings of all nodes which ranks the others wait for. Pure. docs/reference/diagnosis.md has the rules as tables.

A rank waits if it is blocked in a collective, has failed in one, or is ahead of another member in any of its groups. A rank is
awaited if it is behind in a group and does not wait itself. In this mesh only rank 3 is, although rank 2 is behind, too:

    group of 0 and 2    rank 0 has begun 8 collectives, rank 2 has begun 7
    group of 2 and 3    rank 2 has begun 5, rank 3 has begun 4

After a failure, such a chain must begin at a rank that gave up, because in groups that still move some rank is always behind.

The texts are replicated, so a change of a rule or of a word needs a new version of the rules.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import accumulate
from operator import itemgetter
from typing import NamedTuple

from raftkv.job_account import printable
from raftkv.pb.rendezvous import GroupReading, Readings, WorkerReading

MAX_NAMED = 4
"""Ranks at one place, places, and nodes in a text."""
MAX_TEXT = 120
MAX_READINGS = 50_000
"""Of workers and of their groups, together. A verdict is part of one entry of the log, so more would block the loop."""
LATE_SHARE = 4
"""A rank has arrived too late if the others had then waited for all but a quarter of their time."""

_RUNNING, _FINISHED = WorkerReading.RUNNING, WorkerReading.FINISHED
_LOST_PEER, _CRASHED, _DESTROYED = WorkerReading.LOST_PEER, WorkerReading.CRASHED, WorkerReading.DESTROYED
_MUTE = (WorkerReading.SILENT, WorkerReading.STOPPED)


class Verdict(NamedTuple):
    """The conclusion from the readings of a world."""

    text: str = ""
    awaited: bool = False
    """Whether ranks are awaited. Otherwise the text only lists where they are."""
    node: str = ""
    """The node for which the round counts."""


class _Group(NamedTuple):
    """As GroupReading."""

    name: str
    size: int
    sequence: int
    collectives: int
    """-1: unknown."""
    operation: str
    counts_sends: bool


class _Reading(NamedTuple):
    """As WorkerReading."""

    rank: int
    state: int
    place: str
    groups: tuple[_Group, ...]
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


class NodeReadings(NamedTuple):
    """As Readings. The fields of messages are slow to read, so each report does that, and not the verdict for all at once."""

    host: str
    workers: tuple[_Reading, ...]
    final: bool

    @classmethod
    def of(cls, readings: Readings) -> "NodeReadings":
        return cls(readings.host, tuple(map(_reading_of, readings.workers)), readings.final)


def _reading_of(worker: WorkerReading) -> _Reading:
    return _Reading(
        rank=worker.rank,
        state=worker.state,
        place=worker.place,
        groups=tuple(map(_group_of, worker.groups)),
        current=worker.current,
        blocked=worker.state == _LOST_PEER or (worker.blocked and (worker.state == _RUNNING or worker.gave_up)),
        gave_up=worker.gave_up,
        may_send=worker.may_send,
        on_device=worker.on_device,
        still_ms=worker.still_ms,
        pause_place=worker.pause.place,
        pause_ms=worker.pause.length_ms,
        resumed_ms=worker.pause.ended_ms,
    )


def _group_of(group: GroupReading) -> _Group:
    collectives = group.collectives if group.HasField("collectives") else -1
    return _Group(group.name, group.size, group.sequence, collectives, group.operation, group.counts_sends)


@dataclass(slots=True, eq=False)
class _Rank:
    node: str
    host: str
    reading: _Reading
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

    @property
    def waits(self) -> bool:
        return self.blocked or bool(self.ahead)


_Order = list[tuple[int, _Rank]]
"""Members of one group. Each may wait for those with lower numbers."""


def judge(readings: Mapping[str, NodeReadings | None], succeeded: Collection[str], *, ended: bool) -> Verdict:
    """`readings`: of each node of the world, by rank. `ended`: a worker has failed; otherwise the world stands still."""
    sizes = (1 + len(worker.groups) for each in readings.values() if each is not None for worker in each.workers)
    is_too_large = any(total > MAX_READINGS for total in accumulate(sizes))
    return Verdict() if is_too_large else _verdict(readings, succeeded, ended=ended)


def _verdict(readings: Mapping[str, NodeReadings | None], succeeded: Collection[str], *, ended: bool) -> Verdict:
    ranks, orders = _compared(readings)
    finished = [node for node, each in readings.items() if each is None and node in succeeded]
    missing = [node for node, each in readings.items() if each is None and node not in succeeded]
    words = _Words(ranks, missing, ended=ended)
    # After a crash or a lost connection, a rank that is merely slower than the others is behind, too.
    first = [each for each in ranks if each.waits and (each.reading.gave_up or not ended)]
    has_waited = bool(first) or not ended
    has_crashed = not has_waited and any(each.state == _CRASHED for each in ranks)

    if any(each.operation for each in ranks):
        return Verdict(words.camps(), awaited=True)
    reached = _follow(first, orders)
    behind = [each for each in ranks if each.behind and each.reading.current and not each.waits]
    named = [
        each for each in behind if (each.state == _RUNNING and each in reached) or (each.state == _FINISHED and not has_crashed)
    ]
    mute = [each for each in ranks if each.state in _MUTE and not each.ahead and each in reached]
    named += [each for each in mute if each.behind or not named]
    if named:
        is_complete = all(each is not None and each.final for each in readings.values())
        text = words.awaited(named, _follow(named, orders, backwards=True))
        return Verdict(text, awaited=True, node=_counted_node(ranks, named) if is_complete else "")
    if ended and (late := _late(ranks)):
        return Verdict(words.late(late), awaited=True)
    if not missing and _is_deadlock(reached):
        for each in ranks:
            each.operation = each.ahead and f"group {each.ahead}"
        return Verdict(words.camps(), awaited=True)
    gone = _gone(ranks)
    if (gone or finished) and not has_crashed and not missing and any(each.blocked for each in ranks):
        return Verdict(words.gone(gone, finished), awaited=True)
    has_groups = any(each.reading.groups and each.state != _FINISHED for each in ranks)
    return Verdict(words.places(finished) if has_groups and (ended or not missing) else "")


def _compared(readings: Mapping[str, NodeReadings | None]) -> tuple[list[_Rank], list[_Order]]:
    ranks = []
    members: dict[str, list[_Rank]] = defaultdict(list)
    groups: dict[str, list[_Group]] = defaultdict(list)
    for node, of_node in readings.items():
        if of_node is None:
            continue
        for reading in of_node.workers:
            state = _FINISHED if reading.state == _DESTROYED else reading.state
            rank = _Rank(node, of_node.host, reading, state, reading.blocked)
            ranks.append(rank)
            for group in reading.groups:
                members[group.name].append(rank)
                groups[group.name].append(group)
    return ranks, [order for name, of_group in members.items() for order in _compare(name, of_group, groups[name])]


def _compare(name: str, members: Sequence[_Rank], groups: Sequence[_Group]) -> Iterator[_Order]:
    """Marks the members of one group, and yields their waits. Most have equal readings, so it visits them only if it must."""
    distinct = set(groups)
    size = max(each.size for each in distinct)
    if 0 < size < len(members):  # several groups have this name
        return
    if mute := [(0, rank) for rank in members if rank.state in _MUTE]:
        yield mute + [(1, rank) for rank in members if rank.blocked]
    if senders := [(int(rank.blocked), rank) for rank in members if rank.reading.may_send]:
        yield senders
    for rank in members if len(members) < size else ():
        rank.doubtful |= all(each.collectives < 0 for each in rank.reading.groups)
    if all(each.collectives >= 0 for each in distinct):
        if len(distinct) > 1:
            yield _compare_counts(name, members, [each.collectives for each in groups])
            _compare_operations(members, groups)
    elif any(each.counts_sends for each in distinct):  # so the numbers of healthy ranks differ
        has_blocked = any(rank.blocked for rank in members)
        for rank in members:
            rank.behind |= has_blocked and rank.state == _RUNNING and not rank.blocked
            rank.doubtful = True
        yield [(rank.blocked, rank) for rank in members]
    elif len(distinct) > 1:
        yield _compare_counts(name, members, [each.sequence for each in groups])


def _compare_counts(name: str, members: Sequence[_Rank], counts: Sequence[int]) -> _Order:
    counted = list(zip(counts, members, strict=True))
    highest = max([count for count, rank in counted if rank.state != _FINISHED], default=0)
    # The earlier reading of a rank that has stood still since is as good as a current one.
    known = [count for count, rank in counted if rank.reading.current or rank.reading.gave_up or rank.state in _MUTE]
    lowest = min(known, default=highest)
    for count, rank in counted:
        if count < highest:
            rank.behind = True
        if count > lowest and rank.state != _FINISHED:
            rank.ahead = name
    return counted


def _follow(first: Iterable[_Rank], orders: Iterable[_Order], *, backwards: bool = False) -> set[_Rank]:
    """Returns the ranks that these wait for, also through others. `backwards`: the ranks that wait for these."""
    unreached: dict[_Rank, list[tuple[int, _Order]]] = defaultdict(list)
    for order in orders:
        stack = sorted(order, key=itemgetter(0), reverse=not backwards)
        for number, rank in stack:
            if number != stack[-1][0]:
                unreached[rank].append((number, stack))
    pending, reached = list(first), set()
    while pending:
        for number, stack in unreached.pop(pending.pop(), ()):
            while stack and (stack[-1][0] > number if backwards else stack[-1][0] < number):
                pending.append(stack.pop()[1])
                reached.add(pending[-1])
    return reached


def _compare_operations(members: Sequence[_Rank], groups: Sequence[_Group]) -> None:
    last = max(each.collectives for each in groups)
    begun = [
        (rank, each.operation) for rank, each in zip(members, groups, strict=True) if rank.blocked and each.collectives == last
    ]
    if len({operation for _, operation in begun if operation}) > 1:
        for rank, operation in begun:
            rank.operation = operation


def _is_suspect(rank: _Rank) -> bool:
    return rank.state == _RUNNING and (rank.doubtful or rank.reading.may_send)


def _counted_node(ranks: Sequence[_Rank], named: Sequence[_Rank]) -> str:
    """If the waits are only inferred from the numbers, an awaited rank may itself wait for a broken link."""
    is_seen = any(each.blocked for each in ranks) and not any(each.reading.on_device for each in ranks)
    is_observed = all(each.state != WorkerReading.UNKNOWN for each in ranks)
    is_certain = all(each.state != _FINISHED and not _is_suspect(each) for each in named)
    return named[0].node if is_seen and is_observed and is_certain and len({each.node for each in named}) == 1 else ""


def _late(ranks: Sequence[_Rank]) -> list[_Rank]:
    """The ranks that have caught up only when the others gave up."""
    waited_ms = max((each.reading.still_ms for each in ranks if each.reading.gave_up and each.blocked), default=0)
    paused = [each for each in ranks if waited_ms and 2 * each.reading.pause_ms >= waited_ms]
    return [each for each in paused if LATE_SHARE * each.reading.resumed_ms <= waited_ms and not each.reading.may_send]


def _is_deadlock(ranks: Iterable[_Rank]) -> bool:
    """Whether each rank that is behind in one group is ahead in another."""
    behind = [each for each in ranks if each.behind and each.reading.current]
    return bool(behind) and all(each.ahead for each in behind)


def _gone(ranks: Sequence[_Rank]) -> list[_Rank]:
    """The finished ranks that may have missed the collective of the blocked ones. Destroyed groups leave no numbers."""
    is_known = all(each.reading.current or each.reading.gave_up for each in ranks if each.blocked)
    finished = [each for each in ranks if each.state == _FINISHED]
    return [each for each in finished if each.behind or each.doubtful or not is_known or not each.reading.groups]


class _Words:
    """The texts of the verdicts. Those with awaited ranks begin alike, which `job_account.first_cause` relies on."""

    def __init__(self, ranks: Sequence[_Rank], missing: Sequence[str], *, ended: bool) -> None:
        self._ranks, self._ended = ranks, ended
        self._missing = f"; no readings from {_few(missing)}" if missing else ""

    def awaited(self, named: Sequence[_Rank], before: Collection[_Rank]) -> str:
        """`before`: the ranks from which a chain of waits leads to them."""
        waiting = [each for each in self._waiting(named) if each in before]
        text = f"{self._wait(waiting)} in a collective"
        certain = [each for each in named if not _is_suspect(each)]
        if certain:
            text += " for " + _few([f"{_names(ranks)}, which {where}" for where, ranks in _by_place(certain)], ", and for ")
        if suspects := [each for each in named if _is_suspect(each)]:
            listed = _few([f"{_names(ranks)}, which {where}" for where, ranks in _by_place(suspects)], ", and ")
            text += f"; at most a suspect, because it may have sent or received, or wait for a rank without readings: {listed}"
        if len(waiting) <= len(named) or any(each.state == _FINISHED for each in named):  # the fault may be theirs
            text += f"; {_listed(waiting)}"
        return text + self._missing

    def late(self, late: Sequence[_Rank]) -> str:
        place = late[0].reading.pause_place
        where = f" from {_shown(place)}" if place else ""
        return f"{self._wait(self._waiting(late))} in a collective for {_names(late)}, which arrived too late{where}"

    def camps(self) -> str:
        waiting = self._waiting(())
        return f"{self._wait(waiting)} for each other in different collectives: {_listed(self._ranks)}{self._missing}"

    def gone(self, ranks: Sequence[_Rank], nodes: Sequence[str]) -> str:
        waiting = self._waiting(ranks)
        names = " and ".join(filter(None, [_names(ranks), _few(nodes)]))
        done = "left the process groups" if any(each.reading.state == _DESTROYED for each in ranks) else "finished"
        return f"{self._wait(waiting)} in a collective, probably for {names}, which had already {done}; {_listed(waiting)}"

    def places(self, finished: Sequence[str]) -> str:
        beginning = "the collectives point at no rank" if self._ended else "the collectives stand still, and point at no rank"
        done = f"; {_few(finished)} had already finished" if finished else ""
        return f"{beginning}: {_listed(self._ranks)}{done}{self._missing}"

    def _waiting(self, awaited: Iterable[_Rank]) -> list[_Rank]:
        excepted = set(awaited)
        return [each for each in self._ranks if (each.waits or each.reading.gave_up) and each not in excepted]

    def _wait(self, waiting: Sequence[_Rank]) -> str:
        if len(waiting) == 1:
            return "1 rank waited" if self._ended else "1 rank waits"
        return f"{len(waiting)} ranks waited" if self._ended else f"{len(waiting)} ranks wait"


def _by_place(ranks: Iterable[_Rank]) -> list[tuple[str, list[_Rank]]]:
    """Returns a predicate such as `is at data.py:12 in load` with its ranks, the rarest first."""
    places: dict[tuple[int, str, str], list[_Rank]] = defaultdict(list)
    for rank in ranks:
        state = _LOST_PEER if rank.state == _RUNNING and rank.blocked else rank.reading.state
        places[state, "" if state == _FINISHED else rank.reading.place, rank.operation].append(rank)
    rarest = sorted(places.values(), key=len)[: MAX_NAMED + 1]
    return [(_predicate(each[0], several=len(each) > 1), each) for each in rarest]


def _predicate(rank: _Rank, *, several: bool) -> str:
    be, do, have = ("are", "do", "have") if several else ("is", "does", "has")
    at = f" at {_shown(rank.reading.place)}" if rank.reading.place else ""
    if rank.state == _FINISHED:
        destroyed = f"{have} destroyed {'their' if several else 'its'} process groups" + (at and f" and {be}{at}")
        return destroyed if rank.reading.state == _DESTROYED else "had already finished"
    if rank.state in _MUTE:
        why = f"{be} stopped by a signal" if rank.state == WorkerReading.STOPPED else "may hold the interpreter's lock"
        return f"{do} not answer and {why}" + (f" (last seen{at})" if at else "")
    if rank.state == _CRASHED:
        return f"{have} crashed" + (f" (last seen{at})" if at else "")
    if rank.state == WorkerReading.UNKNOWN:
        return f"{be} not observed"
    if rank.blocked or rank.operation:
        return f"{be} in {_shown(rank.operation) or 'torch.distributed'}{at}"
    return f"{be}{at or ' elsewhere in the program'}"


def _listed(ranks: Iterable[_Rank]) -> str:
    return _few([f"{_names(each)} {where}" for where, each in _by_place(ranks)], "; ")


def _names(ranks: Sequence[_Rank]) -> str:
    hosts: dict[str, list[str]] = defaultdict(list)
    for each in ranks[:MAX_NAMED]:
        hosts[each.host].append(str(each.reading.rank))
    names = [f"rank{'s' * (len(numbers) > 1)} {', '.join(numbers)} on {_shown(host)}" for host, numbers in hosts.items()]
    if len(ranks) > MAX_NAMED:
        names.append(f"{len(ranks) - MAX_NAMED} more")
    return " and ".join(names)


def _few(texts: Sequence[str], separator: str = ", ") -> str:
    return separator.join([*texts[:MAX_NAMED], *["others"] * (len(texts) > MAX_NAMED)])


def _shown(text: str) -> str:
    return printable(text[:MAX_TEXT])
