"""What the programs of these tests share: data, a brake, and the lines that the tests read."""

import hashlib
import os
import sys
import time
from pathlib import Path

import torch

STEPS = int(os.environ.get("TRAIN_STEPS", "150"))
SAVE_EVERY = 25
BRAKE = Path("brake")
"""While this file exists steps are slow, so that the job lasts until the test has caused its faults."""


def samples():
    inputs = torch.randn(320, 8, generator=torch.Generator().manual_seed(0))
    return torch.utils.data.TensorDataset(inputs, inputs.sum(1, keepdim=True).sin())


def network():
    torch.manual_seed(1)
    return torch.nn.Sequential(torch.nn.Linear(8, 16), torch.nn.Tanh(), torch.nn.Linear(16, 1))


def trained(step):
    sys.stdout.write(f"round {os.environ.get('RAFTKV_ROUND')} trained {step}.\n")
    if BRAKE.exists():
        time.sleep(0.3)


def finished(model):
    digest = hashlib.sha256(b"".join(each.detach().numpy().tobytes() for each in model.parameters())).hexdigest()
    sys.stdout.write(f"weights {digest}.\n")
    if torch.distributed.is_initialized():
        torch.distributed.destroy_process_group()
