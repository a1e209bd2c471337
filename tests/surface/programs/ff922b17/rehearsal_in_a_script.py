"""A script reads the exit status and the table of `rehearse`, for a training whose state lacks its scheduler."""

import subprocess
import sys
from pathlib import Path

Path("train.py").write_text("""
import torch
from raftkv.torch import checkpoint

torch.distributed.init_process_group("gloo")
torch.manual_seed(0)
model = torch.nn.parallel.DistributedDataParallel(torch.nn.Linear(2, 1))
optimizer = torch.optim.Adam(model.parameters(), lr=0.1)
scheduler = torch.optim.lr_scheduler.LambdaLR(optimizer, lambda step: min(1, (step + 1) / 100))
with checkpoint.steps(checkpoint.state_of(model, optimizer), "saved", total=10_000, every=500) as loop:
    for step in loop:
        optimizer.zero_grad()
        model(torch.ones(2)).square().backward()
        optimizer.step()
        scheduler.step()
""")
command = [sys.executable, "-c", "from raftkv_chaos.command import main; main()", "rehearse", "--checks=notice", "train.py"]
done = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=False)
rows = [line.split()[:2] for line in done.stdout.splitlines()]
assert done.returncode == 1
assert rows[:3] == [["CHECK", "RESULT"], ["undisturbed", "same"], ["notice", "different"]], done.stdout
