"""A program for four ranks that hangs in the way that its argument names. It knows nothing of raftkv."""
# ruff: noqa: TID251 (see above)

import ctypes
import os
import resource
import signal
import socket
import sys
import time
from contextlib import suppress
from datetime import timedelta
from pathlib import Path

import torch
import torch.distributed as dist

RANK = int(os.environ["RANK"])
TIMEOUT_S = float(os.environ.get("TIMEOUT_S", "4"))


def load():
    signal.pause()


def save(seconds):
    time.sleep(seconds)


def reduce(group=None, size=2):
    dist.all_reduce(torch.ones(size), group=group)


def reduce_as_nccl(group=None):
    """Waits outside of torch, and aborts as the watchdog does."""
    work = dist.all_reduce(torch.ones(2), group=group, async_op=True)
    deadline = time.monotonic() + TIMEOUT_S - 0.5
    while time.monotonic() < deadline:
        with suppress(RuntimeError):  # gloo also completes the work when a peer has aborted
            if work.is_completed() and work.wait():
                return
        time.sleep(0.02)
    os.abort()


def mesh():
    rows, columns = [[0, 1], [2, 3]], [[0, 2], [1, 3]]
    groups = [dist.new_group(each, timeout=timedelta(seconds=TIMEOUT_S)) for each in rows + columns]
    return groups[RANK // 2], groups[2 + RANK % 2]


def loader():
    model = torch.nn.parallel.DistributedDataParallel(torch.nn.Linear(2, 2))
    for step in range(5):
        if (RANK, step) == (2, 3):
            load()
        model(torch.ones(2)).sum().backward()


def stopped():
    time.sleep(1)
    if RANK == 2:
        os.kill(os.getpid(), signal.SIGSTOP)
    reduce()


def holds_the_lock():
    time.sleep(1)
    if RANK == 2:
        ctypes.PyDLL(None).pause()
    reduce()


def saves():
    if RANK == 0:
        save(600)
    dist.barrier()


def arrives_late():
    if RANK == 0:
        save(TIMEOUT_S + 0.05)
    dist.barrier()


def misses_a_new_group():
    if RANK == 2:
        load()
    dist.new_group(timeout=timedelta(seconds=TIMEOUT_S))


def skips():
    for step in range(5):
        if (RANK, step) != (2, 1):
            reduce()
    save(600)


def skips_into_another_group():
    other = dist.new_group(timeout=timedelta(seconds=TIMEOUT_S))
    if RANK != 2:
        reduce()
    reduce(other)


def other_operation():
    if RANK == 2:
        dist.broadcast(torch.ones(2), 0)
    else:
        reduce()


def has_one_batch_fewer():
    if RANK == 2:
        dist.barrier()
    for bucket in [dist.all_reduce(torch.ones(2), async_op=True) for _ in range(2)]:
        bucket.wait()


def other_size():
    reduce(size=4096 if RANK == 2 else 8)


def chained(collective=reduce, lag_s=0):
    row, column = mesh()
    if RANK == 3:
        load()
    save(lag_s * (RANK == 0))
    collective(row)
    collective(column)
    collective()


def chained_as_nccl():
    """Rank 2 aborts while rank 0 still waits for it."""
    chained(reduce_as_nccl, lag_s=0.1)


def aborts():
    if RANK == 2:
        load()
    reduce_as_nccl()


def has_two_open_collectives():
    if RANK == 2:
        load()
    first = dist.all_reduce(torch.ones(2), async_op=True)
    save(1)
    reduce()
    first.wait()


def wakes_before_its_abort():
    """The watchdog aborts the communicators first, so a victim begins another collective."""
    if RANK == 2:
        load()
    dist.all_reduce(torch.ones(2), async_op=True)
    save(3 if RANK == 0 else 600)
    move_and_abort()


def move_and_abort():
    for _ in range(20):
        dist.all_reduce(torch.ones(2), async_op=True)
        save(0.02)
    os.abort()


def crashes_after_a_long_save():
    save(2 * (RANK == 2))
    dist.barrier()
    save(600 * (RANK == 2))
    dist.all_reduce(torch.ones(2), async_op=True)
    save(600 * RANK)
    move_and_abort()


def waits_for_its_device(wait=load):
    """Under NCCL, the others enqueue further collectives meanwhile."""
    dist.ProcessGroup._get_backend_name = lambda _: "nccl"
    if RANK == 2:
        wait()
    reduce_as_nccl()


def waits_for_its_loader():
    waits_for_its_device(lambda: list(torch.utils.data.DataLoader([0], collate_fn=lambda _: load())))


def waits_for_a_file():
    os.mkfifo(f"data{RANK}")
    waits_for_its_device(lambda: os.open(f"data{RANK}", os.O_RDONLY))


def evaluates_and_uploads():
    for _ in range(3):
        save(2 * (RANK == 0))
        dist.barrier()
    save(9 * (RANK == 0))


def uploads_after_a_monitored_barrier():
    """Without a pause in the barrier, a poll rarely sees it."""
    dist.monitored_barrier(dist.new_group(backend="gloo"))
    save(9 * (RANK == 0))


def waits_after_long_work():
    if RANK == 0:
        save(600)
    work = dist.all_reduce(torch.ones(1), async_op=True)
    for _ in range(15):
        save(0.4)
        save(0.4)
    work.wait()


def trains():
    for _ in range(40):
        reduce()
        save(0.1)


def runs_out_of_memory():
    try:
        raise torch.OutOfMemoryError(f"CUDA out of memory. GPU {RANK} has {RANK + 1}.50 MiB free.")
    finally:
        dist.barrier()  # no worker is stopped before its error


def prepares_data():
    while RANK == 0:
        save(0.3)
        save(0.3)
    dist.barrier()


def waits_for_the_end():
    while RANK >= 2 and not Path("end").exists():
        save(0.05)


def is_late_for_its_group():
    """It has waited before `init_process_group`."""


def exports():
    time.sleep(0.6)
    dist.destroy_process_group()
    waits_for_the_end()


def has_a_slow_rank():
    while True:
        save(0.5 * (RANK == 2))
        reduce()
        Path("training").touch()


def ends_early():
    for _ in range(3 if RANK >= 2 else 4):
        reduce()


def ends_early_and_destroys():
    try:
        ends_early()
    finally:
        time.sleep(0.3)  # torch 2.6 deadlocks if gloo's thread still holds the last tensor
        dist.destroy_process_group()


def saves_after_fewer_batches():
    ends_early_and_destroys()
    save(600)


def loses_its_link():
    """Rank 2 shuts its TCP connections down while all ranks are in the same collective."""
    if RANK != 2:
        reduce()
    save(1)
    for file in list(Path("/proc/self/fd").iterdir()):
        with suppress(OSError), socket.socket(fileno=os.dup(int(file.name))) as connection:
            if connection.family != socket.AF_UNIX and connection.getpeername():
                connection.shutdown(socket.SHUT_WR)
    reduce()


def crashes_beside_a_slow_rank():
    time.sleep(1)
    if RANK == 2:
        save(600)
    if RANK == 0:
        os.abort()
    reduce()


def raises_after_a_wait():
    if RANK == 2:
        load()
    if RANK == 1:
        save(1)
        raise ValueError("no data")
    reduce()


def is_slow_after_an_error():
    try:
        if RANK == 2:
            raise ValueError("no data")
        reduce()
    finally:
        if RANK == 2:
            load()


def catches():
    try:
        if RANK == 2:
            raise ValueError("no data")  # noqa: TRY301 (as Hydra's program does)
        reduce()
    except Exception:  # noqa: BLE001 (likewise)
        sys.exit(1)


def evaluates():
    dist.new_group([1, 2])  # it stays idle
    for _ in range(2):
        reduce()
        while RANK == 0 and not Path("evaluated").exists():
            save(0.05)
        dist.barrier()
    has_ended = torch.zeros(1)
    while not has_ended:
        has_ended += Path("end").exists()
        dist.all_reduce(has_ended)
        save(0.05)


if __name__ == "__main__":
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    if sys.argv[1] == "loader":
        import torch._dynamo  # otherwise DDP does, which may take longer than the timeout
    Path(f"started.{os.environ['RAFTKV_RESTARTS']}.{RANK}").touch()
    while len(list(Path().glob(f"started.{os.environ['RAFTKV_RESTARTS']}.*"))) < int(os.environ["WORLD_SIZE"]):
        time.sleep(0.02)  # the short timeout also holds for the creation of the group
    if sys.argv[1] == "is_late_for_its_group":
        waits_for_the_end()
    dist.init_process_group("gloo", timeout=timedelta(seconds=TIMEOUT_S))
    dist.barrier()
    if os.environ["RAFTKV_RESTARTS"] == "0":
        globals()[sys.argv[1]]()
