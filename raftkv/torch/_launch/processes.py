"""What Linux shows of a worker's process, and the answers to `raftkv job stacks` and `job profile`."""

import asyncio
import re
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from random import Random, SystemRandom

from raftkv.client.jobs.live_stacks import MAX_SAMPLING_S
from raftkv.client.jobs.observers import Observation
from raftkv.client.jobs.samples import Samples
from raftkv.client.jobs.tracks import Track
from raftkv.pb.rendezvous import Stack, StacksRequest, WorkerProcess, WorkerReading
from raftkv.preloaded.proxies import worker_behind
from raftkv.torch._launch.failures import SEARCH_S, WorkerDiagnosis, described
from raftkv.training.observer.sitecustomize import STACK, THREADS
from raftkv.training.round_end.record import activity_text

MAX_CHILDREN = 32
SAMPLE_S = 0.05
_KERNEL_WAITS = {
    WorkerReading.FILE: r"pipe_(read|write)|wait_for_partner|fifo_open|folio_wait|wait_on_page|io_schedule|nfs|rpc_wait|request_wait_answer",
    WorkerReading.CHILD_PROCESS: r"^do_wait$",
    WorkerReading.LOCK: r"lock_inode_wait|fcntl_setlk",
}
"""The functions of the kernel in which a thread sleeps during a call that has no Python frame, such as `read`."""


def add_process(reading: WorkerReading, pid: int) -> None:
    """Adds the id of a running worker, and what its main thread waits for in the kernel."""
    reading.pid = worker_behind(pid)
    function = _read(f"/proc/{reading.pid}/wchan")
    for activity, pattern in _KERNEL_WAITS.items():
        if re.search(pattern, function):
            reading.activity = reading.activity or activity
            reading.on_host = True


def state_of_silent(pid: int, track: Track) -> WorkerReading.State:
    """A worker that has only just fallen silent may be dying."""
    status = _read(f"/proc/{worker_behind(pid)}/status")
    if re.search(r"^CoreDumping:\s+1", status, re.MULTILINE):
        return WorkerReading.CRASHED
    if re.search(r"^State:\s+[Tt]", status, re.MULTILINE):
        return WorkerReading.STOPPED
    return WorkerReading.SILENT if track.missed_polls else WorkerReading.UNKNOWN


async def answer(workers: WorkerDiagnosis, running: Mapping[int, int], request: StacksRequest) -> list[Stack]:
    """`running`: process ids, by local rank."""
    if request.sample_ms:
        return await _sample(workers, min(request.sample_ms / 1000, MAX_SAMPLING_S), SystemRandom())
    return await asyncio.to_thread(_stacks, workers, running, request)


async def _sample(workers: WorkerDiagnosis, seconds: float, random: Random) -> list[Stack]:
    """The moments are random, so that they do not follow the rhythm of the steps. Empty if the workers restart meanwhile."""
    loop, observers, ranks = asyncio.get_running_loop(), workers.observers, workers.ranks
    if observers is None:
        return []
    samples = {worker: Samples() for worker in range(len(ranks))}
    deadline = loop.time() + seconds
    while loop.time() < deadline:
        if workers.ranks is not ranks:
            return []
        observers.sample(samples)
        await asyncio.sleep(random.uniform(0, 2 * SAMPLE_S))
    observers.sample({})
    return [Stack(ranks=[rank], processes=[samples[worker].sums(rank)]) for worker, rank in enumerate(ranks)]


def _stacks(workers: WorkerDiagnosis, running: Mapping[int, int], request: StacksRequest) -> list[Stack]:
    """One for each worker. Blocks."""
    seen = workers.observe(running, 2 * SEARCH_S, THREADS if request.threads else STACK)
    tracks = {} if workers.observers is None else workers.observers.tracks()
    children = _children()
    found = []
    for worker, rank in enumerate(workers.ranks):
        observation = seen.get(worker)
        if worker not in running or (observation is not None and observation.exiting):
            found.append(Stack(text="no stack: its program has ended", ranks=[rank]))
            continue
        track = Track() if observation is None else tracks.get(worker, Track())
        reading = WorkerReading(activity=track.reading.activity)
        add_process(reading, running[worker])
        own = children.get(reading.pid, [])
        process = WorkerProcess(
            rank=rank, pid=reading.pid, activity=activity_text(reading.activity), children=own[:MAX_CHILDREN]
        )
        if len(own) > MAX_CHILDREN:
            process.children.append(f"and {len(own) - MAX_CHILDREN} more")
        process.still_ms = round(1000 * track.still_s) if track.counters else 0
        process.threads = "" if observation is None else observation.threads
        found.append(Stack(text=_stack_text(observation), ranks=[rank], processes=[process]))
    return found


def _stack_text(seen: Observation | None) -> str:
    if seen is None:
        return (
            "no stack: it stands still, a call holds the interpreter's lock, it has not imported torch, "
            "or torchrun has not started Python itself"
        )
    return f"{seen.stack}\nwhile handling {described(seen.chain[0])}" if seen.chain else seen.stack


def _children() -> dict[int, list[str]]:
    """Id, name and state of all processes, by parent. Command lines may have secrets, and reading one can block."""
    children: dict[int, list[str]] = {}
    for pid in sorted(int(each.name) for each in Path("/proc").glob("[0-9]*")):
        fields = dict(re.findall(r"^(Name|State|PPid):\t(.*)", _read(f"/proc/{pid}/status"), re.MULTILINE))
        if fields:
            children.setdefault(int(fields["PPid"]), []).append(f"{pid} {fields['Name']} {fields['State'].partition(' ')[2]}")
    return children


def _read(path: str) -> str:
    with suppress(OSError):
        return Path(path).read_text(errors="replace")
    return ""
