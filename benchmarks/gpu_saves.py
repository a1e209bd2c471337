"""Counts what one save of a replicated state takes from the simulated GPUs, beside torch.distributed.checkpoint: `make bench-gpu`."""

import argparse
import gc
import json
import tempfile
import threading
import warnings
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import torch
import torch.distributed as dist
import torch.distributed.checkpoint as dcp

from benchmarks.section import write_section
from raftkv.torch._loop.agreement import prepare_votes, sum_of_workers
from raftkv.torch._loop.async_saves import group_for_saves
from raftkv.torch._loop.staging import write_async
from raftkv.torch._loop.verified_state import VerifiedState
from raftkv.torch.checkpoint import state_of

DOCUMENT = Path(__file__).parent.parent / "docs" / "reference/gpu-rules.md"
LAYERS = 16


class Cost(NamedTuple):
    """Sums over all workers. The bytes are multiples of the state's size."""

    copied: float
    peak_host: float
    synchronizations: int


def main() -> None:
    """Prints a table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("workers", type=int, nargs="*", default=[2, 4], help="numbers of workers, up to 8 (2 4)")
    parser.add_argument("--write", action="store_true", help="insert the table into docs/reference/gpu-rules.md")
    options = parser.parse_args()
    lines = ["| workers | save | device to host | peak host memory | synchronizations |", "|---|---|---|---|---|"]
    for workers in options.workers:
        for name, cost in costs(workers=workers, width=1024).items():
            lines.append(f"| {workers} | {name} | {cost.copied:.2f} | {cost.peak_host:.2f} | {cost.synchronizations} |")
    print("\n".join(lines))
    if options.write:
        write_section(DOCUMENT, "saves", "\n".join(lines))


def costs(*, workers: int, width: int) -> dict[str, Cost]:
    """For square linear layers with Adam, by the kind of save."""
    with tempfile.TemporaryDirectory() as root:
        torch.multiprocessing.start_processes(_measure, (workers, width, root), workers, start_method="fork")
        return {name: Cost(*each) for name, each in json.loads(Path(root, "costs").read_text()).items()}


def _measure(rank: int, workers: int, width: int, root: str) -> None:
    warnings.simplefilter("ignore")
    gc.freeze()
    torch.set_num_threads(1)
    torch.cuda.set_device(rank)
    dist.init_process_group("nccl", f"file://{root}/store", rank=rank, world_size=workers)
    prepare_votes()
    group = group_for_saves()
    torch.manual_seed(0)
    model = torch.nn.Sequential(*(torch.nn.Linear(width, width, bias=False) for _ in range(LAYERS))).cuda()
    optimizer = torch.optim.Adam(model.parameters())
    model(torch.ones(width).cuda()).sum().backward()
    optimizer.step()
    state = state_of(model, optimizer)
    verified = VerifiedState(state)
    folder = f"{root}/saved"

    def async_save() -> None:
        wait = write_async(verified.prepare_save(folder, {}), folder, group)
        wait()

    saves: dict[str, Callable[[], object]] = {
        "dcp.save": lambda: dcp.save(state, checkpoint_id=folder),
        "raftkv": lambda: dcp.save(verified.prepare_save(folder, {}), checkpoint_id=folder),
        "dcp.async_save": lambda: dcp.async_save(state, checkpoint_id=folder, process_group=group).result(),
        "raftkv, async_save": async_save,
    }
    state_bytes = 3 * sum(each.nbytes for each in model.parameters())
    found = {name: _cost_of(save, state_bytes) for name, save in saves.items()}
    if rank == 0:
        Path(root, "costs").write_text(json.dumps(found))


def _cost_of(save: Callable[[], object], state_bytes: int) -> Cost:
    import simulated_gpu as gpu  # noqa: PLC0415  # it exists only after the import of torch

    gc.collect()
    gpu.reset_peaks()
    before = [gpu.bytes_to_host(), gpu.host_bytes(), gpu.synchronizations()]
    threads = {*threading.enumerate()}
    save()
    for each in {*threading.enumerate()} - threads:  # it frees its copy only after the result, which would lower the next peak
        each.join()
    after = [gpu.bytes_to_host(), gpu.peak_host_bytes(), gpu.synchronizations()]
    copied, peak_host, synchronizations = sum_of_workers([now - then for now, then in zip(after, before, strict=True)])
    return Cost(copied / state_bytes, peak_host / state_bytes, synchronizations)


if __name__ == "__main__":
    main()
