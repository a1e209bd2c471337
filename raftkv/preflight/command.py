"""Runs a command of the operator. The check passes if its exit status is 0; the end of its output is kept."""

import os
import shlex
import signal
import subprocess
import tempfile
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import IO

from raftkv.preflight.check import DEFAULT_TIMEOUT_S, CheckResult

KEPT_BYTES = 4096


@dataclass(frozen=True, slots=True)
class CommandCheck:
    """Runs the command without a shell, in a process group of its own, which is killed after the timeout."""

    command: Sequence[str]
    timeout_s: float = DEFAULT_TIMEOUT_S
    environment: Mapping[str, str] = field(default_factory=dict)
    """Added to the environment of this process."""

    @property
    def name(self) -> str:
        return f"command:{shlex.join(self.command)}"

    def run(self) -> CheckResult:
        """Waits for the command."""
        with tempfile.TemporaryFile() as output:  # with a pipe, a background process that inherits it would block us
            try:
                status = self._run(output)
            except OSError as error:
                return CheckResult(self.name, passed=False, text=f"cannot be run: {error.strerror}")
            return CheckResult(self.name, passed=status == 0, text=self._text(status), output=_end_of(output))

    def _run(self, output: IO[bytes]) -> int | None:
        """Returns the exit status, or None after a timeout."""
        with subprocess.Popen(  # noqa: S603 (the operator chooses the command)
            self.command,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=subprocess.STDOUT,
            env={**os.environ, **self.environment},
            start_new_session=True,
        ) as process:
            try:
                return process.wait(self.timeout_s)
            except subprocess.TimeoutExpired:
                os.killpg(process.pid, signal.SIGKILL)
                return None

    def _text(self, status: int | None) -> str:
        if status is None:
            return f"took longer than {self.timeout_s:g} s"
        if status < 0:
            return f"killed by signal {-status}"
        return f"exit status {status}"


def _end_of(output: IO[bytes]) -> str:
    size = output.seek(0, os.SEEK_END)
    output.seek(max(0, size - KEPT_BYTES))
    return output.read().decode(errors="replace").strip()
