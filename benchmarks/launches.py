"""Measures whole launches of torchrun, from the command to its exit, for a job of two workers and one collective (needs torch).

    python -m benchmarks.launches --write

The targets take turns. One more turn comes first and is not counted, because it compiles the bytecode that pip would have installed.
"""

import argparse
import os
import statistics
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path

from benchmarks.kills import CLOCK, LIMIT_S
from benchmarks.section import TRAINING_RESULTS, write_section
from raftkv.testing.ports import Ports
from raftkv_chaos.rigs.raftkv import RaftkvCluster
from raftkv_chaos.rigs.torchrun import TORCHRUN, Torchrun, rendezvous_flags

PROGRAM = """
import torch
import torch.distributed as dist

dist.init_process_group("gloo")
dist.all_reduce(torch.ones(1))
dist.destroy_process_group()
"""


def launch(flags: Sequence[str], folder: Path) -> float:
    """Returns the seconds. Raises RuntimeError if the job fails."""
    environment = {"PYTHONPYCACHEPREFIX": str(folder / "bytecode"), **os.environ, "PYTHONDONTWRITEBYTECODE": ""}
    arguments = [*TORCHRUN, "--nproc-per-node=2", "--local-addr=127.0.0.1", *flags, "train.py"]
    began = CLOCK.now()
    agent = Torchrun("agent", arguments, folder, environment, directory=folder)
    try:
        if agent.process.wait(LIMIT_S):
            raise RuntimeError(agent.log_tail())
    finally:
        agent.end()
    return CLOCK.now() - began


def table(times: int) -> str:
    """Measures each target so many times."""
    seconds: dict[str, list[float]] = {}
    with tempfile.TemporaryDirectory() as scratch, Ports() as ports, RaftkvCluster(Path(scratch, "cluster"), size=3) as cluster:
        Path(scratch, "train.py").write_text(PROGRAM)
        embed = f"--rdzv-conf=embed=true,embed_dir={scratch}/members"
        for turn in range(times + 1):
            job = f"launch-{turn}"
            targets = {
                "c10d": rendezvous_flags(job, f"127.0.0.1:{ports.take()}", "c10d"),
                "raftkv, a standing cluster": rendezvous_flags(job, ",".join(cluster.endpoints)),
                "raftkv, `embed=true`": [*rendezvous_flags(job, f"127.0.0.1:{ports.take()}"), embed],
            }
            for name, flags in targets.items():
                took = launch(flags, Path(scratch))
                print(f"{name}: {took:.1f} s", file=sys.stderr)
                if turn:
                    seconds.setdefault(name, []).append(took)
    lines = [
        f"Seconds from the command to its exit; {times} alternating runs; {os.cpu_count()} CPUs.",
        "",
        "| rendezvous | median | range | above c10d |",
        "|---|---|---|---|",
    ]
    for name, each in seconds.items():
        median = statistics.median(each)
        above = median - statistics.median(seconds["c10d"])
        lines.append(f"| {name} | {median:.1f} | {min(each):.1f} to {max(each):.1f} | {above:.1f} |")
    return "\n".join(lines)


def main() -> None:
    """Prints the table, and with --write inserts it into benchmarks/results/training.md."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--times", type=int, default=5, help="number of launches for the median (5)")
    parser.add_argument("--write", action="store_true", help="insert the table into benchmarks/results/training.md")
    options = parser.parse_args()
    text = table(options.times)
    print(text)
    if options.write:
        write_section(TRAINING_RESULTS, "launches", text)


if __name__ == "__main__":
    main()
