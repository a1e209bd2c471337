"""The private names of torch that workers use, each where torch has no public one. tests/frameworks/test_libraries.py checks the lists."""
# ruff: noqa: SLF001, PLC0415  # a missing module must not fail the import, before its check

from collections.abc import Callable
from contextlib import AbstractContextManager, suppress
from datetime import timedelta
from functools import partial
from typing import Any
from weakref import WeakKeyDictionary

import torch
import torch.distributed as dist
from torch import Tensor
from torch.distributed import distributed_c10d as c10d
from torch.optim import Optimizer

from raftkv.torch._libraries import TORCH
from raftkv.torch._loop.patching import is_older, replaced

_CPU_BACKENDS: WeakKeyDictionary[Any, Any] = WeakKeyDictionary()
"""By group; see `end_without_deadlock`."""


def check_for_training() -> None:
    """Raises ConfigError if torch lacks a name that every training needs. The next ones are for some trainings."""
    TORCH.require(["torch:Tensor._version", "torch.utils._pytree:tree_map"])
    TORCH.require(["_iterator"], torch.utils.data.DataLoader([]))
    TORCH.warn_if_untested()


def check_for_optimizers() -> None:
    """Apart, because torch imports its compiler for the first optimizer of a process."""
    TORCH.require(["_optimizer_step_pre_hooks"], torch.optim.SGD([torch.zeros(1, device="cpu")]))


def check_for_votes() -> None:
    """For several workers."""
    TORCH.require(["_get_default_group", "ProcessGroup._get_backend", "set_timeout|_set_pg_timeout"], c10d)
    TORCH.require(["Options._timeout|_Options._timeout", "_Options._devices"], dist.ProcessGroupGloo)


def check_for_loops() -> None:
    """For `checkpoint.steps` and `checkpoint.load`."""
    TORCH.require(["torch.distributed.checkpoint._nested_dict:flatten_state_dict"])
    TORCH.require(["torch.distributed.checkpoint._traverse:set_element"])


def check_for_async_saves() -> None:
    """For `async_save`."""
    TORCH.require(["torch.distributed.checkpoint._storage_utils:_storage_setup"])


def check_for_saving_alone() -> None:
    """For the survivors of a loop."""
    TORCH.require(["torch.distributed.checkpoint._storage_utils:_storage_setup"])
    TORCH.require(["torch.distributed.checkpoint.state_dict_saver:_save_state_dict"])


def check_for_staying() -> None:
    """For `in_each_world`."""
    TORCH.require(["_new_process_group_helper", "_world.group_count", "_world.pg_names", "ProcessGroup._get_backend"], c10d)
    TORCH.require(["_per_optimizer_states"], torch.amp.GradScaler("cpu"))
    TORCH.require(["_lazy_call", "_lazy_seed_tracker.get_calls"], torch.cuda)
    if dist.is_nccl_available() and torch.cuda.device_count():
        TORCH.require(["_abort_process_group", "ProcessGroupNCCL._group_start", "ProcessGroupNCCL._group_end"], c10d)


# --- states


def tree_map(function: Callable[[Any], Any], tree: Any) -> Any:
    """A copy of nested containers, with the results for their leaves."""
    from torch.utils import _pytree

    return _pytree.tree_map(function, tree)


def flatten_state_dict(values: dict[str, Any]) -> Any:
    """The leaves by their names in a checkpoint, and their paths by the same names."""
    from torch.distributed.checkpoint import _nested_dict

    return _nested_dict.flatten_state_dict(values)


def set_element(root: Any, path: Any, value: Any) -> None:
    """Creates the containers on the path."""
    from torch.distributed.checkpoint import _traverse

    _traverse.set_element(root, path, value)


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
    from torch.distributed.checkpoint import _storage_utils, state_dict_saver

    writer: Any = _storage_utils._storage_setup(None, location, reader=False)
    state_dict_saver._save_state_dict(values, writer, no_dist=True)


def writer_of_host_memory(location: str) -> Any:
    """The writer that torch chooses for a location, without its waits for a CUDA stream, as in its own `async_save`."""
    from torch.distributed.checkpoint import _storage_utils

    writer: Any = _storage_utils._storage_setup(None, location, reader=False)
    writer.per_thread_copy_ahead = 0
    return writer


def when_cuda_is_seeded(action: Callable[[], None]) -> None:
    """Runs an action now, or when CUDA is initialized, with the seeds that the program has set until now.

    torch applies only the latest seeds, after all other lazy calls. So applying the current ones first changes no result.
    """
    pending = [] if torch.cuda.is_initialized() else torch.cuda._lazy_seed_tracker.get_calls()
    for seed, _traceback in filter(None, pending):
        torch.cuda._lazy_call(seed)
    torch.cuda._lazy_call(action)


# --- process groups


def gloo_listening_at(address: str) -> AbstractContextManager[None]:
    """For the groups that a block creates. `new_group` ignores the `pg_options` of gloo."""

    class AtAddress(dist.ProcessGroupGloo):
        def __init__(self, store: Any, rank: int, size: int, timeout: timedelta, **_: Any) -> None:
            gloo: Any = dist.ProcessGroupGloo
            options = gloo._Options()
            options._devices = [gloo.create_device(hostname=address)]
            options._timeout = timeout
            super().__init__(store, rank, size, options)

    return replaced(c10d, ProcessGroupGloo=AtAddress)


def copy_default_timeout(group: Any, device: torch.device) -> None:
    """Gives a group the timeout that the default group has for this device."""
    backend = c10d._get_default_group()._get_backend(device)
    timeout: timedelta = getattr(getattr(backend, "options", None), "_timeout", dist.constants.default_pg_timeout)
    set_timeout = getattr(c10d, "set_timeout", None) or c10d._set_pg_timeout  # the first since torch 2.14
    set_timeout(timeout, group)


def end_without_deadlock(*groups: Any) -> None:
    """Makes the end of these groups release the GIL. Afterwards, functional collectives may no longer find them by name.

    Before 2.8, torch holds the GIL while it joins gloo's threads, which need it to free the tensors of their last collectives. Only the
    backend's Python object releases it, so that has to be the last reference: it outlives the group, which no registry keeps.
    """
    if is_older(TORCH.version, "2.8"):
        TORCH.require(["_unregister_process_group"], c10d)
        for group in groups:
            with suppress(RuntimeError):  # the group has no backend for the CPU
                _CPU_BACKENDS[group] = group._get_backend(torch.device("cpu"))
                c10d._unregister_process_group(group.group_name)


def all_groups() -> list[Any]:
    """Those of which this process is a member."""
    return [*c10d._world.pg_names]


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
