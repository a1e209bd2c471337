"""With `embed=true`, a worker dies in the step after an evaluation. A survivor saves, so no finished step is repeated."""

import os
import subprocess
import sys
from pathlib import Path

from raftkv.testing.ports import Ports

STEPS = Path("steps")
DIED = Path("died")


def train():
    import torch  # noqa: PLC0415  # only the worker needs it

    from raftkv.torch import checkpoint  # noqa: PLC0415

    torch.distributed.init_process_group("gloo")
    rank = torch.distributed.get_rank()
    model = torch.nn.parallel.DistributedDataParallel(torch.nn.Linear(2, 1))
    optimizer = torch.optim.SGD(model.parameters(), 0.1)
    with checkpoint.steps(checkpoint.state_of(model, optimizer), "saved", total=6, every=100, survivors_save=True) as loop:
        for step in loop:
            torch.distributed.barrier()
            if (step, rank) == (3, 1) and not DIED.exists():
                DIED.touch()
                os._exit(1)
            optimizer.zero_grad()
            model(torch.ones(2)).backward()
            optimizer.step()
            if rank == 0:
                with STEPS.open("a") as file:
                    file.write(f"{step}\n")
            for batch in loop.evaluating(torch.ones(3, 2)):
                model.module(batch)
    torch.distributed.destroy_process_group()


if "RANK" in os.environ:
    train()
else:
    del os.environ["RAFTKV_ENDPOINTS"]
    with Ports() as ports:
        job = ["--rdzv-backend=raftkv", f"--rdzv-endpoint=127.0.0.1:{ports.take_row(2)}", "--rdzv-id=own"]
        job.append(f"--rdzv-conf=embed=true,embed_dir={Path('members').absolute()}")
        torchrun = [sys.executable, "-m", "torch.distributed.run", "--nproc-per-node=2", "--max-restarts=1"]
        subprocess.run([*torchrun, *job, __file__], check=True)
    assert DIED.exists()
    assert STEPS.read_text().split() == [str(step) for step in range(6)]
