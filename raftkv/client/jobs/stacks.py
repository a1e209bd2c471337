"""The stack of a training loop, for the report of a hang."""

import re
import sys
from collections.abc import Iterable

from raftkv.pb.rendezvous import Stack, WorkerProcess
from raftkv.training.observer.activities import ON_HOST, activities
from raftkv.training.observer.frames import MAX_FRAMES, calls_of, stack_text
from raftkv.training.observer.sitecustomize import is_library

MAX_NAMED = 16
_WAITS_FOR_OTHERS = re.compile(r"torch/(distributed/(?!elastic/|checkpoint/)|autograd/|nn/parallel/)|jax/_src/|multihost_utils")
"""Files whose functions, as the innermost call, mostly wait for other workers. DDP waits in the backward pass."""


def stack_of(thread: int) -> tuple[str, bool]:
    """The innermost calls of a thread, and whether it seems to wait for other workers. Reads no source, because the disk may hang."""
    calls = calls_of(thread)
    if not calls:
        return "", False
    codes = [code for code, _ in calls[:MAX_FRAMES]]
    waits = _WAITS_FOR_OTHERS.search(codes[0].co_filename) or any(code.co_name == "stop_at" for code in codes)
    return stack_text(calls), bool(waits)


def may_wait_for_device(thread: int) -> bool:
    """Whether a process group of torch has another backend than gloo, and a thread is not seen in work on the host. Calls no torch."""
    world = getattr(sys.modules.get("torch.distributed.distributed_c10d"), "_world", None)
    configs = list(getattr(world, "pg_backend_config", {}).values())  # such as `cpu:gloo,cuda:nccl`
    on_device = any(not backend.endswith("gloo") for config in configs for backend in config.split(","))
    return on_device and ON_HOST.isdisjoint(activities(calls_of(thread), is_library))


def merge_stacks(stacks: Iterable[Stack]) -> list[Stack]:
    """Merges equal stacks. The rarest comes first, and of equally rare ones that which does not wait for other workers."""
    groups: dict[str, list[tuple[int, str]]] = {}
    processes: dict[int, WorkerProcess] = {}
    for stack in stacks:
        processes |= {each.rank: each for each in stack.processes}
        groups.setdefault(stack.text, []).extend(zip(stack.ranks, stack.nodes, strict=False))
    merged = []
    for text, group in groups.items():
        named = sorted(group)[:MAX_NAMED]
        merged.append(
            Stack(text=text, workers=len(group), ranks=[rank for rank, _ in named], nodes=[node for _, node in named])
        )
        merged[-1].processes.extend(processes[rank] for rank, _ in named if rank in processes)

    def order(stack: Stack) -> tuple[int, bool, list[int]]:
        return stack.workers, bool(_WAITS_FOR_OTHERS.search(stack.text.rpartition("\n")[2])), list(stack.ranks)

    return sorted(merged, key=order)


def format_stacks(stacks: Iterable[Stack]) -> str:
    """The stacks of a hang, each below the workers that have it."""
    lines = []
    for stack in stacks:
        named = ", ".join(f"rank {rank} on {node}" for rank, node in zip(stack.ranks, stack.nodes, strict=True))
        more = stack.workers - len(stack.ranks)
        lines.append(f"{named} and {more} more:" if more else f"{named}:")
        text = stack.text or "no stack: the process stands still, or a call holds the interpreter's lock"
        lines += [f"  {line}" for line in text.splitlines()]
    return "\n".join(lines)


def format_processes(stacks: Iterable[Stack]) -> str:
    """The processes of the named workers, with their children and threads."""
    lines = []
    for process in (each for stack in stacks for each in stack.processes):
        facts = [f"process {process.pid} is rank {process.rank}"]
        if process.activity:
            facts.append(process.activity)
        if process.still_ms >= 1000:
            facts.append(f"has begun no collective for {process.still_ms // 1000} s")
        lines.append(", ".join(facts))
        if process.children:
            lines.append(f"  children: {', '.join(process.children)}")
        lines += [f"  {line}" for line in process.threads.splitlines()]
    return "\n".join(lines)
