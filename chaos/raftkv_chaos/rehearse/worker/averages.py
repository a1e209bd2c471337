"""Finds averages of the weights by their values, because a program may keep them in any object, and create them at any step.

An average changes no later step, so its loss shows in nothing else. But batches, sums for the log and other tensors of the process may
differ after a restart. A tensor counts as an average if it has the size of a parameter, or of all in one vector, and:

    each value lies in the range that this weight has had     or does so after one scaling, as for a sum or a start from zeros
    it is no plain copy of the weights                        such as a backup during an evaluation, or a checkpoint in flight
"""

import gc
from collections import defaultdict
from collections.abc import Container, Iterator, Mapping
from contextlib import suppress

import torch
from torch import Tensor
from torch.distributed.tensor import DTensor

SAMPLED_VALUES = 64
"""The first ones of a tensor."""
LEAST_VALUES = 8
"""Fewer could lie in the ranges by chance."""


class WeightRanges:
    """Of the parameters of one optimizer."""

    def __init__(self) -> None:
        self._ranges: dict[tuple[str, int], tuple[Tensor, Tensor]] = {}
        """The least and the greatest values, by name and size. The vector of all parameters has the name of the first."""
        self._recent: list[dict[tuple[str, int], Tensor]] = []
        """The values before and after the last update."""

    @property
    def sizes(self) -> set[int]:
        """Those that an average may have."""
        return {size for _, size in self._ranges}

    def own_tensors(self) -> Iterator[Tensor]:
        """They follow the weights too, but are not the program's."""
        yield from (each for pair in self._ranges.values() for each in pair)
        yield from (each for heads in self._recent for each in heads.values())

    def add(self, parameters: Mapping[str, Tensor]) -> None:
        """Call it before and after each update."""
        local = {name: each.detach().to_local() if isinstance(each, DTensor) else each for name, each in parameters.items()}
        heads = {(name, each.numel()): _head(each) for name, each in local.items() if _is_plain(each)}
        if heads:
            heads[next(iter(heads))[0], sum(size for _, size in heads)] = _head(torch.cat([*heads.values()]))
        self._recent = [*self._recent[-1:], heads]
        for key, head in heads.items():
            if len(head) >= LEAST_VALUES:
                low, high = self._ranges.get(key, (head, head))
                self._ranges[key] = low.minimum(head), high.maximum(head)

    def followed_by(self, tensor: Tensor) -> str:
        """The name of the parameter of which this is an average; empty: there is none."""
        head, keys = _head(tensor), [key for key in self._ranges if key[1] == tensor.numel()]
        copies = [heads[key] for heads in self._recent for key in keys if key in heads]
        if not head.min() < head.max() or (copies and (torch.stack(copies).to(tensor.dtype) == head).all(1).any()):
            return ""
        low, high = (torch.stack(each) for each in zip(*map(self._ranges.__getitem__, keys), strict=True))
        rounding = 2 * max(torch.finfo(tensor.dtype).eps, torch.finfo(torch.float32).eps) * low.abs().maximum(high.abs())
        low, high = low - rounding, high + rounding
        fits = ((low <= head) & (head <= high)).all(1) | _fits_scaled(head, low, high)
        return keys[int(fits.int().argmax())][0] if fits.any() else ""


def _fits_scaled(head: Tensor, low: Tensor, high: Tensor) -> Tensor:
    """For each row: whether one positive factor takes all values into their ranges. A range around 0 allows too many factors."""
    counts, factors = (low * high > 0) & (head != 0), torch.stack([low / head, high / head])
    least, greatest = factors.amin(0).where(counts, 0).amax(1), factors.amax(0).where(counts, torch.inf).amin(1)
    return (counts.sum(1) >= LEAST_VALUES) & (least > 0) & (least <= greatest)


def loose_tensors(sizes: Container[int], known: Container[int]) -> dict[int, list[Tensor]]:
    """The tensors of the process that have one of these sizes, by size. `known`: the ids of those to leave out."""
    found = defaultdict(list)
    for each in _plain_tensors():
        if each.numel() in sizes and id(each) not in known:
            found[each.numel()].append(each)
    return found


def _plain_tensors() -> Iterator[Tensor]:
    return filter(_is_plain, [each for each in gc.get_objects() if issubclass(type(each), Tensor)])


def _is_plain(tensor: Tensor) -> bool:
    """FSDP frees the memory of tensors that it keeps, and those of torch.func have none."""
    if type(tensor) in {Tensor, torch.nn.Parameter} and tensor.layout == torch.strided and tensor.is_floating_point():
        with suppress(RuntimeError):
            has_memory = tensor.data_ptr() and tensor.untyped_storage().size()
            return bool(has_memory) and tensor.element_size() > 1 and not (tensor.is_meta or tensor.is_nested)
    return False


def _head(tensor: Tensor) -> Tensor:
    return tensor.detach().flatten()[:SAMPLED_VALUES].to("cpu", torch.float64, copy=True)
