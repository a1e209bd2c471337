"""A worker without torch, whose checkpoints are only announced. It runs until it gets a notice."""

import math
import os
import time

from raftkv.client import BlockingClient

with BlockingClient(timeout=math.inf) as client:
    job = client.job()
    step = 0 if (saved := job.latest()) is None else saved.step
    os.write(1, f"world of {os.environ['WORLD_SIZE']} begins at {step}.\n".encode())
    with job.steps() as steps, job.preemption() as notice:
        while True:
            step += 1
            time.sleep(0.3)
            job.barrier(str(step))
            steps.done(step)
            stop = notice.stop_at(step)
            job.announce(step, f"/{step}")
            os.write(1, f"world of {os.environ['WORLD_SIZE']} saved {step}.\n".encode())
            if stop:
                break
