"""Checks the folder of a training: whether all workers share it, and how much space it has after a failed save."""

import shutil
import uuid
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from torch.distributed.checkpoint import CheckpointException

from raftkv.torch._loop.agreement import from_all_workers, is_peer_failure, world_rank
from raftkv.torch._loop.program import log
from raftkv.training import manifest, storage

REMEDY = (
    "All workers need the same folder on a shared file system. If its name has the time, choose it on rank 0 and broadcast it"
)


def warn_unless_shared(folder: str) -> None:
    """Different paths may lead to one folder, so a temporary file decides. A collective call."""
    probes = from_all_workers(folder, _write_probe)
    for name in probes:
        other = "" if storage.exists_now(f"{folder}/{name}") else f"rank {world_rank()} has {folder}"
        others = from_all_workers(other, lambda everyone: [*filter(None, everyone)][:1])
        if world_rank() == 0:
            manifest.remove(f"{folder}/{name}")
        if others:
            log(f"WARNING: no checkpoint will be usable, because rank 0 has the folder {folder} and {others[0]}. {REMEDY}")


def _write_probe(folders: list[str]) -> list[str]:
    """Returns its name, if the paths differ and the first one can be written."""
    if len(set(folders)) > 1:
        name = f".raftkv-probe-{uuid.uuid4().hex}"
        with suppress(OSError):
            storage.write_file(f"{folders[0]}/{name}", b"")
            return [name]
    return []


def has_all_parts(location: str, names: list[str]) -> bool:
    """Whether the first worker's checkpoint has the files that each has written to its own. Warns otherwise. A collective call.

    An equal path is trusted, because a mount with a write-back cache shows the files of other nodes only later.
    """

    def check(everyone: list[tuple[str, list[str]]]) -> bool:
        for rank, (theirs, parts) in enumerate(everyone):
            if theirs != location and not all(storage.exists_now(f"{location}/{each}") for each in parts):
                log(f"WARNING: {location} is no usable checkpoint: it lacks what rank {rank} writes to {theirs}. {REMEDY}")
                return False
        return True

    return from_all_workers((location, names), check)


@contextmanager
def reporting_free_space(location: str) -> Iterator[None]:
    """For a save. torch reports a full disk as "unexpected pos". The exception keeps its class, which programs catch."""
    try:
        yield
    except (Exception, CheckpointException) as error:
        if not storage.is_url(location) and not is_peer_failure(error):
            with suppress(OSError):
                folder = next(each for each in Path(location).parents if each.exists())
                text = f"the save to {location} has failed, with {shutil.disk_usage(folder).free / 1e6:,.1f} MB of free space"
                log(text, on_any_worker=True)
                error.add_note(f"raftkv: {text}")
        raise
