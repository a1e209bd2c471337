"""The file in which agents leave the outcome of their job, for a batch script that outlives the job's own members."""

import os
from contextlib import suppress
from pathlib import Path

from raftkv._runtime.log_line import log_line
from raftkv.pb import rendezvous as pb


class OutcomeFile:
    """Has one word, and after `failed` the fatal exit code, if there is one. All agents write the same outcome, and `paused` or `unknown` never replaces one."""

    def __init__(self, path: str) -> None:
        self._path = Path(path).expanduser().absolute()

    def clear(self) -> None:
        """Removes the word of an earlier run."""
        with suppress(OSError):
            self._path.unlink()

    def record(self, status: pb.JobStatus, *, unknown: bool) -> None:
        """Writes nothing for a node that leaves a running job. `unknown`: the cluster has not confirmed the end of its workers."""
        try:
            if status.phase == pb.CLOSED:
                fresh = Path(f"{self._path}.{os.urandom(4).hex()}.new")
                code = f" {status.exit_code}" if status.exit_code else ""
                fresh.write_text(f"{pb.Outcome.Name(status.outcome).lower()}{code}\n", encoding="ascii")
                fresh.replace(self._path)
            elif status.paused or unknown:
                with suppress(FileExistsError), self._path.open("x", encoding="ascii") as file:
                    file.write("paused\n" if status.paused else "unknown\n")
        except OSError as error:
            log_line(f"cannot write the job's outcome to {self._path}: {error.strerror}")
