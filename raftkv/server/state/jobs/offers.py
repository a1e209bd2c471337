"""Which worker of a world has the state of which step, and the rows that store it. raftkv.server.state.jobs.handovers changes it."""

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any, NamedTuple, Self, cast

from raftkv.pb.rendezvous import HandoverStatus


class Offer(NamedTuple):
    """A worker's state. Offers compare as checkpoints do, so a state that a later world has left behind never wins."""

    origin: int
    """The token of the world in which the worker last received or advanced it."""
    step: int


class Survivor(NamedTuple):
    """A worker whose offer was chosen."""

    node: str
    worker: int
    rank: int
    origin: int
    step: int


@dataclass(slots=True)
class NodeOffers:
    """The answers of a node's workers."""

    workers: int = 0
    """0: not known yet."""
    answers: dict[int, Offer | None] = field(default_factory=dict)
    """By worker; None: it has nothing to offer, which is final."""
    blamed: list[int] = field(default_factory=list)
    """Workers that count as failed. Their answer is None."""

    @property
    def complete(self) -> bool:
        return 0 < self.workers <= len(self.answers)

    def row(self) -> dict[str, Any]:
        answers = {str(worker): offer for worker, offer in sorted(self.answers.items())}
        return {"workers": self.workers, "answers": answers, "blamed": self.blamed}

    @classmethod
    def read(cls, row: dict[str, Any]) -> Self:
        answers = {int(worker): None if offer is None else Offer(*offer) for worker, offer in row["answers"].items()}
        return cls(row["workers"], answers, row["blamed"])


@dataclass(slots=True)
class Handover:
    """Of a world whose workers have opted in, until the next world forms."""

    token: int
    stay: bool = False
    save_timeout_ms: int = 0
    """0: no survivor saves."""
    phase: HandoverStatus.Phase = HandoverStatus.IDLE
    timer: int = 0
    """The number of its timer; 0: it is not running."""
    timer_ms: int = 0
    offered: bool = False
    """Whether an offer has arrived while COLLECTING."""
    hung: bool = False
    """Whether a hang has ended the world."""
    failed_node: str = ""
    """A node that has reported its own failure, without naming a worker."""
    witness: str = ""
    """The first node whose worker has reported a failed collective while the world ran."""
    writer: Survivor | None = None
    """Set while WRITING."""
    furthest: Survivor | None = None
    """Of the world before, with its rank in this one."""
    nodes: dict[str, NodeOffers] = field(default_factory=dict)
    """Only members of the job; each has a row of its own."""
    unanswered: set[str] = field(default_factory=set)
    """The nodes that COLLECTING waits for; empty in other phases. Not stored."""

    def await_answers(self, awaited: Iterable[str]) -> None:
        """Derives `unanswered` from the survivors that have not joined again."""
        answered = {node for node, offers in self.nodes.items() if offers.complete}
        self.unanswered = set(awaited) - answered - {self.failed_node}

    def row(self) -> dict[str, Any]:
        return {name: getattr(self, name) for name in _STORED} | {"phase": HandoverStatus.Phase.Name(self.phase)}

    @classmethod
    def read(cls, row: dict[str, Any]) -> Self:
        handover = cls(**{name: row[name] for name in _STORED})
        handover.phase = cast("HandoverStatus.Phase", HandoverStatus.Phase.Value(row["phase"]))
        handover.writer = None if row["writer"] is None else Survivor(*row["writer"])
        handover.furthest = None if row["furthest"] is None else Survivor(*row["furthest"])
        return handover


_STORED = (
    "token",
    "stay",
    "save_timeout_ms",
    "timer",
    "timer_ms",
    "offered",
    "hung",
    "failed_node",
    "witness",
    "writer",
    "furthest",
)
