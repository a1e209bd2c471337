"""A loop with neither `loader=` nor `generators=` gets a notice in `loop.evaluating`, saves that step, and continues its draws."""

import os
import signal
import subprocess
import sys
from pathlib import Path

DRAWS = Path("draws")


def train():
    import torch  # noqa: PLC0415  # only the worker needs it

    from raftkv.torch import checkpoint  # noqa: PLC0415

    torch.manual_seed(0)
    with checkpoint.steps({"weight": torch.zeros(1)}, "saved", total=6, every=100) as loop:
        for step in loop:
            with DRAWS.open("a") as file:
                file.write(f"{torch.rand(1).item()}\n")
            for batch in loop.evaluating(range(3)):
                if (step, batch) == (2, 0):
                    signal.raise_signal(signal.SIGTERM)
    torch.manual_seed(0)
    assert DRAWS.read_text().split() == [str(torch.rand(1).item()) for _ in range(6)]
    Path("finished").touch()


if "RANK" in os.environ:
    train()
else:
    job = ["--rdzv-backend=raftkv", f"--rdzv-endpoint={os.environ['RAFTKV_ENDPOINTS']}", "--rdzv-id=draws"]
    for _ in range(2):
        if not Path("finished").exists():
            subprocess.run([sys.executable, "-m", "torch.distributed.run", *job, __file__], check=False)
    assert Path("finished").exists()
    assert list(Path("saved").glob("step-00000003-*"))
