"""Structured logs, by default to standard error.

They never contain values, passwords or tokens. Only audit lines and slow requests name keys. Lines about a traced request have its trace id.
"""

import logging
import os
import select
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import TextIO, cast

import structlog

from raftkv._net.tracing import current
from raftkv.errors import ConfigError

LEVELS = {"debug": logging.DEBUG, "info": logging.INFO, "warn": logging.WARNING, "error": logging.ERROR}
LEVELS |= dict.fromkeys(("panic", "fatal"), logging.ERROR)
STREAMS = {"stdout": 1, "stderr": 2, "default": 2, "systemd/journal": 2}
"""File descriptors by etcd's names for them."""
PIPE_BUF = select.PIPE_BUF
"""The number of bytes that a pipe takes without blocking when poll(2) reports that it is writable (POSIX)."""


def configure_logs(level: str, style: str, outputs: Sequence[str] = ("stderr",)) -> LogOutputs:
    """Writes log lines of at least `level` to standard error, standard output or files, as `console` or `json`.

    Raises:
        ConfigError: a file cannot be opened for appending.
    """
    target = LogOutputs(outputs)
    renderer: structlog.typing.Processor = (
        structlog.processors.JSONRenderer()
        if style == "json"
        else structlog.dev.ConsoleRenderer(colors=target.colored, exception_formatter=structlog.dev.plain_traceback)
    )
    structlog.configure(
        processors=[
            structlog.contextvars.merge_contextvars,
            _add_trace_id,
            structlog.processors.add_log_level,
            structlog.processors.TimeStamper(fmt="iso", utc=True),
            *([structlog.processors.format_exc_info] if style == "json" else []),
            renderer,
        ],
        wrapper_class=structlog.make_filtering_bound_logger(LEVELS[level]),
        logger_factory=structlog.WriteLoggerFactory(cast("TextIO", target)),
        cache_logger_on_first_use=True,
    )
    return target


class LogOutputs:
    """Writes each log line to several outputs. An output that does not take a line at once loses it, and the node continues:
    the disk may be full, or the reader of a pipe may have ended or stalled.
    """

    def __init__(self, outputs: Sequence[str]) -> None:
        """Raises ConfigError if a file cannot be opened for appending."""
        _occupy_standard_streams()
        self._descriptors = {output: STREAMS.get(output) or _open(output) for output in dict.fromkeys(outputs)}

    @property
    def colored(self) -> bool:
        """Whether all outputs are terminals."""
        return all(os.isatty(descriptor) for descriptor in self._descriptors.values())

    def write(self, text: str) -> int:
        """Writes one line. Called by structlog."""
        data = text.encode(errors="backslashreplace")
        for descriptor in set(self._descriptors.values()):
            _write_or_drop(descriptor, data)
        return len(text)

    def flush(self) -> None:
        """No-op: nothing is buffered."""

    def reopen(self) -> None:
        """Reopens the files by their names, after logrotate has moved them.

        Raises:
            ConfigError: a file cannot be opened. Its lines still go to the old one.
        """
        for output in self._descriptors.keys() - STREAMS.keys():
            opened = _open(output)
            os.dup2(opened, self._descriptors[output], inheritable=False)
            os.close(opened)


def _occupy_standard_streams() -> None:
    """Opens /dev/null for standard streams that are closed. Otherwise the next file of the database would get that descriptor,
    and log lines.
    """
    while (descriptor := os.open(os.devnull, os.O_RDWR)) <= STREAMS["stderr"]:
        pass
    os.close(descriptor)


def _open(output: str) -> int:
    try:
        return os.open(Path(output), os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC, 0o644)
    except OSError as error:
        raise ConfigError(f"--log-outputs: cannot write to {output}: {error.strerror}") from error


def _write_or_drop(descriptor: int, data: bytes) -> None:
    """Writes without ever blocking. Does not change the descriptor's flags, because other processes may share it."""
    while data and _is_writable(descriptor):
        try:
            written = os.write(descriptor, data[:PIPE_BUF])
        except OSError:
            return
        data = data[written:]


def _is_writable(descriptor: int) -> bool:
    ready = select.poll()
    ready.register(descriptor, select.POLLOUT)
    try:
        return bool(ready.poll(0))
    except OSError:  # poll(2) takes no more descriptors than `ulimit -n` allows
        with suppress(OSError, ValueError):  # the latter: the descriptor is too high for select(2)
            return bool(select.select([], [descriptor], [], 0)[1])
        return False


def _add_trace_id(_logger: object, _method: str, event: structlog.typing.EventDict) -> structlog.typing.EventDict:
    context = current.get()
    if context is not None:
        event.setdefault("trace_id", context.trace_hex)
    return event
