"""Reads the checkpoints of a job with all of their shards, in slices.

The shards of a complete checkpoint never change, so a read needs no frozen view: it ends when it has encoded all checkpoints that the
job has at that moment.
"""

from dataclasses import dataclass, field
from itertools import groupby
from operator import attrgetter

from raftkv._net.wire import bytes_field
from raftkv.pb import rendezvous as pb
from raftkv.server.encoding.tags import tag
from raftkv.server.state.jobs import Job, JobStore
from raftkv.server.state.jobs.checkpoints import Checkpoint
from raftkv.server.state.mvcc.sliced_work import SLICE_ROWS, SlicedWork

MAX_ENCODED_CHECKPOINTS = 8

_CHECKPOINTS = tag(pb.CheckpointsResponse, "checkpoints")


@dataclass(slots=True)
class _Encoding:
    checkpoint: Checkpoint
    next_rank: int = 0
    parts: list[bytes] = field(default_factory=list)
    result: bytes = b""
    """The field of the response; empty until all shards are read."""


class CheckpointReads:
    """Keeps the latest checkpoints of the jobs that have restarted last, because every worker of a world requests the same one."""

    def __init__(self, jobs: JobStore) -> None:
        self._jobs = jobs
        self._latest: dict[str, _Encoding] = {}

    def encoded(self, name: str, *, latest: bool) -> SlicedWork[bytes]:
        """Returns a CheckpointsResponse without its header. `latest`: with only that checkpoint."""
        own: dict[int, _Encoding] = {}
        while (job := self._jobs.jobs.get(name)) is not None and job.checkpoints.complete:
            steps = job.checkpoints.steps()[::-1]
            known, own = own, {steps[0]: self._shared(name, job.checkpoints.complete[steps[0]], own.get(steps[0]))}
            own |= {
                step: _encoding_of(job.checkpoints.complete[step], known.get(step)) for step in (() if latest else steps[1:])
            }
            encodings, room = own.values(), SLICE_ROWS
            for encoding in encodings:
                if not encoding.result and room > 0:
                    room -= self._advance(job, encoding, room)
            if all(encoding.result for encoding in encodings):
                return b"".join([encoding.result for encoding in encodings])
            yield
        return b""

    def _shared(self, name: str, checkpoint: Checkpoint, own: _Encoding | None) -> _Encoding:
        """`own`: that of the read's last slice, which other jobs may have pushed out since."""
        encoding = self._latest[name] = _encoding_of(checkpoint, self._latest.pop(name, own))
        if len(self._latest) > MAX_ENCODED_CHECKPOINTS:
            del self._latest[next(iter(self._latest))]
        return encoding

    def _advance(self, job: Job, encoding: _Encoding, room: int) -> int:
        """Encodes the next ranks, with about `room` shards. Returns the number of those."""
        part, checkpoint = pb.Checkpoint(), encoding.checkpoint
        for rank, shards in groupby(self._jobs.shards(job, checkpoint.step, first_rank=encoding.next_rank), attrgetter("rank")):
            if len(part.shards) >= room:
                encoding.next_rank = rank
                encoding.parts.append(part.SerializeToString())
                break
            part.shards.extend(shards)
        else:
            head = pb.Checkpoint(**checkpoint._asdict()).SerializeToString()
            encoding.result = bytes_field(_CHECKPOINTS, b"".join([head, *encoding.parts, part.SerializeToString()]))
            encoding.parts.clear()
        return len(part.shards)


def _encoding_of(checkpoint: Checkpoint, known: _Encoding | None) -> _Encoding:
    """Compares identities, because a checkpoint that was discarded and announced again is equal, but has other shards."""
    return known if known is not None and known.checkpoint is checkpoint else _Encoding(checkpoint)
