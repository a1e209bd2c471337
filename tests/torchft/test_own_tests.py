"""torchft's own tests of its lighthouse pass with a cluster in the lighthouse's place."""

import re
import subprocess
from pathlib import Path

from tests.harness.raftkv import RaftkvCluster
from tests.torchft.processes import COMMAND, program


def test_all_of_torchfts_lighthouse_tests_pass(tmp_path: Path) -> None:
    with RaftkvCluster(tmp_path) as cluster:
        command = program("own_tests.py", cluster.endpoints[0], *COMMAND)
        done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    assert re.search(r"^Ran 4 tests in .*\n\nOK$", done.stderr, re.MULTILINE), done.stderr
