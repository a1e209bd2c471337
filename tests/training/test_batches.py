"""Each step has the same samples on any number of workers."""

from collections import Counter
from itertools import product

import pytest

from raftkv.training.batches import Split, ceil_div

CASES = list(product([1, 7, 24, 50], [1, 2, 8, 9], [1, 2, 3, 16], [1, 2, 3, 8]))


def weight_by_sample(samples, global_batch, batch_size, workers):
    """For each step: the weight of each sample in the gradient, once that is averaged over the workers."""
    steps = [Counter() for _ in range(ceil_div(samples, global_batch))]
    for rank in range(workers):
        split = Split(samples, global_batch, batch_size, workers, rank)
        batches = split.batches(range(samples))
        for step, weights in enumerate(steps):
            for weight in split.weights(step):
                batch = next(batches)
                weights.update(dict.fromkeys(batch, weight / len(batch) / workers))
        assert next(batches, None) is None
    return steps


def test_a_step_is_the_mean_over_its_samples():
    for samples, global_batch, batch_size, workers in CASES:
        for step, weights in enumerate(weight_by_sample(samples, global_batch, batch_size, workers)):
            expected = range(samples)[step * global_batch : (step + 1) * global_batch]
            assert weights == pytest.approx(dict.fromkeys(expected, 1 / len(expected)))


def test_all_workers_have_equally_many_batches_within_the_limit_from_which_frameworks_count_the_same_steps():
    for samples, global_batch, batch_size, workers in CASES:
        for rank in range(workers):
            split = Split(samples, global_batch, batch_size, workers, rank)
            sizes = [len(batch) for batch in split.batches(range(samples))]
            assert len(sizes) == len(split)
            assert set(sizes) <= set(range(1, batch_size + 1))
            assert ceil_div(len(split), split.accumulation) == ceil_div(samples, global_batch)


def test_a_global_batch_that_divides_is_kept_by_accumulation_alone():
    split = Split(samples=16, global_batch=8, batch_size=2, workers=2, rank=1)
    assert (split.accumulation, list(split.batches(range(16)))) == (2, [[2, 3], [6, 7], [10, 11], [14, 15]])


def test_placeholders_are_needed_only_for_batches_of_one_or_more_workers_than_samples():
    for samples, global_batch, batch_size, workers in CASES:
        split = Split(samples, global_batch, batch_size, workers, 0)
        assert not split.placeholders or batch_size == 1 or workers > global_batch
        assert ("placeholder" in split.describe()) == bool(split.placeholders)


@pytest.mark.parametrize("workers", [1, 2, 3, 6])
def test_a_padded_split_gives_all_workers_equal_batches_in_as_many_steps(workers):
    for samples in range(1, 50):
        splits = [Split(samples, 24, 4, workers, rank) for rank in range(workers)]
        (sizes,) = {tuple(map(len, each.padded().batches(range(99)))) for each in splits}
        assert (len(sizes), splits[0].padded().steps) == (len(splits[0]), splits[0].steps)
        assert sum(sizes) * workers >= samples
