"""Schedules of faults: drawn from a seed, replayed from a file, and reduced by removing faults.

Each kind of fault is enabled or disabled for a whole run (swarm testing: Groce et al., ISSTA 2012), because faults also prevent
each other: a node that crashes all the time is never slow.
"""

import json
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from random import Random
from typing import Any

from raftkv_chaos.faults import (
    CLIENTS,
    FAILPOINTS,
    LEADER,
    Admin,
    ClockFault,
    Clog,
    Crash,
    DiskFault,
    Fault,
    FrozenMachine,
    FullLogDisk,
    Link,
    LostVolume,
    MemberChange,
    PacketFaults,
    Partition,
    Pause,
    RollingRestart,
    both_ways,
    from_json,
    to_json,
)

NODE_KINDS = (
    "partition",
    "weather",
    "clog",
    "crash",
    "point",
    "pause",
    "disk",
    "damage",
    "clock",
    "member",
    "restart",
    "admin",
)
MACHINE_KINDS = ("silence", "volume", "stall", "logs")
"""Drawn after the others, so that a seed draws the same faults of the other kinds with and without these."""
KINDS = (*NODE_KINDS, *MACHINE_KINDS)
"""The values of `--nemesis`. `point` is a crash or pause at a failpoint, `damage` corrupts stored data, `stall` is a disk whose
syncs take up to a second or hang.
"""
MACHINE_FAULTS_PROBABILITY = 0.4
"""The probability that a schedule has faults of whole machines (MACHINE_KINDS)."""
CLIENT_PARTITION_PROBABILITY = 0.4
"""The probability that a partition also affects links between clients and nodes."""


@dataclass(frozen=True, slots=True)
class Schedule:
    """Faults in the order of their start, and the duration of the run."""

    faults: tuple[Fault, ...]
    duration_s: float

    def without(self, positions: frozenset[int]) -> Schedule:
        """Returns the schedule without the faults at these positions."""
        return replace(self, faults=tuple(fault for position, fault in enumerate(self.faults) if position not in positions))

    def to_json(self) -> str:
        """Returns the text of schedule.json."""
        return json.dumps({"duration_s": self.duration_s, "faults": [to_json(fault) for fault in self.faults]}, indent=1)

    @classmethod
    def from_json(cls, text: str | bytes) -> Schedule:
        """Parses the result of `to_json`.

        Raises:
            ValueError: `text` is not a schedule.
        """
        try:
            fields: dict[str, Any] = json.loads(text)
            return cls(tuple(from_json(fault) for fault in fields["faults"]), float(fields["duration_s"]))
        except KeyError as error:
            raise ValueError(f"the schedule has no field {error}") from error
        except (TypeError, RecursionError) as error:
            raise ValueError(f"not a schedule: {error}") from error


def draw_schedule(
    rng: Random, *, nodes: int, duration_s: float, kinds: Sequence[str] = KINDS, every_s: float = 2.0
) -> Schedule:
    """Returns a random subset of `kinds`, with one fault about every `every_s` seconds.

    At least one kind is enabled unless `kinds` is empty.
    """
    node_kinds = [kind for kind in kinds if kind not in MACHINE_KINDS]
    chosen = [kind for kind in node_kinds if rng.random() < 0.5] or ([rng.choice(node_kinds)] if node_kinds else [])
    generator = FaultGenerator(rng, nodes)
    faults: list[Fault] = []
    at_s = rng.expovariate(1 / every_s)
    while chosen and at_s < duration_s:
        faults.append(generator.draw(rng.choice(chosen), round(at_s, 3)))
        at_s += rng.expovariate(1 / every_s)
    machine_kinds = [kind for kind in kinds if kind in MACHINE_KINDS]
    if machine_kinds and (not node_kinds or rng.random() < MACHINE_FAULTS_PROBABILITY):
        for kind in rng.sample(machine_kinds, rng.randint(1, len(machine_kinds))):
            faults += [generator.draw(kind, round(rng.uniform(0, duration_s), 3)) for _ in range(rng.randint(1, 2))]
    return Schedule(tuple(sorted(faults, key=lambda fault: fault.at_s)), duration_s)


class FaultGenerator:
    """Draws faults of each kind."""

    def __init__(self, rng: Random, nodes: int) -> None:
        self._rng = rng
        self._nodes = range(1, nodes + 1)
        self._by_kind: dict[str, Callable[[float], Fault]] = {
            "partition": self._partition,
            "weather": self._packet_faults,
            "clog": self._clog,
            "crash": self._crash,
            "point": self._point,
            "pause": self._pause,
            "disk": self._disk,
            "damage": self._damage,
            "silence": self._silence,
            "volume": self._volume,
            "stall": self._stall,
            "logs": self._logs,
            "clock": self._clock,
            "member": self._member,
            "restart": self._restart,
            "admin": self._admin,
        }

    def draw(self, kind: str, at_s: float) -> Fault:
        """Returns a random fault of that kind."""
        return self._by_kind[kind](at_s)

    def _span(self, low_s: float, high_s: float) -> float:
        return round(self._rng.uniform(low_s, high_s), 3)

    def _node(self) -> int:
        """Returns the leader in 40 % of the cases, because its faults have the most effect."""
        return LEADER if self._rng.random() < 0.4 else self._rng.choice(self._nodes)

    def _partition(self, at_s: float) -> Fault:
        shape = self._rng.choice(("halves", "isolate", "ring", "bridge", "one-way"))
        links = list(dict.fromkeys(partition_links(shape, list(self._nodes), self._rng)))
        if self._rng.random() < CLIENT_PARTITION_PROBABILITY:
            links += self._client_links(shape, links)
        return Partition(at_s=at_s, for_s=self._span(0.3, 6.0), links=tuple(links), shape=shape)

    def _client_links(self, shape: str, links: list[Link]) -> tuple[Link, ...]:
        """Cuts the clients off from one side of the partition: in one direction or both."""
        one = self._rng.choice(links[0]) if links else self._node()
        side = [one]
        if shape in {"halves", "bridge"}:
            side = [node for node in self._nodes if (one, node) not in links]
        silent, deaf = self._rng.choice(((True, True), (True, True), (True, False), (False, True)))
        cut = [(node, CLIENTS) for node in side if silent] + [(CLIENTS, node) for node in side if deaf]
        return tuple(cut)

    def _packet_faults(self, at_s: float) -> Fault:
        rng = self._rng
        return PacketFaults(
            at_s=at_s,
            for_s=self._span(0.5, 8.0),
            links=() if rng.random() < 0.5 else self._few_links(),
            delay_s=round(rng.choice((0.0, rng.uniform(0.0, 0.1))), 4),
            jitter_s=round(rng.choice((0.0, rng.uniform(0.0, 0.3))), 4),
            loss=round(rng.choice((0.0, rng.uniform(0.0, 0.3))), 3),
            duplication=round(rng.choice((0.0, rng.uniform(0.0, 0.5))), 3),
        )

    def _few_links(self) -> tuple[Link, ...]:
        links = [(source, target) for source in self._nodes for target in self._nodes if source != target]
        return tuple(self._rng.sample(links, self._rng.randint(1, len(links)))) if links else ()

    def _clog(self, at_s: float) -> Fault:
        return Clog(at_s=at_s, for_s=self._span(0.1, 5.0), links=self._few_links())

    def _crash(self, at_s: float) -> Fault:
        return Crash(at_s=at_s, for_s=self._span(0.05, 4.0), node=self._node(), power=self._rng.random() < 0.7)

    def _point(self, at_s: float) -> Fault:
        point = self._rng.choice(FAILPOINTS)
        if self._rng.random() < 0.8:
            return Crash(at_s=at_s, for_s=self._span(0.05, 3.0), node=self._node(), power=True, point=point)
        return Pause(at_s=at_s, for_s=self._span(0.05, 3.0), node=self._node(), point=point)

    def _pause(self, at_s: float) -> Fault:
        return Pause(at_s=at_s, for_s=self._span(0.1, 5.0), node=self._node())

    def _disk(self, at_s: float) -> Fault:
        damage = self._rng.choice(("slow", "slow", "eio-write", "eio-sync", "enospc", "torn"))
        delay_s = self._span(0.005, 0.5) if damage == "slow" else 0.0
        return DiskFault(at_s=at_s, for_s=self._span(0.1, 4.0), node=self._node(), damage=damage, delay_s=delay_s)

    def _damage(self, at_s: float) -> Fault:
        damage = self._rng.choice(("bit-flip", "misdirect", "rollback"))
        return DiskFault(at_s=at_s, for_s=self._span(0.1, 2.0), node=self._node(), damage=damage)

    def _silence(self, at_s: float) -> Fault:
        return FrozenMachine(at_s=at_s, for_s=self._span(0.2, 8.0), node=self._node())

    def _volume(self, at_s: float) -> Fault:
        return LostVolume(at_s=at_s, for_s=self._span(0.1, 4.0), node=self._node())

    def _stall(self, at_s: float) -> Fault:
        if self._rng.random() < 0.5:
            return DiskFault(at_s=at_s, for_s=self._span(1.0, 8.0), node=self._node(), damage="hung")
        return DiskFault(at_s=at_s, for_s=self._span(1.0, 8.0), node=self._node(), damage="slow", delay_s=self._span(0.1, 1.0))

    def _logs(self, at_s: float) -> Fault:
        return FullLogDisk(at_s=at_s, for_s=self._span(1.0, 10.0))

    def _clock(self, at_s: float) -> Fault:
        jump_s = self._rng.choice((0.0, self._span(-3600, 3600), self._span(-3, 3)))
        drift = round(self._rng.choice((0.0, self._rng.uniform(-0.1, 0.1))), 4)
        return ClockFault(at_s=at_s, for_s=self._span(0.5, 10.0), node=self._node(), jump_s=jump_s, drift=drift)

    def _member(self, at_s: float) -> Fault:
        action = self._rng.choice(("add", "add-learner", "promote", "promote", "remove", "replace"))
        return MemberChange(at_s=at_s, action=action, node=self._node())

    def _restart(self, at_s: float) -> Fault:
        nodes = list(self._nodes)
        self._rng.shuffle(nodes)
        upgrade = self._rng.random() < 0.5
        half = nodes[: max(1, len(nodes) // 2)] if upgrade else nodes
        return RollingRestart(at_s=at_s, for_s=self._span(1.0, 6.0), nodes=tuple(half), upgrade=upgrade)

    def _admin(self, at_s: float) -> Fault:
        return Admin(at_s=at_s, action=self._rng.choice(("compact", "defragment", "transfer")), node=self._node())


def partition_links(shape: str, nodes: list[int], rng: Random) -> Iterator[Link]:
    """Returns the links that a partition of that shape cuts.

    halves    two groups
    isolate   a single node, sometimes LEADER
    ring      each node reaches only its neighbours, so several majorities overlap
    bridge    two halves that only one node connects
    one-way   one node receives nothing, or sends nothing
    """
    order = nodes.copy()
    rng.shuffle(order)
    half = len(order) // 2
    if shape == "halves":
        yield from both_ways((one, other) for one in order[:half] for other in order[half:])
    elif shape == "bridge":
        yield from both_ways((one, other) for one in order[:half] for other in order[half + 1 :])
    elif shape == "ring":
        reach = max(1, len(order) // 4)
        far = ((i, j) for i in range(len(order)) for j in range(i) if reach < i - j < len(order) - reach)
        yield from both_ways((order[i], order[j]) for i, j in far)
    else:
        one = LEADER if rng.random() < 0.5 else order[0]
        others = nodes if one == LEADER else order[1:]
        if shape == "isolate":
            yield from both_ways((one, other) for other in others)
        else:
            deaf = rng.random() < 0.5
            yield from ((other, one) if deaf else (one, other) for other in others)
