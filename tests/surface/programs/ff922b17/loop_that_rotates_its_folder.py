"""`checkpoint.save` writes no claims, so a program may take each entry of its folder for a checkpoint."""

import os
import shutil
import subprocess
import sys
from pathlib import Path


def train():
    import torch  # noqa: PLC0415  # only the worker needs it

    from raftkv.torch import checkpoint  # noqa: PLC0415

    state = {"weight": torch.zeros(1)}
    for step in range(checkpoint.load(state, folder="saved", generators=True), 4):
        checkpoint.save(state, "saved", step + 1)
        for old in sorted(Path("saved").iterdir())[:-2]:
            shutil.rmtree(old)
    assert checkpoint.load(state, folder="saved", generators=True) == 4


if "RANK" in os.environ:
    train()
else:
    job = ["--rdzv-backend=raftkv", f"--rdzv-endpoint={os.environ['RAFTKV_ENDPOINTS']}", "--rdzv-id=rotates"]
    subprocess.run([sys.executable, "-m", "torch.distributed.run", *job, __file__], check=True)
    assert len(list(Path("saved").iterdir())) == 2
