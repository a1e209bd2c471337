"""Reads and writes the files of checkpoints. Locations are paths or URLs. URLs need fsspec, which torch brings."""

import glob
import os
import posixpath
import re
import uuid
from pathlib import Path
from typing import IO, Any

_TRANSIENT = re.compile(
    r"""
      .*\.sagemaker-upload(ing|ed)  # the markers of SageMaker's uploader
    | \.(nfs|fuse_hidden).*         # deleted, but still open
    | .*\.[0-9a-z]{8}\.partial      # an upload of rclone
    | .*\.[0-9a-f]{32}\.tmp         # from write_file
    """,
    re.VERBOSE,
)


def is_url(location: str) -> bool:
    """Whether a location is no path."""
    return "://" in location


def exists(location: str) -> bool:
    """Whether there is a file or folder."""
    return bool(remote(location).exists(location)) if is_url(location) else Path(location).exists()


def exists_now(location: str) -> bool:
    """For a file that another process has just written, because fsspec caches listings."""
    if is_url(location):
        remote(location).invalidate_cache()
    return exists(location)


def matches(folder: str, pattern: str) -> list[str]:
    """The locations below a folder that match a glob pattern."""
    if not is_url(folder):
        return sorted(map(str, Path(folder).glob(pattern)))
    system = remote(folder)
    root = system._strip_protocol(folder)  # noqa: SLF001  # fsspec returns paths in this form
    return sorted(folder + path[len(root) :] for path in system.glob(f"{glob.escape(root)}/{pattern}"))


def is_folder(location: str) -> bool:
    """In an object store: whether any key has this prefix."""
    return bool(remote(location).isdir(location)) if is_url(location) else Path(location).is_dir()


def is_transient(name: str) -> bool:
    """Whether a file is a marker or a temporary file that comes and goes, and so is no part of a checkpoint."""
    return _TRANSIENT.fullmatch(posixpath.basename(name)) is not None


def write_file(path: str, data: bytes) -> None:
    """Replaces a file atomically."""
    if is_url(path):
        remote(path).pipe_file(path, data)
        return
    temporary = Path(f"{path}.{uuid.uuid4().hex}.tmp")
    temporary.parent.mkdir(parents=True, exist_ok=True)
    try:
        with temporary.open("wb") as file:
            file.write(data)
            file.flush()
            os.fsync(file.fileno())
        temporary.replace(path)
    except BaseException:
        temporary.unlink(missing_ok=True)
        raise


def open_file(path: str) -> IO[bytes]:
    """For reading."""
    file: IO[bytes] = remote(path).open(path, "rb") if is_url(path) else Path(path).open("rb")  # noqa: SIM115  # the caller closes it
    return file


def remote(url: str) -> Any:
    """The fsspec file system of a URL."""
    from fsspec.core import url_to_fs  # noqa: PLC0415  # only URLs need it

    return url_to_fs(url)[0]
