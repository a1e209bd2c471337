"""How the workers of a training agree without the cluster: a vote, and a decision of the first worker.

A vote follows each step. In the program's own process group, NCCL would make the host wait for the device to read the result, and
the vote could interleave with the collectives of another thread, such as those of `async_save`. So votes have a gloo group of their own.
"""

import os
import re
import socket
import weakref
from collections.abc import Callable, Iterator
from contextlib import nullcontext, suppress
from datetime import timedelta
from pathlib import Path
from typing import Any

import torch
import torch.distributed as dist
from torch.distributed.checkpoint import CheckpointException
from xxhash import xxh32_intdigest

from raftkv._runtime.log_line import log_line
from raftkv.client.environment import access_from
from raftkv.client.jobs.address import is_local_only
from raftkv.client.jobs.links import workers_address
from raftkv.client.jobs.worker import NODE_ADDRESS, adopted_member
from raftkv.errors import ConfigError, RoundOverError
from raftkv.torch._loop.torch_private import check_for_votes, copy_default_timeout, end_without_deadlock, gloo_listening_at

MAX_GLOO_WORKERS = 128
"""gloo connects each pair of workers, and reduces in a ring. Larger worlds vote in the program's group."""
CONNECT_TIMEOUT = timedelta(seconds=60)
VOTES = "raftkv_votes"
"""The description of their group."""
ALONE = object()
"""In place of a process group: the worker decides for itself."""

_GLOO_TRANSPORT = re.compile(r"gloo/transport/|Gloo connectFullMesh")
"""gloo raises plain RuntimeErrors, whose texts begin with the file of its source."""
_VOTING: weakref.WeakKeyDictionary[Any, Callable[[], Any]] = weakref.WeakKeyDictionary()
"""Returns the group for votes, by default group. The references are weak, so that `destroy_process_group` ends both."""


def world_size() -> int:
    """The number of workers, also before there is a process group."""
    return int(dist.get_world_size() if dist.is_initialized() else os.environ.get("WORLD_SIZE", "1"))


def world_rank() -> int:
    """This worker's rank, also before there is a process group."""
    return int(dist.get_rank() if dist.is_initialized() else os.environ.get("RANK", "0"))


def prepare_votes() -> None:
    """Creates the group for votes, once for each default group. A collective call, which uses the job's store."""
    if not dist.is_initialized() or dist.group.WORLD in _VOTING:
        return
    _VOTING[dist.group.WORLD] = lambda: None
    if not dist.is_gloo_available() or not 1 < dist.get_world_size() <= MAX_GLOO_WORKERS:
        return
    group = new_gloo_group("each step waits for the device", timeout=CONNECT_TIMEOUT, group_desc=VOTES)
    if group is not None:
        copy_default_timeout(group, collective_device())  # a program raises it if its workers wait long for each other
        _VOTING[dist.group.WORLD] = weakref.ref(group)


def has_gloo_failed() -> bool:
    """Whether gloo is missing, or could not connect the workers for their votes."""
    has_tried = dist.group.WORLD in _VOTING and 1 < dist.get_world_size() <= MAX_GLOO_WORKERS
    return not dist.is_gloo_available() or (has_tried and _group_for_votes() is None)


def new_gloo_group(otherwise: str, **options: Any) -> Any:
    """A group of all workers for raftkv's own use. If gloo cannot connect them, it logs `otherwise` and returns None. Collective."""
    check_for_votes()
    picks_loopback = not os.environ.get("GLOO_SOCKET_IFNAME") and is_local_only(socket.gethostname())
    address = _node_address() if picks_loopback else ""
    machine = _machine()
    # The time for connecting begins when all have arrived.
    machines, without_address = sum_of_workers([machine, picks_loopback and not address])
    is_one_machine = machines == machine * dist.get_world_size()
    group = None
    problem = ""
    if without_address and not is_one_machine:  # gloo would retry for minutes
        problem = "a host name resolves to a loopback address"
    else:
        try:
            with gloo_listening_at(address) if address and not is_one_machine else nullcontext():
                group = dist.new_group(backend="gloo", **options)
            end_without_deadlock(group)
        except RuntimeError as error:  # NCCL also works where gloo finds no route
            problem = str(error)
    if problem:
        log_line(f"gloo cannot connect, so {otherwise}. Set GLOO_SOCKET_IFNAME ({problem})")
    return None if any_worker(group is None)[0] else group


def _node_address() -> str:
    """That of NCCL's interface, of the route to the cluster, or of --local-addr; empty: all are loopback addresses."""
    candidates = [workers_address((adopted_member() or access_from()).endpoints).host, os.environ.get(NODE_ADDRESS, "")]
    return next((each for each in candidates if each and not is_local_only(each)), "")


def _machine() -> int:
    """Equal for the processes that share a loopback interface. Cloned machines may have one host name."""
    identity = socket.gethostname()
    with suppress(OSError):
        identity = Path("/proc/sys/kernel/random/boot_id").read_text() + str(Path("/proc/self/ns/net").readlink())
    return xxh32_intdigest(identity.encode())


def any_worker(*flags: bool) -> list[bool]:
    """For each flag, whether it is set on any worker. A collective call, if there is a process group."""
    return [count > 0 for count in sum_of_workers([*flags])]


def sum_of_workers(numbers: list[int]) -> list[int]:
    """The sums must fit into 63 bits. A collective call, if there is a process group."""
    if not numbers or not dist.is_initialized() or dist.get_world_size() == 1:
        return numbers
    group = _group_for_votes()
    values = torch.tensor(numbers, dtype=torch.int64, device=collective_device() if group is None else "cpu")
    dist.all_reduce(values, group=group)
    return [*values.tolist()]


def collective_device() -> torch.device:
    """For collectives in the default group."""
    return torch.device("cpu") if "cpu:" in dist.get_backend_config() else torch.accelerator.current_accelerator()


def _group_for_votes() -> Any:
    """None: the default group."""
    return _VOTING.get(dist.group.WORLD, lambda: None)()


def from_all_workers[Result](mine: Any, decide: Callable[[list[Any]], Result]) -> Result:
    """As `from_first_worker`, for a decision that needs a value of each rank."""
    if not dist.is_initialized() or dist.get_world_size() == 1:
        return decide([mine])
    everyone = [None] * dist.get_world_size()
    dist.gather_object(mine, everyone if dist.get_rank() == 0 else None, dst=0, group=_group_for_votes())
    return from_first_worker(lambda: decide(everyone), _group_for_votes())


def from_first_worker[Result](decide: Callable[[], Result], group: Any = None) -> Result:
    """Returns the first worker's result on all, or raises its ConfigError on all."""
    if not dist.is_initialized() or group is ALONE:
        return decide()
    outcome: list[Any] = [None]
    if dist.get_rank(group) == 0:
        try:
            outcome[0] = decide()
        except ConfigError as error:
            outcome[0] = str(error)
    dist.broadcast_object_list(outcome, src=0 if group is None else dist.get_global_rank(group, 0), group=group)
    if isinstance(outcome[0], str):
        raise ConfigError(outcome[0])
    result: Result = outcome[0]
    return result


def is_peer_failure(error: BaseException | None) -> bool:
    """Whether an exception, or its cause, is that of a collective whose peer has failed, and not one of the program's own."""
    for each in causes_of(error):
        if isinstance(each, CheckpointException):
            return all(is_peer_failure(failure) for failure, _ in each.failures.values())
        if isinstance(each, dist.DistError | RoundOverError):
            return True
        if isinstance(each, RuntimeError) and _GLOO_TRANSPORT.search(str(each)):
            return True
    return False


def causes_of(error: BaseException | None) -> Iterator[BaseException]:
    """Yields an exception, and then each that has led to it."""
    seen = set()
    while error is not None and id(error) not in seen:
        seen.add(id(error))
        yield error
        error = error.__cause__ or error.__context__
