"""Reads and writes the files of checkpoints. Locations are paths or URLs. URLs need fsspec, which torch brings."""

import errno
import glob
import os
import posixpath
import re
import time
import uuid
from contextlib import suppress
from pathlib import Path
from typing import IO, Any, cast
from urllib.parse import quote

_TRANSIENT = re.compile(
    r"""
      .*\.sagemaker-upload(ing|ed)  # the markers of SageMaker's uploader
    | \.(nfs|fuse_hidden).*         # deleted, but still open
    | .*\.[0-9a-z]{8}\.partial      # an upload of rclone
    | .*\.[0-9a-f]{32}\.tmp         # from write_file
    """,
    re.VERBOSE,
)
_UNSUPPORTED = {errno.ENOSYS, errno.ENOTSUP, errno.EOPNOTSUPP}
_MOUNT_OPTIONS = "raftkv must replace this file. With Mountpoint for Amazon S3, mount with --allow-overwrite and --allow-delete"
_OVERWRITE_RETRY_DELAYS_S = (0.01, 0.1, 0.3, 0.6)
"""Mountpoint rejects an overwrite while the file has a reader, and up to version 1.21 also for a moment after each close."""
_SMALL_FILE_BYTES = 1024 * 1024
"""Up to this size, one request for the whole file is cheaper than one for each end."""

_in_place_devices: set[int] = set()
"""The file systems that neither rename nor delete, so that each further temporary file would stay."""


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


def job_file(folder: str, kind: str, job: str) -> str:
    """The path of one of the hidden files that raftkv keeps for a job beside its checkpoints."""
    return f"{folder}/.raftkv-{kind}-{quote(job, safe='')[:200]}"


def is_transient(name: str) -> bool:
    """Whether a file is a marker or a temporary file that comes and goes, and so is no part of a checkpoint."""
    return _TRANSIENT.fullmatch(posixpath.basename(name)) is not None


def write_file(path: str, data: bytes) -> None:
    """Replaces a file atomically, or in place if the file system has no rename. In a bucket, that is atomic too."""
    if is_url(path):
        remote(path).pipe_file(path, data)
        return
    target = Path(path)
    target.parent.mkdir(parents=True, exist_ok=True)
    if _in_place_devices and target.parent.stat().st_dev in _in_place_devices:
        _write_in_place(target, data)
        return
    temporary = Path(f"{path}.{uuid.uuid4().hex}.tmp")
    try:
        _write(temporary, data)
        if _rename_if_supported(temporary, target):
            return
    except BaseException:
        with suppress(OSError):
            temporary.unlink()
        raise
    try:
        temporary.unlink(missing_ok=True)
    except OSError:
        _in_place_devices.add(target.parent.stat().st_dev)
    _write_in_place(target, data)


def _write(path: Path, data: bytes) -> None:
    with path.open("wb") as file:
        file.write(data)
        file.flush()
        os.fsync(file.fileno())


def _rename_if_supported(source: Path, target: Path) -> bool:
    try:
        source.replace(target)
    except FileExistsError as error:
        raise FileExistsError(error.errno, f"{error.strerror}. {_MOUNT_OPTIONS}", str(target)) from None
    except OSError as error:
        if error.errno in _UNSUPPORTED:
            return False
        raise
    return True


def _write_in_place(path: Path, data: bytes) -> None:
    for delay_s in _OVERWRITE_RETRY_DELAYS_S:
        with suppress(PermissionError):
            _write(path, data)
            return
        time.sleep(delay_s)
    try:
        _write(path, data)
    except PermissionError as error:
        raise PermissionError(error.errno, f"{error.strerror}. {_MOUNT_OPTIONS}", str(path)) from None


def open_file(path: str) -> IO[bytes]:
    """For reading."""
    file: IO[bytes] = remote(path).open(path, "rb") if is_url(path) else Path(path).open("rb")  # noqa: SIM115  # the caller closes it
    return file


def open_ends(path: str) -> IO[bytes]:
    """For a few reads at the ends of a file. It turns off fsspec's read-ahead, which is 50 MiB with s3fs."""
    file: Any = open_file(path)  # not every file system takes `cache_type`
    if getattr(file, "cache", None) is not None:
        from fsspec.caching import BaseCache, BytesCache, ReadAheadCache  # noqa: PLC0415  # only URLs need it

        if isinstance(cache := file.cache, ReadAheadCache | BytesCache) and (cache.size or 0) > _SMALL_FILE_BYTES:
            file.cache = BaseCache(cache.blocksize, cache.fetcher, cache.size)
    return cast("IO[bytes]", file)


def remote(url: str) -> Any:
    """The fsspec file system of a URL."""
    from fsspec.core import url_to_fs  # noqa: PLC0415  # only URLs need it

    return url_to_fs(url)[0]
