"""Measures what NCCL's options cost a cluster of three members: `python -m benchmarks.nccl_options` (needs no torch).

`nccl_replay` makes the calls of one node. With `--before`, the endpoint of another version alternates with this one, at the same members.

An endpoint writes the trace keys once a minute, which is far less than the noise of an idle member. So the writes of a
minute are counted at a separate cluster, and the cost of one is the mean of many in a row.
"""

import argparse
import json
import os
import statistics
import subprocess
import sys
from collections import defaultdict
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

from benchmarks import nccl_replay
from benchmarks.nccl_replay import COLLECTIVES_PER_S, GROUPS, RANKS_PER_NODE, Cost
from benchmarks.section import TRAINING_RESULTS, write_section
from raftkv.testing import Cluster

ROOT = Path(__file__).parent.parent
MEMBERS = 3
WORLD_SIZE = 512
LARGE_NODES = 1000
REPLAY_S = 3
MINUTE_S = 62
"""Includes the first write of the trace keys."""
TRACE_WRITES = 200

TRACES = f"`TORCH_NCCL_DESYNC_DEBUG`, {COLLECTIVES_PER_S} collectives a second: a minute"
POLLS = f"`TORCH_NCCL_PROPAGATE_ERROR`, {GROUPS} groups: a minute"
ALL_GATHER = f"symmetric memory, {WORLD_SIZE} ranks: an exchange"
REPLAYS = ((TRACES, "trace_writes", TRACE_WRITES), (POLLS, "polls", REPLAY_S), (ALL_GATHER, "all_gather", WORLD_SIZE))


class Measured(NamedTuple):
    """The costs of one node, by the labels of the rows."""

    now: Mapping[str, Cost]
    before: Mapping[str, Cost]
    """Empty without `--before`."""
    large_all_gather: Cost


def _replay(cluster: Cluster, source: Path, name: str, size: int) -> Cost:
    arguments = json.dumps([name, size, list(cluster.endpoints), [node.process.pid for node in cluster.nodes]])
    variables = os.environ | {"PYTHONPATH": os.pathsep.join([str(source), str(ROOT)])}
    output = subprocess.check_output([sys.executable, "-P", nccl_replay.__file__, arguments], env=variables)
    return Cost(*json.loads(output))


def _medians(samples: Mapping[str, list[Cost]]) -> dict[str, Cost]:
    return {label: Cost(*map(statistics.median, zip(*costs, strict=True))) for label, costs in samples.items()}


def measure(rounds: int, before: Path | None = None) -> Measured:
    """Takes a little more than a minute for three rounds."""
    ours: dict[str, list[Cost]] = defaultdict(list)
    theirs: dict[str, list[Cost]] = defaultdict(list)
    with Cluster(MEMBERS) as cluster, Cluster(1) as separate, ThreadPoolExecutor(2) as threads:
        minute = threads.submit(_replay, separate, ROOT, "traces", MINUTE_S)
        their_minute = None if before is None else threads.submit(_replay, separate, before, "traces", MINUTE_S)
        for number in range(rounds):
            print(f"NCCL's options: round {number + 1} of {rounds}", file=sys.stderr)
            for label, name, size in REPLAYS:
                ours[label].append(_replay(cluster, ROOT, name, size))
                if before is not None:
                    theirs[label].append(_replay(cluster, before, name, size))
        large = _replay(cluster, ROOT, "all_gather", LARGE_NODES * RANKS_PER_NODE)
        now, earlier = _medians(ours), _medians(theirs)
        now[TRACES] = _per_minute(now[TRACES], minute.result())
        if their_minute is not None:
            earlier[TRACES] = _per_minute(earlier[TRACES], their_minute.result())
    return Measured(now, earlier, large)


def _per_minute(write: Cost, minute: Cost) -> Cost:
    writes = round(minute.requests)
    return write.times(writes)._replace(requests=writes, keys_read=minute.keys_read)


def _cells(cost: Cost) -> list[str]:
    cpu_ms = 1000 * cost.member_cpu_s
    return [f"{cost.requests:,.0f}", f"{cost.keys_read:,.0f}", f"{cost.stored_bytes / 1000:,.1f}", f"{cpu_ms:,.0f}"]


def node_table(measured: Measured) -> Iterator[str]:
    """Yields the lines for one node. A cell with an arrow has the figure of `--before` first."""
    yield f"| one node of {RANKS_PER_NODE} ranks | requests | keys read | stored, kB | CPU of a member, ms |"
    yield "|---|---|---|---|---|"
    for label, cost in measured.now.items():
        versions = [_cells(each) for each in (measured.before.get(label), cost) if each is not None]
        yield f"| {label} | {' | '.join(map(' → '.join, zip(*versions, strict=True)))} |"


def large_table(measured: Measured) -> Iterator[str]:
    """Yields the lines for LARGE_NODES. Every member applies each write, and the members share the reads."""
    traces = measured.now[TRACES].times(LARGE_NODES)
    polls = measured.now[POLLS].times(LARGE_NODES)
    exchange = measured.large_all_gather.times(LARGE_NODES / MEMBERS)
    yield f"| NCCL's options | {LARGE_NODES:,} nodes, computed from one |"
    yield "|---|---|"
    yield f"| `TORCH_NCCL_DESYNC_DEBUG`, one busy group: share of a member's core, % | ~{100 * traces.member_cpu_s / 60:.1f} |"
    yield f"| that option: stored in an hour, MB | ~{60 * traces.stored_bytes / 1e6:,.0f} |"
    yield f"| `TORCH_NCCL_PROPAGATE_ERROR`, {GROUPS} groups on each node: requests in a minute | {polls.requests:,.0f} |"
    yield f"| that option: watches on a member | ~{GROUPS * LARGE_NODES / MEMBERS:,.0f} |"
    yield f"| symmetric memory, an exchange among all workers: CPU of a member, s | ~{exchange.member_cpu_s:,.0f} |"


def report(rounds: int, before: Path | None = None, *, write: bool = False) -> None:
    """Prints both tables, and with `write` inserts them into the manual."""
    measured = measure(rounds, before)
    method = f"Medians of {rounds} rounds; {os.cpu_count()} CPUs."
    if before is not None:
        method += " The figure before an arrow is that of the previous release's endpoint, in alternating rounds."
    sections = {"nccl options": [method, "", *node_table(measured)], "nccl sizes": list(large_table(measured))}
    for name, lines in sections.items():
        print("", *lines, sep="\n")
        if write:
            write_section(TRAINING_RESULTS, name, "\n".join(lines))


def main() -> None:
    """Measures only these rows of `benchmarks.stores`."""
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.nccl_options",
        description="Measure what the calls of NCCL's options cost a cluster.",
        epilog="example: python -m benchmarks.nccl_options --before ../raftkv-0.9.0",
    )
    parser.add_argument("--rounds", type=int, default=3, help="measurements for each median (default 3)")
    parser.add_argument("--before", type=Path, metavar="FOLDER", help="the source of the previous release, for comparison")
    parser.add_argument("--write", action="store_true", help="insert the tables into benchmarks/results/training.md")
    options = parser.parse_args()
    if options.before is not None and not (options.before / "raftkv" / "tcpstore").is_dir():
        parser.error(f"{options.before} has no raftkv/tcpstore: give the root of a checkout")
    report(options.rounds, options.before, write=options.write)


if __name__ == "__main__":
    main()
