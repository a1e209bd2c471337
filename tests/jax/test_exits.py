"""The job records how a JAX program has ended."""

import os
import subprocess
import sys

import pytest

from raftkv.client import BlockingClient
from raftkv.pb.rendezvous import SUCCEEDED
from tests.harness.raftkv import RaftkvCluster

pytestmark = pytest.mark.jax

START = "import sys, jax, raftkv.jax\njax.distributed.initialize(cluster_detection_method='raftkv')\n"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with RaftkvCluster(tmp_path_factory.mktemp("cluster"), size=1) as cluster:
        yield cluster


@pytest.mark.parametrize(
    ("end", "code", "result"),
    [
        ("sys.exit(1)", 1, "SystemExit: 1"),
        ("sys.exit(0.0)", 1, "SystemExit: 0.0"),
        ("sys.exit(print())", 0, "succeeded"),
        ("try: sys.exit(1)\nexcept SystemExit as error: print(error.code)", 0, "succeeded"),
        ("raise SystemExit(3)", 3, "unknown"),
        ("raftkv.jax.succeed()\nraise SystemExit", 0, "succeeded"),
    ],
)
def test_only_a_known_exit_code_0_is_a_success(cluster, tmp_path, end, code, result):
    variables = {"RAFTKV_ENDPOINTS": cluster.endpoints[0], "RAFTKV_JOB": tmp_path.name, "RAFTKV_MIN_NODES": "1"}
    environment = os.environ | variables | {"JAX_PLATFORMS": "cpu"}
    done = subprocess.run([sys.executable, "-c", START + end], env=environment, capture_output=True, text=True, check=False)
    with BlockingClient(cluster.endpoints) as client:
        status = client.rendezvous(tmp_path.name).status()
    assert (done.returncode, status.outcome == SUCCEEDED) == (code, result == "succeeded")
    assert ("end with sys.exit" in done.stderr) if result == "unknown" else (result in status.reason)
