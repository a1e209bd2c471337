"""Status messages of jobs, as clients receive them."""

from collections.abc import Iterable
from heapq import nsmallest
from itertools import islice

from raftkv.job_account import CONNECTION_ERROR
from raftkv.pb.rendezvous import (
    CLOSED,
    DONE,
    EXCLUDED,
    GATHERING,
    MEMBER,
    NO_ROLE,
    READY,
    SPARE,
    SURVIVOR,
    WAITING,
    HandoverStatus,
    HistoryResponse,
    Preemption,
    Role,
    Standing,
    Survivor,
)
from raftkv.server.state.jobs import links, trials
from raftkv.server.state.jobs.admission import is_cooling_down
from raftkv.server.state.jobs.job import Job
from raftkv.server.state.jobs.offers import Handover

MAX_JOBS_SHOWN = 100
MAX_NAMED = 100
"""Nodes in each list of a HistoryResponse."""
MAX_SIMILAR_JOBS = 3


def most_active(jobs: Iterable[Job]) -> list[Job]:
    """The jobs that have metrics of their own: running ones first, then those with nodes, then those that ran last."""
    return nsmallest(
        MAX_JOBS_SHOWN, jobs, key=lambda job: (job.phase == CLOSED, not job.token, not job.members, -job.last_token, job.name)
    )


def job_status(job: Job) -> Standing:
    """The part of the status that is the same for all nodes."""
    status = Standing()
    fill_job_status(status, job)
    return status


def fill_job_status(status: Standing, job: Job) -> None:
    """Sets the part of an empty status that is the same for all nodes. In place, because copies of messages would take most of the
    time of a join.
    """
    status.job = job.name
    status.phase = job.phase
    status.round = job.round
    status.token = job.token
    status.world_size = job.world_size
    status.reason = job.reason
    status.outcome = job.outcome
    status.restarts = job.restarts
    status.step = job.step
    status.settings.CopyFrom(job.settings)
    status.awaited = len(job.awaited)
    if job.phase == GATHERING:
        status.ready = len(job.ready)
    elif job.can_grow:
        status.waiting = len(job.ready)
    else:
        status.spares = len(job.ready)
    if job.token and job.world is not None:
        status.master_node, status.master_address = job.world.nodes[0], job.world.addresses[0]
        status.master_data, status.identical_workers = job.master_data, job.identical_workers
    if job.preemption is not None:
        node, reason = job.preemption
        answers = len(job.acknowledged)
        status.preemption.CopyFrom(
            Preemption(
                node=node, reason=reason, agreed=job.agreed, stop_step=job.stop_step, answers=answers, stopped=len(job.stopped)
            )
        )
        if job.rules >= 2:  # responses are recorded for retries, so they are part of the state
            status.preemption.stopping = job.stopping
    if job.sizes:
        status.sizes.extend(job.sizes)
    if job.hang is not None:
        status.hang.CopyFrom(job.hang)
    if not job.legacy:
        status.rules, status.warning, status.hangs = job.rules, job.warning, job.hangs
        status.paused, status.planned_stop = job.paused, job.planned_stop
        status.stoppable, status.growth_delayed = job.stoppable, bool(job.grow_timer)
    if job.handover is not None:
        _fill_handover(status.handover, job.handover)
    _fill_diagnosis(status, job)


def _fill_diagnosis(status: Standing, job: Job) -> None:
    if trials.fallback_size(job):
        status.trial = True
    if job.trial_warning:
        status.warning = ". ".join(filter(None, [job.warning, job.trial_warning]))
    if job.stacks_lease:
        status.stacks_lease = job.stacks_lease
    if job.links:
        status.link_problem, status.unreachable_node = links.verdict(job)
    if job.loopback and CONNECTION_ERROR in job.reason:
        status.loopback = job.loopback


def attendance(job: Job) -> HistoryResponse:
    """The nodes that are there, missing and excluded."""
    return HistoryResponse(
        joined=islice(job.ready, MAX_NAMED if job.phase == GATHERING else 0),
        missing=job.missing()[:MAX_NAMED],
        excluded=sorted(job.excluded)[:MAX_NAMED],
    )


def similar_jobs(job: Job, jobs: Iterable[Job]) -> list[str]:
    """For a job that lacks nodes: the jobs that those may have joined by mistake."""
    if job.phase != GATHERING or not job.program or not job.lacks_nodes:
        return []
    return [
        each.name for each in jobs if each.phase == GATHERING and each.ready and each.program == job.program and each is not job
    ]


def _fill_handover(status: HandoverStatus, handover: Handover) -> None:
    status.token, status.phase = handover.token, handover.phase
    status.stay, status.save_timeout_ms = handover.stay, handover.save_timeout_ms
    if handover.writer is not None:
        status.writer.CopyFrom(Survivor(**handover.writer._asdict()))
    if handover.furthest is not None:
        status.furthest.CopyFrom(Survivor(**handover.furthest._asdict()))


def node_status(job: Job, node: str) -> Standing:
    """The part of the status that is a node's own: role, rank and incarnation.

    Appended to the encoded job_status, it makes the node's complete status: protobuf merges concatenated messages.
    """
    status = Standing()
    fill_node_status(status, job, node)
    return status


def fill_node_status(status: Standing, job: Job, node: str) -> None:
    """Sets the part of the status that is a node's own."""
    role = status.role = role_of(job, node)
    if role in {MEMBER, DONE} and job.world is not None:
        status.rank = job.world.ranks[node]
    if (member := job.members.get(node)) is not None:
        status.incarnation = member.incarnation
        for partner in links.partners(job, node) if member.link else ():
            status.link_tests.add(node=partner.node, link=partner.link)
            status.on_link_panel = node in job.links
        if (job.phase == CLOSED or job.paused) and job.run is not None and member.command:
            status.other_run = not job.run.includes(member.launcher)
    if role == EXCLUDED:
        status.cooling_down = is_cooling_down(job, [node])
    if node in job.preempted and node not in job.ready:
        status.preempted = True
    if (node in job.acknowledged or node in job.answering) and not job.legacy:
        status.answered = True
    if job.handover is not None and (offers := job.handover.nodes.get(node)) is not None:
        answers = status.handover_answers
        answers.blamed.extend(offers.blamed)
        for worker, offer in sorted(offers.answers.items()):
            (answers.declined if offer is None else answers.offered).append(worker)


def role_of(job: Job, node: str) -> Role:
    """Returns the role of a node in a job."""
    if node in job.excluded:
        return EXCLUDED
    if node in job.ready:
        if job.phase == GATHERING:
            return READY
        return WAITING if job.can_grow else SPARE
    if node in job.awaited:
        return SURVIVOR
    if job.token and job.world is not None and node in job.world.ranks:
        return DONE if node in job.succeeded else MEMBER
    return NO_ROLE
