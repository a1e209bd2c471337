"""Why the last rounds of a job ended, with the stacks of those that hung. Only in rows and keys, not in memory."""

import json
from collections.abc import Iterator, Sequence

from raftkv.pb.rendezvous import RoundEnd, Stack
from raftkv.server.state.jobs.job import Job, encode
from raftkv.server.state.jobs.keys import history_prefix
from raftkv.server.state.jobs.writer import JobWriter

MAX_WORLDS = 16
"""Worlds that a job keeps, of its latest rounds."""


def record(writer: JobWriter, job: Job, reason: str, stacks: Sequence[Stack] = ()) -> None:
    """Sets the reason of the last world. Earlier stacks stay unless there are new ones."""
    if job.legacy or job.world is None:
        return
    number, prefix = job.world.round, history_prefix(job.name)
    key = f"{prefix}{number:08d}"
    before = writer.read(key)
    row = {"round": number} if before is None else json.loads(before)
    row["reason"] = reason
    if stacks:
        row["stacks"] = [
            {"text": each.text, "workers": each.workers, "ranks": list(each.ranks), "nodes": list(each.nodes)}
            for each in stacks
        ]
    if (value := encode(row)) != before:
        writer.put(key, value)
    if before is None and number > MAX_WORLDS:
        writer.delete(f"{prefix}{number - MAX_WORLDS:08d}")


def record_handover(writer: JobWriter, job: Job, outcome: str) -> None:
    """Adds to what became of the survivors' state, after `record`."""
    assert job.world is not None, "a handover follows a world"
    key = f"{history_prefix(job.name)}{job.world.round:08d}"
    row = json.loads(writer.read(key) or "")
    row["handover"] = f"{row['handover']}; {outcome}" if "handover" in row else outcome
    writer.put(key, encode(row))


def read(writer: JobWriter, job: Job) -> Iterator[RoundEnd]:
    """Yields what was recorded, the oldest first."""
    for _, row in writer.rows(history_prefix(job.name)):
        yield RoundEnd(**json.loads(row))
