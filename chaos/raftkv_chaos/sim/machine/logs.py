"""The logs of simulated nodes and clients: dropped, or kept for a report. During the fault `logs` they go to a full disk instead."""

import asyncio
import logging
import os
import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any

import structlog

from raftkv.server.node.logs import configure_logs
from raftkv_chaos.sim.machine.machine_time import current
from raftkv_chaos.sim.machine.sockets import CURRENT_HOST
from raftkv_jepsen.history import LEADER, Event

FULL = "/dev/full"
"""Every write fails with ENOSPC (full(4))."""
_MEMBER_ID = re.compile(r"\b[0-9a-f]{12,20}\b")


def with_node_numbers(text: str, numbers: Mapping[int, int]) -> str:
    """Replaces member ids, decimal or hexadecimal, by the numbers that faults have for their nodes."""
    names = {form: str(number) for member_id, number in numbers.items() for form in (f"{member_id}", f"{member_id:x}")}
    return _MEMBER_ID.sub(lambda found: names.get(found[0].lstrip("0"), found[0]), text)


def with_leaders(events: list[Event], elected: Mapping[int, tuple[float, int]], numbers: Mapping[int, int]) -> list[Event]:
    """Returns the history with an event for each election. `elected`: the time and the leader's member id, by term."""
    leaders = [
        Event("receive", "cluster", LEADER, {"member": numbers.get(leader), "term": term}, time=time)
        for term, (time, leader) in elected.items()
    ]
    return sorted([*leaders, *events], key=lambda event: event.time or 0.0)


class Journal(logging.Handler):
    """The log lines of all processes and the messages of Raft, each with its virtual time."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        super().__init__()
        self._loop = loop
        self.lines: list[str] = []
        self.messages: list[str] = []

    def add(self, source: str, text: str) -> None:
        """Adds a log line."""
        self.lines.append(f"{self._loop.time():10.6f}  {source:12}  {text}")

    def add_message(self, message: object) -> None:
        """Adds a message that a node sends."""
        self.messages.append(f"{self._loop.time():10.6f}  {message!r:.400}")

    def emit(self, record: logging.LogRecord) -> None:
        self.add(self._source(), f"{record.levelname.lower()} {record.getMessage()}")

    def process(self, _logger: object, level: str, fields: Any) -> Any:
        """A processor of structlog."""
        self.add(self._source(), " ".join((level, str(fields.pop("event")), *(f"{k}={v}" for k, v in fields.items()))))
        raise structlog.DropEvent

    def _source(self) -> str:
        """A client's loop has a name, the tasks of a node have its host, and its other callbacks run in its steps."""
        host = CURRENT_HOST.get(None) if asyncio._get_running_loop() and asyncio.current_task() else None
        return getattr(asyncio._get_running_loop(), "name", "") or getattr(host.time if host else current(), "name", "")


@contextmanager
def captured_logs(journal: Journal | None) -> Iterator[None]:
    """Within the block, log lines go to the journal. Without one they are dropped."""
    before, disabled, clients = structlog.get_config(), logging.root.manager.disable, logging.getLogger("raftkv")
    handlers, propagate = clients.handlers, clients.propagate
    structlog.configure(
        processors=[journal.process] if journal else before["processors"],
        wrapper_class=structlog.make_filtering_bound_logger(logging.INFO if journal else logging.CRITICAL),
        cache_logger_on_first_use=False,
    )
    clients.handlers, clients.propagate = [journal or logging.NullHandler()], False
    logging.disable(disabled if journal else logging.CRITICAL)
    try:
        yield
    finally:
        structlog.configure(**before)
        clients.handlers, clients.propagate = handlers, propagate
        logging.disable(disabled)


class LogDisks:
    """The disks for log files of all nodes."""

    def __init__(self) -> None:
        self._descriptors: list[int] = []
        self._config = structlog.get_config()

    def fill(self) -> None:
        """Makes all writes of log lines fail."""
        self.empty()
        outputs = configure_logs("debug", "console", (FULL,))
        structlog.configure(cache_logger_on_first_use=False)  # otherwise other runs in this process would log there, too
        self._descriptors = list(outputs._descriptors.values())

    def empty(self) -> None:
        """Reverts `fill`."""
        structlog.configure(**self._config)
        for descriptor in self._descriptors:
            os.close(descriptor)
        self._descriptors = []
