"""A worker's state in host memory, apart from the objects that it has trained, and its transfer to another worker.

Most of the time of a copy or a transfer goes into the page faults of new memory. So the moments of torch's optimizers on the CPU, which are
two thirds of a state with Adam, are copied only if the program is about to change them, and a model on the CPU receives its weights in place.
"""

import io
import mmap
import pickle
import weakref
from collections.abc import Container, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import zip_longest
from typing import Any, NamedTuple

import torch
import torch.distributed as dist
from torch import Tensor
from torch.nn import Parameter
from torch.optim import Optimizer

from raftkv.torch._loop.agreement import collective_device
from raftkv.torch._loop.digests import Digests
from raftkv.torch._loop.generators import States
from raftkv.torch._loop.state import State, holders_of, labelled, models_of, moments_of, parameters_of, weights_in
from raftkv.torch._loop.torch_private import version_of

SAMPLED_VALUES = 64
"""Of each shared tensor."""


class Label(NamedTuple):
    """What a copy contains. Labels order as the cluster orders offers."""

    origin: int
    """The token of the world that has trained or loaded it last."""
    job_step: int
    step: int
    training: tuple[str, str]
    """Folder and name."""
    workers: int
    """The size of that world."""
    layout: int


class _Mark(NamedTuple):
    """Shows a write to a tensor. Its version counter does not count those through `.data`, or those of a collective."""

    version: int
    sample: list[int]

    @classmethod
    def of(cls, tensor: Tensor) -> _Mark:
        sample = tensor.view(-1)[:: max(1, tensor.numel() // SAMPLED_VALUES)]
        return cls(version_of(tensor), _as_bytes(_on_host(sample)).tolist())


@dataclass(slots=True, weakref_slot=True)
class Copy:
    """A result of `state_dicts`, as a pickle whose tensors are kept beside it."""

    label: Label
    pickled: bytes
    tensors: list[Tensor]
    """Each is contiguous, with its dimensions in the order that they had in memory."""
    weights: Mapping[int, tuple[str, str]]
    """For the trained weights of models, by their places: the model's key in the state, and their names in it."""
    digests: Digests
    generators: dict[int, States] = field(default_factory=dict)
    """Those of the worker that has made the copy, by its rank."""
    shared: dict[int, _Mark] = field(default_factory=dict)
    """For the tensors that an optimizer still has, by their places."""

    @classmethod
    def of(cls, label: Label, values: State, state: State, optimizers: Sequence[Optimizer]) -> Copy:
        """Copies values of that state to host memory. Moments of its optimizers that are there already stay shared with them."""
        optimizers = [each for each in optimizers if type(each).__module__.startswith("torch.optim.")]  # they call their hooks
        moments = {each.data_ptr() for optimizer in optimizers for each in moments_of(optimizer)}
        parameters = {each.data_ptr() for each in parameters_of(holders_of(state))}
        pickler = _Pickler(pickled := io.BytesIO(), moments, moments | parameters)
        pickler.dump(values)
        own = _plain_weights(state)
        weights = {  # not those that `state_dict` has converted, because loading would convert them back in the receiver's copy
            pickler.places[id(each)]: name
            for name, each in weights_in(state, values)
            if id(each) in pickler.places and name in own and own[name].is_set_to(each)
        }
        copy = cls(
            label,
            pickled.getvalue(),
            pickler.tensors,
            weights,
            Digests.of(labelled(state, values), alone=True),
            shared=pickler.shared,
        )
        for optimizer in optimizers if copy.shared else ():
            copy._unshare_before_use_of(optimizer)
        return copy

    @property
    def is_intact(self) -> bool:
        """False if the program has written to a shared tensor without its optimizer."""
        return all(_Mark.of(self.tensors[place]) == mark for place, mark in self.shared.items())

    def values(self) -> State:
        """For loading, after which the optimizers have these tensors.

        Parameters and moments stay on the host, from where `load_state_dict` copies them, so a GPU never holds two states. Any other
        tensor that was on an accelerator goes to this worker's current one.
        """
        self.shared = {}
        values: State = _Unpickler(self).load()
        return values

    def cloned(self) -> Copy:
        """The same with tensors of its own, after a state has loaded these."""
        return replace(self, tensors=[*map(_on_host, self.tensors)], shared={})

    def send(self, rank: int) -> None:
        """Returns when that worker has called `receive`."""
        dist.send_object_list(
            [self.pickled, [(each.shape, each.dtype) for each in self.tensors], self.weights, self.digests, self.generators],
            rank,
        )
        for tensor in self.tensors:
            if tensor.numel():
                dist.send(_as_bytes(tensor).to(collective_device()), rank)

    @classmethod
    def receive(cls, label: Label, rank: int, state: State) -> Copy:
        """From a worker that calls `send`. It may overwrite the trained weights of `state`, also if it fails."""
        header: list[Any] = [None] * 5
        dist.recv_object_list(header, rank)
        pickled, kinds, weights, digests, generators = header
        own = _plain_weights(state)
        tensors = [_place_for(shape, dtype, own.get(weights.get(place))) for place, (shape, dtype) in enumerate(kinds)]
        buffers = [_as_bytes(each) for each in tensors if each.numel()]
        for buffer, following in zip_longest(buffers, buffers[1:]):
            received = buffer if (device := collective_device()).type == "cpu" else torch.empty_like(buffer, device=device)
            receiving = dist.irecv(received, rank)
            if following is not None:
                following[:: mmap.PAGESIZE].zero_()  # its page faults, on this thread, while gloo's receives
            receiving.wait()
            buffer.copy_(received)
        return cls(label, pickled, tensors, weights, digests, generators)

    def _unshare_before_use_of(self, optimizer: Optimizer) -> None:
        """A step changes the moments, and so does the loading of a checkpoint into a `state_dict`. The hooks end with the copy."""
        reference = weakref.ref(self)

        def unshare(*_: object) -> None:
            if (copy := reference()) is not None and copy.is_intact:
                while copy.shared:
                    place, _mark = copy.shared.popitem()
                    copy.tensors[place] = _on_host(copy.tensors[place])

        for hook in (optimizer.register_step_pre_hook(unshare), optimizer.register_state_dict_pre_hook(unshare)):
            weakref.finalize(self, hook.remove)


class _Pickler(pickle.Pickler):
    def __init__(self, file: io.BytesIO, shareable: Container[int], loaded_from_host: Container[int]) -> None:
        """Both containers have addresses of tensors."""
        super().__init__(file)
        self._shareable, self._loaded_from_host = shareable, loaded_from_host
        self.tensors: list[Tensor] = []
        self.shared: dict[int, _Mark] = {}
        self.places: dict[int, int] = {}
        """By the ids of the originals."""

    def persistent_id(self, value: Any) -> tuple[int, str, list[int]] | None:
        if type(value) is not Tensor or value.layout != torch.strided or value.is_quantized:
            return None
        place = self.places[id(value)] = len(self.tensors)
        order = [*range(value.dim())]
        if not value.is_contiguous():  # fused optimizers on the CPU assume, unchecked, that moments lie as their parameters do
            order.sort(key=value.stride, reverse=True)
            value = value.permute(order)
        if value.is_cpu and value.is_contiguous() and value.numel() and value.data_ptr() in self._shareable:
            self.shared[place] = _Mark.of(value)
        self.tensors.append(value if place in self.shared else _on_host(value))
        stays_on_host = value.dim() and value.data_ptr() in self._loaded_from_host  # optimizers do not move their counters
        return place, "cpu" if stays_on_host else value.device.type, order


class _Unpickler(pickle.Unpickler):
    def __init__(self, copy: Copy) -> None:
        super().__init__(io.BytesIO(copy.pickled))
        self._tensors = copy.tensors

    def persistent_load(self, reference: tuple[int, str, list[int]]) -> Tensor:
        place, device_type, order = reference
        return self._tensors[place].to(device_type).permute([*map(order.index, range(len(order)))])


def _on_host(tensor: Tensor) -> Tensor:
    return tensor.to("cpu", copy=True, memory_format=torch.contiguous_format)


def _plain_weights(state: State) -> dict[tuple[str, str], Tensor]:
    """The parameters that a transfer may overwrite, by the model's key and their names.

    The program may rely on a frozen one before it has loaded a state, so an interrupted transfer must leave that as it was.
    """
    return {
        (key, name): each
        for key, model in models_of(state).items()
        for name, each in model.named_parameters()
        if type(each) is Parameter and each.requires_grad and each.is_cpu
        if each.layout == torch.strided and each.is_contiguous()
    }


def _place_for(shape: torch.Size, dtype: torch.dtype, own: Tensor | None) -> Tensor:
    """The memory of the receiver's own parameter if that fits, otherwise new memory."""
    if own is not None and (own.shape, own.dtype) == (shape, dtype):
        return own.detach()
    return torch.empty(shape, dtype=dtype, device="cpu")


def _as_bytes(tensor: Tensor) -> Tensor:
    return tensor.view(-1).view(torch.uint8)
