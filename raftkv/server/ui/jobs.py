"""Training jobs: status, rounds, ranks, progress, barriers and checkpoints.

Ranks are returned in pages, and as one letter for each rank, so a thousand ranks take a thousand bytes. Only the leader knows the
steps of the workers; they are requested with the gRPC method for clients and the caller's permissions.
"""

import json
from collections.abc import Iterable
from functools import partial
from itertools import islice
from typing import Final

from raftkv._runtime.clock import unix_time
from raftkv.pb.rendezvous import BarrierResponse, End, Goodput, JobSettings, Outcome, Phase, RankOrder, StepsRequest
from raftkv.server.gateway.json_encoder import to_json
from raftkv.server.replica.replica import Replica
from raftkv.server.rpc.method import Call
from raftkv.server.state.jobs import Job
from raftkv.server.state.jobs.barriers import WorldBarrier
from raftkv.server.state.jobs.machines import failed_machines
from raftkv.server.state.jobs.rounds import World
from raftkv.server.state.jobs.status import (
    MAX_SIMILAR_JOBS,
    attendance,
    job_status,
    most_urgent,
    needs_attention,
    similar_jobs,
    state_of,
    state_since_ms,
)
from raftkv.server.state.mvcc.sliced_work import SLICE_ROWS, SlicedWork
from raftkv.server.stragglers.goodput import totals
from raftkv.server.ui.api import Json, Methods, QueryAuthorizer, QueryParameters
from raftkv.server.ui.leases import RESPONSE_TIMEOUT_S
from raftkv.server.ui.quorums import QuorumsView
from raftkv.server.ui.round_history import RoundHistory, reported_step
from raftkv.training.job_account import STATE_NAMES, account, cause_of_state, line_of
from raftkv.training.round_end.record import row_of

MAX_BARRIERS: Final = 50
MAX_CHECKPOINTS: Final = 50
MAX_NAMES: Final = 50
"""Maximum number of missing, excluded and standby nodes in a response."""
STEPS: Final = "/raftkv.v1.Rendezvous/Steps"
MAX_WORKERS: Final = 200
MAX_URGENT: Final = 10

AT_WORK, DONE, GONE = "w", "d", "g"
"""The state of a rank: at work, finished, or no longer in the job."""


class JobsView:
    """Queries about jobs."""

    def __init__(
        self,
        replica: Replica,
        authorizer: QueryAuthorizer,
        rounds: RoundHistory,
        quorums: QuorumsView,
        methods: Methods,
    ) -> None:
        self._replica = replica
        self._jobs = replica.machine.rendezvous.jobs
        self._authorizer = authorizer
        self._rounds = rounds
        self._quorums = quorums
        self._methods = methods

    async def page(self, call: Call, parameters: QueryParameters) -> Json:
        """Returns `limit` jobs from `offset` on: open ones first, then by name; with `find`, only names that contain it."""
        limit, offset, find = parameters.limit(50), parameters.number("offset", 0, most=2**31), parameters.text("find")
        response: Json = await self._replica.read_local(lambda: self._select(call, find, offset, limit))
        return response

    def _select(self, call: Call, find: str, offset: int, limit: int) -> SlicedWork[Json]:
        open_jobs: list[Job] = []
        closed: list[Job] = []
        for number, name in enumerate(sorted(self._jobs), start=1):
            job = self._jobs.get(name)
            if job is not None and find in name and self._authorizer.may_read_job(call, name):
                (closed if job.rounds.phase == Phase.CLOSED else open_jobs).append(job)
            if number % SLICE_ROWS == 0:
                yield
        known = open_jobs + closed
        return {
            "found": len(known),
            "open": len(open_jobs),
            "jobs": [summary(job) for job in known[offset : offset + limit]],
        }

    async def urgent(self, call: Call) -> Json:
        """Returns the jobs that need attention, for the front page."""

        def work() -> SlicedWork[Json]:
            found, now_ms = [], round(1000 * unix_time())
            for number, job in enumerate(list(self._jobs.values()), start=1):
                if needs_attention(job, now_ms) and self._authorizer.may_read_job(call, job.name):
                    found.append(job)
                if number % SLICE_ROWS == 0:
                    yield
            return {"found": len(found), "jobs": [summary(job) for job in most_urgent(found, MAX_URGENT)]}

        response: Json = await self._replica.read_local(work) if self._jobs else {"found": 0, "jobs": []}
        return response

    async def machines(self, call: Call, parameters: QueryParameters) -> Json:
        """As `page`, for the machines that have failed."""
        limit, offset, find = parameters.limit(50), parameters.number("offset", 0, most=2**31), parameters.text("find")
        may_read = partial(self._authorizer.may_read_job, call)
        machines = await self._replica.read_local(lambda: failed_machines(self._replica.machine.rendezvous, may_read))
        found = [each for each in machines if find in each.machine]
        return {"found": len(found), "machines": [row_of(each) for each in found[offset : offset + limit]]}

    async def details(self, call: Call, parameters: QueryParameters) -> Json:
        """Returns the job with this `name`, `limit` of its ranks from `offset` on, and the steps of its workers."""
        name = parameters.text("name")
        self._authorizer.check_job(call, name)
        limit, offset = parameters.limit(50), parameters.number("offset", 0, most=2**31)
        steps = await self._step_state(call, name)
        rounds = await self._rounds.of(name)
        job = self._jobs.get(name)
        if job is None:
            return {"job": None}
        if steps is not None and job.rounds.world is not None:
            steps["each"] = [
                {**worker, "node_rank": job.rounds.world.ranks.get(worker["node"])} for worker in steps.get("each", [])
            ]
        return {
            "job": {
                **summary(job),
                "settings": settings_of(job.config.settings),
                "rounds": rounds,
                "account": self._account(call, job),
                "has_steps": job.progress.has_steps,
                "goodput": goodput(job, round(1000 * unix_time())),
                "states": states(job),
                "workers": workers(job, job.rounds.world.nodes if job.rounds.world is not None else ()),
                "awaited_ranks": awaited_ranks(job),
                "offset": offset,
                "ranks": ranks(job, offset, limit),
                "without_rank": without_rank(job),
                "excluded": excluded(job),
                "barriers": barriers(job),
                "checkpoints": [{**each, "path": self._path(job, each["step"])} for each in checkpoints(job)],
                "writing": being_written(job),
                "steps": steps,
                "quorum": self._quorums.id_of(call, name),
            }
        }

    def _account(self, call: Call, job: Job) -> list[str]:
        history = attendance(job)
        readable = (name for name in similar_jobs(job, self._jobs.values()) if self._authorizer.may_read_job(call, name))
        history.similar_jobs.extend(islice(readable, MAX_SIMILAR_JOBS))
        return [line_of(each) for each in account(job_status(job), history)]

    def _path(self, job: Job, step: int) -> str:
        """The location of a checkpoint's first shard."""
        return next((shard.location for shard in self._replica.machine.rendezvous.shards(job, step, 0)), "")

    async def _step_state(self, call: Call, name: str) -> Json | None:
        """Returns the progress of the workers, or None if no leader responds in time."""
        response = await self._methods.call_within(RESPONSE_TIMEOUT_S, STEPS, call, StepsRequest(job=name, limit=MAX_WORKERS))
        if response is None:
            return None
        return json.loads(to_json(response.jobs[0])) if response.jobs else {}


def summary(job: Job) -> Json:
    """Returns a row of the list of jobs."""
    preemption = job.stop.preemption
    return {
        "name": job.name,
        "phase": Phase.Name(job.rounds.phase).lower(),
        "outcome": Outcome.Name(job.rounds.outcome).lower(),
        "state": STATE_NAMES[state_of(job)],
        "since": state_since_ms(job) / 1000 or None,
        "cause": cause_of_state(job_status(job)),
        "reason": job.reason,
        "end_kind": End.Kind.Name(job.end.kind).lower(),
        "newcomer": job.end.newcomer,
        "round": job.rounds.number,
        "token": job.rounds.token,
        "world_size": job.rounds.world_size,
        "min_nodes": job.config.settings.min_nodes,
        "max_nodes": job.config.settings.max_nodes,
        "ready": len(job.nodes.ready),
        "awaited": len(job.nodes.awaited),
        "done": len(job.rounds.succeeded),
        "restarts": job.progress.restarts,
        "step": reported_step(job),
        "open_barriers": sum(barrier.outcome is None for barrier in job.barriers.by_name.values()),
        "last_checkpoint": job.checkpoints.steps()[-1] if job.checkpoints.complete else None,
        "paused": job.rounds.paused,
        "preemption": None if preemption is None else _preemption(job),
    }


def _preemption(job: Job) -> Json:
    assert job.stop.preemption is not None
    node, reason = job.stop.preemption
    return {
        "node": node,
        "reason": reason,
        "agreed": job.stop.agreed,
        "stop_step": job.stop.step,
        "acknowledged": len(job.stop.acknowledged),
    }


def goodput(job: Job, now_ms: int) -> Json:
    """Returns the seconds of each activity, and the latest spans."""
    working_s, lost_s = totals(job.progress.goodput, now_ms)
    ends = [*(span.start_ms for span in job.progress.goodput.spans[1:]), now_ms]
    spans = [
        {
            "activity": Goodput.Activity.Name(span.activity).lower(),
            "round": span.round,
            "at": span.start_ms / 1000,
            "seconds": (end_ms - span.start_ms) / 1000,
        }
        for span, end_ms in zip(job.progress.goodput.spans, ends, strict=False)
        if span.activity != Goodput.ENDED and end_ms > span.start_ms
    ]
    return {"seconds": {"working": working_s, **lost_s}, "spans": spans}


def settings_of(settings: JobSettings) -> Json:
    """Returns the settings of the job that are set."""
    found: Json = {}
    for field, value in settings.ListFields():
        found[field.name] = RankOrder.Name(value).lower() if field.name == "rank_order" else value
    return found


def states(job: Job) -> str:
    """Returns the letter of the state of each rank of the last world."""
    if job.rounds.world is None:
        return ""
    return "".join(_state(job, node) for node in job.rounds.world.nodes)


def _state(job: Job, node: str) -> str:
    if node in job.rounds.succeeded:
        return DONE
    if node in job.nodes.members and job.rounds.phase == Phase.FORMED:
        return AT_WORK
    return GONE


def workers(job: Job, nodes: Iterable[str]) -> int | None:
    """Returns the number of workers on these nodes, or None unless all of them take part and have reported theirs."""
    counts = [member.workers if (member := job.nodes.members.get(node)) is not None else 0 for node in nodes]
    return sum(counts) if counts and all(counts) else None


def ranks(job: Job, offset: int, limit: int) -> list[Json]:
    """Returns the nodes of the ranks of the last world."""
    world = job.rounds.world
    if world is None:
        return []
    return [_rank(job, world, rank) for rank in range(offset, min(offset + limit, len(world.nodes)))]


def _rank(job: Job, world: World, rank: int) -> Json:
    node = world.nodes[rank]
    return {
        "rank": rank,
        "node": node,
        "address": world.addresses[rank],
        "workers": workers(job, [node]),
        "segments": list(world.last.segments[rank]),
        "state": _state(job, node),
        "failures": job.exclusions.failures.get(job.nodes.members[node].lasting_name if node in job.nodes.members else node, 0),
    }


def awaited_ranks(job: Job) -> list[Json]:
    """Returns the workers that the others wait for, or have waited for at the end of the last world."""
    facts = job.waits.standstill.facts if job.rounds.token else job.end.wait_facts
    return [
        {"rank": rank, "node": node, "node_rank": job.rounds.last.ranks.get(node), "suspect": facts.suspects}
        for rank, node in zip(facts.ranks, facts.nodes, strict=True)
    ]


def without_rank(job: Job) -> Json:
    """Returns nodes without a rank: ready for the open round, expected, or standby."""
    standby_role = "spare" if job.rounds.world_size and job.rounds.world_size >= job.config.settings.max_nodes else "waiting"
    return {
        "role": "ready" if job.rounds.phase == Phase.GATHERING else standby_role,
        "ready": list(islice(job.nodes.ready, MAX_NAMES)),
        "awaited": list(islice(job.nodes.awaited, MAX_NAMES)),
    }


def excluded(job: Job) -> list[Json]:
    """Returns excluded nodes."""
    return [
        {"node": node, "reason": exclusion.reason, "cool_down_ms": exclusion.cool_down_ms}
        for node, exclusion in islice(sorted(job.exclusions.excluded.items()), MAX_NAMES)
    ]


def barriers(job: Job) -> list[Json]:
    """Returns barriers: open ones first, then the latest."""
    undecided = [(name, barrier) for name, barrier in job.barriers.by_name.items() if barrier.outcome is None]
    decided = [(name, barrier) for name, barrier in reversed(job.barriers.by_name.items()) if barrier.outcome is not None]
    return [_barrier(job, name, barrier) for name, barrier in islice([*undecided, *decided], MAX_BARRIERS)]


def _barrier(job: Job, name: str, barrier: WorldBarrier) -> Json:
    expected = barrier.nodes or (job.rounds.world.nodes if job.rounds.world is not None else ())
    missing = barrier.missing if barrier.outcome is not None else [node for node in expected if node not in barrier.arrived]
    return {
        "name": name,
        "outcome": "open" if barrier.outcome is None else BarrierResponse.Outcome.Name(barrier.outcome).lower(),
        "expected": len(expected),
        "arrived": len(expected) - len(missing),
        "missing": _by_rank(job, missing),
        "timeout_ms": barrier.timeout_ms,
        "reason": barrier.reason,
    }


def _by_rank(job: Job, nodes: Iterable[str]) -> list[Json]:
    known = job.rounds.world.ranks if job.rounds.world is not None else {}
    named = [{"node": node, "rank": known.get(node)} for node in islice(nodes, MAX_NAMES)]
    return sorted(named, key=lambda missing: (missing["rank"] is None, missing["rank"]))


def checkpoints(job: Job) -> list[Json]:
    """Returns complete checkpoints, the newest first."""
    newest = job.checkpoints.steps()[::-1][:MAX_CHECKPOINTS]
    return [job.checkpoints.complete[step]._asdict() for step in newest]


def being_written(job: Job) -> list[Json]:
    """Returns incomplete checkpoints with the ranks that are missing."""
    size = job.rounds.world_size
    return [
        {
            "step": step,
            "parts": len(parts.ranks),
            "world_size": size,
            "missing": list(islice((rank for rank in range(size) if rank not in parts.ranks), MAX_NAMES)),
        }
        for step, parts in sorted(job.checkpoints.being_written.items(), reverse=True)
    ]
