r"""A training with DDP whose workers outlive the failures of others, so that no step is lost. The guide is docs/training/survivors.md#in-process-recovery-workers-that-stay.

    raftkv dev
    torchrun --nnodes 1:4 --nproc-per-node 2 --max-restarts 100 \
        --rdzv-backend raftkv --rdzv-endpoint 127.0.0.1:2379 --rdzv-id survivors \
        --rdzv-conf 'last_call_timeout=1,preload=torch._dynamo;raftkv.torch.checkpoint' \
        examples/train_survivors.py /tmp/survivors

Kill workers, or start and stop further agents. The final loss stays the same.
"""
# ruff: noqa: INP001, T201 (a program, not a package, and it prints)

import argparse
import os
import time
from pathlib import Path

import torch
import torch.distributed as dist
from torch.nn.parallel import DistributedDataParallel
from torch.utils.data import DataLoader, TensorDataset

from raftkv.torch import checkpoint
from raftkv.torch.worlds import in_each_world


@in_each_world
def train(data: TensorDataset, folder: Path, steps: int) -> None:
    """Is called again in each new world."""
    device = join_workers()
    torch.manual_seed(0)
    model = torch.nn.Sequential(torch.nn.Linear(16, 64), torch.nn.ReLU(), torch.nn.Linear(64, 1)).to(device)
    wrapper = DistributedDataParallel(model)
    optimizer = torch.optim.Adam(model.parameters(), lr=0.01)
    scheduler = torch.optim.lr_scheduler.CosineAnnealingLR(optimizer, steps)
    loader = DataLoader(data, batch_sampler=checkpoint.ElasticSampler(data, global_batch=96))

    state = checkpoint.state_of(model, optimizer, scheduler=scheduler)
    with checkpoint.steps(state, folder, total=steps, every=200, keep=2, loader=loader) as loop:
        for step in loop:
            optimizer.zero_grad()
            for (inputs, wanted), weight in loop.batches:
                (torch.nn.functional.mse_loss(wrapper(inputs.to(device)), wanted.to(device)) * weight).backward()
            optimizer.step()
            scheduler.step()
            time.sleep(0.05)  # leaves time to cause faults
            if step % 50 == 0:
                print(f"step {step}: rank {dist.get_rank()} of {dist.get_world_size()} is process {os.getpid()}")

    if dist.get_rank() == 0:
        inputs, wanted = (each.to(device) for each in data.tensors)
        torch.save(model.state_dict(), folder / "model.pt")
        print(f"loss {torch.nn.functional.mse_loss(model(inputs), wanted).item():.4f}")
    dist.destroy_process_group()


def join_workers() -> torch.device:
    """Uses GPUs and NCCL if each local worker can have one. Agents on one machine need different CUDA_VISIBLE_DEVICES."""
    if not dist.is_nccl_available() or torch.cuda.device_count() < int(os.environ.get("LOCAL_WORLD_SIZE", "1")):
        dist.init_process_group("gloo")
        return torch.device("cpu")
    device = torch.device("cuda", int(os.environ.get("LOCAL_RANK", "0")))
    torch.cuda.set_device(device)
    dist.init_process_group("nccl")
    return device


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("folder", type=Path, help="for checkpoints and the model; all nodes share it")
    parser.add_argument("--steps", type=int, default=1000)
    options = parser.parse_args()
    samples = torch.randn(960, 16, generator=torch.Generator().manual_seed(0))
    train(TensorDataset(samples, samples.sum(1, keepdim=True).tanh()), options.folder, options.steps)
