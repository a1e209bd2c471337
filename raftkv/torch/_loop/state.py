"""The state of a loop of your own: a dictionary of tensors, and of objects with `state_dict` and `load_state_dict`."""

import copy
import pickle
import sys
from array import array
from collections import deque
from collections.abc import Iterator
from functools import partial
from typing import Any

import torch
from torch.distributed.checkpoint.state_dict import (
    get_state_dict,
    set_model_state_dict,
    set_optimizer_state_dict,
    set_state_dict,
)
from torch.distributed.checkpoint.stateful import Stateful
from torch.nn import Module
from torch.optim import Optimizer

from raftkv.torch._loop.generators import set_generator, state_of_generator

State = dict[str, Any]


class ModelAndOptimizer:
    """Saves both under the names of the parameters, which are the same with and without DDP or FSDP."""

    def __init__(self, model: Module, optimizer: Optimizer) -> None:
        self.both = model, optimizer

    def __setstate__(self, attributes: State) -> None:
        """Checkpoints of 0.1 name the attribute `_both`."""
        self.both = attributes.get("both") or attributes["_both"]

    def state_dict(self) -> State:
        """With FSDP, a collective call."""
        return dict(zip(("model", "optimizer"), get_state_dict(*self.both), strict=True))

    def load_state_dict(self, state: State) -> None:
        """Takes the result of `state_dict`."""
        model, optimizer = self.both
        inside_fabric = dict(model.named_children()).get("_forward_module")
        if inside_fabric is None:
            set_state_dict(model, optimizer, model_state_dict=state["model"], optim_state_dict=state["optimizer"])
            return
        # Fabric's wrapper has that prefix in the names of its parameters, but not in the keys of its `state_dict`.
        set_optimizer_state_dict(model, optimizer, state["optimizer"])
        set_model_state_dict(inside_fabric, state["model"])

    def renamed(self, of_model: State, of_optimizer: State) -> State:
        """What `state_dict` would have returned when the model and the optimizer had these `state_dict`s of their own."""
        model = _twin(self.both[0], state_dict=lambda: copy.copy(of_model))
        of_optimizer = {"state": dict(of_optimizer["state"]), "param_groups": [*map(dict, of_optimizer["param_groups"])]}
        # torch runs a step on an optimizer without any state.
        optimizer = _twin(self.both[1], state_dict=lambda: of_optimizer, state={None: None})
        return ModelAndOptimizer(model, optimizer).state_dict()


def _twin(original: object, **attributes: Any) -> Any:
    """A shallow copy with other attributes. The original may be in use on another thread."""
    twin = object.__new__(type(original))
    vars(twin).update(vars(original), **attributes)
    return twin


def for_saving(state: State) -> State:
    """Keeps torch from running a step of an optimizer that has no state, which Adam would count (pytorch#164929)."""
    return state | {
        key: ModelAndOptimizer(each.both[0], _twin(each.both[1], step=lambda **_: None))
        for key, each in state.items()
        if isinstance(each, ModelAndOptimizer) and isinstance(each.both[1], Optimizer) and not each.both[1].state
    }


def is_stateful(value: object) -> bool:
    """As `isinstance(value, Stateful)`, which is too slow for each entry of a state."""
    return hasattr(value, "state_dict") and not isinstance(value, type) and isinstance(value, Stateful)


def values_of(holder: Any) -> Any:
    """What a checkpoint gets of one item of a state."""
    return for_saving({"": holder})[""].state_dict() if is_stateful(holder) else holder


def parameters_of(holders: list[object]) -> list[torch.Tensor]:
    """The parameters of the models and optimizers among these objects and their parts. Some may occur twice."""
    of_models = [each for model in parts_of(holders, Module) for each in model.parameters()]
    groups = [group for optimizer in parts_of(holders, Optimizer) for group in optimizer.param_groups]
    return [*of_models, *(each for group in groups for each in group["params"])]


def moments_of(optimizer: Optimizer) -> Iterator[torch.Tensor]:
    """The dense tensors of an optimizer's state."""
    for state in optimizer.state.values():
        if isinstance(state, dict):
            yield from (each for each in state.values() if isinstance(each, torch.Tensor) and each.layout == torch.strided)


def address_of(value: Any) -> int:
    """Identifies a tensor in a `state_dict`, which has other objects for the same memory. 0: it has no memory of its own."""
    if not isinstance(value, torch.Tensor):
        return 0
    try:
        return int((value.to_local() if hasattr(value, "to_local") else value).data_ptr())
    except RuntimeError, ValueError:  # it is sparse or lazy, or has several shards
        return 0


def holders_of(state: object) -> list[object]:
    """The tensors, models and other objects of a state."""
    if isinstance(state, ModelAndOptimizer):
        return [*state.both]
    if isinstance(state, dict):
        return [holder for value in state.values() for holder in holders_of(value)]
    if isinstance(state, list | tuple) and not isinstance(state, Stateful):  # its tensors may be a history, which grows
        return [holder for value in state for holder in holders_of(value) if isinstance(holder, Stateful)]
    return [state] if type(state).__weakrefoffset__ else []


def parts_of(holders: list[object], kind: Any) -> list[Any]:
    """The objects of a class among these, their attributes, and the items of those."""
    attributes = [each for holder in holders for each in getattr(holder, "__dict__", {}).values()]
    listed = [each for attribute in attributes if isinstance(attribute, list | tuple) for each in attribute]
    return [*{id(each): each for each in (*holders, *attributes, *listed) if isinstance(each, kind)}.values()]


def models_of(state: State) -> dict[str, Module]:
    """The models of a state, by their keys."""
    holders = {key: each.both[0] if isinstance(each, ModelAndOptimizer) else each for key, each in state.items()}
    return {key: each for key, each in holders.items() if isinstance(each, Module)}


def weights_in(state: State, values: State) -> Iterator[tuple[tuple[str, str], object]]:
    """What those models have in a result of `state_dicts`, each with the model's key and its name."""
    for key in models_of(state).keys() & values.keys():
        of_model = values[key][0] if isinstance(state[key], ModelAndOptimizer) else values[key]
        yield from (((key, name), each) for name, each in of_model.items())


def state_dicts(state: State) -> State:
    """The current values of a state that is not sharded. It leaves out the search for names, which is too slow for each step."""

    def values(holder: Any) -> Any:
        if isinstance(holder, ModelAndOptimizer):
            return [each.state_dict() for each in holder.both]
        return holder.state_dict() if isinstance(holder, Stateful) else holder

    return {key: values(holder) for key, holder in state.items()}


def labelled(state: State, values: State) -> State:
    """A result of `state_dicts` whose entries are named much as those of a checkpoint."""
    pairs = [key for key, each in state.items() if isinstance(each, ModelAndOptimizer)]
    return values | {key: dict(zip(("model", "optimizer"), values[key], strict=True)) for key in pairs}


def keys_of(values: Any) -> list[str]:
    """The paths through the dictionaries of a result of `state_dicts`."""
    if isinstance(values, list):
        return [key for each in values for key in keys_of(each)]
    return (
        sorted(f"{key}.{rest}" for key, each in values.items() for rest in keys_of(each) or [""])
        if isinstance(values, dict)
        else []
    )


def load_state_dicts(state: State, values: State) -> None:
    """Loads a result of `state_dicts`. An optimizer keeps the tensors that it gets."""
    for each in holders_of(state):
        if isinstance(each, Optimizer) and type(each).__module__.startswith("torch.optim."):
            each.state.clear()  # torch frees the old moments only after it has put all new ones on the device
    seen: dict[int, tuple[object, object]] = {}
    for key, holder in state.items():
        if isinstance(holder, ModelAndOptimizer):
            model, optimizer = holder.both
            model.load_state_dict(values[key][0])
            optimizer.load_state_dict(values[key][1])
        elif isinstance(holder, Stateful) and not isinstance(values[key], Stateful):
            holder.load_state_dict(values[key])
        else:
            state[key] = filled(holder, values[key], seen)


def filled(own: Any, loaded: Any, seen: dict[int, tuple[object, object]]) -> Any:
    """Moves the values of a copy into the objects and tensors of `own`, because the program refers to those. Returns what to keep.

    `seen`: empty at the start of a load. Entries that begin as one array or container may have been saved with different values.
    """
    fill = partial(filled, seen=seen)
    if own is loaded:
        return own
    if isinstance(own, ModelAndOptimizer):
        fill(own.both, loaded.both)
    elif isinstance(own, Stateful) and isinstance(loaded, Stateful):
        own.load_state_dict(loaded.state_dict())
    elif isinstance(own, torch.Tensor) and isinstance(loaded, torch.Tensor) and own.shape == loaded.shape and not own.is_meta:
        own.detach().copy_(loaded)
    elif isinstance(own, dict) and isinstance(loaded, dict):
        values = {key: fill(own.get(key), each) for key, each in loaded.items()}
        own.clear()
        for key, each in values.items():  # a Counter's `update` adds
            own[key] = each
    elif type(own) is not type(loaded):
        return loaded
    else:
        return _filled_of_same_class(own, loaded, seen)
    return own


def _filled_of_same_class(own: Any, loaded: Any, seen: dict[int, tuple[object, object]]) -> Any:
    fill = partial(filled, seen=seen)
    if type(own) is list:
        own[:] = map(fill, own, loaded, strict=False) if len(own) == len(loaded) else loaded
    elif (type(own) is tuple or (isinstance(own, tuple) and hasattr(own, "_make"))) and len(own) == len(loaded):
        return getattr(own, "_make", tuple)(map(fill, own, loaded, strict=False))
    elif (drawn := state_of_generator(loaded)) is not None:
        set_generator(own, drawn)
    elif id(own) in seen:
        return own if pickle.dumps(seen[id(own)][1]) == pickle.dumps(loaded) else loaded
    elif _copy_items(own, loaded):
        seen[id(own)] = own, loaded
    else:
        return loaded
    return own


def _copy_items(own: Any, loaded: Any) -> bool:
    """Returns whether `own` is an array or a container that can take these items. A subclass may have further values."""
    if type(own) is set:
        own.clear()
        own.update(loaded)
    elif type(own) is deque and own.maxlen == loaded.maxlen:
        own.clear()
        own.extend(loaded)
    elif (type(own) is array and own.typecode == loaded.typecode) or type(own) is bytearray:
        own[:] = loaded
    elif _is_whole_array(own) and (own.shape, own.dtype) == (loaded.shape, loaded.dtype):
        own[...] = loaded
    else:
        return False
    return True


def _is_whole_array(value: Any) -> bool:
    """A slice may belong to the training's data, which a load must not overwrite."""
    if (numpy := sys.modules.get("numpy")) is None or type(value) is not numpy.ndarray:
        return False
    return bool(value.flags.writeable and getattr(value.base, "nbytes", value.nbytes) == value.nbytes)


def as_checkpoint(state: State, values: State) -> State:
    """Converts a result of `state_dicts` to what `torch.distributed.checkpoint` would have saved of the state."""
    return {
        key: each.renamed(*values[key]) if isinstance(each, ModelAndOptimizer) else values[key] for key, each in state.items()
    }
