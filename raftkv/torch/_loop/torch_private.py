"""The private names of torch that workers use, each where torch has no public one. tests/torch/test_private_names.py checks them."""
# ruff: noqa: SLF001

from collections.abc import Callable
from contextlib import AbstractContextManager, suppress
from datetime import timedelta
from functools import partial
from typing import Any

import torch
import torch.distributed as dist
from torch import Tensor
from torch.distributed import distributed_c10d as c10d
from torch.distributed.checkpoint._nested_dict import flatten_state_dict as flatten_state_dict  # noqa: PLC0414
from torch.distributed.checkpoint._storage_utils import _storage_setup
from torch.distributed.checkpoint._traverse import set_element as set_element  # noqa: PLC0414
from torch.distributed.checkpoint.state_dict_saver import _save_state_dict
from torch.optim import Optimizer
from torch.utils._pytree import tree_map as tree_map  # noqa: PLC0414

from raftkv.torch._loop.patching import replaced


def version_of(tensor: Tensor) -> int:
    """Counts the writes to a tensor, except those through `.data` and those of collectives."""
    return int(tensor._version)


def has_step_hooks(optimizer: Optimizer) -> bool:
    """False for the wrappers of frameworks, which are subclasses that do not call the constructor."""
    return "_optimizer_step_pre_hooks" in vars(optimizer)


def forget_step(scaler: torch.amp.GradScaler) -> None:
    """Drops an enabled scaler's record of the current step. Its `update` would also change the scale."""
    scaler._per_optimizer_states.clear()


def forget_iterator(loader: Any) -> None:
    """Separates the copy of a DataLoader from the persistent workers of its original."""
    loader._iterator = None


def save_alone(values: dict[str, Any], location: str) -> None:
    """Saves a checkpoint without collectives. The public `save` has no `no_dist` in torch 2.6."""
    writer: Any = _storage_setup(None, location, reader=False)
    _save_state_dict(values, writer, no_dist=True)


# --- process groups


def copy_default_timeout(group: Any, device: torch.device) -> None:
    """Gives a group the timeout that the default group has for this device."""
    backend = c10d._get_default_group()._get_backend(device)
    timeout: timedelta = getattr(getattr(backend, "options", None), "_timeout", dist.constants.default_pg_timeout)
    c10d._set_pg_timeout(timeout, group)


def around_new_groups(wrapper: Callable[..., Any]) -> AbstractContextManager[None]:
    """`wrapper` gets torch's function that creates a group, and its arguments: size, rank, ranks, backend, store, name, ..."""
    return replaced(c10d, _new_process_group_helper=partial(wrapper, c10d._new_process_group_helper))


def reset_group_count() -> None:
    """A failed `init_process_group` has counted a group, and the count is part of the store's keys."""
    c10d._world.group_count = 0


def nccl_backends() -> list[Any]:
    """Those of all groups, in the order in which torch aborts them."""
    backends = []
    for group, _ in sorted(c10d._world.pg_names.items(), key=lambda item: item[1], reverse=True):
        with suppress(RuntimeError):  # the group has no backend for CUDA
            backends.append(group._get_backend(torch.device("cuda")))
    return [each for each in backends if dist.is_nccl_available() and isinstance(each, dist.ProcessGroupNCCL)]


def abort_together(backends: list[Any]) -> None:
    """Aborts NCCL backends in one group call, so that the aborts cannot wait for each other."""
    backends[0]._group_start()
    for backend in backends:
        backend.abort()
    backends[0]._group_end()


def abort_all_groups() -> None:
    """As `destroy_process_group`, but does not wait for NCCL's collectives or for its watchdog."""
    c10d._abort_process_group()
