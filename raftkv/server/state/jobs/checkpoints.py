"""Checkpoints of a job: nodes announce their shards, and a checkpoint is complete when all have.

    first shard      the checkpoint is being written
    last shard       it is complete: all ranks of one world have announced their shards. Its step counts as progress, and
                     it replaces the checkpoint that an earlier world has at this step
    the round ends   incomplete checkpoints are dropped, with their shards
    a survivor saves it is complete with one shard, which has the whole state and serves all ranks

So a checkpoint never has shards of two worlds, and `latest` can always be loaded. The nodes store the files; only their locations are here.

Equal shards can share a row (common_shards.py). If a dropped checkpoint has many rows, a timer deletes them over several entries.
If a request replaces many rows, that is done in slices just before it (`room_for_shard`), one revision earlier.
"""

import json
from collections.abc import Iterator, Sequence
from functools import lru_cache
from itertools import islice

from raftkv.errors import InvalidArgumentError, TooManyCheckpointsError
from raftkv.pb.rendezvous import AnnounceRequest, CheckpointShard, HandOverRequest, JobTimer
from raftkv.server.state.jobs import history
from raftkv.server.state.jobs.common_shards import COMMON, CommonShard
from raftkv.server.state.jobs.job import Checkpoint, Job, PartialCheckpoint, encode
from raftkv.server.state.jobs.keys import announced_key, checkpoint_key, dropped_key, shards_prefix, world_key
from raftkv.server.state.jobs.timers import Timer, Timers
from raftkv.server.state.jobs.validation import MAX_NODES, MAX_STEP, MAX_TEXT_BYTES, MAX_WORKERS_OF_NODE
from raftkv.server.state.jobs.writer import JobWriter
from raftkv.server.state.mvcc import Event, SlicedWork
from raftkv.server.threshold import Threshold

KEPT = 100
"""Complete checkpoints that a job keeps if its settings have no number."""
MAX_BEING_WRITTEN = 16
MAX_LISTED_SHARDS: Threshold = 32
"""A checkpoint with more equal shards has a common one. All members need the same value, so another one needs new rules."""
SWEPT_SHARDS: Threshold = 1000
"""One entry deletes this many shards of a dropped checkpoint. Another value needs new rules, too."""


class Checkpoints:
    """Changes the checkpoints of jobs."""

    def __init__(self, writer: JobWriter, timers: Timers) -> None:
        self._writer = writer
        self._timers = timers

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
            partial = self._begin(job, request)
        workers = [request.worker, *request.others]
        if not self._add_to_common(job, partial, rank, request, workers):
            key = f"{shards_prefix(job.name, step, staged=partial.staged)}{rank:06d}"
            if request.workers:
                self._check_workers(key, partial.workers.get(rank), request)
            self._put_shards(key, request, request, workers)
        for worker in workers:
            partial.add(rank, worker, request.workers)
        if len(partial.ranks) < job.world_size:
            return False
        self._complete(job, step)
        return True

    def _begin(self, job: Job, request: AnnounceRequest) -> PartialCheckpoint:
        partial = job.being_written[request.step] = PartialCheckpoint(staged=request.step in job.checkpoints)
        prefix = shards_prefix(job.name, request.step, staged=partial.staged)
        self._finish_sweep(job, prefix)
        if job.settings.common_shards and job.world_size * (request.workers or 1) > MAX_LISTED_SHARDS:
            partial.common = CommonShard(request.location, request.data, request.workers)
            self._writer.put(prefix + COMMON, encode(partial.common.row()))
        return partial

    def _add_to_common(
        self, job: Job, partial: PartialCheckpoint, rank: int, request: AnnounceRequest, workers: list[int]
    ) -> bool:
        """Returns False if the node needs rows of its own. Its earlier shards then have them."""
        if (common := partial.common) is None:
            return False
        is_first, matches = rank not in partial.ranks and rank not in partial.workers, common.matches(request)
        before = [] if is_first else common.announced(rank)
        if not before and not (is_first and matches):
            return False
        if not matches:
            _check_number(request, common.workers)
            self._put_shards(
                f"{shards_prefix(job.name, request.step, staged=partial.staged)}{rank:06d}", request, common, before
            )
        group = common.set_announced(rank, before + workers if matches else ())
        self._writer.put_row(announced_key(job.name, request.step, group), f'"{common.groups[group]:x}"')
        return matches

    def _put_shards(
        self, node_key: str, sender: AnnounceRequest, shard: AnnounceRequest | CommonShard, workers: list[int]
    ) -> None:
        row = {"node": sender.node, "token": sender.token, "location": shard.location, "data": shard.data}
        if not shard.workers:
            self._writer.put(node_key, encode(row))
            return
        for worker in workers:
            self._writer.put(f"{node_key}.{worker:02d}", encode({**row, "worker": worker, "workers": shard.workers}))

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
        self._finish_sweep(job, shards_prefix(job.name, step))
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
        self._finish_sweep(job, shards_prefix(job.name, request.step))
        self._writer.put(_first_shard_key(job, request.step), _survivor_row(request))
        self._record(job, Checkpoint(request.step, job.world.round, job.world.token, 1))

    def is_from_survivor(self, job: Job, request: HandOverRequest) -> bool:
        """Whether `add_from_survivor` has added this checkpoint."""
        return self._writer.read(_first_shard_key(job, request.step)) == _survivor_row(request)

    def _check_workers(self, node_key: str, announced: set[int] | None, request: AnnounceRequest) -> None:
        row = self._writer.read(f"{node_key}.{min(announced):02d}") if announced else None
        if row is not None:
            _check_number(request, json.loads(row)["workers"])

    def _end_writing(self, job: Job, step: int) -> PartialCheckpoint:
        partial = job.being_written.pop(step)
        for group in sorted(partial.common.groups) if partial.common else ():
            self._writer.delete_row(announced_key(job.name, step, group))
        return partial

    def _complete(self, job: Job, step: int) -> None:
        partial = self._end_writing(job, step)
        if partial.common is not None and partial.common.count <= MAX_LISTED_SHARDS:
            self._list_common(job, shards_prefix(job.name, step, staged=partial.staged), partial.common)
        if partial.staged:
            self.discard(job, step)
            self._finish_sweep(job, shards_prefix(job.name, step))
            for name, row in self._writer.take(shards_prefix(job.name, step, staged=True)):
                self._writer.put(shards_prefix(job.name, step) + name, row)
        self._record(job, Checkpoint(step, job.round, job.token, job.world_size))

    def _list_common(self, job: Job, prefix: str, common: CommonShard) -> None:
        """Replaces a common shard that few workers have, so that a checkpoint of different shards has a key for each."""
        assert job.world is not None, "only a world writes checkpoints"
        self._writer.delete(prefix + COMMON)
        for rank, workers in common.by_rank():
            sender = AnnounceRequest(node=job.world.nodes[rank], token=job.token)
            self._put_shards(f"{prefix}{rank:06d}", sender, common, workers)

    def _record(self, job: Job, checkpoint: Checkpoint) -> None:
        job.checkpoints[checkpoint.step] = checkpoint
        self._writer.put(checkpoint_key(job.name, checkpoint.step), encode(checkpoint._asdict()))
        for oldest in job.checkpoint_steps()[: -(job.settings.keep_checkpoints or KEPT)]:
            self.discard(job, oldest)

    def discard(self, job: Job, step: int) -> bool:
        """Forgets a complete checkpoint. Returns whether the step had one."""
        if (checkpoint := job.checkpoints.pop(step, None)) is None:
            return False
        if self._has_common(job, step):
            self.release_world(job, checkpoint.round)
        self.sweep(job, shards_prefix(job.name, step))
        self._writer.delete(checkpoint_key(job.name, step))
        return True

    def clear(self, job: Job) -> None:
        """Drops the incomplete checkpoints of a world that has ended."""
        for step in sorted(job.being_written):
            self.sweep(job, shards_prefix(job.name, step, staged=self._end_writing(job, step).staged))

    def release_world(self, job: Job, number: int) -> None:
        """Deletes a world that is older than those that a job keeps, unless a common shard needs the names of its nodes."""
        needed = any(each.round == number and self._has_common(job, each.step) for each in job.checkpoints.values())
        if job.world is not None and number <= job.world.round - history.MAX_WORLDS and not needed:
            self._writer.delete(world_key(job.name, number))

    def _has_common(self, job: Job, step: int) -> bool:
        return self._writer.exists(shards_prefix(job.name, step) + COMMON)

    # --- saving a step again ---------------------------------------------------------------------------------------

    def room_for_shard(self, job: Job, request: AnnounceRequest) -> SlicedWork[Sequence[Event]] | None:
        """Returns the work that spares `announce` from moving or deleting many shards, or None. Raises what `announce` would."""
        step, partial = request.step, job.being_written.get(request.step)
        if not saves_again(job, step) or request.HasField("earlier") or not job.token or job.token != request.token:
            return None
        rank = job.last.ranks.get(request.node)
        if rank is None or (partial is None and len(job.being_written) >= MAX_BEING_WRITTEN):
            return None
        shards, staged = shards_prefix(job.name, step), shards_prefix(job.name, step, staged=True)
        if partial is None and not _completes(job, PartialCheckpoint(staged=False), rank, request):
            prefix = staged if step in job.checkpoints else shards
            return self._sweep_all(job, prefix, rank) if prefix in job.dropped and self._has_many(prefix) else None
        if partial is None:
            return self._replace(job, step, rank, None) if self._has_many(shards) else None
        if not partial.staged or not _completes(job, partial, rank, request):
            return None
        self._check_workers(f"{staged}{rank:06d}", partial.workers.get(rank), request)
        if partial.common is not None and partial.common.announced(rank):
            _check_number(request, partial.common.workers)
        return self._replace(job, step, rank, partial) if self._has_many(shards) or self._has_many(staged) else None

    def room_for_survivor(self, job: Job, request: HandOverRequest) -> SlicedWork[Sequence[Event]] | None:
        """As `room_for_shard`, for `add_from_survivor`."""
        if self.is_from_survivor(job, request) or not self._has_many(shards_prefix(job.name, request.step)):
            return None
        return self._replace(job, request.step, 0, None)

    def _has_many(self, prefix: str) -> bool:
        return any(islice(self._writer.rows(prefix), SWEPT_SHARDS, None))

    def _sweep_all(self, job: Job, prefix: str, rank: int) -> SlicedWork[Sequence[Event]]:
        events = yield from self._writer.replace(prefix, "", postponed=f"{prefix}{rank:06d}")
        self._end_sweep(job, prefix)
        return events

    def _replace(self, job: Job, step: int, rank: int, partial: PartialCheckpoint | None) -> SlicedWork[Sequence[Event]]:
        """Puts the staged shards in the place of the step's earlier ones. The shard of `rank` must complete the checkpoint next."""
        prefix, had_common = shards_prefix(job.name, step), self._has_common(job, step)
        source = "" if partial is None else shards_prefix(job.name, step, staged=True)
        events = yield from self._writer.replace(prefix, source, postponed=f"{prefix}{rank:06d}")
        self._end_sweep(job, prefix)
        if partial is not None:
            partial.staged = False
        if (replaced := job.checkpoints.pop(step, None)) is not None and had_common:
            self.release_world(job, replaced.round)
        return events

    # --- shards of dropped checkpoints -----------------------------------------------------------------------------

    def sweep(self, job: Job, prefix: str) -> None:
        """Deletes the shards under a prefix, or the first ones: the leader proposes a timer again while it is running."""
        keys = [key for key, _ in islice(self._writer.rows(prefix), SWEPT_SHARDS + 1)]
        if job.rules < 4 or len(keys) <= SWEPT_SHARDS:
            self._delete_all(job, prefix)
            return
        for key in keys[:-1]:
            self._writer.delete(key)
        if prefix not in job.dropped:
            job.dropped.add(prefix)
            self._writer.put_row(dropped_key(job.name, prefix), "{}")
            self._timers.arm(_sweep_timer(job, prefix), 0)

    def _finish_sweep(self, job: Job, prefix: str) -> None:
        """Makes room for another checkpoint of the same step."""
        if prefix in job.dropped:
            self._delete_all(job, prefix)

    def _delete_all(self, job: Job, prefix: str) -> None:
        self._writer.take(prefix)
        self._end_sweep(job, prefix)

    def _end_sweep(self, job: Job, prefix: str) -> None:
        if prefix in job.dropped:
            job.dropped.remove(prefix)
            self._writer.delete_row(dropped_key(job.name, prefix))
            self._timers.disarm(_sweep_timer(job, prefix))

    def resume(self, job: Job) -> None:
        """Starts the timers of a job that was read from the storage."""
        for prefix in sorted(job.dropped):
            self._timers.arm(_sweep_timer(job, prefix), 0)

    def disarm(self, job: Job) -> None:
        """Cancels the timers of a job that is being removed."""
        for prefix in sorted(job.dropped):
            self._timers.disarm(_sweep_timer(job, prefix))

    # --- queries ---------------------------------------------------------------------------------------------------

    def shards(self, job: Job, step: int, only_rank: int | None, first_rank: int = 0) -> Iterator[CheckpointShard]:
        """Yields the shards of a complete checkpoint by rank, then by worker."""
        prefix = shards_prefix(job.name, step)
        if only_rank and (first := self._writer.read(_first_shard_key(job, step))) and "survivor" in (row := json.loads(first)):
            yield CheckpointShard(rank=only_rank, node=row["node"], location=row["location"], data=row["data"])
        listed = self._listed(prefix, only_rank, first_rank)
        if step not in job.checkpoints or (stored := self._writer.read(prefix + COMMON)) is None:
            yield from listed
            return
        common, nodes = CommonShard.read(json.loads(stored)), _nodes_of(self._writer, job.name, job.checkpoints[step])
        ranks, own = range(len(nodes)), next(listed, None)
        for rank in ranks[first_rank:] if only_rank is None else ranks[only_rank : only_rank + 1]:
            if own is None or own.rank != rank:
                for worker in range(common.workers or 1):
                    yield CheckpointShard(
                        rank=rank, node=nodes[rank], location=common.location, data=common.data, worker=worker
                    )
            while own is not None and own.rank == rank:
                yield own
                own = next(listed, None)

    def _listed(self, prefix: str, only_rank: int | None, first_rank: int) -> Iterator[CheckpointShard]:
        after = f"{prefix}{first_rank - 1:06d}" if first_rank else ""
        for key, value in self._writer.rows(prefix if only_rank is None else f"{prefix}{only_rank:06d}", after=after):
            if key == prefix + COMMON:
                return
            row, rank = json.loads(value), int(key[len(prefix) :].partition(".")[0])
            yield CheckpointShard(
                rank=rank, node=row["node"], location=row["location"], data=row["data"], worker=row.get("worker")
            )


def saves_again(job: Job, step: int) -> bool:
    """Whether a shard of the running world may have to replace those of an earlier checkpoint of this step."""
    if (known := job.checkpoints.get(step)) is not None:
        return known.token != job.token
    partial = job.being_written.get(step)
    return partial.staged if partial is not None else shards_prefix(job.name, step) in job.dropped


def _completes(job: Job, partial: PartialCheckpoint, rank: int, request: AnnounceRequest) -> bool:
    workers = {request.worker, *request.others, *partial.workers.get(rank, ())}
    return rank not in partial.ranks and len(partial.ranks) + 1 == job.world_size and len(workers) >= request.workers


@lru_cache(maxsize=2)
def _nodes_of(writer: JobWriter, job: str, checkpoint: Checkpoint) -> Sequence[str]:
    """The result is cached, because all nodes of a world read the same checkpoint. Its token identifies a world, which never changes."""
    return list(json.loads(writer.read(world_key(job, checkpoint.round)) or "")["nodes"])


def _sweep_timer(job: Job, prefix: str) -> Timer:
    return Timer(job.name, JobTimer.SWEEP, prefix, 0)


def _check_number(request: AnnounceRequest, workers: int) -> None:
    if workers and request.workers not in {0, workers}:
        raise InvalidArgumentError(f"raftkv: {request.node} has announced a shard of {workers} workers, not {request.workers}")


def _first_shard_key(job: Job, step: int) -> str:
    return f"{shards_prefix(job.name, step)}{0:06d}"


def _survivor_row(request: HandOverRequest) -> str:
    shard = {"node": request.node, "token": request.token, "location": request.location, "data": request.data}
    return encode({**shard, "survivor": request.worker})


def _within_limits(shard: CheckpointShard) -> bool:
    longest = max(len(text.encode()) for text in (shard.node, shard.location, shard.data))
    return shard.rank < MAX_NODES and shard.worker < MAX_WORKERS_OF_NODE and longest <= MAX_TEXT_BYTES
