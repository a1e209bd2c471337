"""Restores jobs from their rows.

Rows are in key order, so a restarted replica has members, arrivals and shards in another order than a replica that applied them. Code that
writes one row for each of several nodes therefore sorts them first.
"""

import json
from collections import defaultdict
from collections.abc import Iterator
from itertools import groupby
from operator import itemgetter
from typing import Any

from raftkv.pb.rendezvous import Goodput, HandoverStatus
from raftkv.server.state.jobs.common_shards import COMMON, CommonShard
from raftkv.server.state.jobs.job import Checkpoint, Exclusion, Job, JobNode, PartialCheckpoint, World, WorldBarrier
from raftkv.server.state.jobs.keys import parts_of, shards_prefix
from raftkv.server.state.jobs.offers import Handover, NodeOffers
from raftkv.server.state.jobs.runs import Run
from raftkv.server.state.jobs.writer import JobWriter
from raftkv.server.state.mvcc.sliced_work import SLICE_ROWS, SlicedWork


def read_jobs(writer: JobWriter) -> SlicedWork[dict[str, Job]]:
    """Returns all jobs by name."""
    jobs: dict[str, Job] = {}
    work = 0
    for job, rows in groupby(_needed_rows(writer), key=itemgetter(0)):
        kinds: dict[str, list[tuple[str, Any]]] = defaultdict(list)
        for _, kind, name, value in rows:
            kinds[kind].append((name, json.loads(value)))
            work += 1
            if work % SLICE_ROWS == 0:
                yield
        jobs[job] = _read_job(job, kinds)
    return jobs


def _needed_rows(writer: JobWriter) -> Iterator[tuple[str, str, str, str]]:
    """Yields job, kind, name and value. Most rows are shards of complete checkpoints, of which it skips all but the first."""
    complete: set[tuple[str, int]] = set()
    rows = writer.rows()
    while (row := next(rows, None)) is not None:
        job, kind, name = parts_of(row[0])
        yield job, kind, name, row[1]
        if kind == "checkpoints":  # they sort before the shards
            complete.add((job, int(name)))
        elif kind == "shards" and (job, step := int(name.partition("/")[0])) in complete:
            complete.remove((job, step))
            rows = writer.rows(after=shards_prefix(job, step))


def _read_job(name: str, kinds: dict[str, list[tuple[str, Any]]]) -> Job:
    head = kinds["job"][0][1]
    job = Job.read(name, head)
    worlds = [world for _, world in kinds["rounds"] if world["round"] == head["world_round"]]
    job.world = World(worlds[0]) if worlds else None
    job.members = {node: JobNode(row) for node, row in kinds["members"]}
    job.succeeded = {node: None for node, _ in kinds["succeeded"]}
    job.excluded = {node: Exclusion(row) for node, row in kinds["excluded"]}
    job.preempted = {node: None for node, _ in kinds["preempted"]}
    job.stopped = {node: row["gone"] for node, row in kinds["stopped"]}
    job.run = next((Run(row) for _, row in kinds["run"]), None)
    for _, row in kinds["goodput"]:
        job.goodput = Goodput.FromString(bytes.fromhex(row))
    for _, row in kinds["handover"]:
        job.handover = Handover.read(row)
        job.handover.nodes = {node: NodeOffers.read(offers) for node, offers in kinds["offers"]}
    for node, row in kinds["acknowledged"]:
        if "interrupted" in row:
            job.interrupted[node] = set(row["interrupted"])
        if row["step"] is None:
            job.answering[node] = {int(worker): step for worker, step in row["answers"].items()}
        else:
            job.acknowledged[node] = row["step"]
    job.acknowledged_steps.update(job.acknowledged.values())
    job.any_gone = any(job.stopped.values())
    job.dropped = {prefix for prefix, _ in kinds["dropped"]}
    job.checkpoints = {row["step"]: Checkpoint(**row) for _, row in kinds["checkpoints"]}
    _read_barriers(job, kinds)
    _read_shards(job, kinds)
    job.sort_members()
    if job.handover is not None and job.handover.phase == HandoverStatus.COLLECTING:
        job.handover.await_answers(job.awaited)
    return job


def _read_barriers(job: Job, kinds: dict[str, list[tuple[str, Any]]]) -> None:
    barriers = {name: WorldBarrier.read(row) for name, row in kinds["barriers"]}
    job.barriers = dict(sorted(barriers.items(), key=lambda item: item[1].decided))
    for place, _ in kinds["arrived"]:
        name, _, node = place.partition("/")
        job.barriers[name].arrived[node] = None


def _read_shards(job: Job, kinds: dict[str, list[tuple[str, Any]]]) -> None:
    """Reads the announced shards of incomplete checkpoints; complete ones need no more than their own row."""
    for staged in (False, True):
        for place, row in kinds["staged" if staged else "shards"]:
            step, _, shard = place.partition("/")
            if job.dropped and shards_prefix(job.name, int(step), staged=staged) in job.dropped:
                continue
            if staged or int(step) not in job.checkpoints:
                partial = job.being_written.setdefault(int(step), PartialCheckpoint(staged))
                if shard == COMMON:
                    partial.common = CommonShard.read(row)
                else:
                    partial.add(int(shard.partition(".")[0]), row.get("worker", 0), row.get("workers", 0))
    _read_announced(job, kinds["announced"])


def _read_announced(job: Job, rows: list[tuple[str, str]]) -> None:
    for step, groups in groupby(rows, key=lambda row: int(row[0].partition("/")[0])):
        partial = job.being_written[step]
        assert partial.common is not None, "the bits are those of a common shard"
        partial.common.groups = {int(place.partition("/")[2]): int(bits, 16) for place, bits in groups}
        for rank, workers in partial.common.by_rank():
            for worker in workers:
                partial.add(rank, worker, partial.common.workers)
