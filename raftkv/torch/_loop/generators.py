"""The global random generators of Python, NumPy, torch and the current GPU, through a restart.

Each generator is decided by itself:

    the ranks had equal states     all ranks get that state, because the program may rely on equal draws
    otherwise, a rank with a state continues with it
    otherwise                      the rank gets a new seed, so it repeats neither its own draws nor those of another rank

A single saved state cannot show the first case. Then it counts whether the program has seeded the new world's ranks alike.
"""

import random
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any, NamedTuple

import torch
import torch.distributed as dist
from xxhash import xxh32_intdigest

from raftkv.torch._loop.agreement import from_all_workers, world_rank
from raftkv.torch._loop.program import log
from raftkv.torch._loop.torch_private import when_cuda_is_seeded

States = dict[str, Any]
"""By the name of the generator. `torch.load` accepts them with `weights_only`."""


class _Generator(NamedTuple):
    get: Callable[[], Any]
    set: Callable[[Any], object]
    seed: Callable[[int], object]


def _generators() -> dict[str, _Generator]:
    found = {
        "random": _Generator(random.getstate, random.setstate, random.seed),
        "torch": _Generator(torch.get_rng_state, torch.set_rng_state, torch.default_generator.manual_seed),
    }
    if (numpy := sys.modules.get("numpy")) is not None:
        found["numpy"] = _Generator(
            lambda: _plain(numpy.random.get_state(legacy=False)), numpy.random.set_state, numpy.random.seed
        )
    if torch.cuda.is_initialized():
        found["cuda"] = _Generator(torch.cuda.get_rng_state, torch.cuda.set_rng_state, torch.cuda.manual_seed)
    return found


def _plain(state: Any) -> Any:
    if isinstance(state, dict):
        return {key: _plain(each) for key, each in state.items()}
    return state.tolist() if hasattr(state, "tolist") else state


def get_states() -> States:
    """Copies of this worker's states."""
    return {name: each.get() for name, each in _generators().items()}


def set_states(states: States) -> None:
    """Takes a result of `get_states`."""
    for name, each in _generators().items():
        if name in states:
            each.set(states[name])


class InitialStates:
    """The states at one moment, also those of GPUs that the program has not initialized or selected yet."""

    def __init__(self) -> None:
        self._of_host = {name: each.get() for name, each in _generators().items() if name != "cuda"}
        self._of_gpus: list[torch.Tensor] = []
        when_cuda_is_seeded(lambda: self._of_gpus.extend(torch.cuda.get_rng_state_all()))

    def restore(self) -> None:
        """Does not initialize CUDA."""
        set_states(self._of_host)
        torch.cuda.set_rng_state_all(self._of_gpus)


@contextmanager
def preserved() -> Iterator[None]:
    """Undoes the draws and the seeds of a block."""
    states = get_states()
    try:
        yield
    finally:
        set_states(states)


def seed_anew(step: int) -> None:
    """For a rank without a saved state: derives seeds from the current states, the step and the rank."""
    for each in _generators().values():
        each.seed(_checksum(each.get(), step, world_rank()))


@contextmanager
def scrambled() -> Iterator[None]:
    """In this block, a state equals that of a global generator only if it is read from it, and not because both had one seed."""
    with preserved():
        seed_anew(0)
        yield


def continued(saved: Mapping[int, States], step: int) -> States:
    """Returns the states with which this rank continues after a step. A collective call.

    Args:
        saved: The states that this worker has, by the rank that they had then. All workers together may lack some ranks.
        step: Goes into new seeds.
    """
    seeded = {name: _checksum(state) for name, state in get_states().items()}
    plans = from_all_workers((saved, seeded), lambda everyone: _plan(everyone, step))
    rank = dist.get_rank() if dist.is_initialized() else 0
    with preserved():
        for name, generator in _generators().items():
            if name in plans:
                plan = plans[name][rank]
                generator.seed(plan) if isinstance(plan, int) else generator.set(plan)
        return get_states()


def _plan(everyone: list[tuple[Mapping[int, States], dict[str, int]]], step: int) -> dict[str, list[Any]]:
    """For each generator and rank: a state, or a seed."""
    saved = {rank: states for known, _ in everyone for rank, states in known.items()}
    plans, ranks = {}, range(len(everyone))
    for name in {name for states in saved.values() for name in states}:
        states = {rank: each[name] for rank, each in saved.items() if name in each}
        checksums = [_checksum(each) for each in states.values()]
        evidence = checksums if len(states) > 1 else [seeded.get(name, 0) for _, seeded in everyone]
        if len({*evidence}) == 1:
            plans[name] = [states[min(states)]] * len(ranks)
        else:
            plans[name] = [states.get(rank, _checksum(min(checksums), step, rank)) for rank in ranks]
    if new := sum(isinstance(each, int) for each in plans.get("torch", ())):
        log(f"{new} of {len(ranks)} workers have no saved random state, and continue with new seeds")
    return plans


def _checksum(state: Any, *more: int) -> int:
    """Has 32 bits, as NumPy's seeds do."""
    return xxh32_intdigest(repr((_plain(state), more)).encode())


# --- generators of the program's own


def state_of_generator(value: Any) -> Any:
    """None if the value is no generator of torch, Python or NumPy."""
    numpy = sys.modules.get("numpy.random")
    if isinstance(value, torch.Generator) or (numpy and isinstance(value, numpy.RandomState)):
        return value.get_state()
    if numpy and isinstance(value, numpy.Generator):
        return value.bit_generator.state
    return value.getstate() if type(value) is random.Random else None


def set_generator(generator: Any, state: Any) -> None:
    """Takes a result of `state_of_generator`."""
    if isinstance(generator, random.Random):
        generator.setstate(state)
    elif hasattr(generator, "set_state"):
        generator.set_state(state)
    else:
        generator.bit_generator.state = state
