"""Replaces small files atomically."""

import os
from contextlib import suppress
from pathlib import Path


def replace_file(path: Path, data: bytes, *, mode: int = 0o666, only_writer: bool = False) -> None:
    """Syncs the data, but not the directory: after a power loss the file is whole, and may be the old one. Raises OSError.

    `only_writer`: always use the temporary name PATH.new, so that kills leave at most one such file.
    """
    fresh = Path(f"{path}.new" if only_writer else f"{path}.{os.urandom(4).hex()}.new")
    try:
        with open(fresh, "wb" if only_writer else "xb", opener=lambda name, flags: os.open(name, flags, mode)) as file:
            file.write(data)
            file.flush()
            os.fsync(file.fileno())
        fresh.replace(path)
    except BaseException:
        with suppress(OSError):
            fresh.unlink()
        raise
