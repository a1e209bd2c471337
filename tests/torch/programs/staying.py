"""The workers of test_staying_programs.py: `staying.py FOLDER HABIT {kill | calm}`. Each habit is one that real programs have.

With `kill`, rank 1 dies once, in the fourth step of the last training. No checkpoint exists then, unless the habit needs one.
"""

import asyncio
import hashlib
import os
import random
import signal
import socket
import sys
import threading
from pathlib import Path

import torch
import torch.distributed as dist
from torch.distributed.device_mesh import init_device_mesh
from torch.distributed.fsdp import fully_shard
from torch.nn.parallel import DistributedDataParallel
from torch.utils.data import DataLoader, TensorDataset, random_split

from raftkv.torch import checkpoint
from raftkv.torch.worlds import in_each_world

FOLDER, HABIT, KILLS = Path(sys.argv[1]), sys.argv[2], sys.argv[3] == "kill"
torch.manual_seed(0)
random.seed(0)
DATA = TensorDataset(torch.randn(64, 4), torch.randn(64, 1))


def build():
    model = torch.nn.Linear(4, 1)
    return model, torch.optim.Adam(model.parameters(), lr=0.1)


def kill_once(step):
    if KILLS and (step, os.environ["RANK"], os.environ["RAFTKV_ROUND"]) == (3, "1", "1"):
        os.kill(os.getpid(), signal.SIGKILL)


def backward(wrapper, row):
    inputs, wanted = DATA[row % len(DATA)]
    torch.nn.functional.mse_loss(wrapper(inputs), wanted).backward()


def steps(state, every=100, **options):
    return checkpoint.steps(state, FOLDER / "checkpoints", total=6, every=every, **{"generators": True} | options)


def report(model):
    digest = hashlib.sha256(b"".join(each.detach().numpy().tobytes() for each in model.parameters())).hexdigest()
    sys.stdout.write(f"weights {digest}.\n")
    dist.barrier()


@in_each_world
def logs_after_the_optimizer():
    dist.init_process_group("gloo")
    wrapper = DistributedDataParallel(MODEL)
    for step in steps(checkpoint.state_of(MODEL, OPTIMIZER)):
        backward(wrapper, 2 * step + dist.get_rank())
        OPTIMIZER.step()
        OPTIMIZER.zero_grad()
        kill_once(step)
        dist.all_reduce(torch.zeros(1))
    report(MODEL)


class Application:
    def __init__(self, model, optimizer):
        self.models, self.optimizer = [model], optimizer

    def state_dict(self):
        return {"model": self.models[0].state_dict(), "optimizer": self.optimizer.state_dict()}

    def load_state_dict(self, state):
        self.models[0].load_state_dict(state["model"])
        self.optimizer.load_state_dict(state["optimizer"])


@in_each_world
def wraps_its_state():
    dist.init_process_group("gloo")
    wrapper = DistributedDataParallel(MODEL)
    for step in steps({"application": Application(MODEL, OPTIMIZER)}):
        kill_once(step)
        backward(wrapper, 2 * step + dist.get_rank())
        OPTIMIZER.step()
        OPTIMIZER.zero_grad()
    report(MODEL)


@in_each_world
def splits_its_data():
    dist.init_process_group("gloo")
    wrapper, (data, _) = DistributedDataParallel(MODEL), random_split(DATA, [48, 16])
    random.shuffle(data.indices)
    sampler = checkpoint.ElasticSampler(data, global_batch=8)
    loader = DataLoader(data, batch_sampler=sampler, num_workers=1, multiprocessing_context="fork")
    with steps(checkpoint.state_of(MODEL, OPTIMIZER), loader=loader) as loop:
        for step in loop:
            kill_once(step)
            for (inputs, wanted), weight in loop.batches:
                (torch.nn.functional.mse_loss(wrapper(inputs), wanted) * weight).backward()
            OPTIMIZER.step()
            OPTIMIZER.zero_grad()
    report(MODEL)


def serves_and_splits():
    """An event loop with a listener, as gloo has, and a connection with a timeout."""
    loop = asyncio.new_event_loop()

    async def echo(reader, writer):
        writer.write(await reader.read(1))

    server = loop.run_until_complete(asyncio.start_server(echo, "127.0.0.1"))
    threading.Thread(target=loop.run_forever, daemon=True).start()
    with socket.create_connection(server.sockets[0].getsockname(), timeout=30) as connection:
        splits_its_data()
        connection.sendall(b"x")
        assert connection.recv(1) == b"x"


class Reader:
    """Has a position for each rank, and ignores those of the others."""

    def __init__(self):
        self.key, self.row = f"rank {dist.get_rank()}", 32 * dist.get_rank()

    def state_dict(self):
        return {self.key: self.row}

    def load_state_dict(self, state):
        self.row = state.get(self.key, self.row)


@in_each_world
def reads_by_rank():
    dist.init_process_group("gloo")
    wrapper, reader = DistributedDataParallel(MODEL), Reader()
    for step in steps(checkpoint.state_of(MODEL, OPTIMIZER, reader=reader), every=2):
        kill_once(step)
        backward(wrapper, reader.row)
        reader.row += 1
        OPTIMIZER.step()
        OPTIMIZER.zero_grad()
    report(MODEL)


@in_each_world
def shards():
    dist.init_process_group("gloo")
    model = fully_shard(torch.nn.Linear(4, 2), mesh=init_device_mesh("cpu", (2,)))
    optimizer = torch.optim.Adam(model.parameters(), lr=0.1)
    for step in steps(checkpoint.state_of(model, optimizer), every=2):
        kill_once(step)
        model(DATA[2 * step + dist.get_rank()][0]).square().sum().backward()
        optimizer.step()
        optimizer.zero_grad()
    model.unshard()
    report(model)


@in_each_world
def phase(offset, *, is_last):
    store, rank, size = next(dist.rendezvous("env://"))  # torch would find the addresses of the earlier group
    dist.init_process_group("gloo", store=dist.PrefixStore(str(offset), store), rank=rank, world_size=size)
    wrapper = DistributedDataParallel(MODEL)
    for step in steps(checkpoint.state_of(MODEL, OPTIMIZER)):
        kill_once(step if is_last else None)
        backward(wrapper, offset + 2 * step + dist.get_rank())
        OPTIMIZER.step()
        OPTIMIZER.zero_grad()
    if is_last:
        report(MODEL)
    dist.destroy_process_group()


def calls_twice():
    phase(0, is_last=False)
    phase(20, is_last=True)


class Counting(torch.optim.SGD):
    """Its `state_dict` lacks the counter."""

    count = 0

    def step(self, closure=None):
        self.count += 1
        self.param_groups[0]["lr"] = 0.1 / self.count
        super().step(closure)


@in_each_world
def train_with(optimizer, every):
    dist.init_process_group("gloo")
    wrapper = DistributedDataParallel(MODEL)
    for step in steps(checkpoint.state_of(MODEL, optimizer), every):
        kill_once(step)
        if (step, os.environ["RANK"], os.environ["RAFTKV_ROUND"]) == (5, "1", "3"):
            os.kill(os.getpid(), signal.SIGKILL)
        backward(wrapper, 2 * step + dist.get_rank())
        optimizer.step()
        optimizer.zero_grad()
    report(MODEL)


def counts():
    """Rank 1 also dies in the third round."""
    train_with(Counting(MODEL.parameters()), 2)


def counts_without_a_checkpoint():
    train_with(Counting(MODEL.parameters()), 100)


def counts_unverified():
    os.environ["RAFTKV_UNVERIFIED"] = "replicas"
    counts()


def differs_by_rank():
    train_with(torch.optim.SGD(MODEL.parameters(), 0.1 + int(os.environ["RANK"]) / 10), 2)


MODEL, OPTIMIZER = build()
globals()[HABIT]()
