"""The worker of goodput.py: `goodput_worker.py FOLDER TARGET HANG_S STEP_S SAVE_EVERY`. SIGUSR2 makes it hang.

It factorizes a matrix of ratings with DDP and Adam. The gradients of its embeddings are sparse, so a step needs little CPU and mostly
waits, as it would for a GPU. The weights and Adam's moments have 100 MB, and every target saves them with torch.distributed.checkpoint.
"""
# ruff: noqa: E402 (the imports are timed)

import time

TIMES = [time.time()]  # noqa: TID251  # compared between processes
"""When the process has started and done its imports; empty after its first world."""

import os
import shutil
import signal
import sys
from collections.abc import Iterator
from datetime import timedelta
from itertools import count
from pathlib import Path
from typing import Any

import torch
import torch.distributed as dist
import torch.distributed.checkpoint as dcp
from torch.distributed.checkpoint.state_dict import get_state_dict, set_state_dict
from torch.nn.parallel import DistributedDataParallel

ROWS, WIDTH, BATCH = 65_536, 64, 64
KEEP = 2
HANGS: list[bool] = []
"""Has an item after SIGUSR2. The handler itself must not hang, because inside a collective it would look like a waiting worker."""


class Factorization(torch.nn.Module):  # type: ignore[misc]  # torch is not there when types are checked
    """Predicts how a user rates an item."""

    def __init__(self) -> None:
        super().__init__()
        self.users, self.items = (torch.nn.Embedding(ROWS, WIDTH, sparse=True) for _ in range(2))

    def forward(self, users: torch.Tensor, items: torch.Tensor) -> torch.Tensor:
        """One rating for each pair."""
        return (self.users(users) * self.items(items)).mean(1)


def accept_dense_gradients(optimizer: torch.optim.Optimizer, *_: object) -> None:
    """Before torch loads a checkpoint into a new optimizer, it runs a step with dense zeros, which SparseAdam would reject."""
    for each in optimizer.param_groups[0]["params"]:
        if not each.grad.is_sparse:
            each.grad = each.grad[:0].to_sparse(1).sparse_resize_(each.shape, 1, 1)


def average_rows(group: dist.ProcessGroup, bucket: dist.GradBucket) -> torch.futures.Future[torch.Tensor]:
    """DDP's hook for a sparse gradient. All workers have BATCH rows, so one collective is enough, where gloo's own needs three."""
    gradient = bucket.buffer()
    mine = torch.cat([gradient._indices().T, gradient._values()], 1)  # noqa: SLF001  # it is not coalesced
    dist.all_gather(parts := [torch.empty_like(mine) for _ in range(dist.get_world_size())], mine, group)
    rows, result = torch.cat(parts), torch.futures.Future()
    result.set_result(
        torch.sparse_coo_tensor(rows[:, :1].T.long(), rows[:, 1:] / len(parts), gradient.shape, check_invariants=True)
    )
    return result


def steps_without_raftkv(model: torch.nn.Module, optimizer: torch.optim.Optimizer, folder: Path, every: int) -> Iterator[int]:
    """As `checkpoint.steps`, without planned stops."""

    def state() -> dict[str, Any]:
        return dict(zip(("model", "optimizer"), get_state_dict(model, optimizer), strict=True))

    first = max((int(each.parent.name) for each in folder.glob("*/.metadata")), default=0)
    if first:
        dcp.load(saved := state(), checkpoint_id=folder / str(first))
        set_state_dict(model, optimizer, model_state_dict=saved["model"], optim_state_dict=saved["optimizer"])
    for step in count(first):
        yield step
        if (step + 1) % every == 0:
            dcp.save(state(), checkpoint_id=folder / str(step + 1))
            if dist.get_rank() == 0:
                shutil.rmtree(folder / str(step + 1 - KEEP * every), ignore_errors=True)
            dist.barrier()


def train(
    model: torch.nn.Module,
    optimizer: torch.optim.Optimizer,
    folder: Path,
    target: str,
    *,
    hang_s: float,
    step_s: float,
    save_every: int,
) -> None:
    """Trains until it is stopped. The time at which a world is ready is also its name."""
    started, imported = TIMES or (now(), now())
    TIMES.clear()
    dist.init_process_group("gloo")
    if target == "c10d":
        dist.barrier()
        group = dist.new_group(timeout=timedelta(seconds=hang_s))  # its only way to detect a hang
        steps = steps_without_raftkv(model, optimizer, folder, save_every)
    else:
        group, state = None, checkpoint.state_of(model, optimizer)
        steps = checkpoint.steps(
            state, folder, total=10**9, every=save_every, keep=KEEP, survivors_save=target == "save", generators=True
        )
    wrapper, world = DistributedDataParallel(model, process_group=group), ""
    wrapper.register_comm_hook(group, average_rows)
    for step in steps:
        if not world:
            dist.all_reduce(times := torch.tensor([started, imported, now()], dtype=torch.float64), dist.ReduceOp.MAX)
            world = f"{times[2]:.3f}"
            say(f"world {world} from {step} started {times[0]:.3f} imported {times[1]:.3f}")
        time.sleep(3600 if HANGS else step_s)
        generator = torch.Generator().manual_seed(step * dist.get_world_size() + dist.get_rank())
        users, items = torch.randint(ROWS, (2, BATCH), generator=generator)
        torch.nn.functional.mse_loss(wrapper(users, items), users.sin() * items.cos()).backward()
        optimizer.step()
        optimizer.zero_grad()
        say(f"world {world} step {step + 1} at {now():.3f} pid {os.getpid()}")


def now() -> float:
    """Seconds since 1970."""
    return time.time()  # noqa: TID251


def say(text: str) -> None:
    """In one write, so that lines do not mix."""
    sys.stdout.write(f"{text};\n")


if __name__ == "__main__":
    signal.signal(signal.SIGUSR2, lambda *_: HANGS.append(True))
    folder, target, hang_s, step_s, save_every = sys.argv[1:]
    if target != "c10d":  # whose workers do not pay for these imports
        from raftkv.torch import checkpoint
    if target == "stay":
        from raftkv.torch.worlds import in_each_world

        train = in_each_world(train)
    TIMES.append(now())
    model = Factorization()
    optimizer = torch.optim.SparseAdam(model.parameters())
    optimizer.register_step_pre_hook(accept_dense_gradients)
    train(model, optimizer, Path(folder), target, hang_s=float(hang_s), step_s=float(step_s), save_every=int(save_every))
