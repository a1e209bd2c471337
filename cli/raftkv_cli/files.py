"""Files of commands. A path may name a regular file, a pipe or a device; `-` is stdout or stdin."""

import fcntl
import glob
import os
import shutil
import sys
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext, suppress
from io import BytesIO, TextIOWrapper
from pathlib import Path
from tempfile import NamedTemporaryFile
from typing import BinaryIO

import click

from raftkv.errors import ConfigError, RaftKVError

STDIO = Path("-")
SYNCED_BYTES = 4 * 1024 * 1024
"""A large file is synced in pieces of this size."""
MAX_TEXT_BYTES = 16 * 1024 * 1024
MAX_VALUE_BYTES = 32 * 1024 * 1024
"""No server accepts a longer value, whatever its --max-request-bytes."""
MAX_TYPED_BYTES = 64 * 1024 * 1024
"""Of requests as text on stdin. No server accepts a longer request."""


def is_regular_file(path: Path) -> bool:
    """Whether the path is a regular file, or does not exist yet."""
    return path != STDIO and (path.is_file() or not path.exists())


@contextmanager
def open_output(path: Path) -> Iterator[BinaryIO]:
    """Opens a file for writing. A regular file appears only when it is complete, with mode 0600."""
    if is_regular_file(path):
        with _atomic_file(Path(os.path.realpath(path))) as file:
            yield file
    elif path == STDIO:
        if sys.stdout.isatty():
            raise click.UsageError("stdout is a terminal: redirect it, or name a file")
        yield sys.stdout.buffer
        sys.stdout.buffer.flush()
    else:
        file = path.open("wb")
        yield file
        file.close()  # not after an error: close could wait forever for the reader of a pipe


@contextmanager
def as_regular_file(path: Path) -> Iterator[Path]:
    """Yields a regular file with the content of `path`: the file itself, or a temporary copy."""
    if is_regular_file(path):
        yield path
        return
    with NamedTemporaryFile(prefix="raftkv-") as copy:
        if path == STDIO:
            shutil.copyfileobj(sys.stdin.buffer, copy)
        else:
            with path.open("rb") as source:
                shutil.copyfileobj(source, copy)
        copy.flush()
        try:
            yield Path(copy.name)
        except RaftKVError as error:  # the error names the copy, which no longer exists when the user reads it
            raise type(error)(str(error).replace(copy.name, str(path))) from error


def too_long(what: object, limit: int) -> ConfigError:
    """Returns the error for input above a limit in bytes."""
    size = f"{limit >> 20} MiB" if limit >> 20 else f"{limit >> 10} KiB"
    return ConfigError(f"{what} is longer than the limit of {size}")


def stdin_lines(what: str) -> Iterator[bytes]:
    """Yields lines as they arrive. Raises ConfigError when all of them together exceed MAX_TYPED_BYTES."""
    left = MAX_TYPED_BYTES
    while line := sys.stdin.buffer.readline(left + 1):
        left -= len(line)
        if left < 0:
            raise too_long(what, MAX_TYPED_BYTES)
        yield line


def read_bytes(path: Path, limit: int) -> bytes:
    """Raises ConfigError if the file cannot be read, or has more than `limit` bytes."""
    try:
        with nullcontext(sys.stdin.buffer) if path == STDIO else path.open("rb") as file:
            data = file.read(limit + 1)
    except OSError as error:
        raise ConfigError(f"cannot read {path}: {error.strerror}") from error
    if len(data) > limit:
        raise too_long(path, limit)
    return data


def decode_text(path: Path, data: bytes) -> str:
    """Decodes the content of a file. All line ends become line feeds. Raises ConfigError, with none of the text."""
    try:
        text = TextIOWrapper(BytesIO(data), encoding="utf-8-sig").read()
    except UnicodeDecodeError as error:
        line = len(error.object[: error.start + 1].splitlines())
        raise ConfigError(f"cannot read {path}: line {line} is not UTF-8; save the file as UTF-8") from None
    if "\0" in text:
        raise ConfigError(f"cannot read {path}: it is binary, or UTF-16; save the file as UTF-8")
    return text


def _open_synced(path: str, flags: int) -> int:
    return os.open(path, flags | os.O_DSYNC, 0o600)


@contextmanager
def _atomic_file(path: Path) -> Iterator[BinaryIO]:
    if not path.parent.is_dir():
        raise click.UsageError(f"{path.parent} is not an existing directory")
    delete_abandoned_parts(path.parent, glob.escape(path.name))
    with open_part(path) as part:
        yield part
        publish_part(part, path)


@contextmanager
def open_part(path: Path) -> Iterator[BinaryIO]:
    """Opens this writer's own temporary file for `path`, which is deleted unless it is published. Its lock shows that it is in use."""
    while True:
        name = path.with_name(f".{path.name}.{os.urandom(4).hex()}.part")
        try:
            # Syncs each buffer. If a large file were written at once, the log of a node on the same disk would wait for it.
            with open(name, "x+b", buffering=SYNCED_BYTES, opener=_open_synced) as part:
                with suppress(OSError):  # on a file system without locks, no file counts as abandoned
                    fcntl.flock(part, fcntl.LOCK_SH)  # the check of an etcd snapshot locks it too; NFS needs read access
                if name.exists():  # otherwise another writer has deleted it before it was locked
                    yield part
                    return
        finally:
            name.unlink(missing_ok=True)


def publish_part(part: BinaryIO, path: Path) -> None:
    """Replaces `path` atomically and durably by a file of `open_part`."""
    part.flush()
    os.fsync(part.fileno())
    Path(part.name).rename(path)
    with suppress(OSError):  # the directory may be write-only, or its file system may not support this
        directory = os.open(path.parent, os.O_RDONLY)
        try:
            os.fsync(directory)
        finally:
            os.close(directory)


def delete_abandoned_parts(directory: Path, pattern: str) -> None:
    """Deletes the files of `open_part` whose writers were killed. `pattern` matches their final names."""
    for name in directory.glob(f".{pattern}.{'[0-9a-f]' * 8}.part"):
        with suppress(OSError), name.open("r+b") as part:  # NFS needs write access for an exclusive lock
            fcntl.flock(part, fcntl.LOCK_EX | fcntl.LOCK_NB)
            name.unlink()
