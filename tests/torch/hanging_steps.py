"""`hanging_steps.py BACKEND PLACE`: reports a step. Then rank 0 stops at that place, while the others wait in a collective."""

import signal
import sys

import torch
import torch.distributed as dist

from raftkv.client import BlockingClient

BACKEND, PLACE = sys.argv[1:]

dist.Backend.register_backend("device", dist.ProcessGroupGloo, devices=["cpu"])  # any other name than gloo stands for NCCL
dist.init_process_group(BACKEND)
side_group = dist.new_group(backend="gloo")
with BlockingClient() as client, client.job().steps() as steps:
    dist.barrier(side_group)
    steps.done(1)
    if dist.get_rank() == 0 and PLACE == "loader":
        list(torch.utils.data.DataLoader([0], collate_fn=lambda _: signal.pause()))
    elif dist.get_rank() == 0:
        signal.pause()  # a call without a frame, as `loss.item()` is
    dist.barrier(side_group)
