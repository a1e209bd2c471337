"""Programs with a loop of their own, which several tests run."""

import pickle
import random
import signal

import numpy as np
import torch
import torch.distributed as dist
from torch.nn.parallel import DistributedDataParallel
from torch.utils.data import DataLoader, DistributedSampler, IterableDataset
from torchdata.stateful_dataloader import StatefulDataLoader

from raftkv.torch import checkpoint
from tests.frameworks import tiny
from tests.frameworks.programs import note

SAMPLES = 24


class Stream(IterableDataset):
    def __init__(self, habit, samples):
        self.habit = habit
        self.samples = samples
        self.count = 0

    def index(self):
        return self.count * dist.get_world_size() + dist.get_rank()

    def __iter__(self):
        while (index := self.index()) < self.samples:
            self.count += 1
            yield index

    def state_dict(self):
        rank = dist.get_rank()
        draws = [
            random.Random(rank).getstate(),
            np.random.default_rng(rank).bit_generator.state,
            np.random.RandomState(rank).get_state(),
        ]
        others = {
            "": {"next": self.index()},
            "names its file": {"file": f"part-{rank}"},
            "has only seeds": {"seed": rank, "a": draws, "b": torch.manual_seed(rank).get_state(), "wait_s": rank / 2},
        }
        return {"count": self.count} | others.get(self.habit, {})

    def load_state_dict(self, state):
        self.count = state["count"]


class ByRank(StatefulDataLoader):
    """Saves under a key for each rank, and fails at another size, as the loader of torchtitan does."""

    def state_dict(self):
        return {f"rank_{dist.get_rank()}": pickle.dumps(super().state_dict()), "size": dist.get_world_size()}

    def load_state_dict(self, state):
        assert state["size"] == dist.get_world_size()
        super().load_state_dict(pickle.loads(state[f"rank_{dist.get_rank()}"]))


class Holder:
    def __init__(self, loader):
        self.loader = loader

    def state_dict(self):
        return {"data": self.loader.state_dict(), "tokens": 1000 + dist.get_rank()}

    def load_state_dict(self, state):
        self.loader.load_state_dict(state["data"])


def loader_for(habit, samples):
    if "sampler" in habit:
        return StatefulDataLoader(range(samples), 2, sampler=DistributedSampler(range(samples)))
    return (ByRank if habit == "has a key for each rank" else StatefulDataLoader)(Stream(habit, samples), 2)


def streaming(habit="", notice=0, samples=SAMPLES, *, in_holder=False, trains=False):
    dist.init_process_group("gloo")
    model = torch.nn.parallel.DistributedDataParallel(tiny.network())
    optimizer = torch.optim.SGD(model.parameters(), 0.01)
    loader = loader_for(habit, samples)
    state = checkpoint.state_of(model, optimizer, loader=Holder(loader) if in_holder else loader)
    batches = None
    for step in checkpoint.steps(state, "saved", total=samples // 4, every=100, generators=True):
        batches = iter(loader) if batches is None else batches
        indices = torch.cat([*loader]) if "whole epochs" in habit else next(batches)
        note("samples", indices.tolist(), everywhere=True)
        if trains:
            optimizer.zero_grad()
            model(tiny.samples()[indices % 320][0]).square().mean().backward()
            optimizer.step()
            tiny.trained(step + 1)
        if step + 1 == notice:
            signal.raise_signal(signal.SIGTERM)


def mixing_in_a_plain_for():
    dist.init_process_group("gloo")
    model = DistributedDataParallel(tiny.network())
    optimizer = torch.optim.Adam(model.parameters())
    loader = DataLoader(tiny.samples(), batch_sampler=checkpoint.ElasticSampler(tiny.samples(), global_batch=16))
    loop = checkpoint.steps(checkpoint.state_of(model, optimizer), "saved", total=300, every=100, loader=loader)
    for step in loop:
        tiny.trained(step + 1)
        optimizer.zero_grad()
        model(loop.batches[0][0][0].view(2, -1, 8)).sum().backward()
        optimizer.step()
