"""Compares the parameters that DistributedDataParallel replicates. DDP itself never does after its start.

Equal digests end the check. Otherwise the wrappers show whether the parameters should be equal: local SGD, pipeline stages and experts
differ on purpose. A sample of the values then distinguishes a divergence from the rounding of unlike processors.
"""

from collections import defaultdict
from collections.abc import Iterable
from typing import Any, NamedTuple

import torch
import torch.distributed as dist
from torch import Tensor
from torch.nn import Embedding, EmbeddingBag, Parameter
from torch.nn.parallel import DistributedDataParallel

from raftkv.errors import ConfigError
from raftkv.torch._loop.agreement import from_all_workers
from raftkv.torch._loop.digests import digest_of, is_exempt, listed, way_out
from raftkv.torch._loop.patching import instances_of
from raftkv.torch._loop.program import log_once
from raftkv.torch._loop.torch_private import averages_gradients

SAMPLED_VALUES = 64
ROUNDING = 1e-5
"""Relative to the largest sampled value of a parameter."""


class _Replica(NamedTuple):
    """One worker's copy of a parameter."""

    name: str
    digest: str
    sample: list[float]
    rounding: float
    is_synchronized: bool


def compare_replicas(parameters: Iterable[Tensor], hashed: Iterable[tuple[object, object]] = ()) -> None:
    """Raises ConfigError on all workers if DDP replicates some of these parameters, and they have diverged. A collective call.

    `hashed`: values with their entries in `Digests`, so that no parameter is hashed twice.
    """
    if not dist.is_initialized() or dist.get_world_size() == 1:
        return
    trained = {id(each): each for each in parameters if type(each) is Parameter and each.requires_grad and each.numel()}
    known = {_memory(each): digest for each, digest in hashed if isinstance(digest, str)}
    known.pop(None, None)
    digests = {key: known.get(_memory(each)) or digest_of(each) for key, each in trained.items()}
    if not from_all_workers(digest_of([*digests.values()]), lambda everyone: len({*everyone}) == 1):
        from_all_workers(_replicas(digests), _compare)


def _memory(value: Any) -> object:
    if type(value) not in {Tensor, Parameter} or value.layout != torch.strided:
        return None
    return value.device, value.data_ptr(), value.dtype, value.shape, value.stride()


def _replicas(digests: dict[int, str]) -> dict[object, _Replica]:
    """The copies of one parameter have the same key on all workers. A state often has the model without its wrapper."""
    places = {key: place for place, key in enumerate(digests)}
    replicas: dict[object, _Replica] = {}
    for wrapper in instances_of(DistributedDataParallel):
        try:
            ranks, is_synchronized = tuple(dist.get_process_group_ranks(wrapper.process_group)), averages_gradients(wrapper)
        except (KeyError, AttributeError):  # its group was destroyed, or its constructor has failed
            continue
        embeddings = [each for each in wrapper.modules() if isinstance(each, Embedding | EmbeddingBag)]
        rescaled = {id(each.weight) for each in embeddings if each.max_norm is not None}  # in the rows that a rank reads
        for name, each in wrapper.module.named_parameters():
            if id(each) in digests and name not in wrapper.parameters_to_ignore and not is_exempt(f"replicas.{name}"):
                sample = each.detach().flatten()[:: max(1, each.numel() // SAMPLED_VALUES)].real.tolist()
                rounding = max(ROUNDING, torch.finfo(each.dtype).eps)
                stays_equal = is_synchronized and id(each) not in rescaled
                replicas[ranks, places[id(each)], name] = _Replica(name, digests[id(each)], sample, rounding, stays_equal)
    return replicas


def _compare(everyone: list[dict[object, _Replica]]) -> None:
    copies = defaultdict(list)
    for replicas in everyone:
        for key, each in replicas.items():
            copies[key].append(each)
    different = [each for each in copies.values() if len({copy.digest for copy in each}) > 1]
    if diverged := [each[0].name for each in different if _has_diverged(each)]:
        raise ConfigError(
            f"the replicas have diverged: the workers have different values of {listed(diverged)}, although DDP averages their"
            " gradients. Check that all workers use the same learning rate and make the same optimizer steps."
            f" If this is intended, {way_out(['replicas'])}"
        )
    if different:
        log_once(
            f"WARNING: the workers have different values of {listed([each[0].name for each in different])}. That is a fault,"
            f" unless the program uses local SGD or max_norm, or the processors round differently. In those cases, {way_out(['replicas'])}"
        )


def _has_diverged(copies: list[_Replica]) -> bool:
    samples = torch.tensor([each.sample for each in copies], dtype=torch.float64, device="cpu")
    beyond_rounding = (samples - samples[0]).abs().max() > copies[0].rounding * samples.abs().max()
    return bool(beyond_rounding) and all(each.is_synchronized for each in copies)
