"""What clients do with a cluster, for `raftkv top`: the leaders of their elections, and their training jobs."""

import sys
from collections.abc import Sequence
from typing import TYPE_CHECKING, NamedTuple

from raftkv.errors import RaftKVError, UnimplementedError
from raftkv.pb import rendezvous as pb
from raftkv_cli.cli_context import CliContext
from raftkv_cli.commands.locks import reader_of, summarize_all, with_processes
from raftkv_cli.formats.lock import preview, process_of
from raftkv_cli.inspection.facts import ClusterFacts

if TYPE_CHECKING:
    from raftkv.client import Client

MAX_KEYS = 10_000
MAX_LOCKS = 100
"""These two bound the load of one refresh."""
MAX_ROWS = 8


class Section(NamedTuple):
    """A table, and a note about what it lacks."""

    columns: Sequence[str] = ()
    rows: Sequence[Sequence[str]] = ()
    note: str = ""


async def inspect_workload(cli: CliContext, cluster: ClusterFacts, prefix: bytes) -> list[Section]:
    """Reads from the cluster's leader; without one, the reads would only time out."""
    if cluster.leader is None:
        return []
    sections = []
    async with cli.client(cluster.leader.endpoint) as client:
        for what, read in (("elections", _elections), ("jobs", _jobs)):
            try:
                sections.append(await read(client, prefix))
            except UnimplementedError:  # etcd has no jobs
                continue
            except RaftKVError as error:
                sections.append(Section(note=f"the {what} could not be read: {error}"))
    return sections


async def _elections(client: Client, prefix: bytes) -> Section:
    from raftkv.recipes.inventory import find
    from raftkv.recipes.key_names import ELECTION, LOCK

    reader = reader_of(client, one_revision=False)
    recipes, complete = await find(reader, prefix, max_keys=MAX_KEYS)
    locks = [recipe for recipe in recipes if recipe.kind == LOCK]
    elections = [
        summary
        for summary in await summarize_all(reader, locks[:MAX_LOCKS])
        if summary.kind in {ELECTION, LOCK} and summary.holders
    ]
    elections.sort(key=lambda summary: summary.kind == LOCK)  # an election without a value looks like a lock
    leaders = await with_processes(client, [election.holders[0] for election in elections[:MAX_ROWS]])
    rows = [
        [preview(election.name), preview(election.leader) or "-", str(election.waiting), process_of(leader)]
        for election, leader in zip(elections, leaders, strict=False)
    ]
    note = ""
    if not complete or len(locks) > MAX_LOCKS or len(elections) > MAX_ROWS:
        note = "there may be more elections: use --prefix, or `raftkv locks`"
    return Section(("ELECTION OR LOCK", "LEADER", "WAITING", "PROCESS"), rows, note)


async def _jobs(client: Client, prefix: bytes) -> Section:
    from raftkv_cli.formats.job import JobList

    jobs = [job for job in await client.jobs() if job.phase != pb.CLOSED and job.job.encode().startswith(prefix)]
    jobs.sort(key=lambda job: job.phase != pb.FORMED)
    steps = {each.job: each for each in await client.steps()} if jobs else {}
    note = f"{len(jobs) - MAX_ROWS} more jobs: see `raftkv job list`" if len(jobs) > MAX_ROWS else ""
    return Section(*JobList(pb.ListResponse(jobs=jobs[:MAX_ROWS]), steps, for_people=sys.stdout.isatty()).table(), note)
