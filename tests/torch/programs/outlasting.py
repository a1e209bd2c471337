"""A worker that mostly sleeps, saves every tenth step, and votes on its last one. It ends by itself when the file `finish` exists."""

import os
import sys
import time
from pathlib import Path

import torch
import torch.distributed as dist

from raftkv.client import BlockingClient


def say(text):
    sys.stdout.write(f"{text}.\n")


def any_worker(mine):
    flag = torch.tensor(int(mine))
    dist.all_reduce(flag, dist.ReduceOp.MAX)
    return bool(flag)


dist.init_process_group("gloo")
store = dist.distributed_c10d._get_default_store()
store.set(f"pid of {dist.get_rank()}", str(os.getpid()))
job = BlockingClient().job()
step = 0
with job.steps() as steps, job.preemption(vote=any_worker) as notice:
    say(f"pid {os.getpid()} begins")
    while not any_worker(Path("finish").exists()):
        step += 1
        time.sleep(0.1)
        steps.done(step)
        say(f"step {step}")
        stop = notice.stop_at(step)
        if stop or step % 10 == 0:
            with steps.saving():
                job.announce(step, f"/ckpt/{step}", by_worker=True)
            say(f"saved {step}")
        if stop:
            say(f"stopped after {step}")
            break
    else:
        say(f"the store has pid {store.get(f'pid of {dist.get_rank()}').decode()}")
dist.destroy_process_group()
