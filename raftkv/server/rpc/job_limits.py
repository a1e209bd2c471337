"""The warning for a job that is too large for the flags of this member.

Flags differ between members, so the warning is added to the status that a member sends, and is no part of the replicated state.
"""

from math import ceil

from raftkv.server.replica.leader.straggler_monitor import MAX_WORKERS
from raftkv.server.state.jobs import Job
from raftkv.server.state.jobs.checkpoints import KEPT

BYTES_PER_NODE = 8 * 1024
"""An estimate of what a node stores: its keys, and its part of the worlds that a job keeps."""
BYTES_PER_SHARD = 350
"""An estimate, for a short location."""
MANY_SHARDS = 4096
"""A job with more workers is advised to set `common_shards`."""


def limits_warning(job: Job, *, members: int, max_connections: int, quota_bytes: int | None) -> str:
    """Returns an empty text if the job fits at its largest size, also while one member is down."""
    nodes, first = job.config.max_nodes, next(iter(job.nodes.members.values()), None)
    problems = []
    if (connections := ceil(nodes / max(1, members - 1))) > max_connections:
        problems.append(
            f"a member may get {connections} connections and accepts {max_connections}: raise --max-connections and `ulimit -Hn`"
        )
    if quota_bytes is not None and nodes * BYTES_PER_NODE > quota_bytes:
        problems.append(f"it stores about {nodes * BYTES_PER_NODE} bytes, of {quota_bytes}: raise --quota-backend-bytes")
    if first is not None and nodes * first.workers > MAX_WORKERS:
        problems.append(f"hangs are detected for only {MAX_WORKERS} of its {nodes * first.workers} workers")
    warnings = [f"with {nodes} nodes, job {job.name} exceeds the cluster's limits: {'; '.join(problems)}"] if problems else []
    if first is not None and nodes * first.workers > MANY_SHARDS and not job.config.settings.common_shards:
        warnings.append(
            f"each checkpoint of job {job.name} may store {nodes * first.workers} keys: "
            "start the job with common_shards=true, unless a program reads these keys"
        )
    if first is not None and quota_bytes is not None and not job.config.settings.common_shards:
        kept = job.config.settings.keep_checkpoints or KEPT
        if (stored := kept * nodes * first.workers * BYTES_PER_SHARD) > quota_bytes:
            warnings.append(
                f"the records of {kept} checkpoints of job {job.name} may take {stored} bytes, of {quota_bytes}: "
                "set common_shards=true, lower keep_checkpoints, or raise --quota-backend-bytes"
            )
    return "; ".join(warnings)
