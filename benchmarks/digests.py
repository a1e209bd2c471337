"""The CPU time that verification adds to a save and to a load under DDP: `python -m benchmarks.digests [WORKERS]`. It needs torch.

TMPDIR chooses the file system.
"""

import argparse
import shutil
import statistics
import tempfile
import time
import warnings
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager

import torch
import torch.distributed as dist
import torch.distributed.checkpoint as dcp

from benchmarks.section import TRAINING_RESULTS, write_section
from raftkv.torch._loop.verified_state import VerifiedState
from raftkv.torch.checkpoint import state_of

ROUNDS = 11


def main() -> None:
    """Starts the workers."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("workers", type=int, nargs="?", default=1, help="number of workers (1)")
    parser.add_argument("--write", action="store_true", help="insert the table into benchmarks/results/training.md")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as root:
        torch.multiprocessing.start_processes(measure, (options, root), options.workers, start_method="fork")


def measure(rank: int, options: argparse.Namespace, root: str) -> None:
    """Prints the medians of all workers' time together, for four layers of a transformer with Adam, and a mean loss of each rank."""
    dist.init_process_group("gloo", f"file://{root}/store", rank=rank, world_size=options.workers)
    torch.manual_seed(0)
    warnings.simplefilter("ignore")
    torch.set_num_threads(1)
    model = torch.nn.Sequential(*(torch.nn.TransformerEncoderLayer(512, 8) for _ in range(4)))
    optimizer = torch.optim.Adam(model.parameters())
    wrapper = torch.nn.parallel.DistributedDataParallel(model)
    wrapper(torch.ones(1, 512)).sum().backward()
    optimizer.step()
    state, seconds = state_of(model, optimizer, loss=float(rank)), defaultdict(list)

    @contextmanager
    def timed(name: str) -> Iterator[None]:
        start = time.process_time()
        yield
        dist.all_reduce(spent := torch.tensor(time.process_time() - start))
        seconds[name].append(spent.item())

    @contextmanager
    def shared_folder() -> Iterator[str]:
        yield f"{root}/saved"
        if rank == 0:
            shutil.rmtree(f"{root}/saved")
        dist.barrier()

    for _ in range(ROUNDS):
        with shared_folder() as folder:
            with timed("save"):
                dcp.save(state, checkpoint_id=folder)
            with timed("load"):
                dcp.load(state, checkpoint_id=folder)
        with shared_folder() as folder:
            with timed("verified save"):
                dcp.save(VerifiedState(state).prepare_save(folder, {}), checkpoint_id=folder)
            with timed("verified load"):
                VerifiedState(state).load(folder, 1, {})
    dist.destroy_process_group()
    if rank:
        return
    megabytes = 3 * sum(each.nbytes for each in model.parameters()) / 1e6
    lines = [f"| {megabytes:.0f} MB, median of {ROUNDS} | torch alone | verified | added |", "|---|---|---|---|"]
    for name in ("save", "load"):
        plain, verified = statistics.median(seconds[name]), statistics.median(seconds[f"verified {name}"])
        lines.append(f"| {name} | {plain * 1000:.0f} ms | {verified * 1000:.0f} ms | {(verified / plain - 1) * 100:.0f} % |")
    print("\n".join(lines), flush=True)
    if options.write:
        write_section(TRAINING_RESULTS, "digests", "\n".join(lines))


if __name__ == "__main__":
    main()
