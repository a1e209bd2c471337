"""The CPU time that verification adds to a save and to a load under DDP: `python -m benchmarks.digests [WORKERS]`. It needs torch.

TMPDIR chooses the file system.
"""

import shutil
import statistics
import sys
import tempfile
import time
import warnings
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager

import torch
import torch.distributed as dist
import torch.distributed.checkpoint as dcp

from raftkv.torch._loop.verified_state import VerifiedState
from raftkv.torch.checkpoint import state_of

ROUNDS = 11


def main() -> None:
    """Starts the workers."""
    workers = int(sys.argv[1]) if sys.argv[1:] else 1
    with tempfile.TemporaryDirectory() as root:
        torch.multiprocessing.start_processes(measure, (workers, root), workers, start_method="fork")


def measure(rank: int, workers: int, root: str) -> None:
    """Prints the medians of all workers' time together, for four layers of a transformer with Adam, and a mean loss of each rank."""
    dist.init_process_group("gloo", f"file://{root}/store", rank=rank, world_size=workers)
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
    sys.stdout.write(f"{3 * sum(each.nbytes for each in model.parameters()) / 1e6:.0f} MB\n")
    for name in ("save", "load"):
        plain, verified = statistics.median(seconds[name]), statistics.median(seconds[f"verified {name}"])
        sys.stdout.write(
            f"{name}: torch alone {plain * 1000:.0f} ms, verified {verified * 1000:.0f} ms, {verified / plain - 1:+.0%}\n"
        )


if __name__ == "__main__":
    main()
