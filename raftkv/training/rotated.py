"""Remembers which checkpoints `keep` has deleted beside an older copy, so that one counts again if the user restores it from a backup.

The cluster's record has the copy's step and lacks the deleted one, just as if the user had discarded it. The file is only a hint: without it, a restored
checkpoint may be skipped with a warning.
"""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace

from raftkv.training import storage
from raftkv.training.manifest import Manifest

KEPT = 1000


def add(folder: str, job: str, deleted: Sequence[Manifest]) -> None:
    """Comes before their records are discarded."""
    lines = [*_read(folder, job), *map(_identity, deleted)]
    with suppress(OSError):
        storage.write_file(storage.job_file(folder, "rotated", job), b"\n".join(lines[-KEPT:]))


def as_unannounced(folder: str, job: str, checkpoints: Sequence[Manifest]) -> list[Manifest]:
    """Clears `announced` on those that were rotated."""
    known = set(_read(folder, job))
    return [replace(each, announced=False) if _identity(each) in known else each for each in checkpoints]


def _identity(saved: Manifest) -> bytes:
    """A later world may save the same step again."""
    world = "" if saved.launch is None else f"{saved.launch.world.identity[:8]}-{saved.launch.world.token}"
    return f"{saved.job_step}-{saved.serial}-{world}".encode()


def _read(folder: str, job: str) -> list[bytes]:
    try:
        with storage.open_file(storage.job_file(folder, "rotated", job)) as file:
            return file.read().split()
    except OSError:
        return []
