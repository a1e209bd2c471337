"""`raftkv member add --wait` and `raftkv member promote --wait`: the progress of a new member.

added -> started (it has a name) -> receives a snapshot -> catches up with the log -> votes; a learner can be promoted
"""

import asyncio
from typing import NamedTuple

import click

from raftkv._runtime.clock import SystemClock
from raftkv.errors import LearnerNotReadyError
from raftkv.pb import rpc
from raftkv_cli.cli_context import CliContext
from raftkv_cli.inspection.facts import ClusterFacts, MemberFacts
from raftkv_cli.inspection.gather import inspect_cluster
from raftkv_cli.progress import ProgressBar

POLL_INTERVAL_S = 0.3


class JoinProgress(NamedTuple):
    """The progress of a new member in its current phase."""

    phase: str
    done: int
    total: int
    joined: bool = False


async def wait_until_joined(cli: CliContext, member_id: int, timeout_s: float) -> None:
    """Shows the progress of the member until it has joined.

    Raises:
        click.ClickException: it was removed, or has not joined in time.
    """
    clock = SystemClock()
    end, goal = clock.now() + timeout_s, 0
    with ProgressBar("waiting for the member to be started") as bar:
        while True:
            cluster = await inspect_cluster(cli, hashes=False)
            goal = goal or _newest(cluster, member_id)
            progress = join_progress(cluster, member_id, goal)
            if progress.joined:
                break
            bar.show(*progress[:3])
            if clock.now() >= end:
                raise click.ClickException(f"the member has not joined within {timeout_s:g} s: {progress.phase}")
            await asyncio.sleep(POLL_INTERVAL_S)
    click.echo(f"Member {member_id:x} has joined: it has applied index {goal}", err=True)


async def promote_in_sync(cli: CliContext, member_id: int, timeout_s: float) -> rpc.MemberPromoteResponse:
    """Promotes a learner as soon as the leader considers it in sync; shows its progress.

    Raises:
        click.ClickException: it was not in sync in time.
    """
    clock = SystemClock()
    end = clock.now() + timeout_s
    with ProgressBar("waiting for the learner to catch up") as bar:
        while True:
            try:
                async with cli.client() as client:
                    return await client.member_promote(member_id)
            except LearnerNotReadyError as error:
                cluster = await inspect_cluster(cli, hashes=False)
                progress = join_progress(cluster, member_id, _newest(cluster, member_id))
                if clock.now() >= end:
                    raise click.ClickException(
                        f"the learner is not in sync within {timeout_s:g} s: {progress.phase}"
                    ) from error
                bar.show(*progress[:3])
            await asyncio.sleep(POLL_INTERVAL_S)


def join_progress(cluster: ClusterFacts, member_id: int, goal: int) -> JoinProgress:
    """Returns the progress of a member towards an index of the log.

    Raises:
        click.ClickException: the member was removed.
    """
    member = next((member for member in cluster.members if member.id == member_id), None)
    if member is None:
        if cluster.responding:
            raise click.ClickException("the member was removed")
        return JoinProgress("waiting for a member to respond", 0, 1)
    status = member.status
    if status is None:
        return JoinProgress("waiting for the member to be started", 0, 1)
    if goal and status.raftAppliedIndex >= goal:
        if not status.isLearner and member.metrics is not None and not member.metrics.value("raftkv_is_voter", default=1):
            return JoinProgress("waiting for its vote", 0, 1)
        return JoinProgress("joined", goal, goal, joined=True)
    snapshot_bytes = 0 if member.metrics is None else int(member.metrics.value("raftkv_snapshot_about_bytes"))
    if snapshot_bytes and member.metrics is not None:
        return JoinProgress(
            "receiving a snapshot (bytes)", int(member.metrics.value("raftkv_snapshot_received_bytes")), snapshot_bytes
        )
    return JoinProgress("catching up (entries)", status.raftAppliedIndex, goal)


def _newest(cluster: ClusterFacts, member_id: int) -> int:
    """Returns the newest index of the other members at the start. Later writes do not move the goal."""
    others: list[MemberFacts] = [member for member in cluster.members if member.id != member_id]
    return max((member.status.raftAppliedIndex for member in others if member.status is not None), default=0)
