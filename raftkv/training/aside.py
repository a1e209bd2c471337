"""Moves incomplete saves to where no search for the last checkpoint finds them. A copy would need time, space, and file modes."""

from contextlib import suppress
from itertools import chain, count
from pathlib import Path

from raftkv.training import manifest
from raftkv.training.late_files import TRAINER_STATE

SKIPPED = ".raftkv-skipped"
"""The folder for saves that are set aside. It is hidden, because programs take any visible entry for a checkpoint."""
_LAST = {TRAINER_STATE: 1, manifest.NAME: 2}
"""With both, what a kill leaves behind is skipped. Without the first, it would be deleted, and without the second, loaded."""


def free_path(folder: str, name: str) -> Path:
    """In `SKIPPED`. Other jobs and trainings in the folder may have used the name."""
    return _free(Path(folder, SKIPPED, name))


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
