"""The training job of README.md, with fewer steps."""

import os
import shlex
import subprocess
import sys

from raftkv.testing.ports import Ports
from tests.docs.pages import ROOT, blocks
from tests.embed.leftovers import processes_with


def test_the_training_job_of_the_readme_needs_no_cluster_and_leaves_nothing(tmp_path):
    (block,) = (block.text for block in blocks(ROOT / "README.md") if block.text.startswith("torchrun "))
    words = shlex.split(block.replace("\\\n", ""))
    (tmp_path / "examples").symlink_to(ROOT / "examples")
    environment = os.environ | {"TRAIN_STEPS": "10", "TMPDIR": str(tmp_path)}
    with Ports() as ports:
        words[words.index("--rdzv-endpoint") + 1] = f"127.0.0.1:{ports.take_row(2)}"
        command = [sys.executable, "-m", "torch.distributed.run", *words[1:]]
        printed = subprocess.check_output(command, cwd=tmp_path, env=environment, text=True)
    assert "rank 1 of 2 begins at step 0" in printed
    assert "loss " in printed
    members = tmp_path / f"raftkv-embed-{os.getuid()}"
    assert (processes_with(members), list(members.iterdir())) == ([], [])
