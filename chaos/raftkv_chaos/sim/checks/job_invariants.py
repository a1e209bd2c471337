"""What holds for every job between two entries, whatever clients have requested.

limits        nothing that a job collects exceeds its limit
open round    its last call runs if and only if enough nodes are ready, so it neither forms too small nor waits for ever
handover      it waits for exactly those survivors whose workers have not all answered, and never without a timeout
checkpoints   each has a shard of every rank
"""

from collections.abc import Iterator

from raftkv.pb.rendezvous import GATHERING, HandoverStatus
from raftkv.server.state.jobs import Job, barriers, checkpoints, exclusions
from raftkv.server.state.jobs.store import JobStore
from raftkv_chaos.sim.checks.violation import ViolationError


def check_jobs(store: JobStore) -> None:
    """Raises ViolationError for the first invariant that a job violates."""
    for job in store.jobs.values():
        for text in (*_limits(job), *_open_round(job), *_handover(job), *_checkpoints(job, store)):
            raise ViolationError("job state", f"{job.name}: {text}")


def _limits(job: Job) -> Iterator[str]:
    undecided = sum(barrier.outcome is None for barrier in job.barriers.by_name.values())
    for what, count, limit in (
        ("open barriers", undecided, barriers.MAX_OPEN),
        ("decided barriers", len(job.barriers.by_name) - undecided, barriers.MAX_DECIDED),
        ("incomplete checkpoints", len(job.checkpoints.being_written), checkpoints.MAX_BEING_WRITTEN),
        ("nodes with failures", len(job.exclusions.failures), exclusions.MAX_FAILURES),
    ):
        if count > limit:
            yield f"{count} {what} exceed the limit of {limit}"


def _open_round(job: Job) -> Iterator[str]:
    held = job.rounds.paused or (job.handovers.current is not None and job.handovers.current.phase != HandoverStatus.IDLE)
    needed = min(job.config.sizes, default=job.config.settings.min_nodes)
    if bool(job.rounds.last_call) != (job.rounds.phase == GATHERING and not held and len(job.nodes.ready) >= needed):
        yield f"the last call {'runs' if job.rounds.last_call else 'does not run'} with {len(job.nodes.ready)} of {needed} nodes"


def _handover(job: Job) -> Iterator[str]:
    if (handover := job.handovers.current) is None:
        return
    phase, active = HandoverStatus.Phase.Name(handover.phase), handover.phase != HandoverStatus.IDLE
    if active != bool(handover.timer) or (active and job.rounds.token):
        yield f"the handover is {phase} with timer {handover.timer} and world {job.rounds.token}"
    answered = {node for node, offers in handover.nodes.items() if offers.workers and len(offers.answers) >= offers.workers}
    expected = job.nodes.awaited.keys() - answered - {handover.failed_node} if phase == "COLLECTING" else set()
    if handover.unanswered != expected or (phase == "COLLECTING" and not expected):
        yield f"the handover is {phase} and waits for {sorted(handover.unanswered)}, while {sorted(expected)} have not answered"


def _checkpoints(job: Job, store: JobStore) -> Iterator[str]:
    for step, checkpoint in job.checkpoints.complete.items():
        ranks = sorted({shard.rank for shard in store.shards(job, step)})
        if checkpoint.token and ranks != list(range(checkpoint.world_size)):  # token 0: it is from another cluster
            yield f"checkpoint {step} of a world of {checkpoint.world_size} has shards of the ranks {ranks}"
