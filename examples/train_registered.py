"""train.py with its checkpoints in the cluster's registry. It takes a folder in place of a file:

    torchrun --nnodes 1:4 --nproc-per-node 2 --max-restarts 10 --rdzv-backend raftkv --rdzv-endpoint 127.0.0.1:2379 \
        --rdzv-id demo2 --rdzv-conf last_call_timeout=1,max_node_failures=3,cool_down=10m examples/train_registered.py checkpoints
    raftkv checkpoint list demo2

Each node writes its own shard and announces the location. A checkpoint is complete when all nodes of the world have announced
theirs, and the cluster rejects announcements of earlier worlds. So all workers of the next world load the same checkpoint
without communicating.
"""
# ruff: noqa: INP001, T201 (a program, not a package, and it prints)

import math
import os
import sys
import time
from pathlib import Path

import torch
import torch.distributed as dist
from torch import nn
from torch.distributed.elastic.multiprocessing.errors import record

from raftkv.client import BlockingClient, BlockingWorker

STEPS = int(os.environ.get("TRAIN_STEPS", "3000"))
STEP_S = float(os.environ.get("TRAIN_STEP_S", "0.02"))
"""Minimum duration of a step, so that the job runs long enough to watch it."""
BATCH = 24
LEARNING_RATE = 0.05
CHECKPOINT_EVERY = 10
FILES_KEPT = 3


class Training:
    """The state of the training."""

    def __init__(self, registry: BlockingWorker, folder: Path, device: torch.device | str = "cpu") -> None:
        self._registry = registry
        self._folder = folder
        self.device = device
        folder.mkdir(parents=True, exist_ok=True)
        torch.manual_seed(1)
        self.model = nn.Sequential(nn.Linear(8, 16), nn.Tanh(), nn.Linear(16, 1)).to(device, torch.float64)
        self.step = 0

    def restore(self) -> None:
        """Loads the shard of any node, because all are equal in data-parallel training."""
        checkpoint = self._registry.latest()
        if checkpoint is not None:
            self.model.load_state_dict(torch.load(checkpoint.shards[0].location, map_location="cpu"))
            self.step = checkpoint.step

    def save(self) -> None:
        """Saves this node's shard and announces it; its first worker does both."""
        if os.environ["LOCAL_RANK"] != "0":
            return
        mine = f"node{os.environ['GROUP_RANK']}"
        path = self._folder / f"step{self.step:08}-{mine}.pt"
        torch.save(self.model.state_dict(), path)
        self._registry.announce(self.step, str(path.resolve()))
        for old in sorted(self._folder.glob(f"*-{mine}.pt"))[:-FILES_KEPT]:
            old.unlink()


@record
def main(folder: Path) -> None:
    device = join_workers()
    rank, world_size = dist.get_rank(), dist.get_world_size()
    with BlockingClient(timeout=math.inf) as client:  # the agent's variables have the endpoints and the certificate
        training = Training(client.job(), folder, device)
        training.restore()
        print(f"rank {rank} of {world_size} begins at step {training.step}", flush=True)
        train(training, slice(rank * BATCH // world_size, (rank + 1) * BATCH // world_size))
    if rank == 0:
        inputs, wanted = batch(STEPS, device)
        print(f"loss {nn.functional.mse_loss(training.model(inputs), wanted).item():.12f}", flush=True)
    dist.barrier()
    dist.destroy_process_group()


def train(training: Training, mine: slice) -> None:
    """`mine`: this worker's part of each batch."""
    while training.step < STEPS:
        inputs, wanted = batch(training.step, training.device)
        training.model.zero_grad()
        nn.functional.mse_loss(training.model(inputs[mine]), wanted[mine]).backward()
        descend(training.model)
        time.sleep(STEP_S)
        training.step += 1
        if training.step % CHECKPOINT_EVERY == 0:
            training.save()
            if dist.get_rank() == 0:
                print(f"step {training.step} of {STEPS}", flush=True)


def descend(model: nn.Module) -> None:
    """Applies the mean gradient of all workers."""
    for parameter in model.parameters():
        assert parameter.grad is not None
        dist.all_reduce(parameter.grad)
        parameter.data -= LEARNING_RATE / dist.get_world_size() * parameter.grad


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


if __name__ == "__main__":
    main(Path(sys.argv[1] if len(sys.argv) > 1 else "checkpoints"))
