"""The worker of goodput.py: steps that mostly wait, as on a GPU. The same file holds the checkpoint with every backend."""

import os
import signal
import sys
import time
from contextlib import ExitStack
from datetime import timedelta
from itertools import count
from pathlib import Path

import torch
import torch.distributed as dist


def main(checkpoint: Path, *, hang_s: float, step_s: float, save_every: int) -> None:
    """Trains until it is stopped. SIGUSR2 makes it hang."""
    signal.signal(signal.SIGUSR2, lambda *_: time.sleep(3600))
    dist.init_process_group("gloo")
    with ExitStack() as blocks:
        group = steps = notice = None
        if "RAFTKV_JOB" in os.environ:
            from raftkv.client import BlockingClient  # noqa: PLC0415  # c10d's workers do not pay for it

            job = blocks.enter_context(BlockingClient()).job()
            steps, notice = blocks.enter_context(job.steps()), blocks.enter_context(job.preemption())
        else:
            group = dist.new_group(timeout=timedelta(seconds=hang_s))  # its only way to detect a hang
        first = int(checkpoint.read_text()) if checkpoint.exists() else 0
        for step in count(first + 1):
            time.sleep(step_s)
            dist.all_reduce(torch.ones(1000), group=group)
            print(f"step {step} pid {os.getpid()}.", flush=True)
            if steps is not None:
                steps.done(step)
            stop = notice is not None and notice.stop_at(step)
            if (stop or step % save_every == 0) and dist.get_rank() == 0:
                checkpoint.with_suffix(".new").write_text(str(step))
                checkpoint.with_suffix(".new").replace(checkpoint)
            if stop:
                break
    dist.destroy_process_group()


if __name__ == "__main__":
    main(Path(sys.argv[1]), hang_s=float(sys.argv[2]), step_s=float(sys.argv[3]), save_every=int(sys.argv[4]))
