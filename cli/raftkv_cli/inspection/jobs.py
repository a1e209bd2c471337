"""Finds the training jobs that lack nodes, stand still, have broken links, or have just failed."""

from contextlib import suppress

from raftkv.errors import RaftKVError
from raftkv.health_rules import Finding
from raftkv.job_account import account, lacks_nodes
from raftkv.pb import rendezvous as pb
from raftkv_cli.cli_context import CliContext

MAX_READ = 300
MAX_FINDINGS = 20
RECENT_S = 3600.0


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
