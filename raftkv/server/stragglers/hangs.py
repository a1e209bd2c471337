"""The report of a hang. When one worker hangs, the others soon wait for it, so the first to reach its limit may be healthy.

Of the workers that stand still, the suspects are given by the first of these that applies to some of them, but not to all:

    no heartbeats any more      its process is stopped, or a call holds the interpreter's lock
    not in a collective         by its stack
    a rare stack                more than half of the workers share another one
    a late heartbeat            it has stopped shortly before the limit
    the lowest step

If none does, no worker is blamed. Nor is one that may be waiting for its device, while its heartbeats arrive: when a collective stalls on
all GPUs, each rank stops at its next synchronization, such as a `loss.item()` that only rank 0 calls. Its node is named as doubtful.
"""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence

from raftkv.pb.rendezvous import STARTUP, UNWATCHED, Hang, JobHang, Stack
from raftkv.server.stragglers.job import JobHeartbeats
from raftkv.server.stragglers.worker import WorkerHeartbeats

MAX_NAMED = 16
"""Nodes that the report of a hang names, and workers for each stack."""
MAX_REPORTED_STACKS = 4
SILENT_INTERVALS = 2.5
"""A worker is silent after so many intervals without a heartbeat."""


def hang_of(heartbeats: JobHeartbeats, ranks: Mapping[str, int], now: float) -> JobHang:
    """Reports `heartbeats.hung`, and the workers that stand still with them. `ranks`: of all nodes of the world."""
    first = heartbeats.hung[0]
    still_s, least_s = first.still_for(now), heartbeats.unexcused_for(first, now) / 2
    watched = [worker for worker in heartbeats.workers.values() if worker.section != UNWATCHED]
    still = list(dict.fromkeys([*heartbeats.hung, *(each for each in watched if each.still_for(now) > least_s)]))
    differing = [some for some in _candidates(heartbeats, still, now) if 0 < len(some) < len(still)]
    certain = ([each for each in some if not each.may_wait_for_device or heartbeats.is_late(each, now)] for some in differing)
    suspects = next((some for some in certain if some), [])
    blamed = list(dict.fromkeys(worker.node for worker in suspects))
    if first.section == STARTUP and not blamed and all(worker.in_collective for worker in still):
        heard = {node for node, _ in heartbeats.workers}
        blamed = [node for node in ranks if node not in heard]
    doubtful = differing[0] if differing and not blamed else []
    hang = Hang(
        nodes=list(dict.fromkeys([*blamed, *(worker.node for worker in still)]))[:MAX_NAMED],
        suspects=min(len(blamed), MAX_NAMED),
        workers=len(still),
        whole_job=len(still) == len(watched),
        step=first.step,
        still_ms=round(1000 * still_s),
        section=first.section,
    )
    named = [JobHang.Suspect(rank=ranks[worker.node], worker=worker.worker) for worker in suspects]
    return JobHang(
        hang=hang,
        stacks=_stacks(list(dict.fromkeys([*suspects, *doubtful, *still])), ranks),
        suspects=named,
        doubtful_nodes=list(dict.fromkeys(worker.node for worker in doubtful))[:MAX_NAMED],
    )


def silent_startup(nodes: Sequence[str], still_s: float) -> JobHang:
    """Reports a world from which no heartbeat has come within startup_timeout_ms."""
    hang = Hang(nodes=nodes[:MAX_NAMED], workers=len(nodes), whole_job=True, still_ms=round(1000 * still_s), section=STARTUP)
    return JobHang(hang=hang)


def _candidates(heartbeats: JobHeartbeats, still: Sequence[WorkerHeartbeats], now: float) -> Iterator[list[WorkerHeartbeats]]:
    silent_since = now - SILENT_INTERVALS * heartbeats.again_ms / 1000
    yield [worker for worker in still if worker.last_heartbeat_at < silent_since]
    if any(worker.in_collective for worker in still):
        yield [worker for worker in still if worker.stack and not worker.in_collective]
    usual, count = Counter(worker.stack for worker in still).most_common(1)[0]
    if usual and 2 * count > len(still):
        yield [worker for worker in still if worker.stack not in {"", usual}]
    yield [worker for worker in still if heartbeats.is_late(worker, now)]
    lowest = min(worker.step for worker in still)
    yield [worker for worker in still if worker.step == lowest]


def _stacks(workers: Sequence[WorkerHeartbeats], ranks: Mapping[str, int]) -> list[Stack]:
    by_text: dict[str, list[tuple[int, str]]] = {}
    for worker in workers:
        by_text.setdefault(worker.stack, []).append((ranks[worker.node] * worker.workers + worker.worker, worker.node))
    stacks = []
    for text, group in list(by_text.items())[:MAX_REPORTED_STACKS]:
        numbers, nodes = zip(*sorted(group)[:MAX_NAMED], strict=True)
        stacks.append(Stack(text=text, workers=len(group), ranks=numbers, nodes=nodes))
    return stacks if any(by_text) else []
