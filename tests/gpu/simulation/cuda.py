"""Simulated GPUs and NCCL in a CPU build of torch, on which programs for GPUs run unchanged. This part completes `torch.cuda`.

It models the errors for mixed devices, a current device for each thread, contexts, a lazily seeded generator for each GPU, the
failure of CUDA after a fork, and a stream that stalls after the loss of a peer. docs/training/gpus.md lists what it cannot show.
"""

import os
import struct
from functools import partial
from types import SimpleNamespace

import simulated_gpu as native
import torch
import torch.distributed as dist
from torch import cuda

DEVICE_TYPE = 1
"""c10::DeviceType::CUDA."""
PROPERTIES = SimpleNamespace(name="simulated", major=9, minor=0, total_memory=80 << 30, multi_processor_count=1)


def device_count():
    visible = os.environ.get("CUDA_VISIBLE_DEVICES")
    if visible is None:
        return native.GPUS
    return sum(each.isdigit() for each in visible.split(","))


class Driver:
    """Its first call, even one that only counts the GPUs, makes CUDA unusable in forked children."""

    def __init__(self):
        self._pid = None

    def device_count(self):
        if self._pid is None:
            self._pid = os.getpid()
            self._device = open(native.__file__, "rb")  # noqa: SIM115, PTH123  # shows in /proc, as /dev/nvidia-uvm does
        return device_count()

    def initialize(self):
        cuda.default_generators = tuple(map(Generator, range(self.device_count())))

    def is_in_bad_fork(self):
        return self._pid not in {None, os.getpid()}


class Generator:
    def __init__(self, index):
        self._index = index
        self.seed()

    def manual_seed(self, seed):
        native.set_random_state(self._index, seed, 0)

    def seed(self):
        self.manual_seed(int.from_bytes(os.urandom(6)))

    def initial_seed(self):
        seed, _offset = native.random_state(self._index)
        return seed

    def get_state(self):
        return torch.tensor([*struct.pack("QQ", *native.random_state(self._index))], dtype=torch.uint8, device="cpu")

    def set_state(self, state):
        native.set_random_state(self._index, *struct.unpack("QQ", state.numpy().tobytes()))


class Stream(torch.Stream):
    def __new__(cls, device=None, priority=0, **ids):
        if ids:
            return super().__new__(cls, **ids)
        return super().__new__(cls, device=torch.device("cuda", cuda._get_device_index(device, optional=True)))


class Event(torch.Event):
    def __new__(cls, *_args, **_options):
        return super().__new__(cls, "cuda")


BACKENDS = []
"""torch keeps only their C++ objects alive."""


class ProcessGroupNCCL(native.Nccl):
    options = None

    class Options:
        pass

    def __init__(self, store, rank, size, options):
        of_gloo = dist.ProcessGroupGloo._Options()
        of_gloo._devices = [dist.ProcessGroupGloo.create_device(interface=os.environ.get("NCCL_SOCKET_IFNAME", "lo"))]
        of_gloo._timeout = options._timeout
        super().__init__(dist.ProcessGroupGloo(store, rank, size, of_gloo))
        self.options = options
        BACKENDS.append(self)

    def _group_start(self):
        pass

    def _group_end(self):
        pass


def split_group(*, split_ranks, timeout, group_desc, **_):
    """For a device mesh, which splits the communicator of a group that is bound to a device."""
    own, _all = dist.new_subgroups_by_enumeration(split_ranks, timeout, group_desc=group_desc)
    return own


def exchange_device(index, *, creates_context=True):
    """Since CUDA 12, `cudaSetDevice` creates a context."""
    if index < 0:
        return -1
    cuda._lazy_init()
    if index >= len(cuda.default_generators):
        raise RuntimeError(f"there is no GPU {index}")
    before = native.device()
    native.set_device(index)
    if creates_context:
        native.create_context(index)
    return before


def set_stream(stream_id, device_index, device_type):
    """As torch's THCPModule_setStream_wrap, it also selects the stream's device."""
    if native.device() != device_index:
        exchange_device(device_index)
    native.set_stream(device_index, stream_id)


def resize_storage(storage, size, of_torch=torch.UntypedStorage.resize_):
    if not storage.is_cuda:
        return of_torch(storage, size)
    native.resize_storage(storage, size)
    return storage


def new_storage(cls, *args, of_torch=torch.UntypedStorage.__new__, **options):
    """torch's constructor bypasses the simulation's allocators, also that of the host."""
    if options.keys() != {"device"} or not all(isinstance(each, int) for each in args):
        return of_torch(cls, *args, **options)
    return torch.empty(*args or [0], dtype=torch.uint8, **options).untyped_storage()


def memory_stats(_device):
    usage = {"all": {"current": native.device_bytes(), "peak": native.peak_device_bytes()}}
    return {"allocated_bytes": usage, "reserved_bytes": usage}


def install():
    driver = Driver()
    vars(torch._C).update(
        _cuda_init=driver.initialize,
        _cuda_getDeviceCount=driver.device_count,
        _cuda_getDevice=native.device,
        _cuda_setDevice=exchange_device,
        _cuda_hasPrimaryContext=native.has_context,
        _cuda_setStream=set_stream,
        _cuda_getCurrentStream=lambda index: (native.stream(index), index, DEVICE_TYPE),
        _cuda_getCurrentRawStream=native.stream,
        _cuda_getDefaultStream=lambda index: (0, index, DEVICE_TYPE),
        _cuda_synchronize=lambda: cuda.default_stream().synchronize(),
        _cuda_memoryStats=memory_stats,
        _cuda_resetPeakMemoryStats=lambda _device: native.reset_peaks(),
        _cuda_emptyCache=lambda: None,
        _cuda_getArchFlags=lambda: None,
        _cuda_clearCublasWorkspaces=lambda: None,
    )
    vars(cuda).update(
        Stream=Stream,
        Event=Event,
        is_current_stream_capturing=lambda: False,
        _cudart=object(),
        _device_count_nvml=device_count,
        _exchange_device=exchange_device,
        _maybe_exchange_device=partial(exchange_device, creates_context=False),
        _is_in_bad_fork=driver.is_in_bad_fork,
        _get_device_properties=lambda _device: PROPERTIES,
    )
    torch.UntypedStorage.resize_ = resize_storage
    torch.UntypedStorage.__new__ = new_storage
    cuda.nccl.version = lambda: (2, 29, 0)
    dist.ProcessGroupNCCL = ProcessGroupNCCL
    dist.device_mesh.split_group = split_group
    vars(dist.distributed_c10d).update(
        ProcessGroupNCCL=ProcessGroupNCCL,
        _NCCL_AVAILABLE=True,
        default_pg_nccl_timeout=dist.constants.default_pg_timeout / 3,
    )
