r"""The state of one job, and the rows that store it.

                 min_nodes joined, and the last call ended or all are back
    GATHERING ----------------------------------------------------> FORMED
        ^                                                              |
        '--- a member dies, leaves, fails, is excluded, joins again ---'     the next round
        |                                                              |
        '------------------------------> CLOSED <----------------------'     all succeeded, limits, timeout, by request

    A job that has failed or was canceled can be reopened: it is then paused.

    members   all nodes that take part, each with a lease
    GATHERING members = ready + awaited     ready: joined this round; awaited: in the last world, alive, not back yet
    FORMED    members = in the world and not done + ready     ready: outside the world, waiting or spare
    token     of a world: the revision that formed it, so it increases from world to world, also over jobs of the same name

A join outlives the round: a node that waited outside the world of round 3 is ready in round 4.
A paused job is GATHERING with `paused` set, because clients of earlier versions know no other phase.
docs/training/jobs.md has the table of all states and events.
"""

import json
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import asdict, dataclass, field
from typing import Any, NamedTuple, Self, cast

from raftkv.job_account import EVIDENCE_STEP_MS, ROUND_START_MS
from raftkv.pb.rendezvous import (
    CLOSED,
    FORMED,
    GATHERING,
    BarrierResponse,
    Goodput,
    Hang,
    JobSettings,
    JoinRequest,
    Outcome,
    Phase,
    RankOrder,
)
from raftkv.server.state.jobs.common_shards import CommonShard
from raftkv.server.state.jobs.offers import Handover
from raftkv.server.state.jobs.ranks import NO_LAST_WORLD, EligibleNode, LastWorld, Path
from raftkv.server.state.jobs.rules import LAST_LEGACY_SETTING, SETTING_SINCE, VERSION
from raftkv.server.state.jobs.runs import Launcher, Run

Json = dict[str, Any]

_SETTINGS = [each.name for each in JobSettings.DESCRIPTOR.fields if each.name != "rank_order"]
_LEGACY_SETTINGS = [name for name in _SETTINGS if JobSettings.DESCRIPTOR.fields_by_name[name].number <= LAST_LEGACY_SETTING]
_NEWER_FIELDS = (
    "has_all_settings", "program", "warning", "paused", "pausing", "planned_stop", "stoppable", "stop_timer", "grow_timer", "hangs", "proven_token",
    "sizes", "identical_workers", "attempts", "backoff", "returned_early", "same_error", "exceeded", "links", "loopback",
    "stacks_lease", "trained_sizes", "whole_batch_sizes", "trial_warning", "training_token", "went_back",
)  # fmt: skip
"""Of the head row, which has them unless they are empty. Under the legacy rules they always are."""


quote: Callable[[str], str] = json.encoder.encode_basestring
"""Encodes a JSON string."""
encode = json.JSONEncoder(separators=(",", ":"), ensure_ascii=False).encode
"""Encodes a row."""


class JobNode:
    """A node that takes part, as one incarnation of its process."""

    __slots__ = (
        "address",
        "command",
        "data",
        "error_token",
        "incarnation",
        "lease",
        "link",
        "loopback",
        "machine",
        "node",
        "reported",
        "role",
        "round",
        "segments",
        "sequence",
        "since",
        "slot",
        "survivor",
        "temporary_name",
        "workers",
    )

    def __init__(self, row: Json) -> None:
        self.node: str = row["node"]
        self.incarnation: str = row["incarnation"]
        self.lease: int = row["lease"]
        self.address: str = row["address"]
        self.data: str = row["data"]
        self.segments: Path = tuple(row["segments"])
        self.slot: int = row["slot"]
        self.sequence: int = row["sequence"]
        """The revision at which it joined, which orders arrivals."""
        self.round: int = row["round"]
        """The round that it joined."""
        self.survivor: bool = row["survivor"]
        """Whether it was in the last world."""
        self.since: int = row.get("since", 0)
        """The revision of this incarnation's first join; 0: that was under the legacy rules. After a failed trial, that of
        the world which it has entered as a spare."""
        self.machine: str = row.get("machine", "")
        self.temporary_name: bool = row.get("temporary_name", False)
        self.workers: int = row.get("workers", 0)
        self.role: str = row.get("role", "")
        self.command: str = row.get("command", "")
        self.link: str = row.get("link", "")
        self.loopback: str = row.get("loopback", "")
        self.error_token: int = row.get("error_token", 0)
        """Of the last world in which its error was counted."""
        self.reported: int = row.get("reported", 0)
        """The sequence number of its last NodeReport that has succeeded."""

    @property
    def lasting_name(self) -> str:
        """The name under which its failures are counted."""
        return self.machine if self.temporary_name and self.machine else self.node

    @property
    def launcher(self) -> Launcher:
        return Launcher(self.lasting_name, self.command, self.workers)

    def encode(self) -> str:
        """Encodes the row. Each join writes one, and a JSON encoder would need three times as long."""
        segments = ",".join([quote(segment) for segment in self.segments])
        newer = f',"since":{self.since}' if self.since else ""
        if self.machine:
            newer += f',"machine":{quote(self.machine)},"temporary_name":{"true" if self.temporary_name else "false"}'
        if self.workers or self.role:
            newer += f',"workers":{self.workers},"role":{quote(self.role)}'
        if self.command:
            newer += f',"command":{quote(self.command)}'
        if self.link or self.loopback:
            newer += f',"link":{quote(self.link)},"loopback":{quote(self.loopback)}'
        if self.error_token:
            newer += f',"error_token":{self.error_token}'
        if self.reported:
            newer += f',"reported":{self.reported}'
        return (
            f'{{"node":{quote(self.node)},"incarnation":{quote(self.incarnation)},"lease":{self.lease}'
            f',"address":{quote(self.address)},"data":{quote(self.data)},"segments":[{segments}],"slot":{self.slot}'
            f',"sequence":{self.sequence},"round":{self.round},"survivor":{"true" if self.survivor else "false"}{newer}}}'
        )

    def repeats(self, request: JoinRequest) -> bool:
        """Whether a request has what this node joined with."""
        return (
            self.incarnation == request.incarnation
            and self.lease == request.lease
            and self.address == request.address
            and self.data == request.data
            and self.slot == request.slot
            and self.segments == tuple(request.segments)
        )

    def eligible(self) -> EligibleNode:
        return EligibleNode(self.node, self.segments, self.slot, self.survivor)


class World:
    """The nodes of a round, by rank. Immutable."""

    def __init__(self, row: Json) -> None:
        self.round: int = row["round"]
        self.token: int = row["token"]
        self.nodes: list[str] = row["nodes"]
        self.addresses: list[str] = row["addresses"]
        self.ranks: Mapping[str, int] = {node: rank for rank, node in enumerate(self.nodes)}
        self.last = LastWorld(self.ranks, [tuple(path) for path in row["segments"]])

    def row(self) -> Json:
        return {
            "round": self.round,
            "token": self.token,
            "nodes": self.nodes,
            "addresses": self.addresses,
            "segments": self.last.segments,
        }


class Exclusion:
    """The exclusion of a node from a job."""

    __slots__ = ("cool_down_ms", "early", "failing", "number", "reason", "repeats")

    def __init__(self, row: Json) -> None:
        self.reason: str = row["reason"]
        self.cool_down_ms: int = row["cool_down_ms"]
        self.number: int = row["number"]
        """The revision at which it began; identifies its timer."""
        self.failing: str = row.get("failing", "")
        """The lasting name of the node whose failures have caused it; empty: it has another cause, or no cool-down of the job."""
        self.repeats: int = row.get("repeats", 0)
        """Further cool-downs that follow this one, unless the job lacks nodes."""
        self.early: bool = row.get("early", False)
        """Whether it ends before its cool-down."""

    def row(self) -> Json:
        row = {"reason": self.reason, "cool_down_ms": self.cool_down_ms, "number": self.number}
        if self.failing:
            row |= {"failing": self.failing, "repeats": self.repeats, "early": self.early}
        return row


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
        self.outcome: BarrierResponse.Outcome | None = None
        self.missing: list[str] = []
        self.reason = ""
        self.decided = 0
        """The revision at which it was decided."""

    def row(self) -> Json:
        return {
            "nodes": list(self.nodes),
            "timeout_ms": self.timeout_ms,
            "number": self.number,
            "outcome": None if self.outcome is None else BarrierResponse.Outcome.Name(self.outcome),
            "missing": self.missing,
            "reason": self.reason,
            "decided": self.decided,
        }

    @classmethod
    def read(cls, row: Json) -> Self:
        """Decodes a row. Arrivals have rows of their own."""
        barrier = cls(tuple(row["nodes"]), row["timeout_ms"], row["number"])
        if row["outcome"] is not None:
            barrier.outcome = cast("BarrierResponse.Outcome", BarrierResponse.Outcome.Value(row["outcome"]))
        barrier.missing, barrier.reason, barrier.decided = row["missing"], row["reason"], row["decided"]
        return barrier


class Cause(NamedTuple):
    """Which failure ended the last world. Nodes report failures in any order, and most are consequences of one: when a worker dies, the
    others lose their connections to it. The lower of two causes is the likelier one.
    """

    kind: int
    """DIED, REPORTED or WORKER_FAILED."""
    at_ms: int = 0
    """WORKER_FAILED: as JoinRequest.failed_at_ms."""
    node: str = ""

    @property
    def after_ms(self) -> int:
        """For how long the world had run; 0: unknown."""
        return max(0, self.at_ms - ROUND_START_MS - self.evidence * EVIDENCE_STEP_MS)

    @property
    def evidence(self) -> int:
        """As raftkv.job_account.Evidence."""
        return max(0, (self.at_ms - ROUND_START_MS + EVIDENCE_STEP_MS // 2) // EVIDENCE_STEP_MS)


DIED, REPORTED, WORKER_FAILED = range(3)
"""A member's lease ended; a node or the leader reported a failure of the round; a worker failed, as its node reported when it joined again."""


class Checkpoint(NamedTuple):
    """A complete checkpoint."""

    step: int
    round: int
    token: int
    world_size: int


@dataclass(slots=True)
class PartialCheckpoint:
    """The announced shards of an incomplete checkpoint."""

    staged: bool
    """Whether its step had a complete checkpoint, whose shards must stay until this one replaces it."""
    ranks: set[int] = field(default_factory=set)
    """Nodes that have announced all of their shards."""
    workers: dict[int, set[int]] = field(default_factory=dict)
    """Workers that have announced their own shard, by the rank of their node."""
    common: CommonShard | None = None

    def add(self, rank: int, worker: int, workers: int) -> None:
        """Counts a shard. `workers`: 0 for that of a whole node."""
        if workers:
            self.workers.setdefault(rank, set()).add(worker)
        if not workers or len(self.workers[rank]) >= workers:
            self.ranks.add(rank)


@dataclass(slots=True)
class FailedSize:
    """A number of nodes whose trial has failed (raftkv.server.state.jobs.trials)."""

    size: int
    failures: int = 0
    suspect: str = ""
    """The node that has failed alone in the last trial."""
    fallback: int = 0
    """Replaces this size and those between them; 0: the size is allowed."""
    timer: int = 0


class Job:
    """One job. Its methods only read; raftkv.server.state.jobs.state_machine changes it."""

    def __init__(self, name: str, settings: JobSettings) -> None:  # noqa: PLR0915 (fields and their docstrings)
        self.name = name
        self.settings = settings
        self.rules = VERSION
        """The version that the cluster follows (raftkv.server.state.jobs.rules)."""
        self.has_all_settings = False
        """False if it began under the legacy rules, which drop the newer settings."""
        self.sizes: list[int] = []
        """The numbers of nodes that the workers can train with and the settings admit, ascending; empty: any."""
        self.trained_sizes: list[int] = []
        """Those that have finished a step of the current training, the latest last."""
        self.whole_batch_sizes: list[int] = []
        """Those at which each worker gets the program's own batches."""
        self.training_token = 0
        """Of the last trial in which all workers have reached their training."""
        self.failed_sizes: dict[int, FailedSize] = {}
        self.trial_warning = ""
        self.program = ""
        self.run: Run | None = None
        """None: no node with a command has had a rank since the job began or was reopened."""
        self.warning = ""
        self.phase: Phase = GATHERING
        self.round = 1
        self.world: World | None = None
        """The last one that formed."""
        self.master_data = ""
        """The `data` with which rank 0 joined."""
        self.identical_workers = False
        """Whether all nodes of the last world have joined with the same role and number of workers."""
        self.members: dict[str, JobNode] = {}
        self.ready: dict[str, JobNode] = {}
        """In the order in which they joined."""
        self.awaited: dict[str, JobNode] = {}
        self.returned = 0
        """The number of survivors among the ready nodes."""
        self.succeeded: dict[str, None] = {}
        self.excluded: dict[str, Exclusion] = {}
        self.failures: dict[str, int] = {}
        """Failures by node."""
        self.backoff: dict[str, int] = {}
        """By node: its exclusions for failures since it last worked."""
        self.returned_early = False
        """Whether exclusions have ended early since the job last progressed."""
        self.went_back = False
        """Whether the training has gone back to an earlier checkpoint since then."""
        self.attempts: dict[str, list[int]] = {}
        """By job of the scheduler: the requeues and the step of the latest attempt that has joined."""
        self.reason = ""
        """Why the last round or the job ended."""
        self.cause: Cause | None = None
        """The failure that `reason` describes, until the next world forms; None: the last world ended without a failure."""
        self.same_error: Json = {}
        """The first exception that was reported in the last world, with the number of nodes that have raised it."""
        self.exceeded = ""
        """The limit that has failed the job."""
        self.links: dict[str, dict[str, str]] = {}
        """The panel of raftkv.server.state.jobs.links: for each of its nodes, the errors by partner."""
        self.loopback = ""
        self.stacks_lease = 0
        self.deaths = 0
        """Members of the last world that died before the next one formed."""
        self.outcome: Outcome = Outcome.UNDECIDED
        self.closed_at = 0
        """The revision at which it was closed."""
        self.restarts = 0
        self.idle_rounds = 0
        """Consecutive failed rounds without a higher step."""
        self.step = 0
        """The highest reported step."""
        self.step_at_forming = 0
        self.last_call = 0
        """The number of its timer; 0: it is not running."""
        self.gather = 0
        self.preemption: tuple[str, str] | None = None
        """The node that is about to stop (empty: all), and the reason."""
        self.hang: Hang | None = None
        """Hung workers, as the leader detected them."""
        self.barriers: dict[str, WorldBarrier] = {}
        """By name, for the current world; decided ones in the order of their decisions."""
        self.checkpoints: dict[int, Checkpoint] = {}
        """By step."""
        self.being_written: dict[int, PartialCheckpoint] = {}
        """By step."""
        self.dropped: set[str] = set()
        """The prefixes under which dropped checkpoints still have shards."""
        self.acknowledged: dict[str, int] = {}
        """The step that each node answered the notice of preemption with."""
        self.acknowledged_steps: Counter[int] = Counter()
        """How often each value occurs in `acknowledged`, so that no status visits all nodes."""
        self.answering: dict[str, dict[int, int]] = {}
        """Answers by worker, for nodes whose workers have not all answered yet."""
        self.interrupted: dict[str, set[int]] = {}
        """Workers that have answered the notice from an unfinished loop, by node."""
        self.preempted: dict[str, None] = {}
        """Nodes of the last world that have had a notice of their own."""
        self.stopped: dict[str, bool] = {}
        """Nodes that have stopped at the agreed step; True: by leaving or joining again."""
        self.any_gone = False
        """Whether a value of `stopped` is True."""
        self.pausing = False
        """Whether the whole job has had a notice."""
        self.paused = False
        self.planned_stop = False
        """Whether the last world that ended was `stopping`."""
        self.stoppable = False
        """Whether the workers of the world answer notices."""
        self.stop_timer = 0
        self.grow_timer = 0
        self.hangs = 0
        """Rounds that a hang has ended since the last higher step."""
        self.proven_token = 0
        """The last world that reported a step, or had only new nodes. Nodes that came later are newcomers."""
        self.handover: Handover | None = None
        self.goodput = Goodput()
        """As the leader last recorded it."""

    # --- queries ---------------------------------------------------------------------------------------------------

    @property
    def legacy(self) -> bool:
        """Whether the cluster still follows the legacy rules."""
        return not self.rules

    @property
    def token(self) -> int:
        """The token of the running world; 0: none is running."""
        return self.world.token if self.world is not None and self.phase == FORMED else 0

    @property
    def between_worlds(self) -> bool:
        """Whether nodes wait for the next world; false if all of them have left."""
        return self.phase == GATHERING and self.world is not None and bool(self.members)

    @property
    def last_token(self) -> int:
        """Of the last world that was formed, whether it has ended or not; 0: there was none."""
        return 0 if self.world is None else self.world.token

    @property
    def last(self) -> LastWorld:
        """The last world, for ranks."""
        return NO_LAST_WORLD if self.world is None else self.world.last

    @property
    def world_size(self) -> int:
        return len(self.world.nodes) if self.world is not None and self.phase == FORMED else 0

    @property
    def min_nodes(self) -> int:
        """The size of the smallest world."""
        return self.sizes[0] if self.sizes else self.settings.min_nodes

    @property
    def max_nodes(self) -> int:
        """The size of the largest world."""
        return self.sizes[-1] if self.sizes else self.settings.max_nodes

    @property
    def lacks_nodes(self) -> bool:
        """Whether its nodes are too few for a world."""
        return len(self.members) < self.min_nodes

    @property
    def closed_at_ms(self) -> int:
        """Since 1970, by the leader's clock; 0: it is open, or the leader has not recorded its end."""
        spans = self.goodput.spans
        if self.phase == CLOSED and spans and (spans[-1].activity, spans[-1].round) == (Goodput.ENDED, self.round):
            return spans[-1].start_ms
        return 0

    @property
    def has_steps(self) -> bool:
        """Whether its workers have ever reported a step or a checkpoint."""
        return bool(self.step or self.goodput.started_token)

    def lasting_name(self, node: str) -> str:
        """As `JobNode.lasting_name`, also for a node that has left."""
        return self.members[node].lasting_name if node in self.members else node

    def size_with(self, nodes: int) -> int:
        """The size of the largest world that this many nodes can form, without the sizes that the job avoids."""
        size = self._admitted_size(nodes)
        for failed in self.failed_sizes.values():
            if self.min_nodes <= failed.fallback < size <= failed.size:
                return self.size_with(failed.fallback)
        return size

    def _admitted_size(self, nodes: int) -> int:
        if self.sizes:
            return max([size for size in self.sizes if size <= nodes], default=0)
        settings = self.settings
        return min(settings.max_nodes, nodes - nodes % (settings.node_multiple or 1))

    @property
    def can_grow(self) -> bool:
        """Whether the nodes outside the running world would make a larger one."""
        return self.size_with(self.world_size + len(self.ready)) > self.world_size

    def works(self, node: str) -> bool:
        """Whether a node is in the running world, and has neither succeeded nor stopped."""
        if node in self.succeeded or node in self.stopped:
            return False
        return self.token != 0 and self.world is not None and node in self.world.ranks

    @property
    def stopping(self) -> bool:
        """Whether the world has agreed to stop before its program has finished."""
        return bool(self.interrupted) and self.agreed

    def missing(self) -> list[str]:
        """The nodes of the last world that have not joined the open round, by rank."""
        if self.phase != GATHERING or self.paused or self.world is None:
            return []
        return [node for node in self.world.nodes if node not in self.ready]

    def checkpoint_steps(self) -> list[int]:
        """The steps of the complete checkpoints, the latest last: by world, then by step."""
        return sorted(self.checkpoints, key=lambda step: (0 if self.legacy else self.checkpoints[step].token, step))

    @property
    def agreed(self) -> bool:
        """Whether all nodes have answered the notice of preemption."""
        return self.preemption is not None and len(self.acknowledged) >= self.world_size - len(self.succeeded)

    @property
    def stop_step(self) -> int:
        return max(self.acknowledged_steps, default=0) if self.agreed else 0

    # --- its row ---------------------------------------------------------------------------------------------------

    def row(self) -> Json:
        """The head row. It is small because every change of the phase writes it."""
        row = {
            "settings": settings_row(self.settings, _SETTINGS if self.has_all_settings else _LEGACY_SETTINGS),
            "phase": Phase.Name(self.phase),
            "round": self.round,
            "token": self.token,
            "world_size": self.world_size,
            "world_round": 0 if self.world is None else self.world.round,
            "master_data": self.master_data,
            "reason": self.reason,
            "cause": None if self.cause is None else list(self.cause),
            "deaths": self.deaths,
            "outcome": Outcome.Name(self.outcome),
            "closed_at": self.closed_at,
            "restarts": self.restarts,
            "idle_rounds": self.idle_rounds,
            "step": self.step,
            "step_at_forming": self.step_at_forming,
            "failures": self.failures,
            "last_call": self.last_call,
            "gather": self.gather,
            "preemption": None if self.preemption is None else list(self.preemption),
            "hang": None if self.hang is None else hang_row(self.hang),
            "stop_step": self.stop_step if self.agreed else None,
            **{name: value for name in _NEWER_FIELDS if (value := getattr(self, name))},
        }
        if self.failed_sizes:
            row["failed_sizes"] = [asdict(each) for each in self.failed_sizes.values()]
        return row

    @classmethod
    def read(cls, name: str, row: Json) -> "Job":
        """Decodes the head row. Members and worlds have rows of their own."""
        job = cls(name, read_settings(row["settings"]))
        job.phase = cast("Phase", Phase.Value(row["phase"]))
        job.outcome = cast("Outcome", Outcome.Value(row["outcome"]))
        for kept in (
            "round", "master_data", "reason", "closed_at", "restarts", "idle_rounds", "step", "step_at_forming", "failures", "last_call", "gather"
        ):  # fmt: skip
            setattr(job, kept, row[kept])
        for kept in row.keys() & _NEWER_FIELDS:
            setattr(job, kept, row[kept])
        if row.get("cause") is not None:  # rows of earlier versions have neither this nor `deaths`
            kind, at_ms, node = row["cause"]
            job.cause = Cause(kind, at_ms, node)
        job.deaths = row.get("deaths", 0)
        job.failed_sizes = {each["size"]: FailedSize(**each) for each in row.get("failed_sizes", ())}
        if row["preemption"] is not None:
            node, reason = row["preemption"]
            job.preemption = (node, reason)
        if row.get("hang") is not None:  # rows of earlier versions have none
            job.hang = Hang(**row["hang"])
        return job

    def sort_members(self) -> None:
        """Derives `ready` and `awaited` from the members; call it when all rows are read."""
        if self.phase == CLOSED:
            return
        for member in sorted(self.members.values(), key=lambda member: member.sequence):
            node = member.node
            in_world = self.world is not None and node in self.world.ranks and member.sequence <= self.world.token
            if not in_world:
                self.ready[node] = member
            elif self.phase == GATHERING:
                self.awaited[node] = member
        self.returned = sum(member.survivor for member in self.ready.values())


def hang_row(hang: Hang) -> Json:
    """Encodes a hang for the head row; `Hang(**row)` decodes it."""
    return {
        "nodes": list(hang.nodes),
        "workers": hang.workers,
        "whole_job": hang.whole_job,
        "step": hang.step,
        "still_ms": hang.still_ms,
        **({"section": hang.section, "suspects": hang.suspects} if hang.section or hang.suspects else {}),
    }


def settings_row(settings: JobSettings, names: Sequence[str] = _SETTINGS) -> Json:
    """Encodes the settings for the head row."""
    row: Json = {name: getattr(settings, name) for name in names}
    row["rank_order"] = RankOrder.Name(settings.rank_order)
    for name in SETTING_SINCE:
        if not getattr(settings, name):
            row.pop(name, None)  # earlier versions cannot read it
    return row


def read_settings(row: Json) -> JobSettings:
    """Decodes what settings_row returned."""
    return JobSettings(**{**row, "rank_order": RankOrder.Value(row["rank_order"])})


def world_of(job: Job, chosen: Sequence[EligibleNode], token: int) -> World:
    """Makes a world of the chosen nodes, which are in the order of their ranks."""
    return World(
        {
            "round": job.round,
            "token": token,
            "nodes": [candidate.node for candidate in chosen],
            "addresses": [job.members[candidate.node].address for candidate in chosen],
            "segments": [candidate.segments for candidate in chosen],
        }
    )
