"""Checkpoints of a job: nodes announce their shards, and a checkpoint is complete when all have.

    first shard      the checkpoint is being written
    last shard       it is complete: all ranks of one world have announced their shards. Its step counts as progress, and
                     it replaces the checkpoint that an earlier world has at this step
    the round ends   incomplete checkpoints are dropped, with their shards
    a survivor saves it is complete with one shard, which has the whole state and serves all ranks

So a checkpoint never has shards of two worlds, and `latest` can always be loaded. The nodes store the files; only their locations are here.
"""

import json
from collections.abc import Iterator

from raftkv.errors import InvalidArgumentError, TooManyCheckpointsError
from raftkv.pb.rendezvous import AnnounceRequest, CheckpointShard, HandOverRequest
from raftkv.server.state.jobs.job import Checkpoint, Job, PartialCheckpoint, encode
from raftkv.server.state.jobs.keys import checkpoint_key, shards_prefix
from raftkv.server.state.jobs.validation import MAX_NODES, MAX_STEP, MAX_TEXT_BYTES, MAX_WORKERS_OF_NODE
from raftkv.server.state.jobs.writer import JobWriter

KEPT = 100
"""Complete checkpoints that a job keeps if its settings have no number."""
MAX_BEING_WRITTEN = 16


class Checkpoints:
    """Changes the checkpoints of jobs."""

    def __init__(self, writer: JobWriter) -> None:
        self._writer = writer

    def announce(self, job: Job, request: AnnounceRequest) -> bool:
        """A node of the world has saved its shard. Returns whether the checkpoint is complete now.

        Raises:
            TooManyCheckpointsError: MAX_BEING_WRITTEN checkpoints are incomplete.
            InvalidArgumentError: the workers of the node differ in their number.
        """
        assert job.world is not None, "only a world writes checkpoints"
        step, rank = request.step, job.world.ranks[request.node]
        known = job.checkpoints.get(step)
        if known is not None and (job.legacy or known.token == job.token):
            return False
        partial = job.being_written.get(step)
        if partial is None:
            if len(job.being_written) >= MAX_BEING_WRITTEN:
                raise TooManyCheckpointsError
            partial = job.being_written[step] = PartialCheckpoint(staged=known is not None)
        key = f"{shards_prefix(job.name, step, staged=partial.staged)}{rank:06d}"
        shard = {"node": request.node, "token": request.token, "location": request.location, "data": request.data}
        if request.workers:
            self._check_workers(key, partial.workers.get(rank), request)
            key += f".{request.worker:02d}"
            shard.update(worker=request.worker, workers=request.workers)
        partial.add(rank, request.worker, request.workers)
        self._writer.put(key, encode(shard))
        if len(partial.ranks) < job.world_size:
            return False
        self._complete(job, step)
        return True

    def adopt(self, job: Job, request: AnnounceRequest) -> None:
        """Adds a complete checkpoint that the job had in another cluster. Its token is 0, so those of all worlds are later.

        Raises:
            InvalidArgumentError: it has no shards, or a value is over its limit.
        """
        step, shards = request.earlier.step, request.earlier.shards
        if not shards or step > MAX_STEP or not all(map(_within_limits, shards)):
            raise InvalidArgumentError("raftkv: an earlier checkpoint needs shards within the limits of an announcement")
        if step in job.checkpoints or step in job.being_written:
            return
        workers = {shard.rank: shard.worker + 1 for shard in sorted(shards, key=lambda shard: shard.worker)}
        for shard in shards:
            key = f"{shards_prefix(job.name, step)}{shard.rank:06d}"
            row = {"node": shard.node, "token": 0, "location": shard.location, "data": shard.data}
            if workers[shard.rank] > 1:
                key += f".{shard.worker:02d}"
                row.update(worker=shard.worker, workers=workers[shard.rank])
            self._writer.put(key, encode(row))
        self._record(job, Checkpoint(step, 0, 0, request.earlier.world_size))

    def add_from_survivor(self, job: Job, request: HandOverRequest) -> None:
        """Adds the checkpoint of a handover as one of the world that has ended."""
        assert job.world is not None, "a handover follows a world"
        self.discard(job, request.step)
        self._writer.put(_first_shard_key(job, request.step), _survivor_row(request))
        self._record(job, Checkpoint(request.step, job.world.round, job.world.token, 1))

    def is_from_survivor(self, job: Job, request: HandOverRequest) -> bool:
        """Whether `add_from_survivor` has added this checkpoint."""
        return self._writer.read(_first_shard_key(job, request.step)) == _survivor_row(request)

    def _check_workers(self, node_key: str, announced: set[int] | None, request: AnnounceRequest) -> None:
        row = self._writer.read(f"{node_key}.{min(announced):02d}") if announced else None
        if row is not None and (workers := json.loads(row)["workers"]) != request.workers:
            raise InvalidArgumentError(
                f"raftkv: {request.node} has announced a shard of {workers} workers, not {request.workers}"
            )

    def _complete(self, job: Job, step: int) -> None:
        if job.being_written.pop(step).staged:
            self.discard(job, step)
            for name, row in self._writer.take(shards_prefix(job.name, step, staged=True)):
                self._writer.put(shards_prefix(job.name, step) + name, row)
        self._record(job, Checkpoint(step, job.round, job.token, job.world_size))

    def _record(self, job: Job, checkpoint: Checkpoint) -> None:
        job.checkpoints[checkpoint.step] = checkpoint
        self._writer.put(checkpoint_key(job.name, checkpoint.step), encode(checkpoint._asdict()))
        for oldest in job.checkpoint_steps()[: -(job.settings.keep_checkpoints or KEPT)]:
            self.discard(job, oldest)

    def discard(self, job: Job, step: int) -> bool:
        """Forgets a complete checkpoint. Returns whether the step had one."""
        if job.checkpoints.pop(step, None) is None:
            return False
        self._writer.take(shards_prefix(job.name, step))
        self._writer.delete(checkpoint_key(job.name, step))
        return True

    def clear(self, job: Job) -> None:
        """Drops the incomplete checkpoints of a world that has ended."""
        for step in sorted(job.being_written):
            self._writer.take(shards_prefix(job.name, step, staged=job.being_written[step].staged))
        job.being_written = {}

    def shards(self, job: Job, step: int, only_rank: int | None) -> Iterator[CheckpointShard]:
        """Yields the shards of a complete checkpoint by rank, then by worker."""
        prefix = shards_prefix(job.name, step)
        if only_rank and (first := self._writer.read(_first_shard_key(job, step))) and "survivor" in (row := json.loads(first)):
            yield CheckpointShard(rank=only_rank, node=row["node"], location=row["location"], data=row["data"])
        for key, value in self._writer.rows(prefix if only_rank is None else f"{prefix}{only_rank:06d}"):
            row, rank = json.loads(value), int(key[len(prefix) :].partition(".")[0])
            yield CheckpointShard(
                rank=rank, node=row["node"], location=row["location"], data=row["data"], worker=row.get("worker")
            )


def _first_shard_key(job: Job, step: int) -> str:
    return f"{shards_prefix(job.name, step)}{0:06d}"


def _survivor_row(request: HandOverRequest) -> str:
    shard = {"node": request.node, "token": request.token, "location": request.location, "data": request.data}
    return encode({**shard, "survivor": request.worker})


def _within_limits(shard: CheckpointShard) -> bool:
    longest = max(len(text.encode()) for text in (shard.node, shard.location, shard.data))
    return shard.rank < MAX_NODES and shard.worker < MAX_WORKERS_OF_NODE and longest <= MAX_TEXT_BYTES
