"""A command that runs on while a test talks with it: watch, lock, elect."""

import os
import selectors
import signal
import subprocess
import sys
from collections.abc import Sequence
from types import TracebackType
from typing import Self

from raftkv._runtime.clock import SystemClock
from raftkv_chaos.rigs.etcd import ETCDCTL
from tests.harness.preloaded import ForkedCommand

RAFTKV = (sys.executable, "-m", "raftkv_cli.main")
PROGRAMS = {"raftkv": RAFTKV, "etcdctl": (str(ETCDCTL),)}
PATIENCE_S = 60.0


class Conversation:
    """Any program. A context manager; the process never outlives it.

    raftkv is forked from a process that has it loaded. With `one_output`, its standard error is part of its output, to be read while
    it runs.
    """

    def __init__(self, command: Sequence[str], *, one_output: bool = False) -> None:
        (stdin, self._stdin), (self._stdout, stdout), (self._stderr, stderr) = (os.pipe() for _ in range(3))
        streams = {"stdin": stdin, "stdout": stdout, "stderr": stdout if one_output else stderr}
        if tuple(command[:3]) == RAFTKV:
            self._process = ForkedCommand(command[3:], **streams)
        else:
            self._process = subprocess.Popen(command, **streams, start_new_session=True)
        for descriptor in (stdin, stdout, stderr):
            os.close(descriptor)
        self._open = {self._stdin, self._stdout, self._stderr}
        self.output = b""
        self._clock = SystemClock()

    def send_line(self, line: bytes) -> None:
        """A line on its standard input."""
        os.write(self._stdin, line + b"\n")

    def read_until(self, *marks: bytes) -> bytes:
        """Reads its standard output until each mark has come; returns all output so far."""
        deadline = self._clock.now() + PATIENCE_S
        with selectors.DefaultSelector() as selector:
            selector.register(self._stdout, selectors.EVENT_READ)
            while not all(mark in self.output for mark in marks):
                assert selector.select(deadline - self._clock.now()), f"{marks} not in {self.output!r}"
                chunk = os.read(self._stdout, 1 << 16)
                assert chunk, f"it ended: {self.output!r} {self._rest()[1]!r}"
                self.output += chunk
        return self.output

    def send(self, number: signal.Signals) -> None:
        """To the process alone."""
        self._process.send_signal(number)

    def end(self, number: signal.Signals | None = None) -> tuple[int, bytes, bytes]:
        """Waits for its end, after a signal if one is given: exit code, all of its output, and what it complained."""
        if number is not None:
            self.send(number)
        output, error_texts = self._rest()
        return self._process.wait(PATIENCE_S), self.output + output, error_texts

    def _rest(self) -> list[bytes]:
        """Closes its standard input; returns what comes on its output and its standard error until both end."""
        self._close(self._stdin)
        rest = {self._stdout: b"", self._stderr: b""}
        deadline = self._clock.now() + PATIENCE_S
        with selectors.DefaultSelector() as selector:
            for descriptor in rest:
                selector.register(descriptor, selectors.EVENT_READ)
            while selector.get_map():
                ready = selector.select(deadline - self._clock.now())
                assert ready, f"it runs on: {rest}"
                for key, _ in ready:
                    chunk = os.read(key.fd, 1 << 16)
                    rest[key.fd] += chunk
                    if not chunk:
                        selector.unregister(key.fd)
        return list(rest.values())

    def _close(self, *descriptors: int) -> None:
        for descriptor in self._open.intersection(descriptors):
            self._open.remove(descriptor)
            os.close(descriptor)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        if self._process.poll() is None:
            self._process.kill()
            self._process.wait(PATIENCE_S)
        self._close(*self._open)


class CommandLine(Conversation):
    """One of PROGRAMS, with the endpoints of a cluster."""

    def __init__(self, program: Sequence[str], endpoints: Sequence[str], *arguments: str, one_output: bool = False) -> None:
        super().__init__([*program, f"--endpoints={','.join(endpoints)}", *arguments], one_output=one_output)
