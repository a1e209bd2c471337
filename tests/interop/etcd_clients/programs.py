"""Programs of etcd clients whose dependencies conflict with those of raftkv, in an environment of their own."""

import os
import subprocess
import sys
from pathlib import Path

CLIENTS = Path(sys.prefix) / "clients"
PYTHON = CLIENTS / "bin" / "python"
ETCDCTL_3_4 = CLIENTS / "debian" / "usr" / "bin" / "etcdctl"
HERE = Path(__file__).parent


def run_in_own_environment(script: str, endpoint: str) -> None:
    """Runs a script of this folder in the clients' environment.

    The generated code of etcd3 is so old that only the pure Python implementation of protobuf accepts it.
    """
    assert PYTHON.exists(), f"no {PYTHON}: run `make {CLIENTS}/.done`"
    environment = {**os.environ, "PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION": "python", "PYTHONPATH": ""}
    result = subprocess.run(
        [PYTHON, HERE / script, endpoint], capture_output=True, text=True, timeout=60, check=False, env=environment
    )
    assert result.returncode == 0, result.stdout + result.stderr
