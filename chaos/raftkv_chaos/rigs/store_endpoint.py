"""`raftkv store serve` as a process, because a TCPStore client may hold the interpreter's lock during a call."""

import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager

COMMAND = (sys.executable, "-m", "raftkv_cli.main")


@contextmanager
def endpoint(endpoints: str, job: str, round_name: str = "1") -> Iterator[int]:
    """Starts an endpoint and yields its port."""
    with endpoint_process(endpoints, job, round_name) as (port, _):
        yield port


@contextmanager
def endpoint_process(endpoints: str, job: str, round_name: str = "1") -> Iterator[tuple[int, int]]:
    """Starts an endpoint and yields its port and its process id."""
    arguments = [*COMMAND, "--endpoints", endpoints, "store", "serve", job, "--round", round_name]
    with subprocess.Popen(arguments, stdout=subprocess.PIPE, text=True) as process:
        try:
            assert process.stdout is not None
            yield int(process.stdout.readline().rpartition(":")[2]), process.pid
        finally:
            process.send_signal(signal.SIGTERM)
            process.wait(20)
    assert process.returncode == 0
