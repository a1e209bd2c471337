"""Loads a checkpoint of torch.distributed.checkpoint into the objects of a state.

torch fills the entries that the state has now. That is not enough to continue a training:

    the state has                                  torch alone
    a new optimizer                                loads no moments, or demands those of a parameter that never had a gradient
    keys that are no strings, as in MultiStepLR    adds each again as a string, after which the next save fails
    an object in a list or a dictionary            replaces it by a copy, which the program does not use
    None, a number or [] in place of tensors       fails
"""

import copy
import io
import re
from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping
from contextlib import ExitStack
from typing import Any, NamedTuple

import torch
import torch.distributed.checkpoint as dcp
from torch import Tensor
from torch.distributed.checkpoint.stateful import Stateful
from torch.optim import Optimizer

from raftkv.errors import ConfigError
from raftkv.torch._loop.devices import on_own_device, own_device
from raftkv.torch._loop.digests import entries_of, is_exempt, listed, way_out
from raftkv.torch._loop.rank_values import with_own
from raftkv.torch._loop.state import State, filled, holders_of, parts_of
from raftkv.torch._loop.torch_private import flatten_state_dict, set_element

Keys = tuple[str | int, ...]
"""The path to an entry. torch writes the keys of dictionaries as strings, so only the indices of lists are integers."""
_NO_STRING = re.compile(r"-?[\d.]+|\(.*\)|True|False|None")
"""A saved key that probably had another type."""


class Forms(NamedTuple):
    """What torch's metadata lacks, by the names of the entries."""

    on_gpu: Collection[str] = ()
    shaped_by_rank: Collection[str] = ()
    """torch has saved the shape of one rank."""


def load_checkpoint(
    state: State, location: str, own: State | None = None, forms: Forms | None = None, **options: Any
) -> set[str]:
    """Returns the names of the entries that the state has got. A collective call.

    `own`: this rank's values, which replace those of torch's files. `options` go to torch's `load`.
    """
    own, keys = own or {}, sorted(state, key=str)
    stateful = [key for key in keys if isinstance(state[key], Stateful)]
    current = {key: state[key].state_dict() if key in stateful else _in_new_containers(state[key]) for key in keys}
    loaded = {key: each for key, each in current.items() if str(key) not in own}
    with ExitStack() as afterwards:
        planner = options.pop("planner", None) or _Planner({key: state[key] for key in loaded}, afterwards, forms or Forms())
        try:
            dcp.load(loaded, checkpoint_id=location, planner=planner, **options)
        except dcp.CheckpointException as error:
            for cause, _ in error.failures.values():
                if isinstance(cause, ConfigError):  # of the planner
                    raise cause from None
            raise
        loaded = with_own(current | loaded, own)
        names = {name for name, _ in entries_of(loaded)}
        for key in stateful:
            state[key].load_state_dict(loaded.pop(key))
    seen: dict[int, tuple[object, object]] = {}
    for key, each in loaded.items():
        state[key] = filled(state[key], each, seen)
    return names


def _in_new_containers(value: Any) -> Any:
    """For torch, which removes the program's objects from the dictionaries and lists that it gets."""
    if isinstance(value, dict) and not isinstance(value, Stateful):
        copied = copy.copy(value)
        for key, each in value.items():
            copied[key] = _in_new_containers(each)
        return copied
    return [*map(_in_new_containers, value)] if type(value) is list else value


class _Planner(dcp.DefaultLoadPlanner):
    def __init__(self, state: State, afterwards: ExitStack, forms: Forms) -> None:
        super().__init__()
        self._forms = forms
        self._holders = {str(key): each for key, each in state.items()}
        self._afterwards = afterwards
        afterwards.callback(self.__dict__.clear)  # torch 2.6 puts its planner into log records, which would keep the tensors
        self._saved: dict[Keys, Any] = {}
        """torch's descriptions of the checkpoint's entries."""

    def set_up_planner(self, state_dict: State, metadata: Any = None, *args: Any, **options: Any) -> None:
        paths = metadata.planner_data or {}
        self._saved = {paths[name]: each for name, each in metadata.state_dict_metadata.items() if name in paths}
        for path, values in _optimizer_dicts(state_dict, ()) if self._saved else ():
            self._expect_saved_moments(path, values)
        self._expect_saved_values(state_dict)
        super().set_up_planner(state_dict, metadata, *args, **options)

    def create_global_plan(self, plans: list[Any]) -> Any:
        """Runs on the first worker, with the plans of all."""
        paths = self.metadata.planner_data or {}
        loaded = {*self.state_dict, *(item.storage_index.fqn for plan in plans for item in plan.items)}
        missing = (name for name, path in paths.items() if name not in loaded and path[0] in self._holders)
        if lost := sorted(name for name in missing if not is_exempt(name)):
            raise ConfigError(
                f"the state lacks {listed(lost)} of the checkpoint, so the load cannot restore that. Create these entries before"
                f" the training begins. To go on without them, {way_out(lost)}"
            )
        return super().create_global_plan(plans)

    def load_bytes(self, read_item: Any, value: io.BytesIO) -> None:
        loaded = torch.load(value, on_own_device if torch.cuda.is_initialized() else None, weights_only=False)
        _replace(self.original_state_dict, self.mappings[read_item.dest_index.fqn], loaded)

    def _expect_saved_values(self, values: State) -> None:
        """Replaces each placeholder by the structure that the checkpoint has there, unless that has lost shards or types of keys."""
        flat, paths = flatten_state_dict(values)
        names = [name for name, each in flat.items() if _is_placeholder(each) or name in self._forms.shaped_by_rank]
        below: dict[Keys, dict[Keys, Any]] = {paths[name]: {} for name in names}
        for keys, description in self._saved.items():
            for depth in range(1, len(keys) + 1):
                if keys[:depth] in below:
                    below[keys[:depth]][keys[depth:]] = description
        for path, saved in below.items():
            is_sharded = any(len(getattr(each, "chunks", ())) > 1 for each in saved.values())
            has_lost_keys = any(isinstance(key, str) and _NO_STRING.fullmatch(key) for keys in saved for key in keys)
            if saved and not (is_sharded or has_lost_keys or isinstance(saved.get(()), dcp.BytesStorageMetadata)):
                root: State = {}
                for keys, description in saved.items():
                    device = own_device(was_on_gpu=".".join(map(str, (*path, *keys))) in self._forms.on_gpu)
                    set_element(root, ("value", *keys), _place_for(description, None, device))
                _replace(values, path, root["value"])

    def _expect_saved_moments(self, path: Keys, values: State) -> None:
        """Gives an optimizer's `state_dict` moments for exactly those parameters that have some in the checkpoint."""
        saved: dict[object, dict[Keys, Any]] = defaultdict(dict)
        prefix, depth = (*path, "state"), len(path) + 1
        for keys, description in self._saved.items():
            if keys[:depth] == prefix and len(keys) > depth + 1:
                saved[keys[depth]][keys[depth + 1 :]] = description
        moments = values["state"]
        if not any(keys[:depth] == prefix for keys in self._saved):
            self._expect_no_step(path, values)
            return
        for name, parameter in self._parameters(path, values).items():
            if str(name) not in saved:
                is_trained = parameter is not None and parameter.requires_grad
                if isinstance(moments.get(name), dict) or (saved and is_trained):
                    moments[name] = {}  # `set_state_dict` demands an entry
                continue
            if not moments.get(name):
                moments[name] = {}
                for keys, description in saved[str(name)].items():
                    set_element(moments[name], keys, _place_for(description, parameter))
            if parameter is not None and not parameter.requires_grad:  # `set_state_dict` would skip it
                self._afterwards.callback(parameter.requires_grad_().requires_grad_, False)

    def _expect_no_step(self, path: Keys, values: State) -> None:
        """The optimizer was saved before its first step, which may also add a counter to its groups."""
        if values["state"] and (*path, "param_groups", 0, "params") in self._saved:
            values["state"] = {}
            for index, group in enumerate(values["param_groups"]):
                if (*path, "param_groups", index, "step") not in self._saved:
                    group.pop("step", None)

    def _parameters(self, path: Keys, values: State) -> dict[object, Tensor | None]:
        """By their names in an optimizer's `state_dict`. None: an object of the program hides the optimizer."""
        names = [name for group in values["param_groups"] for name in group.get("params", ())]
        optimizers = parts_of(holders_of(self._holders.get(str(path[0])) if path else None), Optimizer)
        candidates = [[each for group in optimizer.param_groups for each in group["params"]] for optimizer in optimizers]
        fitting = [each for each in candidates if len(each) == len(names)]
        return dict(zip(names, fitting[0], strict=True)) if len(fitting) == 1 else dict.fromkeys(names)


def _optimizer_dicts(values: Any, path: Keys) -> Iterator[tuple[Keys, State]]:
    if isinstance(values, list):
        for index, each in enumerate(values):
            yield from _optimizer_dicts(each, (*path, index))
    elif isinstance(values, dict):
        if isinstance(values.get("state"), dict) and isinstance(values.get("param_groups"), list):
            yield path, values
        else:
            for key, each in values.items():
                yield from _optimizer_dicts(each, (*path, str(key)))


def _place_for(description: Any, parameter: Tensor | None, device: str = "cpu") -> Tensor | None:
    """A moment is sharded, and lies in memory, as its parameter."""
    if not isinstance(description, dcp.TensorStorageMetadata):
        return None
    if parameter is not None and parameter.dim() and parameter.shape == description.size:
        return torch.empty_like(parameter, dtype=description.properties.dtype)
    return torch.empty(description.size, dtype=description.properties.dtype, device=device)


def _is_placeholder(value: Any) -> bool:
    return value is None or isinstance(value, int | float) or (isinstance(value, list) and not value)


def _replace(container: Any, path: Keys, value: Any) -> None:
    for key in path[:-1]:
        container = container[_own_key(container, key)]
    container[_own_key(container, path[-1])] = value


def _own_key(container: Any, key: str | int) -> Any:
    if isinstance(container, Mapping) and key not in container:
        return next(each for each in container if str(each) == key)
    return key
