"""Hosts, names and disks, and a model of Raft in which a quorum commits and applies an entry in one step.

The invariants:

    one history     a quorum that acknowledges a write has the last acknowledged one, unless a restore or the end of a run lies between
    kept data       no process gives up the data of a member of that history
"""

import random
from collections import Counter
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from itertools import count
from typing import NamedTuple

from raftkv_chaos.sim.checks.violation import ViolationError

TICK_S = 0.5
LAG = 0.1
"""The probability that a member misses a step of replication."""

Process = Iterator[None]
"""Time passes at each yield."""


class Record(NamedTuple):
    """A member, as the log has it."""

    name: str
    votes: bool
    directory: int = 0
    """The id of its disk; 0: it has never run."""


class State(NamedTuple):
    """The result of a log."""

    members: Mapping[int, Record]
    position: int = 0
    """Grows with each entry of any log. -1: a new member, which waits for its first snapshot."""
    removed: frozenset[int] = frozenset()
    write: int = 0
    """The last one."""
    history: str = ""
    ended: bool = False

    def id_of(self, name: str) -> int | None:
        """The member with this name."""
        return next((node_id for node_id, each in self.members.items() if each.name == name), None)

    def names(self) -> set[str]:
        """Of all members."""
        return {each.name for each in self.members.values()}

    def is_quorum(self, node_ids: set[int]) -> bool:
        """Whether these include most voters."""
        voters = {node_id for node_id, each in self.members.items() if each.votes}
        return 2 * len(voters & node_ids) > len(voters)


@dataclass(eq=False, slots=True)
class Disk:
    """A data directory."""

    cluster: str
    node_id: int
    directory: int
    state: State
    instance: int = 0
    damaged: bool = False

    def belongs_to(self, state: State) -> bool:
        """Whether `state` has a member that has run with this disk."""
        return self.node_id in state.members and state.members[self.node_id].directory == self.directory

    def accepts(self, other: Disk) -> bool:
        """As raftkv.server.peer.admission."""
        if other.node_id in self.state.removed:
            return False
        known = self.state.members.get(other.node_id)
        return self.cluster == other.cluster and (known is None or known.directory in {0, other.directory})


@dataclass(eq=False, slots=True)
class Host:
    """A machine or pod. Its name is one letter, so a list of members is a string."""

    name: str
    listed: str = ""
    retired: set[str] = field(default_factory=set)
    disk: Disk | None = None
    instance: int = 0
    was_member: bool = False
    server: Process | None = None
    owner: Process | None = None
    """Its Member or keeper."""
    listens: bool = False
    exits: int = 0
    server_wakes_at: float = 0.0
    owner_wakes_at: float = 0.0
    cut_until: float = 0.0
    quorum: list[Host] = field(default_factory=list)
    """The one that it is part of in this step."""

    @property
    def data(self) -> Disk:
        """Only if it has a disk."""
        assert self.disk is not None, f"{self.name} has no data"
        return self.disk


def first_state(listed: str) -> State:
    """The ids of first members follow from their names."""
    return State({ord(name): Record(name, votes=True) for name in listed})


class World:
    """All that the processes of one run can observe."""

    def __init__(self, names: str, rng: random.Random) -> None:
        self.rng = rng
        self.now = 0.0
        self.hosts = {name: Host(name) for name in names}
        self.stale: dict[tuple[str, str], tuple[Host | None, float]] = {}
        """Where a name leads and until when, by the host that resolves it and the name."""
        self.latest: State | None = None
        """With the last acknowledged write; None: any history may begin."""
        self.numbers = count(1000)
        self.events: Counter[str] = Counter()
        self.log: list[str] = []

    def note(self, event: str, details: object = "") -> None:
        """Counts and logs an event."""
        self.events[event] += 1
        self.log.append(f"{self.now:6.1f} {event} {details}")

    def reach(self, source: Host, name: str) -> Host | None:
        """The server that responds at a name."""
        target, until = self.stale.get((source.name, name), (None, 0.0))
        if until <= self.now:
            target = self.hosts[name]
        if target is None or not target.listens or target.server_wakes_at > self.now:
            return None
        return target if target is source or max(source.cut_until, target.cut_until) <= self.now else None

    def read(self, source: Host, name: str) -> Host | None:
        """The same, if it has a quorum."""
        target = self.reach(source, name)
        return target if target is not None and target.quorum else None

    def stop_server(self, host: Host) -> None:
        """Kills the process."""
        host.server, host.server_wakes_at = None, 0.0
        self.close(host)

    def close(self, host: Host) -> None:
        """A server stops responding, and its quorum has to form again."""
        host.listens = False
        for each in host.quorum:
            each.quorum = []

    def give_up_data(self, host: Host, reason: str) -> None:
        """Called by processes, not by faults."""
        if host.disk is not None and self.latest is not None and host.disk.belongs_to(self.latest):
            raise ViolationError("kept data", f"{host.name} gives up the data of a member: {reason}")
        self.note(reason, host.name)
        host.disk = None

    # --- Raft

    def replicate(self) -> None:
        """Each quorum acknowledges one write."""
        for host in self.hosts.values():
            host.quorum = []
        awake = [each for each in self.hosts.values() if each.disk and self.reach(each, each.name) and self.rng.random() > LAG]
        for leader in sorted(awake, key=lambda each: -each.data.state.position):
            if leader.quorum or (state := leader.data.state).position < 0:
                continue
            group = [each for each in awake if not each.quorum and self._follows(each, leader)]
            if leader in group and state.is_quorum({each.data.node_id for each in group}):
                for each in group:
                    each.quorum = group
                self._write(leader, state)

    def _follows(self, host: Host, leader: Host) -> bool:
        own, leaders = host.data, leader.data
        is_behind = own.node_id in leaders.state.members and own.state.position <= leaders.state.position
        return is_behind and own.accepts(leaders) and leaders.accepts(own) and self.reach(leader, host.name) is host

    def _write(self, leader: Host, state: State) -> None:
        if not state.ended and self.latest is not None and state.write != self.latest.write:
            names = ", ".join(each.name for each in leader.quorum)
            raise ViolationError("one history", f"{names} serve without the acknowledged write {self.latest.write}")
        running = {each.data.node_id: Record(each.name, votes=True, directory=each.data.directory) for each in leader.quorum}
        write = next(self.numbers)
        self.commit(
            leader, state._replace(members={**state.members, **running}, write=write, history=state.history or str(write))
        )

    def commit(self, through: Host, state: State) -> None:
        """Does nothing unless the quorum is also one of the new members."""
        if state.is_quorum({each.data.node_id for each in through.quorum}):
            state = state._replace(position=next(self.numbers))
            for each in through.quorum:
                each.data.state = state
            if not state.ended and through is self.hosts[through.name]:
                self.latest = state

    def remove(self, through: Host, node_id: int | None) -> None:
        """A request that may fail."""
        if through.quorum and node_id is not None and node_id in (state := through.data.state).members:
            members = {each: record for each, record in state.members.items() if each != node_id}
            self.note("removal", state.members[node_id].name)
            self.commit(through, state._replace(members=members, removed=state.removed | {node_id}))

    def add(self, through: Host, name: str) -> None:
        """The same, with --strict-reconfig-check."""
        state = through.data.state
        if len(state.members) == 1 or 2 * len(through.quorum) > len(state.members) + 1:
            self.commit(through, state._replace(members={**state.members, next(self.numbers): Record(name, votes=False)}))
