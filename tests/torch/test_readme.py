"""The training job of README.md, with fewer steps."""

import os
import shlex
import subprocess
import sys

from tests.docs.pages import ROOT, blocks
from tests.harness.preloaded import run_raftkv


def test_the_training_job_of_the_readme(endpoints, tmp_path):
    (block,) = (block.text for block in blocks(ROOT / "README.md") if block.text.startswith("torchrun "))
    words = shlex.split(block.replace("\\\n", ""))
    words[words.index("--rdzv-endpoint") + 1] = endpoints
    (tmp_path / "examples").symlink_to(ROOT / "examples")
    command, environment = [sys.executable, "-m", "torch.distributed.run", *words[1:]], os.environ | {"TRAIN_STEPS": "10"}
    printed = subprocess.check_output(command, cwd=tmp_path, env=environment, text=True)
    assert "rank 1 of 2 begins at step 0" in printed
    assert b"succeeded" in run_raftkv("--endpoints", endpoints, "job", "show", "first-job").stdout.lower()
