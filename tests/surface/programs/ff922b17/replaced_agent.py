"""A scheduler replaces the agent of an excluded machine when it exits, and the job succeeds."""

import subprocess
import sys


def start(machine, code):
    command = [sys.executable, "-m", "torch.distributed.run", "--nnodes=2", "--max-restarts=10", "--rdzv-backend=raftkv"]
    command += ["--rdzv-id=replaced", f"--rdzv-conf=machine={machine},max_node_failures=2,cool_down=10m"]
    return subprocess.Popen([*command, "--no-python", "sh", "-c", f"exit {code}"])


healthy = start("a", 0)
assert start("broken", 3).wait() == 1
assert start("c", 0).wait() == 0
assert healthy.wait() == 0
