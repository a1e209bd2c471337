"""Saves and loads the state of a loop of your own, so that the load can be verified.

A checkpoint's folder has:

.metadata, *.distcp     torch's checkpoint, which any tool of torch reads
raftkv-digests.json     the digests of all ranks (digests.py)
raftkv-rank-N.pt        the global generators of a rank (generators.py), its own values (rank_values.py), its marks (moved_entries.py),
                        and the names of its tensors on a GPU
"""

import copy
import io
from collections.abc import Callable, Collection
from dataclasses import replace
from typing import Any

import torch
import torch.distributed as dist
from torch.nn import Module
from torch.optim import Optimizer
from torch.utils.data import DataLoader, IterableDataset, Sampler

from raftkv.errors import ConfigError
from raftkv.torch._loop import generators, positions
from raftkv.torch._loop.agreement import any_worker, world_rank, world_size
from raftkv.torch._loop.devices import on_own_device
from raftkv.torch._loop.digests import SAMPLES, Digests, entries_of, is_exempt, listed, verify, way_out
from raftkv.torch._loop.generators import States
from raftkv.torch._loop.load_planner import Forms, load_checkpoint
from raftkv.torch._loop.moved_entries import Marks, MovedEntries, give_new_memory, give_saved_forms, shaped_by_rank
from raftkv.torch._loop.program import log
from raftkv.torch._loop.rank_values import (
    Description,
    LimitSizes,
    RankValues,
    classified,
    numbers_beside_tensors,
    own_values,
    small_items,
)
from raftkv.torch._loop.replicas import have_diverged
from raftkv.torch._loop.shared_folder import gather_parts
from raftkv.torch._loop.state import ModelAndOptimizer, State, holders_of, is_stateful, parameters_of, parts_of, values_of
from raftkv.torch._loop.torch_private import (
    check_for_loops,
    check_for_optimizers,
    check_for_training,
    flatten_state_dict,
    save_alone,
)
from raftkv.training import storage
from raftkv.training.late_files import rank_file
from raftkv.training.manifest import Manifest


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
        limit_sizes: LimitSizes = lambda *_: None,
        *,
        has_sampler: bool = False,
        has_steps_left: bool = True,
        moved: MovedEntries | None = None,
    ) -> None:
        self._divides_samples = has_sampler and not _loaders(state)
        self._needs_positions = has_steps_left and not self._divides_samples
        self.state = state
        self.moved = moved or MovedEntries(state)
        self.has_diverged = False
        """Whether DDP's replicas differed at the latest save."""
        self.ranks = RankValues(holders_of(state), limit_sizes)
        self._limit_sizes = limit_sizes
        self._initial: Description | None = None
        self._has_own_values = self._fits_any_size = False

    def describe(self) -> Description:
        """As `RankValues.describe`, without the models. Not collective."""
        return _beside_models(self.state, self.ranks.describe)

    def note_initial(self, initial: Description) -> None:
        """Takes a result of `describe` from before any training, for a process whose state may come from a survivor."""
        self._initial = initial
        self.ranks.note_seeds(initial)

    def survey(self, *, with_new_optimizers: bool) -> None:
        """Looks for irreplaceable entries without a save. `with_new_optimizers`: also in items with an optimizer that has no state."""
        if world_size() == 1 or not dist.is_initialized():
            return
        optimizers = {key: parts_of(holders_of(each), Optimizer) for key, each in self.state.items()}
        has_new = any_worker(any(not each.state for found in optimizers.values() for each in found))[0]
        left_out = {key for key, found in optimizers.items() if found and has_new and not with_new_optimizers}
        _beside_models({key: each for key, each in self.state.items() if key not in left_out}, self._survey)

    def _survey(self, values: State) -> Digests:
        return self.ranks.survey(values, divides_samples=self._divides_samples, has_loader=bool(_loaders(self.state)))

    def prepare_save(self, location: str, options: dict[str, Any]) -> State:
        """Writes raftkv's files, and returns the values for torch's `save`."""
        values = _values(self.state)
        if not is_together(options):
            return values
        digests = self._survey(values)
        if not self._divides_samples:
            digests.positions = positions.differing(self.state, values, digests)
        self.has_diverged = have_diverged(parameters_of(holders_of(self.state)), values, digests)
        own = own_values(values, digests, small_items(values, digests))
        self._has_own_values = bool(own or digests.differing())
        _write_rank(
            location,
            world_rank(),
            {world_rank(): generators.get_states()},
            own,
            self.moved.marks(self.state, values),
            values=values,
        )
        if world_rank() == 0:
            digests.write(location)
        return _without(values, numbers_beside_tensors(digests))

    def with_parts(self, saved: Manifest) -> Manifest:
        """After `prepare_save`: adds what the other workers have written. A load needs no file that has only generators."""
        if not is_together({}):
            return saved
        parts = gather_parts(saved.location, [rank_file(world_rank())])
        is_needed = self._has_own_values or parts.are_scattered
        return replace(saved, scattered=parts.are_scattered, late_files=parts.names if is_needed else [])

    def check_resume(self, saved: Digests) -> None:
        """As `RankValues.check_resume`, before the state is loaded."""
        self._check_resume(saved, lambda: self._initial or self.describe())

    def _check_resume(self, saved: Digests, initial: Callable[[], Description]) -> None:
        self._fits_any_size = positions.fit_any_size(self.state, saved)
        names = positions.within_epoch(self.state, saved, self._initial_positions(saved)) if self._needs_positions else []
        if names and world_size() < saved.workers:
            positions.refuse(names, saved.workers, self._limit_sizes)
        self.ranks.check_resume(saved, initial, divides_samples=self._divides_samples)
        if names and world_size() > saved.workers:
            positions.refuse(names, saved.workers, self._limit_sizes)
        if names and not self.ranks.irreplaceable:  # replaces the limit of a refusal, so that it ends with this training
            self._limit_sizes(range(1, world_size() + 1), positions.reason(names))

    def check_samples(self, workers: int) -> None:
        """For a loop without an ElasticSampler, which that other number of workers has saved. Follows `check_resume`."""
        if self._needs_positions and not self._fits_any_size and not is_exempt(SAMPLES):
            self._limit_sizes([workers], "the samples of a step may depend on the number of workers", [SAMPLES])
            raise ConfigError(
                f"cannot resume on {world_size()} workers instead of {workers}: samples may be skipped or repeated. If --nnodes"
                f" admits {workers} workers, the job waits for them. To resume at any size, choose the samples with an"
                f" ElasticSampler. If they do not depend on the size, or do not matter, {way_out([SAMPLES])}"
            )

    def _initial_positions(self, saved: Digests) -> list[str]:
        """The checkpoint of a single worker cannot show what differs."""
        if saved.workers > 1 or world_size() == 1:
            return []
        readers = {key: each for key, each in self.state.items() if positions.readers_in(each)}
        return _beside_models(readers, lambda values: positions.differing(readers, values, Digests.of(values)))

    def load(self, location: str, step: int, options: dict[str, Any]) -> States:
        """Loads and verifies a checkpoint. Returns the states with which this rank's global generators should continue."""
        if not is_together(options):
            load_checkpoint(self.state, location, **options)
            log("the state is not verified, and no rank gets its own values, because the workers do not load it together")
            return {}
        if (saved := Digests.read(location)) is not None:  # the program may load a part only
            saved = saved.below(self.state)
        of_rank = _read_rank(location, world_rank())
        drawn = of_rank.get("generators", {})
        own = of_rank.get("values", {})
        if saved is not None and world_size() > saved.workers:
            saved, kept = self._check_growth(saved)
            own = kept | own
        elif saved is not None:
            self.check_resume(saved)
        states = generators.continued(drawn, step)
        described = of_rank or _read_rank(location, 0)
        marks = described.get("marks", {})
        give_new_memory(self.state, marks)
        give_saved_forms(self.state, marks)
        forms = Forms(set(described.get("on_gpu", ())), shaped_by_rank(self.state, saved))
        loaded = load_checkpoint(self.state, location, own, forms, **options)
        self.moved.note_load(marks)
        if saved is None:
            log(
                "the checkpoint has no digests and no random states, so the state is not verified and the generators begin anew"
            )
        elif options.get("planner") is not None:
            log("the state is not verified, because the program's planner may change it")
        else:
            checked = verifiable(self.state)
            verify(saved.only(loaded).below(checked), _values(checked), by_rank=True)
        return states

    def _check_growth(self, saved: Digests) -> tuple[Digests, State]:
        """As `check_resume`. Returns the digests of what is to be loaded, and the values that this rank keeps."""
        initial, common = self._initial or self.describe()
        now = classified(({} if _loaders(self.state) else initial, common))
        names = {name for name in now.irreplaceable if name in saved.entries}
        if not self._divides_samples:  # only seeds, which each rank has saved as the program builds them
            savers = range(saved.workers)
            names = {name for name in names if all(saved.of_rank(name, rank) == now.of_rank(name, rank) for rank in savers)}
        saved = replace(saved.only(saved.entries.keys() - names), positions=saved.positions)
        self._check_resume(saved, lambda: (initial, common | names))
        entries = _beside_models(self.state, lambda values: dict(entries_of(values))) if names else {}
        is_new = world_rank() >= saved.workers
        return saved, {name: copy.deepcopy(each) for name, each in entries.items() if is_new and name in names}


def verifiable(state: State) -> State:
    """Leaves out loaders. They apply a state only in their next iteration, and `state_dict` may begin that too early."""
    if loaders := _loaders(state):
        log(f"not verified, because a loader applies its state later: {listed([*map(str, loaders)])}")
    return {key: each for key, each in state.items() if key not in loaders}


def _loaders(state: State) -> list[str]:
    kinds = DataLoader | IterableDataset | Sampler
    return [key for key, each in state.items() if any(map(is_stateful, parts_of(holders_of(each), kinds)))]


def save_as_survivor(values: State, drawn: dict[int, States], marks: Marks, workers: int, location: str) -> None:
    """Writes a whole checkpoint without collectives."""
    save_alone(values, location)
    _write_rank(location, 0, drawn, {}, marks, values=values)  # each world has a rank 0, which passes the generators on
    Digests(workers, Digests.of(values, alone=True).entries).write(location)


def check_support(state: State) -> None:
    """Raises ConfigError before the first step, instead of torch's error at the first save or load."""
    check_for_training()
    check_for_loops()
    if parts_of(holders_of(state), Optimizer):
        check_for_optimizers()
    for each in holders_of(state):
        if isinstance(each, Optimizer) and hasattr(each, "consolidate_state_dict"):
            try:
                each.state_dict()
            except RuntimeError as error:
                raise ConfigError(
                    f"cannot save {type(each).__name__}, because no worker has its whole state. Use a plain optimizer,"
                    " with fully_shard if the moments must be sharded"
                ) from error


def use_device_of(state: State) -> None:
    """Makes the GPU of the state the current one. torch's checkpoints send their plans through that, so NCCL would find all on GPU 0."""
    devices = {each.device for each in parameters_of(holders_of(state)) if each.is_cuda}
    if len(devices) == 1:
        torch.cuda.set_device(*devices)


def _beside_models[Result](state: State, inspect: Callable[[State], Result]) -> Result:
    state = {key: each for key, each in state.items() if not isinstance(each, ModelAndOptimizer | Module | Optimizer)}
    _values(state)  # a loader's first `state_dict` draws its seed, which must come from the program's generator
    with generators.scrambled():
        return inspect(_values(state))


def _values(state: State) -> State:
    """A `state_dict` may be a collective call, so all workers use one order."""
    values = {key: values_of(state[key]) for key in sorted(state, key=str)}
    return {key: values[key] for key in state}


def _without(values: State, names: Collection[str], prefix: str = "") -> State:
    if not any(name.startswith(prefix) for name in names):
        return values
    kept = {key: each for key, each in values.items() if f"{prefix}{key}" not in names}
    return {key: _without(each, names, f"{prefix}{key}.") if isinstance(each, dict) else each for key, each in kept.items()}


def _write_rank(location: str, rank: int, drawn: dict[int, States], own: State, marks: Marks, *, values: State) -> None:
    on_gpu = _names_on_gpu(values) if torch.cuda.is_initialized() else []
    torch.save({"generators": drawn, "values": own, "marks": marks, "on_gpu": on_gpu}, content := io.BytesIO())
    storage.write_file(f"{location}/{rank_file(rank)}", content.getvalue())


def _names_on_gpu(values: State) -> list[str]:
    flat, _paths = flatten_state_dict(values)
    return [name for name, each in flat.items() if isinstance(each, torch.Tensor) and each.device.type == "cuda"]


def _read_rank(location: str, rank: int) -> State:
    """Empty if that rank has not saved."""
    try:
        with storage.open_file(f"{location}/{rank_file(rank)}") as file:
            content: State = torch.load(file, on_own_device, weights_only=False)  # torch's own files are pickles too
    except FileNotFoundError:
        return {}
    return content
