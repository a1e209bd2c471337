"""The workers of test_saving.py. In the first round, the second one is killed in step 7."""

import os
import signal
import sys

import torch
import torch.distributed as dist

from raftkv.client import BlockingClient
from raftkv.torch import checkpoint

dist.init_process_group("gloo")
job = BlockingClient().job()


def train(folder, **options):
    torch.manual_seed(0)
    model = torch.nn.parallel.DistributedDataParallel(torch.nn.Linear(4, 1))
    optimizer = torch.optim.Adam(model.parameters(), 0.1)
    steps = (
        checkpoint.steps(checkpoint.state_of(model, optimizer), folder, total=12, every=4, generators=True, **options)
        if options
        else range(12)
    )
    for step in steps:  # the variable keeps the generator open when a collective raises
        if options and (job.place.round, step + 1, dist.get_rank()) == (1, 7, 1):
            next(each for each in BlockingClient().rendezvous(job.place.job).watch() if each.handover.token)
            os.kill(os.getpid(), signal.SIGKILL)
        optimizer.zero_grad()
        model(torch.randn(4, generator=torch.Generator().manual_seed(2 * step + dist.get_rank()))).square().sum().backward()
        optimizer.step()
    return [each.tolist() for each in model.parameters()]


same = train("saved", keep=2, survivors_save=True, async_save=True) == train(None)
sys.stdout.write(f"the same weights: {same}.\n")
dist.barrier()
dist.destroy_process_group()
