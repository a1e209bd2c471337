"""Files of commands. A path may name a regular file, a pipe or a device; `-` is stdout or stdin."""

import codecs
import os
import shutil
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import NamedTemporaryFile
from typing import BinaryIO

import click

from raftkv.errors import ConfigError, RaftKVError

STDIO = Path("-")
SYNCED_BYTES = 4 * 1024 * 1024
"""A large file is synced in pieces of this size."""
BYTE_ORDER_MARKS = {
    codecs.BOM_UTF32_LE: "UTF-32",  # begins with the mark of UTF-16
    codecs.BOM_UTF32_BE: "UTF-32",
    codecs.BOM_UTF16_LE: "UTF-16",
    codecs.BOM_UTF16_BE: "UTF-16",
}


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


def read_text(path: Path) -> str:
    """Returns the text of a file in UTF-8, or with a byte order mark. All line ends become line feeds.

    Raises:
        ConfigError: the file cannot be read, or has another encoding. The error has none of its text.
    """
    try:
        data = sys.stdin.buffer.read() if path == STDIO else path.read_bytes()
    except OSError as error:
        raise ConfigError(f"cannot read {path}: {error.strerror}") from error
    encoding = next((name for mark, name in BYTE_ORDER_MARKS.items() if data.startswith(mark)), "UTF-8")
    try:
        text = data.decode(encoding)
    except UnicodeDecodeError as error:
        line = len(data[: error.start + 1].splitlines())
        raise ConfigError(f"cannot read {path}: line {line} is not {encoding}; save the file as UTF-8") from None
    if "\0" in text:
        raise ConfigError(f"cannot read {path}: it is binary, or UTF-16 without a byte order mark; save the file as UTF-8")
    return text.lstrip("\ufeff").replace("\r\n", "\n").replace("\r", "\n")


def _open_synced(path: str, flags: int) -> int:
    return os.open(path, flags | os.O_DSYNC, 0o600)


@contextmanager
def _atomic_file(path: Path) -> Iterator[BinaryIO]:
    if not path.parent.is_dir():
        raise click.UsageError(f"{path.parent} is not an existing directory")
    part = path.with_name(path.name + ".part")
    part.unlink(missing_ok=True)  # an existing file would keep its mode
    try:
        # Syncs each buffer. If a large file were written to the disk at once, the log of a node on the same disk would wait for it.
        with open(part, "wb", buffering=SYNCED_BYTES, opener=_open_synced) as file:
            yield file
            file.flush()
            os.fsync(file.fileno())
        part.rename(path)
    finally:
        part.unlink(missing_ok=True)
