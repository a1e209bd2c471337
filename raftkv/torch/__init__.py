"""PyTorch integration: needs `raftkv[torch]`. The guide is docs/training/torchrun.md.

StoreServer   serves TCPStore's clients from a thread of this process; workers connect to it
Store         a torch.distributed.Store over the same keys, for use in this process

The modules `checkpoint`, `lightning` and `transformers` connect training frameworks to a job (docs/training/frameworks.md).
The module `worlds` keeps the processes of workers when their world ends (docs/training/survivors.md#workers-that-stay).
raftkv.tcpstore implements the endpoint, and does not need torch.
"""

import torch as _torch  # noqa: F401  # _problem reads its version

from raftkv._torch_version import problem as _problem
from raftkv.log_line import log_line as _log_line

if _problem():
    _log_line(f"{_problem()}", prefix="")

from raftkv.torch.init_method import register as _register
from raftkv.torch.loaders import ignore_notices
from raftkv.torch.server import StoreServer
from raftkv.torch.store import Store

_register()

__all__ = ["Store", "StoreServer", "ignore_notices"]
