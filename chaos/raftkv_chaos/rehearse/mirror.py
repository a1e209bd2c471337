"""A run's private view of the file system, in which its program starts.

With the working directory /home/a and the hidden folder /home/a/out/run7:

    ROOT/usr -> /usr                            everything can be read through a link
    ROOT/home/a/data -> /home/a/data
    ROOT/home/a/out/run6 -> /home/a/out/run6    ROOT/home/a/out is a real folder without run7, so the program creates its own

worker/guard.py stops a program before it writes through a link. The rehearsal then hides that path, and begins again.
A mount namespace would need privileges that containers often lack.
"""

import os
from collections.abc import Collection, Iterable
from contextlib import suppress
from pathlib import Path


class RealPathError(Exception):
    """The program was about to change these paths of the user, or to read checkpoints there."""

    def __init__(self, paths: list[str], *, through_mirror: bool, may_be_input: bool = False) -> None:
        super().__init__(paths[0])
        self.paths = paths
        self.through_mirror = through_mirror
        self.may_be_input = may_be_input


def absolute(path: str | os.PathLike[str]) -> Path:
    """Removes "..", and follows no link."""
    return Path(os.path.abspath(path))  # noqa: PTH100  # pathlib has no such method


def is_below(path: Path, folders: Iterable[str | Path]) -> bool:
    """Whether the path is one of the folders, or in one."""
    return any(path.is_relative_to(folder) for folder in folders)


class Mirror:
    """The view of the run that has this folder."""

    def __init__(self, run_folder: Path) -> None:
        self.root = run_folder / "files"

    def private(self, path: Path) -> Path:
        """The place of an absolute path in the mirror."""
        return path if path.is_relative_to(self.root) else self.root.joinpath(*path.parts[1:])

    def real(self, path: Path) -> Path:
        """The inverse of `private`."""
        return "/" / path.relative_to(self.root) if path.is_relative_to(self.root) else path

    def build(self, directory: Path, hidden: Collection[str]) -> None:
        """`directory`: the working directory."""
        omitted = {Path(each) for each in hidden}
        folders = {directory, *directory.parents, *(parent for each in omitted for parent in each.parents)}
        for folder in sorted(folders):
            if not folder.is_dir():
                continue
            self.private(folder).mkdir(parents=True, exist_ok=True)
            if not is_below(folder, omitted):
                with suppress(PermissionError):
                    for entry in set(folder.iterdir()) - folders - omitted:
                        self.private(entry).symlink_to(entry)
        for each in omitted:
            if each.is_dir() and not is_below(each.parent, omitted):  # the program may expect its folder to exist
                self.private(each).mkdir(parents=True, exist_ok=True)

    def argument(self, text: str, hidden: Collection[str]) -> str:
        """Moves `/path` or `--option=/path` into the mirror if it is above or below a hidden path."""
        option, equals, value = ("", "", text) if text.startswith("/") else text.partition("=")
        path = absolute(value)
        if value.startswith("/") and (is_below(path, hidden) or any(Path(each).is_relative_to(path) for each in hidden)):
            return f"{option}{equals}{self.private(path)}{'/' * value.endswith('/')}"
        return text
