"""A loop without a loader continues its draws. One that finds its place by itself is left alone."""

import random
from itertools import count, islice

import numpy as np
import pytest
import torch
from torch.utils.data import DataLoader

from raftkv.torch._loop import generators
from raftkv.torch._loop.draws import Draws

# ruff: noqa: NPY002, TID251 (the global generators are the subject)
STEPS, EPOCH = 14, 5
SOURCES = {
    "torch": lambda: torch.randint(1 << 20, (4,)).tolist(),
    "random": random.random,
    "numpy": np.random.rand,
    "rejecting": lambda: np.random.randint(600, size=40).tolist(),
}


def drawing(_first, draw):
    while True:
        yield draw()


def evaluating(first, draw):
    for step in count(first):
        yield [draw() for _ in range(1 if step % EPOCH else 3)][-1]


def evaluating_afterwards(first, draw):
    for step in count(first):
        sample, *_ = (draw() for _ in range(20 if step == 3 else 1))
        yield sample


def skipping(first, draw):
    return islice(drawing(0, draw), first, None)


def shuffling(first, _draw):
    return islice((each.tolist() for _ in count() for each in DataLoader(range(4 * EPOCH), 4, shuffle=True)), first, None)


def augmenting(first, draw):
    return islice(((each, draw()) for each in shuffling(0, draw)), first, None)


def with_dropout(first, draw):
    for each in torch.randperm(STEPS).tolist()[first:]:
        draw()
        yield each


def seeding(first, draw):
    for step in count(first):
        seed(1 + step)
        yield draw()


def seed(value):
    for each in (torch.default_generator.manual_seed, random.seed, np.random.seed):
        each(value)


def train(program, source, *stops):
    samples, saved = [], {}
    with generators.preserved():
        for stop in (*stops, STEPS):
            seed(0)
            draws, batches = Draws(), program(len(samples), SOURCES[source])
            draws.resume(saved and generators.continued({0: saved}, len(samples)))
            while len(samples) < stop:
                draws.begin_step()
                samples.append(str(next(batches)))
                draws.end_step()
            saved = draws.states()
    return samples


@pytest.mark.parametrize("source", ["torch", "random", "numpy"])
def test_loop_that_draws_its_batches_continues_exactly(source):
    assert train(drawing, source, 2, 3, 3, 11) == train(drawing, source)


@pytest.mark.parametrize("program", [shuffling, augmenting, with_dropout, seeding])
def test_loop_that_finds_its_place_keeps_its_samples(program):
    assert train(program, "torch", 2, EPOCH, 7, 7, 12) == train(program, "torch")


@pytest.mark.parametrize("program", [drawing, evaluating, evaluating_afterwards, skipping, augmenting])
@pytest.mark.parametrize("source", SOURCES)
def test_at_most_one_step_repeats(program, source):
    for stop in (1, 3, EPOCH):
        assert len({*train(program, source, stop)}) >= STEPS - 1
