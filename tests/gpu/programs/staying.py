"""`staying.py MOMENT BACKEND SEEDING`: workers that stay, of which rank 0 dies once, at that moment of the last step."""

import os
import signal
import sys

import torch
import torch.distributed as dist
from torch.distributed.checkpoint import FileSystemWriter
from torch.nn.parallel import DistributedDataParallel

from raftkv.client import BlockingClient
from raftkv.torch import checkpoint
from raftkv.torch.worlds import in_each_world

MOMENT, BACKEND, SEEDING = sys.argv[1:]
DEVICE = "cuda" if BACKEND == "nccl" else "cpu"
STEPS = 3


def report(text):
    sys.stdout.write(f"rank {os.environ['RANK']} {text}.\n")


def reach(moment, step):
    if (moment, step, os.environ["RANK"], os.environ["RAFTKV_RESTARTS"]) == (MOMENT, STEPS - 1, "0", "0"):
        with BlockingClient() as client:  # these steps are faster than the request with which the workers opt in
            place = client.job().place
            next(each for each in client.rendezvous(place.job).watch() if each.handover.token == place.token)
        os.kill(os.getpid(), signal.SIGKILL)


def validate(moment, step):
    if moment == MOMENT:
        reach(moment, step)
        loss = torch.ones(1, device=DEVICE)
        dist.all_reduce(loss)
        report(f"validates {loss.item():.0f}")


def finish_save(*arguments, finish=FileSystemWriter.finish, **options):
    reach("save", STEPS - 1)
    finish(*arguments, **options)


def used_memory(*size, empty=torch.empty, **options):
    """The size that an aborted `broadcast_object_list` leaves is then invalid in each run."""
    tensor = empty(*size, **options)
    return tensor.fill_(-1) if tensor.is_cuda and tensor.dtype == torch.int64 else tensor


@in_each_world
def train():
    report(f"is process {os.getpid()}, with CUDA {torch.cuda.is_initialized()}")
    if DEVICE == "cuda":
        torch.cuda.set_device(int(os.environ["LOCAL_RANK"]))
    dist.init_process_group(BACKEND)
    fixed = torch.randn(4, device=DEVICE)
    report(f"draws {fixed.tolist()}")
    model = DistributedDataParallel(torch.nn.Linear(4, 1).to(DEVICE))
    optimizer = torch.optim.Adam(model.parameters())
    with checkpoint.steps(checkpoint.state_of(model, optimizer), "saved", total=STEPS, every=100, generators=True) as loop:
        for step in loop:
            if MOMENT == "evaluating":
                list(loop.evaluating([0]))
            validate("evaluating", step)
            reach("backward", step)
            optimizer.zero_grad()
            model(fixed).sum().backward()
            optimizer.step()
            validate("validation", step)
            reach("vote", step)
    validate("end", STEPS - 1)
    dist.barrier()
    dist.destroy_process_group()


if MOMENT == "save":
    FileSystemWriter.finish = finish_save
    torch.empty = used_memory
if SEEDING == "eager":
    torch.cuda.init()
torch.manual_seed(7)
train()
