"""The workers of test_survivors.py: `surviving.py FOLDER {stay | stay-outside | stay-async | save} [STEPS]`. DDP, Adam and a scheduler.

A file `MOMENT-RANK` in the folder makes that rank fail once at that moment, in the way that the file names. Without STEPS the training
goes on until there is a file `finish`.
"""

import atexit
import gc
import hashlib
import os
import signal
import sys
import time
import weakref
from pathlib import Path

import torch
import torch.distributed as dist
import torch.distributed.checkpoint as dcp
from torch.nn.parallel import DistributedDataParallel
from torch.utils.data import DataLoader, TensorDataset

from raftkv.torch import checkpoint
from raftkv.torch._loop.agreement import any_worker
from raftkv.torch._survival import handover
from raftkv.torch.worlds import in_each_world

FOLDER, MODE, STEPS = Path(sys.argv[1]), sys.argv[2], int(sys.argv[3]) if sys.argv[3:] else None
EVERY = 2 if MODE == "stay-async" else 25
WRAPPERS = weakref.WeakSet()


def say(text):
    sys.stdout.write(f"{text}.\n")


def at(moment):
    order = FOLDER / f"{moment}-{os.environ['RANK']}"
    if order.exists():
        fault = order.read_text()
        order.unlink()
        if fault == "raise":
            raise ValueError("a fault of the program")
        if fault == "barrier":  # with no other worker in it
            dist.barrier()
        time.sleep({"hang": 3600, "late kill": 1}.get(fault, 0))
        os.kill(os.getpid(), signal.SIGKILL)


def before(moment, function):
    def call(*args, **options):
        at(moment)
        return function(*args, **options)

    return call


def build():
    torch.manual_seed(0)
    model = torch.nn.Sequential(torch.nn.Linear(8, 16), torch.nn.Tanh(), torch.nn.Linear(16, 1))
    optimizer = torch.optim.Adam(model.parameters(), lr=0.01)
    model[0].weight.register_hook(lambda _: at("backward"))
    optimizer.register_step_post_hook(lambda *_: at("optimizer"))
    return model, optimizer, torch.optim.lr_scheduler.ExponentialLR(optimizer, 0.99)


def train(loop, wrapper, optimizer, scheduler):
    first = None
    for step in loop:
        if first is None:
            first = step
        time.sleep(0 if STEPS else 0.1)
        if not STEPS and any_worker((FOLDER / "finish").exists())[0]:
            break
        for (batch, wanted), weight in loop.batches:
            (torch.nn.functional.mse_loss(wrapper(batch), wanted) * weight).backward()
        optimizer.step()
        optimizer.zero_grad()
        scheduler.step()
        held = [len(os.listdir(f"/proc/self/{kind}")) for kind in ("task", "fd")]  # noqa: PTH208
        say(
            f"round {os.environ['RAFTKV_ROUND']} rank {dist.get_rank()} of {dist.get_world_size()} pid {os.getpid()} from {first}"
            f" step {step + 1} threads {held[0]} files {held[1]} wrappers {len(WRAPPERS)}"
        )


def main():
    at("start")
    dist.init_process_group("gloo")
    model, optimizer, scheduler = OUTSIDE or build()
    # With this option DDP never rebuilds its buckets, so each world adds the gradients in the same order.
    WRAPPERS.add(wrapper := DistributedDataParallel(model, find_unused_parameters=True))
    inputs = torch.randn(100, 8, generator=torch.Generator().manual_seed(1))
    data = TensorDataset(inputs, inputs.sum(1, keepdim=True).sin())
    loader = DataLoader(data, batch_sampler=checkpoint.ElasticSampler(data, global_batch=16))
    state = checkpoint.state_of(model, optimizer, scheduler=scheduler)
    saving = {
        "every": 10**6 if STEPS else EVERY,
        "keep": 2,
        "survivors_save": MODE == "save",
        "async_save": MODE == "stay-async",
    }
    loop = checkpoint.steps(state, FOLDER / "checkpoints", total=STEPS or 10**6, loader=loader, **saving)
    train(loop, wrapper, optimizer, scheduler)
    digest = hashlib.sha256(b"".join(each.detach().numpy().tobytes() for each in model.parameters())).hexdigest()
    say(f"weights {digest} after {scheduler.last_epoch}")
    dist.barrier()
    dist.destroy_process_group()


gc.disable()  # an old DDP must not depend on the luck of a collection
handover.Copy.send = before("send", handover.Copy.send)
dcp.save = before("save", dcp.save)
atexit.register(at, "exit")
dist.irecv = before("receive", dist.irecv)
OUTSIDE = build() if MODE == "stay-outside" else None
(main if MODE == "save" else in_each_world(main))()
