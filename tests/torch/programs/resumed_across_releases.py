"""`resumed_across_releases.py DIRECTORY TOTAL STEP_S`: trains with `checkpoint.steps`, and prints the weights after each step."""

import sys
import time

import torch

import raftkv
from raftkv.torch import checkpoint

directory, total, step_s = sys.argv[1], int(sys.argv[2]), float(sys.argv[3])
torch.distributed.init_process_group("gloo")
rank = torch.distributed.get_rank()
torch.manual_seed(0)
model = torch.nn.parallel.DistributedDataParallel(torch.nn.Linear(2, 1, bias=False))
optimizer = torch.optim.Adam(model.parameters())
sys.stdout.write(f"begins with {raftkv.__file__}\n")
with checkpoint.steps(checkpoint.state_of(model, optimizer), directory, total=total, every=10, keep=2, generators=True) as loop:
    for step in loop:
        optimizer.zero_grad()
        (model(torch.tensor([step, rank + 1.0]).sin()) - 1).square().backward()
        optimizer.step()
        time.sleep(step_s)
        if rank == 0:
            sys.stdout.write(f"step {step} has {model.module.weight.tolist()};\n")
torch.distributed.destroy_process_group()
