"""Named barriers of a world, for all of its nodes or for some. Each is decided once.

    first arrival   creates the barrier and starts its timeout
    last arrival    PASSED
    timeout         TIMED_OUT, with the names of the missing nodes
    canceled        CANCELED, also with their names
    the round ends  the barrier is dropped, and waiting calls fail with RoundOverError

Arrivals at a decided barrier get the same response at once. An arrival writes one key, however many nodes have arrived.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import Self, cast

from raftkv.errors import InvalidArgumentError, TooManyBarriersError
from raftkv.pb.rendezvous import BarrierRequest, BarrierResponse, BarrierState, JobTimer
from raftkv.server.state.jobs.keys import arrived_key, barrier_key
from raftkv.server.state.jobs.part import NOTHING_STORED, Json, Stored, encode
from raftkv.server.state.jobs.rounds import RoundPart, Rounds

MAX_OPEN = 1000
"""Undecided barriers of a world."""
MAX_DECIDED = 256
"""Decided barriers that are kept. Above it, the oldest is dropped."""

MAX_SHOWN = 100
"""Missing nodes that the list of barriers names."""

Outcome = BarrierResponse.Outcome


def barrier_topic(name: str) -> str:
    """The name under which observers are notified of a barrier. It has a slash, so it is no node's name."""
    return f"/{name}"


class WorldBarrier:
    """A barrier of the current world."""

    __slots__ = ("arrived", "decided", "missing", "nodes", "number", "outcome", "reason", "timeout_ms")

    def __init__(self, nodes: tuple[str, ...], timeout_ms: int, number: int) -> None:
        self.nodes = nodes
        """The expected nodes, sorted; empty: the whole world."""
        self.timeout_ms = timeout_ms
        self.number = number
        """The revision at which it began."""
        self.arrived: dict[str, None] = {}
        self.outcome: Outcome | None = None
        self.missing: list[str] = []
        self.reason = ""
        self.decided = 0
        """The revision at which it was decided."""

    def row(self) -> Json:
        return {
            "nodes": list(self.nodes),
            "timeout_ms": self.timeout_ms,
            "number": self.number,
            "outcome": None if self.outcome is None else Outcome.Name(self.outcome),
            "missing": self.missing,
            "reason": self.reason,
            "decided": self.decided,
        }

    @classmethod
    def read(cls, row: Json) -> Self:
        """Decodes a row. Arrivals have rows of their own."""
        barrier = cls(tuple(row["nodes"]), row["timeout_ms"], row["number"])
        if row["outcome"] is not None:
            barrier.outcome = cast("Outcome", Outcome.Value(row["outcome"]))
        barrier.missing, barrier.reason, barrier.decided = row["missing"], row["reason"], row["decided"]
        return barrier


class Barriers(RoundPart):
    """The barriers of the running world."""

    def __init__(self, rounds: Rounds, stored: Stored) -> None:
        super().__init__(rounds)
        barriers = [(name, WorldBarrier.read(row)) for name, row in stored.rows("barriers")]
        self.by_name = dict(sorted(barriers, key=lambda item: item[1].decided))
        """Decided ones are in the order of their decisions."""
        for place, _ in stored.rows("arrived"):
            name, _, node = place.partition("/")
            self.by_name[name].arrived[node] = None

    def arrive(self, request: BarrierRequest) -> None:
        """A node of the world arrives.

        Raises:
            InvalidArgumentError: the request names other nodes than the first one, or nodes that are not in the world.
            TooManyBarriersError: the world has MAX_OPEN undecided barriers.
        """
        name, node = request.name, request.node
        nodes = tuple(sorted(set(request.nodes)))
        barrier = self.by_name.get(name) or self._begin(name, nodes, request)
        if barrier.nodes != nodes:
            raise InvalidArgumentError(f"raftkv: {node} names other nodes for barrier {name} than the first arrival did")
        if barrier.outcome is not None or node in barrier.arrived:
            return
        barrier.arrived[node] = None
        if len(barrier.arrived) == len(self._expected(barrier)):
            self._decide(name, barrier, Outcome.PASSED, "")
        else:
            self._writer.put(arrived_key(self.name, name, node), encode({"token": self._rounds.token}))

    def _begin(self, name: str, nodes: tuple[str, ...], request: BarrierRequest) -> WorldBarrier:
        assert self._rounds.world is not None, "barriers belong to worlds"
        strangers = [node for node in nodes if node not in self._rounds.world.ranks]
        if strangers or (nodes and request.node not in nodes):
            raise InvalidArgumentError(f"raftkv: barrier {name} needs nodes of the world, {request.node} among them")
        if sum(barrier.outcome is None for barrier in self.by_name.values()) >= MAX_OPEN:
            raise TooManyBarriersError
        barrier = self.by_name[name] = WorldBarrier(nodes, request.timeout_ms, self._writer.revision)
        self._writer.put(barrier_key(self.name, name), encode(barrier.row()))
        self._start(name, barrier)
        return barrier

    def fail(self, name: str, outcome: Outcome, reason: str) -> None:
        """Decides an undecided barrier with TIMED_OUT or CANCELED."""
        barrier = self.by_name.get(name)
        if barrier is not None and barrier.outcome is None:
            barrier.missing = [node for node in self._expected(barrier) if node not in barrier.arrived]
            self._decide(name, barrier, outcome, reason)

    def _decide(self, name: str, barrier: WorldBarrier, outcome: Outcome, reason: str) -> None:
        self._drop_arrivals(name, barrier)
        self._disarm(JobTimer.BARRIER, barrier.number, name)
        barrier.outcome, barrier.reason, barrier.decided = outcome, reason, self._writer.revision
        self._writer.put(barrier_key(self.name, name), encode(barrier.row()))
        self.notify(barrier_topic(name))
        del self.by_name[name]
        self.by_name[name] = barrier  # so that decided barriers are in the order of their decisions
        decided = [name for name, barrier in self.by_name.items() if barrier.outcome is not None]
        for oldest in decided[:-MAX_DECIDED]:
            del self.by_name[oldest]
            self._writer.delete(barrier_key(self.name, oldest))

    def ended(self) -> Barriers:
        """Drops their rows and timers, and returns the barriers of the next world."""
        for name, barrier in sorted(self.by_name.items()):
            self._drop_arrivals(name, barrier)
            self._disarm(JobTimer.BARRIER, barrier.number, name)
            self._writer.delete(barrier_key(self.name, name))
            self.notify(barrier_topic(name))
        return Barriers(self._rounds, NOTHING_STORED)

    def _drop_arrivals(self, name: str, barrier: WorldBarrier) -> None:
        if barrier.outcome is None:
            for node in sorted(barrier.arrived):
                self._writer.delete(arrived_key(self.name, name, node))

    def resume(self) -> None:
        """Starts the timeouts of a job that was read from the storage."""
        for name, barrier in self.by_name.items():
            self._start(name, barrier)

    def _start(self, name: str, barrier: WorldBarrier) -> None:
        if barrier.timeout_ms and barrier.outcome is None:
            self._arm(JobTimer.BARRIER, barrier.number, barrier.timeout_ms, name)

    def states(self) -> Iterator[BarrierState]:
        """Yields the barriers of the world by name, for the list of barriers."""
        for name, barrier in sorted(self.by_name.items()):
            decided = barrier.outcome is not None
            missing = barrier.missing if decided else [node for node in self._expected(barrier) if node not in barrier.arrived]
            shown = missing[:MAX_SHOWN]
            yield BarrierState(
                name=name,
                decided=decided,
                outcome=barrier.outcome or Outcome.PASSED,
                expected=len(self._expected(barrier)),
                arrived=0 if decided else len(barrier.arrived),
                missing=shown,
                missing_ranks=ranks_of(self._rounds, shown),
                reason=barrier.reason,
            )

    def _expected(self, barrier: WorldBarrier) -> Sequence[str]:
        if barrier.nodes:
            return barrier.nodes
        assert self._rounds.world is not None, "barriers belong to worlds"
        return self._rounds.world.nodes


def ranks_of(rounds: Rounds, nodes: Iterable[str]) -> list[int]:
    """Returns the ranks of those nodes that were in the last world."""
    return [rounds.last.ranks[node] for node in nodes if node in rounds.last.ranks]
