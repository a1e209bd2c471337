"""Runs etcdload, the load generator. It uses etcd's own Go client for both targets, so that neither has an advantage."""

import json
import shutil
import subprocess
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

FOLDER = Path(__file__).parent / "etcdload"
LIBRARY = Path("/usr/share/gocode/src/go.etcd.io/etcd/clientv3")
PACKAGES = "apt-get install golang-go golang-etcd-server-dev"
GRACE_S = 60.0


class ToolMissingError(Exception):
    """The load generator or a peer is not available. The message names the missing packages."""


class LoadFailedError(Exception):
    """A workload returned no results."""


@dataclass(frozen=True, slots=True)
class LoadStats:
    """The statistics of a workload's clients."""

    requests: int
    errors: int
    per_second: float
    p50_ms: float
    p99_ms: float


def build(output: Path) -> Load:
    """Compiles etcdload, which takes a second or two because Go caches the library."""
    if shutil.which("go") is None or not LIBRARY.exists():
        raise ToolMissingError(f"the load generator needs Go and etcd's client library: {PACKAGES}")
    done = subprocess.run([str(FOLDER / "build.sh"), str(output)], capture_output=True, text=True, check=False)
    if done.returncode:
        raise ToolMissingError(f"cannot compile the load generator: {done.stderr.strip()}")
    return Load(output)


@dataclass(frozen=True, slots=True)
class Load:
    """A compiled etcdload."""

    program: Path
    access: Sequence[str] = ()
    """These options name the certificates of every workload."""

    def run(
        self, operation: str, endpoints: Sequence[str], *, clients: int, seconds: float, options: Sequence[str] = ()
    ) -> LoadStats:
        """Runs one workload and returns its statistics."""
        command = [
            str(self.program),
            f"-endpoints={','.join(endpoints)}",
            f"-op={operation}",
            f"-clients={clients}",
            f"-dur={seconds}s",
            *self.access,
            *options,
        ]
        try:
            done = subprocess.run(command, capture_output=True, text=True, timeout=seconds + GRACE_S, check=False)
        except subprocess.TimeoutExpired:
            raise LoadFailedError(f"{operation} did not finish {GRACE_S:.0f} s after its duration") from None
        if done.returncode:
            raise LoadFailedError(f"{operation} with {clients} clients: {(done.stdout + done.stderr).strip()[-300:]}")
        return parse(done.stdout)


def parse(line: str) -> LoadStats:
    """Parses the JSON line that etcdload prints."""
    fields = json.loads(line)
    return LoadStats(
        requests=fields["count"],
        errors=fields["errors"],
        per_second=fields.get("keys_per_second", fields["per_second"]),
        p50_ms=fields["p50_ms"],
        p99_ms=fields["p99_ms"],
    )
