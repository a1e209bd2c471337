"""The shared context of all measurements: targets, load generator, data folder, results and progress messages."""

import sys
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import ClassVar

from benchmarks.figures import BASELINE, CONTROL, INTERPRETED, Figures
from benchmarks.load import Load, LoadFailedError, LoadStats
from raftkv_chaos.rigs.etcd import EtcdCluster
from raftkv_chaos.rigs.raftkv import RaftkvCluster
from raftkv_chaos.rigs.server_cluster import ServerCluster

NODES = 3


class InterpretedCluster(RaftkvCluster):
    """Nodes of the checkout's source, also when PYTHONPATH has the compiled server (`make bench`)."""

    target: ClassVar[str] = INTERPRETED
    program: ClassVar[Sequence[str]] = ("env", "--unset=PYTHONPATH", *RaftkvCluster.program)


class ControlCluster(RaftkvCluster):
    """This build a second time, which shows the noise of a comparison."""

    target: ClassVar[str] = CONTROL


def baseline_cluster(python_path: str) -> type[ServerCluster]:
    """Returns the target whose nodes run another build of raftkv, which is in these folders."""

    class BaselineCluster(RaftkvCluster):
        target: ClassVar[str] = BASELINE
        program: ClassVar[Sequence[str]] = ("env", f"PYTHONPATH={python_path}", *RaftkvCluster.program)

    return BaselineCluster


def etcd_cluster(file: str) -> type[ServerCluster]:
    """Returns the target whose nodes run this program of etcd."""

    class ChosenEtcdCluster(EtcdCluster):
        program: ClassVar[Sequence[str]] = (file,)

    return ChosenEtcdCluster


def leader_first(cluster: ServerCluster) -> list[str]:
    """Returns the endpoints, the leader's first."""
    leader = cluster.leader().endpoint
    return sorted(cluster.endpoints, key=lambda endpoint: endpoint != leader)


@dataclass(frozen=True, slots=True)
class Bench:
    """One run of the benchmarks."""

    targets: Sequence[type[ServerCluster]]
    load: Load
    directory: Path
    figures: Figures = field(default_factory=Figures)

    def cluster(self, target: type[ServerCluster], purpose: str, *, size: int = NODES) -> ServerCluster:
        """Returns a new cluster, not started yet."""
        return target(self.directory / f"{purpose}-{target.target}", size=size)

    def targets_of(self, round_number: int) -> list[type[ServerCluster]]:
        """Returns the targets in the order of a round. They take turns at being first, so that a drift of the machine favours none."""
        first = (round_number - 1) % len(self.targets)
        return [*self.targets[first:], *self.targets[:first]]

    def repeat(self, purpose: str, rounds: int, measure: Callable[[ServerCluster, int], None], *, size: int = NODES) -> None:
        """Calls `measure` in each round with a new, running cluster of each target, and the number of the round."""
        for number in range(1, rounds + 1):
            for target in self.targets_of(number):
                self.log(f"{purpose} {number} of {rounds}: {target.target}")
                with self.cluster(target, f"{purpose}{number}", size=size) as cluster:
                    measure(cluster, number)

    def run_load(self, cluster: ServerCluster, operation: str, *options: str, clients: int, seconds: float) -> LoadStats | None:
        """Runs one workload. Failures and errors are added to the report; None: there are no results."""
        try:
            stats = self.load.run(operation, cluster.endpoints, clients=clients, seconds=seconds, options=options)
        except LoadFailedError as error:
            self.failed(cluster.target, error)
            return None
        if stats.errors:
            self.figures.failures.append(f"{cluster.target}: {operation}, {clients} clients: {stats.errors} errors")
        return stats

    def log(self, message: str) -> None:
        """Prints a progress message to stderr."""
        sys.stderr.write(f"{message}\n")

    def failed(self, name: str, error: Exception) -> None:
        """Adds a failed measurement to the report. The run continues."""
        self.figures.failures.append(f"{name}: {str(error).splitlines()[0]}")
        self.log(f"{name}: {error}")
