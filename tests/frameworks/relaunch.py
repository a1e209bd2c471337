"""A script for the Trainer that tests launch more than once."""

SCRIPT = """
import os, torch
from raftkv.torch import checkpoint
model = torch.nn.Linear(1, 1)
optimizer = torch.optim.SGD(model.parameters(), float(os.environ["LR"]))
for step in checkpoint.steps(checkpoint.state_of(model, optimizer), "saved", total=2, every=1, generators=True):
    print(f"trained {step}.", flush=True)
    assert step == 0 or os.environ["LR"] != "9", "diverged"
"""
