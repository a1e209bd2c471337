"""JAX processes with RAFTKV_EMBED need no cluster."""

import os
import subprocess
import sys

import pytest

from raftkv.testing.ports import Ports
from tests.embed.leftovers import kill_all, processes_with

pytestmark = pytest.mark.jax

PROGRAM = """import jax, raftkv.jax
from raftkv.client import BlockingClient
jax.distributed.initialize(cluster_detection_method='raftkv')
with BlockingClient() as client:
    print(jax.process_index(), client.rendezvous('j').status().world_size)
"""


@pytest.mark.timeout(300)
def test_two_processes_run_their_own_member_and_leave_nothing(tmp_path):
    with Ports() as ports:
        variables = {"ENDPOINTS": f"127.0.0.1:{ports.take_row(2)}", "JOB": "j", "MIN_NODES": "2", "LOCAL_ADDRESS": "127.0.0.1"}
        variables |= {"EMBED": "true", "EMBED_DIR": str(tmp_path)}
        environment = os.environ | {f"RAFTKV_{name}": value for name, value in variables.items()}
        both = [
            subprocess.Popen([sys.executable, "-c", PROGRAM], env=environment, stdout=subprocess.PIPE, text=True) for _ in "ab"
        ]
        try:
            assert sorted(each.communicate()[0].splitlines()[-1] for each in both) == ["0 2", "1 2"]
            assert [each.returncode for each in both] == [0, 0]
            assert (processes_with(tmp_path), list(tmp_path.iterdir())) == ([], [])
        finally:
            for each in both:
                each.kill()
            kill_all(tmp_path)
