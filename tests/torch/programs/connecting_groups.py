"""`connecting_groups.py PORT ...`: a rank for each port connects many gloo groups, and checks a sum in each."""

import os
import sys
from datetime import timedelta

import torch
import torch.distributed as dist

TIMEOUT = timedelta(seconds=100)
VALUES = []  # before torch 2.8, a group's end can hang if its thread has to free a tensor


def check_sum(ranks, group=None):
    value = torch.tensor(dist.get_rank())
    VALUES.append(value)
    dist.all_reduce(value, group=group)
    assert value.item() == sum(ranks)


def work(rank, ports):
    ranks = list(range(len(ports)))
    store = dist.TCPStore("127.0.0.1", ports[rank], timeout=TIMEOUT, wait_for_workers=False)
    for attempt in ("first", "second"):  # without a prefix, ranks read stale addresses under c10d, too
        own = dist.PrefixStore(attempt, store)
        if rank == 0:  # it is late
            own.wait([f"0//cpu//0/{other}" for other in ranks[1:]])
        dist.init_process_group("gloo", store=own, rank=rank, world_size=len(ranks), timeout=TIMEOUT)
        if rank == 0:
            os.write(1, b"connecting\n")
        subsets = [ranks, ranks[::2], ranks[1:]] * 4
        groups = [dist.new_group(subset, timeout=TIMEOUT) for subset in subsets]
        for subset, group in zip(subsets, groups, strict=True):
            if rank in subset:
                check_sum(subset, group)
        check_sum(ranks)
        dist.barrier()
        dist.destroy_process_group()


for rank in range(len(sys.argv) - 1):
    if not os.fork():
        work(rank, [int(port) for port in sys.argv[1:]])
        os._exit(0)
sys.exit(any([os.wait()[1] for _ in sys.argv[1:]]))  # noqa: C419 (waits for all)
