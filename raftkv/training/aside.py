"""Moves incomplete saves to where no search for the last checkpoint finds them. A copy needs time and space: it is the last resort.

They become hidden files beside the checkpoints, because programs take any directory or visible entry for a checkpoint:

    checkpoint-4/a/b.pt  ->  .raftkv-step-4-world-6--a--b.pt.0.skipped
"""

import errno
import os
import shutil
from collections.abc import Iterator
from contextlib import suppress
from itertools import chain, count
from pathlib import Path

from raftkv._runtime.log_line import log_line
from raftkv.training import manifest
from raftkv.training.late_files import TRAINER_STATE

SUFFIX = ".skipped"
"""It keeps the files out of a search for weights or manifests."""
MAX_PATH_BYTES = 180
"""Of the old path in a new name, which may have 255."""
_LAST = {TRAINER_STATE: 1, manifest.NAME: 2}
"""With both, what a kill leaves behind is skipped. Without the first, it would be deleted, and without the second, loaded."""
_CANNOT_RENAME = {errno.ENOTSUP, errno.ENOSYS, errno.EXDEV}
"""After other errors, the rename may have happened, or the file may be undeletable, so that each try would leave another copy."""


def free_prefix(folder: str, name: str) -> Path:
    """For the files of one save. Other jobs and trainings in the folder may have used the name."""
    taken = {each.name.partition("--")[0] for each in Path(folder).glob(".raftkv-*")}
    return Path(folder, next(each for each in _numbered(f".raftkv-{name}") if each not in taken))


def pattern(prefix: Path) -> Path:
    """Matches the files of that save, for messages."""
    return Path(f"{prefix}--*{SUFFIX}")


def clear(save: Path, prefix: Path, rank: int) -> None:
    """As `flatten`, with last resorts. If the directory stayed, a rotation by step would keep it in place of a usable checkpoint."""
    rest = Path(f"{prefix}--rest.{rank}-0")  # first for programs that sort all directories by their last number
    try:
        flatten(save, prefix, rank)
    except OSError as error:
        try:
            save.rename(rest)
        except OSError:  # some mounts rename only files
            flatten(save, prefix, rank, or_copy=True)
        else:
            log_line(f"WARNING: the rest of {save} is now in {rest}: {error}")
            with suppress(OSError):
                (rest / manifest.NAME).unlink()


def flatten(save: Path, prefix: Path, rank: int, *, or_copy: bool = False) -> None:
    """Replaces a save by its files, without its manifest. After an OSError, the rest of it still has that.

    Nodes that share a folder move the files in one order. The new names have the mover's rank, because a mount with a stale listing
    deletes the target of a rename before it finds the source missing.
    """

    def free_file(path: str) -> Path:
        name = os.fsencode(path.replace("/", "--"))[-MAX_PATH_BYTES:].decode(errors="ignore")
        files = (Path(f"{prefix}--{each}.{rank}{SUFFIX}") for each in _numbered(name))
        return next(each for each in files if not each.exists())

    def move(source: Path) -> None:
        with suppress(FileNotFoundError):  # another node may have moved it, and a bucket's folder vanishes with its last file
            if source.is_symlink():  # it could lead to a directory
                free_file(f"{source.relative_to(save)}.link").write_bytes(os.fsencode(source.readlink()))
                source.unlink()
            elif source.is_dir():
                for each in sorted(source.iterdir(), key=lambda each: (_LAST.get(each.name, 0), each.name)):
                    move(each)
                source.rmdir()
            elif source == save / manifest.NAME:
                source.unlink()
            else:
                _rename(source, free_file(str(source.relative_to(save))), or_copy=or_copy)

    try:
        move(save)
    except OSError:  # a file may have come meanwhile
        move(save)


def _rename(source: Path, target: Path, *, or_copy: bool) -> None:
    try:
        source.rename(target)
    except OSError as error:
        if not or_copy or error.errno not in _CANNOT_RENAME:
            raise
        try:
            shutil.copyfile(source, target)
        except OSError:
            target.unlink(missing_ok=True)
            raise
        source.unlink()


def _numbered(name: str) -> Iterator[str]:
    return chain([name], (f"{name}-{number}" for number in count(2)))
