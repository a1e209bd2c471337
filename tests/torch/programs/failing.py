"""A worker under torchrun: in the first world rank 1 raises an error, while the others wait for it in a collective."""
# ruff: noqa: T201 (a program, and it prints)

import os

import torch
import torch.distributed as dist
from torch.distributed.elastic.multiprocessing.errors import record


@record
def main() -> None:
    dist.init_process_group("gloo")
    if dist.get_rank() == 1 and os.environ["TORCHELASTIC_RESTART_COUNT"] == "0":
        raise ValueError("no data")
    print(f"rank {dist.get_rank()} of {dist.get_world_size()} begins at step 0", flush=True)
    while True:
        dist.all_reduce(torch.ones(1))


if __name__ == "__main__":
    main()
