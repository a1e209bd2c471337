"""PyTorch integration: needs `raftkv[torch]`. The guide is docs/training/torchrun.md.

StoreServer   serves TCPStore's clients from a thread of this process; workers connect to it
Store         a torch.distributed.Store over the same keys, for use in this process

The modules `checkpoint`, `lightning` and `transformers` connect training frameworks to a job (docs/training/frameworks.md).
The module `worlds` keeps the processes of workers when their world ends (docs/training/survivors.md#in-process-recovery-workers-that-stay).
raftkv.tcpstore implements the endpoint, and does not need torch.
"""

from raftkv.torch.init_method import register as _register
from raftkv.torch.loaders import ignore_notices
from raftkv.torch.server import StoreServer
from raftkv.torch.store import Store

_register()

__all__ = ["Store", "StoreServer", "ignore_notices"]
