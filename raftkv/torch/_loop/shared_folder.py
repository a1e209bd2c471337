"""Checks the folder of a training: whether all workers share it, and how much space it has after a failed save."""

import posixpath
import shutil
import uuid
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

from torch.distributed.checkpoint import CheckpointException

from raftkv.torch._loop.agreement import from_all_workers, is_peer_failure, world_rank
from raftkv.torch._loop.program import ScatteredSave, log, this_program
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
            log(
                "WARNING: unless files only arrive late, no checkpoint will be usable,"
                f" because rank 0 has the folder {folder} and {others[0]}. {REMEDY}"
            )


def _write_probe(folders: list[str]) -> list[str]:
    """Returns its name, if the paths differ and the first one can be written."""
    if len(set(folders)) > 1:
        name = f".raftkv-probe-{uuid.uuid4().hex}"
        with suppress(OSError):
            storage.write_file(f"{folders[0]}/{name}", b"")
            return [name]
    return []


class Parts(NamedTuple):
    """The files that the workers have written for a checkpoint."""

    names: list[str]
    are_scattered: bool
    """As `Manifest.scattered`."""


def gather_parts(location: str, names: list[str]) -> Parts:
    """Takes the files that this worker has written to its own location, and warns if they are scattered. A collective call.

    An equal path is trusted, because a mount with a write-back cache shows the files of other nodes only later.
    """

    def check(everyone: list[tuple[str, list[str]]]) -> Parts:
        all_names = sorted({name for _, parts in everyone for name in parts})
        elsewhere = [(rank, theirs, parts) for rank, (theirs, parts) in enumerate(everyone) if theirs != location]
        folders = frozenset(theirs.removesuffix(posixpath.basename(location)) for theirs, _ in everyone)
        files = sorted({f"{location}/{name}" for _, _, parts in elsewhere for name in parts})
        if files and not _is_one_folder(ScatteredSave(folders, files)):
            for rank, theirs, parts in elsewhere:
                if not all(storage.exists(f"{location}/{name}") for name in parts):
                    log(
                        f"WARNING: {location} is no usable checkpoint while it lacks what rank {rank} writes to {theirs}. {REMEDY}"
                    )
                    return Parts(all_names, are_scattered=True)
        return Parts(all_names, are_scattered=False)

    return from_all_workers((location, names), check)


def _is_one_folder(save: ScatteredSave) -> bool:
    """Different paths are trusted too, once the files of any save have arrived through them."""
    program = this_program()
    if save.folders in program.shared_paths:
        return True
    program.scattered.append(save)
    for _ in program.storage_wait.attempts():
        if any(each.folders == save.folders and all(map(storage.exists_now, each.files)) for each in program.scattered):
            program.shared_paths.add(save.folders)
            return True
    return False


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
