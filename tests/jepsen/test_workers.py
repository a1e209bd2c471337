"""Worker processes of the checker and the simulator."""

import subprocess
import sys

import pytest


@pytest.mark.parametrize("method", ["fork", "spawn"])
def test_workers_end_when_the_command_is_killed(method):
    program = f"""
import os
from raftkv_jepsen.workers import worker_pool
pool = worker_pool(2, {method!r})
print(*pool.map(abs, [-1, -2]), flush=True)
os.kill(os.getpid(), 9)
"""
    # The workers share the pipes, so this returns only after the last one has ended.
    assert subprocess.run([sys.executable, "-c", program], capture_output=True, timeout=100, check=False).stdout == b"1 2\n"
