"""Runs the examples of docs/operations/users.md."""

import doctest
import os
import re
import subprocess
from pathlib import Path

import pytest

from raftkv_chaos.rigs.server_cluster import ServerCluster
from tests.conftest import StartCluster
from tests.harness.raftkv import RaftkvCluster

pytestmark = pytest.mark.slow

GUIDE = Path(__file__).parents[4] / "docs" / "operations/users.md"
BLOCK = re.compile(r"^```console\n(.*?)^```", re.DOTALL | re.MULTILINE)


def run(*command: str, cluster: ServerCluster, path: str) -> str:
    environment = {**os.environ, "PATH": path, "RAFTKV_ENDPOINTS": cluster.endpoints[0]}
    done = subprocess.run(
        command, env=environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False, timeout=60
    )
    return done.stdout


def test_examples_of_the_guide_work(start_cluster: StartCluster, shell_path: str) -> None:
    raftkv_node = start_cluster(RaftkvCluster, options={"bcrypt-cost": "4"})
    compare = doctest.OutputChecker().check_output
    ran = 0
    for text in BLOCK.findall(GUIDE.read_text()):
        for part in re.split(r"^\$ ", text, flags=re.MULTILINE)[1:]:
            command, _, expected = part.partition("\n")
            printed = run("bash", "-c", command, cluster=raftkv_node, path=shell_path)
            assert compare(expected, printed, doctest.ELLIPSIS), f"$ {command}\n{printed}"
            ran += 1
    assert ran > 10
