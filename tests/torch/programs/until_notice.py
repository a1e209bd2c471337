"""Trains until a notice, with heartbeats and a shard of each worker every ten steps. It also runs with release 0.2."""

import math
import sys
import time

import torch
import torch.distributed as dist

import raftkv
from raftkv.client import BlockingClient

dist.init_process_group("gloo")
with BlockingClient(timeout=math.inf) as client:
    job, step, stops = client.job(), 0, False
    sys.stdout.write(f"begins with {raftkv.__file__}\n")
    with job.steps() as steps, job.preemption() as notice:
        while not stops:
            dist.all_reduce(torch.ones(1))
            time.sleep(0.05)
            steps.done(step := step + 1)
            if (stops := notice.stop_at(step)) or step % 10 == 0:
                job.announce(step, f"/step-{step}", by_worker=True)
    sys.stdout.write(f"stopped after {step}\n")
dist.destroy_process_group()
