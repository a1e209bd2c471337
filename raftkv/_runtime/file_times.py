"""Keeps a running job's temporary files from cleaners such as systemd-tmpfiles and tmpwatch, which delete files by their age."""

import os
from contextlib import suppress
from pathlib import Path

REFRESH_S = 10.0


def refresh_tree(folder: Path) -> None:
    """Refreshes a folder that only raftkv writes to, and everything in it. Blocks."""
    refresh(folder)
    for parent, folders, files in os.walk(folder):
        for name in (*folders, *files):
            refresh(Path(parent, name))


def refresh(path: Path) -> None:
    """Sets all times to now. Creates nothing, follows no link, and ignores errors, because files come and go meanwhile."""
    with suppress(OSError):
        os.utime(path, follow_symlinks=False)
