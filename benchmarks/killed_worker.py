"""The workers of `benchmarks.kills`: each prints when it starts and when it has trained a step, and then trains until it is killed."""

import os
import time

from raftkv._runtime.clock import SystemClock

CLOCK = SystemClock()
print(f"started {CLOCK.now()} rank {os.environ['RANK']} pid {os.getpid()}", flush=True)

import torch  # noqa: E402  # its import is part of what is measured
import torch.distributed as dist  # noqa: E402
from torch import nn  # noqa: E402
from torch.nn.parallel import DistributedDataParallel  # noqa: E402

STEP_S = 0.02

dist.init_process_group("gloo")
model = DistributedDataParallel(nn.Linear(8, 1))
optimizer = torch.optim.SGD(model.parameters(), lr=0.01)
trained = ""
while True:
    model(torch.ones(4, 8)).sum().backward()
    optimizer.step()
    if not trained:
        trained = f"trained {CLOCK.now()} rank {os.environ['RANK']} pid {os.getpid()}"
        print(trained, flush=True)
    time.sleep(STEP_S)
