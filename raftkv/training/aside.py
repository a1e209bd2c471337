"""Moves incomplete saves to where no search for the last checkpoint finds them. A copy would need time, space, and file modes."""

import os
from contextlib import suppress
from itertools import chain, count
from pathlib import Path

from raftkv.training import manifest
from raftkv.training.late_files import TRAINER_STATE

SKIPPED = ".raftkv-skipped"
"""The folder for saves that are set aside. It is hidden, because programs take any visible entry for a checkpoint."""
_LAST = {TRAINER_STATE: 1, manifest.NAME: 2}
"""With both, what a kill leaves behind is skipped. Without the first, it would be deleted, and without the second, loaded."""


def skipped_folder(folder: str) -> Path:
    """`SKIPPED`, or one with this user's id if another user has created that and keeps others from writing to it."""
    shared, own = Path(folder, SKIPPED), Path(folder, f"{SKIPPED}-{os.getuid()}")
    is_closed = os.access(shared, os.F_OK) and not os.access(shared, os.W_OK | os.X_OK)
    return own if is_closed or os.access(own, os.F_OK) else shared


def free_path(folder: str, name: str) -> Path:
    """In the `skipped_folder`. Other jobs and trainings may have used the name."""
    return _free(skipped_folder(folder) / name)


def _free(path: Path) -> Path:
    numbered = (path.with_name(f"{path.name}-{number}") for number in count(2))
    return next(each for each in chain([path], numbered) if not each.exists())


def move(source: Path, target: Path) -> None:
    """Some mounts rename only files. Nodes that share a folder move them in one order, so that one of them finishes."""
    try:
        source.rename(target)
    except OSError:
        if not source.is_dir():
            source.lstat()  # raises FileNotFoundError if another node has moved it
            raise
        target.mkdir(exist_ok=True)
        for each in sorted(source.iterdir(), key=lambda each: (_LAST.get(each.name, 0), each.name)):
            move(each, target / each.name)
        with suppress(FileNotFoundError):  # in a bucket, a folder may vanish with its last file
            source.rmdir()


def flatten(source: Path, target: Path) -> None:
    """Replaces a folder by files: its `a/b` becomes `target--a--b`."""
    with suppress(FileNotFoundError):  # with save_on_each_node, another node may have moved it
        if source.is_symlink() or not source.is_dir():
            source.rename(_free(target))
            return
        for each in [*source.iterdir()]:
            flatten(each, target.with_name(f"{target.name}--{each.name}"))
        source.rmdir()
