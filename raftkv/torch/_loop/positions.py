"""The positions of loaders, streams and samplers in the state of a loop, where each rank reads its own part of the data.

Within an epoch, another number of workers would skip or repeat samples. A rank has a position of its own if

    the state of its loader differs from that of another rank, in more than seeds, generators and floats
    its loader has a DistributedSampler. The states are equal then, because they only count batches

A stream that chooses its part by the rank and saves only a count looks like one that all ranks share. An object without
`__iter__` counts as no loader: one that interleaves the ranks is right at any size, and looks like one that gives each a part.
"""

import re
import sys
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, NoReturn

from torch import Tensor, uint8
from torch.nn import Module
from torch.utils.data import DistributedSampler

from raftkv.errors import ConfigError
from raftkv.torch._loop.agreement import any_worker, world_size
from raftkv.torch._loop.digests import GENERATOR, OBJECT, Digests, digest_of, entries_of, is_exempt, kind_of, listed, way_out
from raftkv.torch._loop.rank_values import LimitSizes
from raftkv.torch._loop.state import State, holders_of, is_stateful, parts_of

_OF_DRAWS = re.compile(r"seed|rng|random|generator", re.IGNORECASE)
_WORDS = 624
"""Of the Mersenne Twister. The state of `random` also has an index."""
_FINISHED = "._iterator_finished"
"""In the state of torchdata's StatefulDataLoader."""


def readers_in(item: object) -> list[Any]:
    """The loaders, streams and samplers with a `state_dict` in an item of a state."""
    holders = [each for each in holders_of(item) if not isinstance(each, Module)]
    return [each for each in parts_of(holders, Iterable) if is_stateful(each) and not isinstance(each, Module | Mapping)]


def differing(state: State, values: State, digests: Digests) -> list[str]:
    """The names of the positions in `digests`, which are those of `values`. A collective call."""
    by_rank = [name for name, each in digests.entries.items() if not isinstance(each, str)]
    mine = {name for key, each in values.items() for name in _positions_in(key, state[key], each)} if by_rank else set()
    found = any_worker(*(name in mine for name in by_rank))
    return [name for name, is_position in zip(by_rank, found, strict=True) if is_position]


def _positions_in(key: str, item: object, values: Any) -> Iterator[str]:
    if not (readers := readers_in(item)):
        return
    entries = dict(entries_of(values, str(key)))
    if not any(each is item for each in readers):  # it may have other values beside those of its loader
        of_readers = {digest_of(value) for each in readers for _, value in entries_of(each)}
        entries = {name: each for name, each in entries.items() if isinstance(each, bytes) or digest_of(each) in of_readers}
    of_numpy = tuple(f"{name.rpartition('.')[0]}." for name, each in entries.items() if _names_generator(name, each))
    for name, value in entries.items():
        is_of_draws = _OF_DRAWS.search(name.removeprefix(str(key))) or name.startswith(of_numpy)
        if not is_of_draws and _may_be_position(value):
            yield name


def _names_generator(name: str, value: Any) -> bool:
    """NumPy's states are dictionaries or tuples that begin with the name of their algorithm."""
    return isinstance(value, str) and (name.endswith(".bit_generator") or value == "MT19937")


def _may_be_position(value: Any) -> bool:
    if isinstance(value, Tensor) and value.dtype == uint8:  # the state of a generator
        return False
    if isinstance(value, float) or kind_of(digest_of(value)).startswith((GENERATOR, OBJECT, "float", "bfloat")):
        return False
    is_of_random = isinstance(value, tuple) and len(value) == _WORDS + 1
    return value is not None and not is_of_random


def within_epoch(state: State, saved: Digests, initial: list[str]) -> list[str]:
    """The positions that keep a checkpoint at its size. `initial`: further ones, which differ in the state as it was built."""
    names = []
    for key, item in state.items():
        if _has_finished_epoch(saved, key):
            continue
        names += [name for name in (*saved.positions, *initial) if f"{name}.".startswith(f"{key}.")]
        if any(map(_has_distributed_sampler, readers_in(item))):
            names.append(f"{key}.sampler")
    return sorted({name for name in names if not is_exempt(name)})


def fit_any_size(state: State, saved: Digests) -> bool:
    """Whether the state has loaders, and each has finished its epoch, or is listed in the variable UNVERIFIED."""
    keys = [key for key, item in state.items() if readers_in(item)]
    return bool(keys) and all(_has_finished_epoch(saved, key) or is_exempt(str(key)) for key in keys)


def _has_finished_epoch(saved: Digests, key: object) -> bool:
    finished = [saved.distinct(name) for name in saved.below([key]).entries if name.endswith(_FINISHED)]
    return bool(finished) and all(each == {digest_of(True)} for each in finished)


def _has_distributed_sampler(reader: Any) -> bool:
    """A subclass may save a position that is valid at any size."""
    stateful = getattr(sys.modules.get("torchdata.stateful_dataloader.sampler"), "StatefulDistributedSampler", None)
    samplers: list[Any] = [
        reader,
        getattr(reader, "sampler", None),
        getattr(getattr(reader, "batch_sampler", None), "sampler", None),
    ]
    return any(
        type(each) in {DistributedSampler, stateful} and (each.num_replicas > 1 or world_size() == 1) for each in samplers
    )


def reason(names: list[str]) -> str:
    """For the log."""
    return f"each rank has its own position in the data ({listed(names)})"


def refuse(names: list[str], workers: int, limit_sizes: LimitSizes) -> NoReturn:
    """Makes the job wait for the number of workers that have saved, and raises ConfigError."""
    items = sorted({name.partition(".")[0] for name in names})
    limit_sizes([workers], reason(names), items)
    raise ConfigError(
        f"cannot resume within an epoch on {world_size()} workers instead of {workers}: {reason(names)}, so samples would be skipped"
        f" or repeated. If --nnodes admits {workers} workers, the job waits for them. If the loader finds its place at any size,"
        f" or if those samples do not matter, {way_out(items)}"
    )
