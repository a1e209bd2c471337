"""The files in the folder of a run: the command writes a `Plan`, and each worker appends events to a file of its own."""

import json
from collections import defaultdict
from dataclasses import asdict, dataclass, field
from enum import StrEnum
from pathlib import Path
from typing import Any, NamedTuple, Self, TypedDict

RELEASE = "release"
"""When this file exists, workers that wait for a fault continue without it."""

Sketch = list[float]
"""A random projection of a tensor. The distance between two sketches estimates that between their tensors."""


class Fault(StrEnum):
    """What happens to a job."""

    KILL = "kill"
    NOTICE = "notice"
    GROW = "grow"
    SHRINK = "shrink"


class Kind(StrEnum):
    """Of an event."""

    UPDATE = "update"
    STEP = "step"
    USES = "uses"
    """The value is a `Feature`."""
    GLOBAL_BATCH = "global batch"
    CHECKPOINT = "checkpoint"
    WAITING = "waiting"
    """For the `Fault` that is the value."""
    END = "end"
    ERROR = "error"
    REAL_PATH = "real path"
    """The program was about to use a path of the user. The value has the arguments of `RealPathError`."""


class Feature(StrEnum):
    """What a program was observed to use."""

    ADAPTER = "attach or checkpoint.steps"
    FRAMEWORK = "attach"
    ELASTIC_SAMPLER = "ElasticSampler"
    GENERATORS = "restored generators"
    SCHEDULER_IN_STATE = "a scheduler in the state"
    OPTIMIZER_IN_STATE = "an optimizer in the state"
    POSITION_IN_STATE = "a loader, stream or sampler in the state"
    ENDS_STEP = "ends_step"
    NOTICES = "notices"
    SURVIVORS = "survivors"
    DROPOUT = "dropout"
    BATCH_NORM = "batch statistics"
    HALF_PRECISION = "half precision"


@dataclass(frozen=True, slots=True)
class Plan:
    """What the workers of a run do."""

    program: list[str]
    """The arguments of `python`."""
    workers: int
    """Of the first world."""
    steps: int = 0
    """They end after this many steps; 0: see `last_step`."""
    last_step: int = 0
    faults: dict[str, int] = field(default_factory=dict)
    """The step after which each `Fault` happens."""
    per_sample: bool = False
    """Switches dropout and batch statistics off, so that a sample's gradient depends neither on its worker nor on its batch."""
    outside_job: bool = False
    """Hides the job from the program, so that raftkv's adapters do nothing. Each update then counts as a step."""
    hidden: list[str] = field(default_factory=list)
    writable: list[str] = field(default_factory=list)
    readable: list[str] = field(default_factory=list)

    def write(self, folder: Path) -> None:
        """Before the workers start."""
        (folder / "plan.json").write_text(json.dumps(asdict(self)))

    @classmethod
    def read(cls, folder: Path) -> Self:
        """In a worker."""
        return cls(**json.loads((folder / "plan.json").read_text()))


class Average(TypedDict):
    """A tensor that follows a parameter, wherever the program keeps it."""

    parameter: str
    size: str
    sketch: Sketch
    epsilon: float
    """Of its dtype."""
    is_shard: bool


@dataclass(frozen=True, slots=True)
class Update:
    """One call of an optimizer on one worker."""

    samples: list[str]
    """Digests of the rows that the models have got since the last update."""
    rates: list[float]
    schedulers: list[int]
    """How often each scheduler of the optimizer has stepped."""
    before: dict[str, Sketch]
    gradients: dict[str, Sketch]
    weights: dict[str, Sketch]
    others: dict[str, list[Sketch]]
    """The other tensors of all modules, such as averaged weights. Several modules may have the same name."""
    generators: list[str]
    """Marks of the global random generators. Two states of torch's that are a few draws apart have some in common."""
    checksum: int = 0
    """A sum over the bytes of the samples, which does not depend on how they are cut into rows."""
    averages: list[Average] = field(default_factory=list)
    """Those that have got a new value since the optimizer's last update."""
    loose: dict[str, list[Sketch]] = field(default_factory=dict)
    """All tensors of the process that have the size of an average, by that size."""
    indices: list[int] = field(default_factory=list)
    """Of the samples in their dataset; empty: unknown."""
    begins_epoch: bool = False
    moments: dict[str, Sketch] = field(default_factory=dict)
    """The optimizer's, before the update."""
    buffers: list[str] = field(default_factory=list)
    """Those of `others` that are no parameters, so that a forward pass may change them."""


class Event(NamedTuple):
    """A line of a worker's file."""

    kind: str
    value: Any
    round: int
    rank: int
    workers: int
    pid: int
    time_s: float


class WorldUpdate(NamedTuple):
    """An update that all workers of a world have finished."""

    round: int
    step: int
    number: int
    """Within its step."""
    time_s: float
    ranks: list[Update]


class Trace:
    """The events of a run."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.events: list[Event] = []
        self.fault_times_s: dict[str, float] = {}
        self.failure = ""
        """Why the job has not reached its last step."""
        self.error_of_growth = ""
        """Why its first larger world has failed."""
        self.timed_out = False
        self._offsets: dict[Path, int] = {}

    def read(self) -> bool:
        """Returns whether there are new events."""
        known = len(self.events)
        for path in sorted(self.folder.glob("events-*.jsonl")):
            with path.open("rb") as file:
                file.seek(self._offsets.get(path, 0))
                while (line := file.readline()).endswith(b"\n"):
                    self.events.append(Event(*json.loads(line)))
                    self._offsets[path] = file.tell()
        self.events.sort(key=lambda event: (event.round, event.time_s))
        return len(self.events) > known

    def of(self, kind: Kind) -> list[Event]:
        """In the order of their times."""
        return [event for event in self.events if event.kind == kind]

    def uses(self, feature: Feature) -> bool:
        """Whether any worker does."""
        return any(event.value == feature for event in self.of(Kind.USES))

    def updates(self) -> list[WorldUpdate]:
        """In their order, with those that a later world has repeated."""
        found: dict[tuple[int, int, int], dict[int, Event]] = defaultdict(dict)
        for event in self.of(Kind.UPDATE):
            found[event.round, event.value["step"], event.value["number"]][event.rank] = event
        return [
            WorldUpdate(*place, ranks[0].time_s, [Update(**ranks[rank].value["update"]) for rank in sorted(ranks)])
            for place, ranks in sorted(found.items())
            if 0 in ranks and len(ranks) == ranks[0].workers
        ]

    def steps(self) -> list[int]:
        """The steps that have an update."""
        return sorted({event.value for event in self.of(Kind.STEP)})
