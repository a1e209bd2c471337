"""Counts failed rounds and failing nodes against the limits of a job, and words the reasons of hangs."""

from raftkv.job_account import SAME_ERROR, Evidence
from raftkv.pb.rendezvous import RESTORING, SAVING, STARTUP, Hang
from raftkv.server.state.jobs import trials
from raftkv.server.state.jobs.job import DIED, REPORTED, WORKER_FAILED, Cause, Job, JobNode

MAX_FAILURES = 256
"""Nodes whose failures are counted, for each job."""
NEWCOMER_COOL_DOWN_MS = 60_000
"""For how long a newcomer that has failed is excluded, if the settings have no cool-down."""
LONG_ROUND_MS = 3_600_000
"""A world that has run for this long counts as progress, because an unchanged script reports no steps."""

_SECTIONS = {STARTUP: "did not start up in", RESTORING: "did not finish restoring in", SAVING: "did not finish saving in"}


def count_round(job: Job, cause: Cause) -> str:
    """Counts a failed round; returns the limit that this exceeds, or an empty string."""
    if cause.after_ms >= LONG_ROUND_MS:
        record_progress(job)
    job.restarts += 1
    job.idle_rounds = 0 if job.step > job.step_at_forming else job.idle_rounds + 1
    if failed_at_start(job, cause) or trials.may_explain(job, cause):
        return ""
    return _exceeded_limit(job)


def deferred_limit(job: Job) -> str:
    """The limit that the last world exceeds if its failure turns out not to be that of a trial."""
    cause = job.cause
    if cause is None or failed_at_start(job, cause) or not trials.may_explain(job, cause):
        return ""
    return _exceeded_limit(job)


def _exceeded_limit(job: Job) -> str:
    settings = job.settings
    if settings.max_restarts and job.restarts > settings.max_restarts:
        return f"more than {settings.max_restarts} restarts"
    if settings.max_rounds_without_progress and job.idle_rounds >= settings.max_rounds_without_progress:
        return f"no progress in {job.idle_rounds} rounds"
    return ""


def forgive_round(job: Job) -> None:
    """Takes back `count_round`."""
    job.restarts -= 1
    job.idle_rounds = max(0, job.idle_rounds - 1)
    job.cause = None


def count_node(job: Job, node: str) -> str:
    """Counts a failure of a node. If that makes max_node_failures, returns the name to exclude, and counts from 0 again."""
    limit = job.settings.max_node_failures
    if not limit:
        return ""
    name = job.members[node].lasting_name if node in job.members else node
    failures = job.failures.pop(name, 0) + 1
    if failures >= limit:
        return name
    job.failures[name] = failures  # at the end: the first ones are the oldest
    if len(job.failures) > MAX_FAILURES:
        del job.failures[next(iter(job.failures))]
    return ""


def count_error(job: Job, member: JobNode, error: str, *, on_all_workers: bool) -> bool:
    """Compares the exception of a node of the last world with those of the others, once. Returns whether it was counted.

    If all of several nodes have raised the same one, that is the reason, and the round counts for none of them.
    """
    if job.cause is None or job.cause.kind != WORKER_FAILED or member.error_token == job.last_token:
        return False
    same = job.same_error
    if not same or (member.node == job.cause.node and error != same["text"]):  # its peers may have reported first
        same = {"text": error, "nodes": 0, "all_workers": True}
    if not error or error != same["text"] or member.node not in job.last.ranks:
        return False
    member.error_token = job.last_token
    same["nodes"] += 1
    same["all_workers"] &= on_all_workers
    job.same_error = same
    if same["nodes"] == len(job.last.ranks) > 1:
        who = "all ranks" if same["all_workers"] else "ranks on all nodes"
        job.reason = with_limit(job, f"{who}{SAME_ERROR}{error}")
        job.cause = Cause(REPORTED)
    return True


def explain_by_death(job: Job, node: str, why: str) -> bool:
    """A lost connection can fail a job before the lease of the lost node ends. Returns whether the reason has changed.

    That holds only while the node with the error is there, because after its exit a scheduler may kill the others.
    """
    cause = job.cause
    if job.rules < 6 or cause is None or cause.evidence != Evidence.LOST_PEER:
        return False
    if node not in job.last.ranks or cause.node not in job.members:
        return False
    job.cause = Cause(DIED)
    job.reason = f"{node} {why}; {job.reason}"
    return True


def with_limit(job: Job, reason: str) -> str:
    """A corrected reason still begins with the limit that has failed the job."""
    return f"{job.exceeded}: {reason}" if job.exceeded else reason


def record_progress(job: Job) -> None:
    """The running world works, so the returns of its nodes have succeeded."""
    job.returned_early = job.went_back = False
    if job.backoff:
        for node in filter(job.works, job.members):
            job.backoff.pop(job.lasting_name(node), None)


def exclusion_reason(job: Job) -> str:
    """Of a node that has reached max_node_failures."""
    return f"failed {job.settings.max_node_failures} times"


def is_dispensable(job: Job, node: str) -> bool:
    """Whether a node has joined a running job, no step is known since, and min_nodes remain without it."""
    member, proven = job.members.get(node), max(job.proven_token, job.goodput.started_token)
    return member is not None and member.since > proven and len(job.members) > job.min_nodes


def failed_at_start(job: Job, cause: Cause) -> bool:
    """Whether the worker of such a node has failed before its first step. Only heartbeats show that."""
    return cause.kind == WORKER_FAILED and bool(job.goodput.started_token) and is_dispensable(job, cause.node)


def advice(job: Job) -> str:
    """For a job that the failure of a node is about to end: how it could have gone on. Empty if it could not."""
    settings = job.settings
    if job.rules < 2 or settings.max_node_failures or len(job.members) <= job.min_nodes:
        return ""
    return (
        f"job {job.name} has more nodes than it needs. If one of them keeps failing, set max_node_failures to at most the number"
        " of restarts: that excludes the node, and the others go on"
    )


def reason_of(job: Job, hang: Hang) -> str:
    """The reason of a round that a hang ended."""
    if job.legacy:
        workers = f"all workers, {hang.nodes[0]} behind," if hang.whole_job else ", ".join(hang.nodes)
    elif hang.suspects:
        workers = ", ".join(hang.nodes[: hang.suspects])
    else:
        workers = "all workers" if hang.whole_job else ", ".join(hang.nodes)
    what = _SECTIONS.get(hang.section, f"did not move on from step {hang.step} for")
    return f"{workers} {what} {hang.still_ms / 1000:g} s"
