"""Finds the training jobs that lack nodes, stand still, have broken links, or have just failed, and the space that closed ones take."""

from contextlib import suppress
from math import ceil
from typing import TYPE_CHECKING

from raftkv._cluster.health_rules import Finding, Severity
from raftkv.errors import RaftKVError
from raftkv.pb import rendezvous as pb
from raftkv.training.job_account import account, lacks_nodes
from raftkv_cli.cli_context import CliContext

if TYPE_CHECKING:
    from raftkv.client import Client

MAX_READ = 300
MAX_FINDINGS = 20
RECENT_S = 3600.0
SAMPLED_KEYS = 128
MIN_SHARE = 0.01


async def inspect_jobs(cli: CliContext) -> list[Finding]:
    """Returns those of open jobs first. etcd has no jobs, and other checks report a cluster that does not respond."""
    from raftkv.client.jobs.calls import HISTORY

    findings: list[Finding] = []
    with suppress(RaftKVError):
        async with cli.client() as client:
            troubled = sorted(filter(_is_troubled, await client.jobs()), key=lambda job: job.phase == pb.CLOSED)
            for job in troubled[:MAX_READ]:
                history = await client.call(HISTORY, pb.HistoryRequest(job=job.job, brief=True))
                if history.closed_seconds < RECENT_S:
                    findings += account(job, history)
                if len(findings) >= MAX_FINDINGS:
                    break
    return findings


def _is_troubled(job: pb.JobStatus) -> bool:
    has_findings = job.link_problem or job.loopback or job.standstill or job.outcome == pb.FAILED
    return bool(has_findings or (lacks_nodes(job) and job.ready + job.awaited))


async def inspect_closed_jobs(cli: CliContext, used_bytes: int) -> list[Finding]:
    """Estimates their share of the stored data from samples, because their keys may take gigabytes."""
    try:
        async with cli.client() as client:
            closed = [job.job for job in await client.jobs() if job.phase == pb.CLOSED]
            if not closed:
                return []
            sizes = [await _stored_bytes(client, job) for job in closed[:: ceil(len(closed) / MAX_READ)]]
    except RaftKVError:
        return []
    share = min(1.0, len(closed) * sum(sizes) / len(sizes) / max(1, used_bytes))
    if share < MIN_SHARE:
        return []
    return [
        Finding(
            severity=Severity.NOTE,
            check="closed-jobs",
            subject="cluster",
            problem=f"closed jobs ({len(closed)}) hold about {share:.0%} of the stored data, which compaction alone does not free",
            advice="Remove those that you will not resume with `raftkv job remove --older-than 30d --with-checkpoints`, "
            "then compact. Their checkpoint files stay.",
        )
    ]


async def _stored_bytes(client: Client, job: str) -> float:
    """Of the current versions of its keys. Shards are most of them, and get a sample of their own."""
    from raftkv.recipes.requests import prefix_end
    from raftkv.server.state.jobs.keys import job_prefix
    from raftkv.server.state.mvcc.layout import VERSION_OVERHEAD

    prefix = job_prefix(job).encode()
    shards = prefix + b"shards/"
    total = 0.0
    for start, end in ((prefix, shards), (shards, prefix_end(prefix))):
        found = await client.range(start, end, limit=SAMPLED_KEYS, serializable=True)
        if found.kvs:
            total += (
                found.count * sum(len(each.key) + each.ByteSize() + VERSION_OVERHEAD for each in found.kvs) / len(found.kvs)
            )
    return total
