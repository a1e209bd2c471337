"""Saves and loads the state of a loop of your own, so that the load can be verified.

A checkpoint's folder has:

.metadata, *.distcp     torch's checkpoint, which any tool of torch reads
raftkv-digests.json     the digests of all ranks (digests.py)
raftkv-rank-N.pt        the global generators of a rank (generators.py), and its own values (rank_values.py)
"""

import copy
import io
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any, TypeVar

import torch
import torch.distributed as dist
from torch.nn import Module
from torch.optim import Optimizer
from torch.utils.data import DataLoader, IterableDataset, Sampler

from raftkv.torch._loop import generators
from raftkv.torch._loop.agreement import any_worker, from_all_workers, world_rank, world_size
from raftkv.torch._loop.digests import GENERATOR, Digests, digest_of, entries_of, is_exempt, items_of, listed, verify, way_out
from raftkv.torch._loop.generators import States
from raftkv.torch._loop.load_planner import load_checkpoint, read_entry
from raftkv.torch._loop.program import log
from raftkv.torch._loop.rank_values import LimitSizes, RankValues, constants, differing, own_values, small_items
from raftkv.torch._loop.replicas import compare_replicas
from raftkv.torch._loop.state import ModelAndOptimizer, State, holders_of, is_stateful, parameters_of, parts_of, values_of
from raftkv.torch._loop.torch_private import save_alone
from raftkv.training import manifest

Result = TypeVar("Result")


def is_together(options: dict[str, Any]) -> bool:
    """Whether all workers take part in a call of torch's `save` or `load` with these options."""
    if world_size() == 1:
        return True
    return dist.is_initialized() and not options.get("no_dist") and options.get("process_group") in {None, dist.group.WORLD}


class VerifiedState:
    """A program's state. The methods are collective calls, unless they say otherwise."""

    def __init__(
        self,
        state: State,
        limit_sizes: LimitSizes = lambda _counts, _reason: None,
        *,
        has_sampler: bool = False,
        drawn: Callable[[], States] = generators.get_states,
    ) -> None:
        self._divides_samples = has_sampler and not _loaders(state)
        self._state, self._drawn = state, drawn
        self.ranks = RankValues(holders_of(state), limit_sizes)
        self.initial: tuple[dict[str, str], set[str]] | None = None
        """A result of `describe` from before this process has trained the state; None: it has not."""

    def describe(self) -> tuple[dict[str, str], set[str]]:
        """As `RankValues.describe`, without the models. Not collective."""
        return _beside_models(self._state, self.ranks.describe)

    def survey(self, *, with_new_optimizers: bool) -> None:
        """Looks for irreplaceable entries without a save. `with_new_optimizers`: also in items with an optimizer that has no state."""
        if world_size() == 1 or not dist.is_initialized():
            return
        optimizers = {key: parts_of(holders_of(each), Optimizer) for key, each in self._state.items()}
        has_new = any_worker(any(not each.state for found in optimizers.values() for each in found))[0]
        left_out = {key for key, found in optimizers.items() if found and has_new and not with_new_optimizers}
        _beside_models({key: each for key, each in self._state.items() if key not in left_out}, self._survey)

    def _survey(self, values: State) -> Digests:
        return self.ranks.survey(values, divides_samples=self._divides_samples, has_loader=bool(_loaders(self._state)))

    def prepare_save(self, location: str, options: dict[str, Any]) -> State:
        """Writes raftkv's files, and returns the values for torch's `save`. Raises ConfigError if the replicas have diverged."""
        values = _values(self._state)
        if not is_together(options):
            return values
        digests = self._survey(values)
        if differing(digests):
            hashed = [(each, digests.entries.get(name)) for name, each in entries_of(values)]
            compare_replicas(parameters_of(holders_of(self._state)), hashed)
        own = own_values(values, digests, small_items(values, digests))
        _write_rank(location, world_rank(), {world_rank(): self._drawn()}, own)
        if world_rank() == 0:
            digests.write(location)
        return values

    def check_resume(self, saved: Digests | None) -> None:
        """As `RankValues.check_resume`, before the state is loaded."""
        self.ranks.check_resume(saved, lambda: self.initial or self.describe())

    def load(self, location: str, step: int, options: dict[str, Any]) -> States:
        """Loads and verifies a checkpoint. Returns the states with which this rank's global generators should continue."""
        if not is_together(options):
            with reporting_replacements(self._state):
                load_checkpoint(self._state, location, **options)
            log("the state is not verified, and no rank gets its own values, because the workers do not load it together")
            return {}
        if (saved := Digests.read(location)) is not None:  # the program may load a part only
            saved = saved.below(self._state)
        drawn, own = _read_rank(location, world_rank())
        if saved is not None and world_size() > saved.workers:
            saved, kept = self._check_growth(saved)
            own = kept | own
        else:
            self.check_resume(saved)
        states = generators.continued(drawn, step)
        with reporting_replacements(self._state):
            loaded = load_checkpoint(self._state, location, own, **options)
        if saved is None:
            log(
                "the checkpoint has no digests and no random states, so the state is not verified and the generators begin anew"
            )
        elif options.get("planner") is not None:
            log("the state is not verified, because the program's planner may change it")
        else:
            checked = verifiable(self._state, saved)
            read = partial(read_entry, location, options.get("storage_reader"))
            verify(saved.only(loaded).below(checked), _values(checked), by_rank=True, read=read)
        return states

    def _check_growth(self, saved: Digests) -> tuple[Digests, State]:
        """As `check_resume`. Returns the digests of what is to be loaded, and the values that this rank keeps."""
        initial, common = self.initial or self.describe()
        names = from_all_workers({} if _loaders(self._state) else initial, partial(constants, saved))
        saved = saved.only(saved.entries.keys() - names)
        self.ranks.check_resume(saved, lambda: (initial, common | names))
        entries = _beside_models(self._state, lambda values: dict(entries_of(values))) if names else {}
        return saved, {name: copy.deepcopy(each) for name, each in entries.items() if name in names}


@contextmanager
def reporting_replacements(state: State) -> Iterator[None]:
    """For a load: warns about each mutable object that it takes out of the state, and leaves with other values than its replacement.

    `verify` sees only the replacement. It is no error, because the program may read the entry from the state.
    """
    passed = {name: each for name, each in _objects_of(state) if _may_change(each)}
    yield
    now = dict(_objects_of(state))
    kept = {*map(id, now.values())}
    left = [name for name, each in passed.items() if name in now and id(each) not in kept and not is_exempt(name)]
    if names := [name for name in left if digest_of(passed[name]) != digest_of(now[name])]:
        log(
            f"WARNING: the load cannot restore {listed(names)} in place. The state has a new object with the saved values, and the"
            " object that the program has passed keeps its old ones. Give its class state_dict and load_state_dict."
            f" If the program reads the entry from the state after the load, {way_out(names)}",
            on_any_worker=True,
        )


def _objects_of(value: Any, name: str = "") -> Iterator[tuple[str, Any]]:
    """As `entries_of`, but with the containers, and without calling `state_dict`."""
    yield name, value
    for key, each in () if is_stateful(value) else items_of(value) or ():
        yield from _objects_of(each, f"{name}.{key}" if name else str(key))


def _may_change(value: object) -> bool:
    """By Python's convention, only immutable classes derive a hash from their values."""
    return value is not None and type(value).__hash__ in {None, object.__hash__, torch.Tensor.__hash__}


def verifiable(state: State, saved: Digests) -> State:
    """Leaves out loaders. They apply a state only in their next iteration, and `state_dict` may begin that too early."""
    if loaders := _loaders(state):
        log(f"not verified, because a loader applies its state later: {listed([*map(str, loaders)])}")
    if unordered := [str(key) for key in loaders if _shuffles(state[key]) and not _has_generator(saved.below([key]))]:
        log(
            f"WARNING: the state of {listed(unordered)} has no generator, although its sampler shuffles. Unless the program seeds"
            " each epoch, the loader continues in another order, so samples are repeated or skipped."
            " To avoid that, pass a loader with an ElasticSampler to checkpoint.steps"
        )
    return {key: each for key, each in state.items() if key not in loaders}


def _shuffles(holder: object) -> bool:
    """Whether a loader has one of the random samplers, which all have a `generator`. Accelerate nests batch samplers."""
    parts = parts_of(holders_of(holder), DataLoader)
    for _depth in range(3):
        parts = [getattr(each, name, None) for each in parts for name in ("batch_sampler", "sampler")]
        if any(hasattr(each, "generator") for each in parts):
            return True
    return False


def _has_generator(saved: Digests) -> bool:
    """The state of a generator of torch is a tensor of bytes."""
    return any(each.startswith((GENERATOR, "uint8")) for name in saved.entries for each in saved.distinct(name))


def _loaders(state: State) -> list[str]:
    kinds = DataLoader | IterableDataset | Sampler
    return [key for key, each in state.items() if any(map(is_stateful, parts_of(holders_of(each), kinds)))]


def save_as_survivor(values: State, drawn: dict[int, States], workers: int, location: str) -> None:
    """Writes a whole checkpoint without collectives."""
    save_alone(values, location)
    _write_rank(location, 0, drawn, {})  # each world has a rank 0, which passes the generators on
    Digests(workers, Digests.of(values, alone=True).entries).write(location)


def use_device_of(state: State) -> None:
    """Makes the GPU of the state the current one. torch's checkpoints send their plans through that, so NCCL would find all on GPU 0."""
    devices = {each.device for each in parameters_of(holders_of(state)) if each.is_cuda}
    if len(devices) == 1:
        torch.cuda.set_device(*devices)


def _beside_models(state: State, inspect: Callable[[State], Result]) -> Result:
    state = {key: each for key, each in state.items() if not isinstance(each, ModelAndOptimizer | Module | Optimizer)}
    _values(state)  # a loader's first `state_dict` draws its seed, which must come from the program's generator
    with generators.scrambled():
        return inspect(_values(state))


def _values(state: State) -> State:
    """A `state_dict` may be a collective call, so all workers use one order."""
    values = {key: values_of(state[key]) for key in sorted(state, key=str)}
    return {key: values[key] for key in state}


def _write_rank(location: str, rank: int, drawn: dict[int, States], own: State) -> None:
    torch.save({"generators": drawn, "values": own}, content := io.BytesIO())
    manifest.write_file(f"{location}/raftkv-rank-{rank}.pt", content.getvalue())


def _read_rank(location: str, rank: int) -> tuple[dict[int, States], State]:
    def on_own_device(storage: Any, device: str) -> Any:
        return storage.cuda() if device.startswith("cuda") and torch.cuda.is_available() else storage

    try:
        with manifest.open_file(f"{location}/raftkv-rank-{rank}.pt") as file:
            content = torch.load(file, on_own_device, weights_only=False)  # torch's own files are pickles too
    except FileNotFoundError:
        return {}, {}
    return content["generators"], content["values"]
