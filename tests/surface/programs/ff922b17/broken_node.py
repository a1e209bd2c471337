"""A node that keeps failing is excluded, and does not use up the restarts of a job that outlasts the cool-down."""

import subprocess
import sys
from pathlib import Path


def start(machine, work):
    command = [sys.executable, "-m", "torch.distributed.run", "--nnodes=1:2", "--max-restarts=3", "--rdzv-backend=raftkv"]
    command += ["--rdzv-id=broken", f"--rdzv-conf=machine={machine},max_node_failures=2,cool_down=2,last_call_timeout=5m"]
    return subprocess.Popen([*command, "--no-python", "sh", "-c", work])


Path("step.py").write_text("""
import time
from raftkv.client import BlockingClient
with BlockingClient() as client:
    client.job().progress(time.time_ns() // 1000)
""")
healthy = start("a", "until [ -e end ]; do sleep 0.1; done")
broken = start("b", f"'{sys.executable}' step.py; exit 3").wait()
Path("end").touch()
assert (broken, healthy.wait()) == (1, 0)
