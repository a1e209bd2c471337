"""Notices parameters that differ although DistributedDataParallel replicates them. DDP itself never compares them after its start.

That may be a fault, such as two learning rates, or intended, as with local SGD and stochastic rounding. So the training goes on with
a warning, and its checkpoints do not replace those from before the divergence.
"""

from collections.abc import Iterable
from typing import Any

import torch.distributed as dist
from torch import Tensor
from torch.nn.parallel import DistributedDataParallel

from raftkv.torch._loop.agreement import any_worker
from raftkv.torch._loop.digests import Digests, entries_of, is_exempt
from raftkv.torch._loop.patching import instances_of
from raftkv.torch._loop.state import address_of


def have_diverged(parameters: Iterable[Tensor], values: Any, digests: Digests) -> bool:
    """Takes the values of a state with these parameters, and their digests. A collective call."""
    differing = set(digests.differing())
    if not differing:
        return False
    trained = {address_of(each) for each in parameters if each.requires_grad} - {0}
    names = {address_of(each): name for name, each in entries_of(values) if name in differing and address_of(each) in trained}
    wrappers = instances_of(DistributedDataParallel) if names else []  # a state often has the model without its wrapper
    return any_worker(any(_differs_in_group(each, names, digests) for each in wrappers))[0]


def _differs_in_group(wrapper: DistributedDataParallel, names: dict[int, str], digests: Digests) -> bool:
    """Pipeline stages and experts differ on purpose, but only between groups. `names`: the entries by their addresses."""
    try:
        ranks = dist.get_process_group_ranks(wrapper.process_group)
    except KeyError, AttributeError:  # its group was destroyed, or its constructor has failed
        return False
    for name, parameter in wrapper.module.named_parameters():
        entry = names.get(address_of(parameter))
        if entry is None or name in wrapper.parameters_to_ignore or is_exempt(f"replicas.{name}"):
            continue
        if len({digests.of_rank(entry, rank) for rank in ranks}) > 1:
            return True
    return False
