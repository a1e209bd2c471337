"""The workers of test_preloaded.py, which fail in their first world."""
# ruff: noqa: T201, E402 (a program, not a package, which prints, and looks at what is imported before its own imports)

import os
import sys

imported = "torch" in sys.modules

import numpy as np
import torch
import torch.distributed as dist

from raftkv.client import BlockingClient

restarts = int(os.environ["TORCHELASTIC_RESTART_COUNT"])
dist.init_process_group("gloo")
of_numpy = np.random.random()  # noqa: NPY002  # the generator that processes share
of_torch = torch.rand(1, dtype=torch.float64).item()
print(f"world {restarts} preloaded {imported} drew {of_numpy:.15f} and {of_torch:.15f}", flush=True)
if dist.get_rank() == 0:
    with BlockingClient(os.environ["RAFTKV_ENDPOINTS"]) as client:
        client.job().announce(restarts, "none")
dist.barrier()
dist.destroy_process_group()
if restarts == 0:
    sys.exit(3)
