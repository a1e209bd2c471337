"""Creates the data directory: closed to other users, and durable before the first file is written."""

import os
import pwd
import stat
from contextlib import suppress
from pathlib import Path

import structlog

from raftkv.errors import StorageError
from raftkv.server.storage.files import own_files

log = structlog.get_logger(__name__)

UNFINISHED = ".restoring"
"""In a data directory: the files of `raftkv snapshot restore` until it ends."""


def create_data_dir(path: Path) -> None:
    """Creates `path` (mode 0700) and its parents. Each new name is synced to the disk.

    Raises:
        StorageError: it cannot be created or used, its restore was interrupted, or it holds data of etcd, which happens when a
            node is started with etcd's settings.
    """
    try:
        refuse_data_of_etcd(path)
        if (path / UNFINISHED).exists():
            raise StorageError(f"data directory {path} was not restored completely: run `raftkv snapshot restore` again")
        if path.is_dir():
            _use_existing(path)
            return
        if not path.parent.is_dir():
            create_data_dir(path.parent)
        path.mkdir(mode=0o700)
        sync_directory(path.parent)
    except PermissionError as error:
        raise StorageError(f"data directory {path}: {_access_denied(path)}") from error
    except OSError as error:
        raise StorageError(f"cannot create data directory {path}: {error.strerror}") from error


def refuse_data_of_etcd(path: Path) -> None:
    """Raises StorageError if it is a data directory of etcd."""
    if (path / "member" / "wal").is_dir():
        raise StorageError(
            f"data directory {path} holds data of etcd: stop etcd, run `raftkv snapshot restore {path} --data-dir NEW --bump-revision 0` with the "
            "--name, --initial-cluster and --initial-advertise-peer-urls of this member, and start with --data-dir NEW; "
            "or copy the keys from the running etcd with `raftkv migrate`"
        )


def sync_directory(path: Path) -> None:
    """Makes the names of its files survive a power failure. Raises OSError."""
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def hide_new_files() -> None:
    """Closes the files that this process creates to other users. RocksDB creates its files with mode 0644."""
    os.umask(os.umask(0o077) | stat.S_IRWXO)


def close_to_others(directory: Path) -> bool:
    """Removes the access of other users, and of a group that may not write. Returns False if this process may not do so.

    A group that may write shares the volume, as with Kubernetes' fsGroup.
    """
    mode = stat.S_IMODE(directory.stat().st_mode)
    unwanted = stat.S_IRWXO if mode & stat.S_IWGRP else stat.S_IRWXO | stat.S_IRWXG
    try:
        if mode & unwanted and not mode & stat.S_ISVTX:  # a sticky directory, such as /tmp, is meant for all users
            directory.chmod(mode & ~unwanted)
    except OSError:
        return False
    return True


def _use_existing(path: Path) -> None:
    if not os.access(path, os.R_OK | os.W_OK | os.X_OK, effective_ids=True) and not os.statvfs(path).f_flag & os.ST_RDONLY:
        raise PermissionError
    if not close_to_others(path):
        log.warning("cannot change the mode of the data directory: other users can list its files", path=str(path))
    for file in own_files(path):  # earlier versions left them readable
        with suppress(OSError):
            file.chmod(file.stat().st_mode & 0o770)


def _access_denied(path: Path) -> str:
    """Why this process may not use the directory, and what to do."""
    user = _user_name(os.geteuid())
    if not os.path.exists(path):  # noqa: PTH110  # Path.exists raises an error if a parent is not accessible
        return f"{user} may not create it: sudo install -d -o {user} {path}"
    owner = _user_name(path.stat().st_uid)
    return f"it belongs to {owner}, and this process runs as {user}: sudo chown -R {user} {path}"


def _user_name(uid: int) -> str:
    try:
        return pwd.getpwuid(uid).pw_name
    except KeyError:
        return str(uid)
