"""A JAX process of a job that has failed names the ways to go on, and takes one with RAFTKV_REOPEN."""

import os
import subprocess
import sys

import pytest

from raftkv.client import BlockingClient
from raftkv.client.jobs.settings import job_settings
from raftkv.pb.rendezvous import SUCCEEDED
from tests.harness.raftkv import RaftkvCluster


@pytest.mark.jax
def test_the_variable_reopens_a_failed_job(tmp_path):
    with RaftkvCluster(tmp_path) as cluster, BlockingClient(cluster.endpoints, timeout=30) as client:
        job = client.rendezvous("train")
        with job.participant("a", job_settings(1, 1, {})) as node:
            node.next_round()
            node.fail(fatal=True)
        command = [sys.executable, "-c", "from raftkv.jax.process import current_round; current_round()"]
        environment = os.environ | {"RAFTKV_ENDPOINTS": cluster.endpoints[0], "RAFTKV_JOB": "train", "RAFTKV_MIN_NODES": "1"}
        refused = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
        assert "`raftkv job reopen train`" in refused.stderr
        assert "RAFTKV_REOPEN=true" in refused.stderr
        subprocess.run(command, env=environment | {"RAFTKV_REOPEN": "true"}, check=True)
        assert job.status().outcome == SUCCEEDED
