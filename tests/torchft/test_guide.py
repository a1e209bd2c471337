"""The first job of docs/training/torchft.md."""

import os
import subprocess
from contextlib import contextmanager

from tests.harness.raftkv import RaftkvCluster
from tests.project.docs.pages import ROOT, blocks
from tests.torchft.processes import TORCHFT_PYTHON


@contextmanager
def group(folder, endpoint):
    command = [TORCHFT_PYTHON, "-m", "torch.distributed.run", "--standalone", "group.py"]
    environment = os.environ | {"TORCHFT_LIGHTHOUSE": f"http://first-job@{endpoint}"}
    with subprocess.Popen(command, cwd=folder, env=environment, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield process.stdout
        finally:
            process.terminate()


def test_two_groups_train_together_and_one_goes_on_alone(tmp_path):
    program = next(block.text for block in blocks(ROOT / "docs" / "training/torchft.md") if block.language == "python")
    (tmp_path / "group.py").write_text(program)
    with RaftkvCluster(tmp_path) as cluster, group(tmp_path, cluster.endpoints[0]) as lines:
        with group(tmp_path, cluster.endpoints[0]):
            assert any("groups: 2" in line for line in lines)
        assert any("groups: 1" in line for line in lines)
