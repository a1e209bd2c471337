"""A training job that survives the failure of its coordinators. Run two commands, each in its own terminal:

    raftkv dev
    torchrun --nnodes 1:4 --nproc-per-node 2 --max-restarts 10 --rdzv-backend raftkv --rdzv-endpoint 127.0.0.1:2379 \
        --rdzv-id demo --rdzv-conf last_call_timeout=1,max_node_failures=3,cool_down=10m examples/train.py

`pip install '.[torch]'` installs both. Run the second command again in another terminal, and the job grows. Kill one of
them, and the job continues from the last checkpoint without it; each failure uses one of --max-restarts. Kill the cluster's
leader, and training continues without interruption. On a machine with GPUs, give each terminal its own in CUDA_VISIBLE_DEVICES.

The checkpoint is `checkpoint.pt`, or the file that the first argument names. To train again after a success, delete it, and run
`raftkv job remove demo` or use another --rdzv-id. After a failure, `raftkv job reopen demo` lets the same command go on.

This file does not use raftkv; train_registered.py also keeps its checkpoints in the cluster's registry. `@record` is optional:
it adds the traceback to torchrun's own summary, and raftkv reports a worker's exception without it.
"""
# ruff: noqa: INP001, T201 (a program, not a package, and it prints)

import os
import sys
import time
from pathlib import Path

import torch
import torch.distributed as dist
from torch import nn
from torch.distributed.elastic.multiprocessing.errors import record
from torch.nn.parallel import DistributedDataParallel

STEPS = int(os.environ.get("TRAIN_STEPS", "3000"))
STEP_S = float(os.environ.get("TRAIN_STEP_S", "0.02"))
"""Minimum duration of a step, so that the job runs long enough to watch it."""
BATCH = 24
CHECKPOINT_EVERY = 10


@record
def main(checkpoint: Path) -> None:
    device = join_workers()
    rank, world_size = dist.get_rank(), dist.get_world_size()
    torch.manual_seed(1)
    model = DistributedDataParallel(nn.Sequential(nn.Linear(8, 16), nn.Tanh(), nn.Linear(16, 1)).to(device, torch.float64))
    optimizer = torch.optim.SGD(model.parameters(), lr=0.05)
    first = restore(checkpoint, model, optimizer)
    print(f"rank {rank} of {world_size} begins at step {first}", flush=True)
    print(f"rank {rank} is process {os.getpid()}", flush=True)
    if rank == 0 and first >= STEPS:
        print(f"{checkpoint} already has the last step: delete it to train again", flush=True)
    for step in range(first, STEPS):
        inputs, wanted = batch(step, device)
        mine = slice(rank * BATCH // world_size, (rank + 1) * BATCH // world_size)
        loss = nn.functional.mse_loss(model(inputs[mine]), wanted[mine])
        optimizer.zero_grad()
        loss.backward()
        optimizer.step()
        time.sleep(STEP_S)
        if rank == 0 and (step + 1) % CHECKPOINT_EVERY == 0:
            save(checkpoint, step + 1, model, optimizer)
            print(f"step {step + 1} of {STEPS}", flush=True)
    if rank == 0:
        inputs, wanted = batch(STEPS, device)
        print(f"loss {nn.functional.mse_loss(model.module(inputs), wanted).item():.12f}", flush=True)
    dist.barrier()
    dist.destroy_process_group()
    if rank == 0:
        print("training is complete", flush=True)


def join_workers() -> torch.device:
    """Uses GPUs and NCCL if each local worker can have one. Agents on one machine need different CUDA_VISIBLE_DEVICES."""
    if not dist.is_nccl_available() or torch.cuda.device_count() < int(os.environ.get("LOCAL_WORLD_SIZE", "1")):
        dist.init_process_group("gloo")
        return torch.device("cpu")
    device = torch.device("cuda", int(os.environ.get("LOCAL_RANK", "0")))
    torch.cuda.set_device(device)
    dist.init_process_group("nccl")
    return device


def batch(step: int, device: torch.device | str = "cpu") -> tuple[torch.Tensor, torch.Tensor]:
    """Depends on the step only, so an interrupted job gets the same result as an undisturbed one."""
    generator = torch.Generator().manual_seed(step)
    inputs = torch.randn(BATCH, 8, generator=generator, dtype=torch.float64).to(device)
    return inputs, inputs.sum(1, keepdim=True).sin()


def save(path: Path, step: int, model: nn.Module, optimizer: torch.optim.Optimizer) -> None:
    """Replaces the checkpoint atomically: if the job dies meanwhile, the last one remains."""
    fresh = path.with_suffix(f".{os.urandom(4).hex()}.new")
    torch.save({"step": step, "model": model.state_dict(), "optimizer": optimizer.state_dict()}, fresh)
    fresh.replace(path)


def restore(path: Path, model: nn.Module, optimizer: torch.optim.Optimizer) -> int:
    """Returns the step to continue with."""
    if not path.exists():
        return 0
    state = torch.load(path, map_location="cpu")
    model.load_state_dict(state["model"])
    optimizer.load_state_dict(state["optimizer"])
    return int(state["step"])


if __name__ == "__main__":
    main(Path(sys.argv[1] if len(sys.argv) > 1 else "checkpoint.pt"))
