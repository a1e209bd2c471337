"""The private names of torch exist, and the code for NCCL follows torch's source as far as a CPU can show."""

import inspect
import os

import pytest
import torch
import torch.distributed as dist
from torch.distributed import distributed_c10d as c10d

from raftkv.torch._loop import torch_private
from raftkv.torch._survival.abort import Abort
from tests.harness.private_names import missing_names


@pytest.fixture
def group():
    dist.init_process_group("gloo", store=dist.HashStore(), rank=0, world_size=1)
    yield dist.group.WORLD
    dist.destroy_process_group()


def test_each_private_name_exists(group):
    model = torch.nn.parallel.DistributedDataParallel(torch.nn.Linear(1, 1))
    owners = [c10d, group, group._get_backend(torch.device("cpu")).options, model, model.module.weight]
    owners += [torch.optim.SGD(model.parameters()), torch.amp.GradScaler("cpu"), torch.utils.data.DataLoader([])]
    assert missing_names(torch_private, owners) == {"_group_start", "_group_end"}, "only a build with NCCL has these"
    assert all(f"backend.{name}()" in inspect.getsource(c10d._abort_process_group) for name in ("_group_start", "_group_end"))


def test_worker_that_stays_turns_off_the_handling_that_torch_s_abort_excludes():
    os.environ.update(MASTER_ADDR="127.0.0.1", MASTER_PORT="1", TORCH_NCCL_ASYNC_ERROR_HANDLING="1")
    Abort()
    assert os.environ["TORCH_NCCL_ASYNC_ERROR_HANDLING"] == "0"
    assert "TORCH_NCCL_ASYNC_ERROR_HANDLING" in c10d._abort_process_group.__doc__
