"""The training job of README.md, with fewer steps."""

import os
import re
import shlex
import signal
import subprocess
import sys
from subprocess import PIPE, STDOUT

from raftkv.testing.ports import Ports
from tests.embed.leftovers import processes_with
from tests.project.docs.pages import ROOT, blocks


def test_the_training_job_of_the_readme_survives_a_killed_worker_and_leaves_nothing(tmp_path):
    page = list(blocks(ROOT / "README.md"))
    number = next(number for number, block in enumerate(page) if "\ntorchrun " in block.text)
    words = shlex.split(page[number].text.partition("\n")[2].replace("\\\n", ""))
    (tmp_path / "examples").symlink_to(ROOT / "examples")
    environment = os.environ | {"TRAIN_STEPS": "20", "TRAIN_STEP_S": "0.2", "TMPDIR": str(tmp_path)}
    printed = ""
    with Ports() as ports:
        words[words.index("--rdzv-endpoint") + 1] = f"127.0.0.1:{ports.take_row(2)}"
        command = [sys.executable, "-m", "torch.distributed.run", *words[1:]]
        with subprocess.Popen(command, cwd=tmp_path, env=environment, text=True, stdout=PIPE, stderr=STDOUT) as job:
            for line in job.stdout:
                printed += line
                if "step 10 of 20" in line:
                    os.kill(int(re.search(r"rank 1 is process (\d+)", printed)[1]), signal.SIGKILL)
    assert job.returncode == 0, printed
    for line in page[number + 1].text.splitlines():
        assert re.search(".*".join(map(re.escape, line.split("..."))), printed), printed
    members = tmp_path / f"raftkv-embed-{os.getuid()}"
    assert (processes_with(members), list(members.iterdir())) == ([], [])
