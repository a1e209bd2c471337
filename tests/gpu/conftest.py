"""The code for CUDA and NCCL: `make test-gpu`. Only forked workers may use CUDA, because it fails in the children of a process that has."""

import os

import pytest

from tests.harness.raftkv import RaftkvCluster


@pytest.fixture(scope="session")
def endpoints(tmp_path_factory):
    with RaftkvCluster(tmp_path_factory.mktemp("cluster"), size=1) as cluster:
        yield ",".join(cluster.endpoints)


@pytest.fixture
def simulation():
    if os.environ["RAFTKV_TEST_GPUS"] != "simulated":
        pytest.skip("this machine lacks the simulation, because it has real GPUs")
