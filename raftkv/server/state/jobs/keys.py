"""Names of the keys of jobs. Any etcd client can read and watch them; the values are JSON.

    /raftkv/rendezvous/JOB/job                   settings, phase, round, reason of the last round's end; changes with the phase
    /raftkv/rendezvous/JOB/members/NODE          a node that takes part; attached to its lease
    /raftkv/rendezvous/JOB/rounds/00000001       the world of a round: written once, never changed; the last 16 are kept
    /raftkv/rendezvous/JOB/succeeded/NODE        a node that has reported success in the current world
    /raftkv/rendezvous/JOB/excluded/NODE         an excluded node
    /raftkv/rendezvous/JOB/acknowledged/NODE     the step that a node answered a notice of preemption with
    /raftkv/rendezvous/JOB/barriers/NAME         a barrier of the current world, with its outcome
    /raftkv/rendezvous/JOB/arrived/NAME/NODE     a node that has arrived at an undecided barrier
    /raftkv/rendezvous/JOB/checkpoints/STEP      a complete checkpoint
    /raftkv/rendezvous/JOB/shards/STEP/RANK      a shard of a checkpoint, complete or not; RANK.WORKER for that of one worker
    /raftkv/rendezvous/JOB/shards/STEP/common    with common_shards, the shards of all ranks that have no key of their own
    /raftkv/rendezvous/JOB/staged/STEP/RANK      a shard of an incomplete checkpoint whose step has a complete one
    /raftkv/rendezvous/JOB/preempted/NODE        a node that has had a notice of preemption
    /raftkv/rendezvous/JOB/stopped/NODE          a node that has stopped at the agreed step, while others are saving
    /raftkv/rendezvous/JOB/handover              the handover of a world whose workers have opted in
    /raftkv/rendezvous/JOB/offers/NODE           the steps that the workers of a node have offered in it
    /raftkv/rendezvous/JOB/history/00000001      why a round ended; the last 16 are kept

Names of jobs, nodes and barriers have no slash, so keys are unambiguous.
"""

import re

from raftkv.errors import InvalidArgumentError

PREFIX = "/raftkv/rendezvous/"
MAX_NAME_BYTES = 255
_NOT_IN_NAMES = re.compile(r"[/\x00-\x1f\x7f]")


def check_name(name: str, what: str) -> None:
    """Checks that a name can be part of a key. `what`: for the error, such as "a job".

    Raises:
        InvalidArgumentError: it cannot.
    """
    if not name or len(name.encode()) > MAX_NAME_BYTES or _NOT_IN_NAMES.search(name):
        raise InvalidArgumentError(
            f"raftkv: {what} needs a name of 1 to {MAX_NAME_BYTES} bytes without slashes or control characters"
        )


def job_prefix(job: str) -> str:
    """The common prefix of a job's keys."""
    return f"{PREFIX}{job}/"


def head_key(job: str) -> str:
    """The key of a job's head."""
    return f"{PREFIX}{job}/job"


def member_key(job: str, node: str) -> str:
    """The key of a member."""
    return f"{PREFIX}{job}/members/{node}"


def world_key(job: str, round_number: int) -> str:
    """The key of the world of a round."""
    return f"{PREFIX}{job}/rounds/{round_number:08d}"


def succeeded_key(job: str, node: str) -> str:
    """The key of a node that has reported success."""
    return f"{PREFIX}{job}/succeeded/{node}"


def excluded_key(job: str, node: str) -> str:
    """The key of an excluded node."""
    return f"{PREFIX}{job}/excluded/{node}"


def acknowledged_key(job: str, node: str) -> str:
    """The key of a node's answer to a notice of preemption."""
    return f"{PREFIX}{job}/acknowledged/{node}"


def barrier_key(job: str, name: str) -> str:
    """The key of a barrier."""
    return f"{PREFIX}{job}/barriers/{name}"


def arrived_key(job: str, name: str, node: str) -> str:
    """The key of a node's arrival at a barrier."""
    return f"{PREFIX}{job}/arrived/{name}/{node}"


def checkpoint_key(job: str, step: int) -> str:
    """The key of a checkpoint."""
    return f"{PREFIX}{job}/checkpoints/{step:020d}"


def shards_prefix(job: str, step: int, *, staged: bool = False) -> str:
    """The common prefix of a checkpoint's shards."""
    return f"{PREFIX}{job}/{'staged' if staged else 'shards'}/{step:020d}/"


def preempted_key(job: str, node: str) -> str:
    """The key of a node that has had a notice."""
    return f"{PREFIX}{job}/preempted/{node}"


def stopped_key(job: str, node: str) -> str:
    """The key of a node that has stopped."""
    return f"{PREFIX}{job}/stopped/{node}"


def handover_key(job: str) -> str:
    """The key of a job's handover."""
    return f"{PREFIX}{job}/handover"


def offers_key(job: str, node: str) -> str:
    """The key of a node's answers in a handover."""
    return f"{PREFIX}{job}/offers/{node}"


def history_prefix(job: str) -> str:
    """The common prefix of the ends of a job's rounds."""
    return f"{PREFIX}{job}/history/"


def goodput_key(job: str) -> str:
    """The name of the row with a job's goodput. It has no key: measurements make no revisions."""
    return f"{PREFIX}{job}/goodput"


def run_key(job: str) -> str:
    """The name of the row with the launchers of a job's run. It has no key."""
    return f"{PREFIX}{job}/run"


def announced_key(job: str, step: int, group: int) -> str:
    """The name of the row with the workers of some ranks that have announced the common shard. It has no key."""
    return f"{PREFIX}{job}/announced/{step:020d}/{group}"


def readings_key(job: str, node: str) -> str:
    """The name of the row with a node's readings of its collectives. It has no key."""
    return f"{PREFIX}{job}/readings/{node}"


def dropped_key(job: str, shards: str) -> str:
    """The name of the row that marks the shards under a prefix as dropped. It has no key."""
    return f"{PREFIX}{job}/dropped/{shards}"


def parts_of(key: str) -> tuple[str, str, str]:
    """Splits a key into job, kind and name: `("mnist", "members", "node-7")`. The name is empty for the head."""
    job, _, rest = key[len(PREFIX) :].partition("/")
    kind, _, name = rest.partition("/")
    return job, kind, name
