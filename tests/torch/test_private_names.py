"""The private names of torch exist, and the code for NCCL follows torch's source as far as a CPU can show."""

import inspect
import os

import torch
from torch.distributed import distributed_c10d as c10d

from raftkv.torch._loop import torch_private
from raftkv.torch._survival.abort import Abort


def test_each_private_name_exists():
    checks = [check for name, check in vars(torch_private).items() if name.startswith("check_for_")]
    assert checks
    for check in checks:
        check()


def test_torch_s_own_abort_groups_its_backends_too():
    source = inspect.getsource(c10d._abort_process_group)
    groups = all(f"backend.{name}()" in source for name in ("_group_start", "_group_end"))
    assert groups or torch.__version__ >= "2.14"


def test_worker_that_stays_turns_off_the_handling_that_torch_s_abort_excludes():
    os.environ.update(MASTER_ADDR="127.0.0.1", MASTER_PORT="1", TORCH_NCCL_ASYNC_ERROR_HANDLING="1")
    Abort()
    assert os.environ["TORCH_NCCL_ASYNC_ERROR_HANDLING"] == "0"
    assert "TORCH_NCCL_ASYNC_ERROR_HANDLING" in c10d._abort_process_group.__doc__
