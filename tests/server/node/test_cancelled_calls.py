"""`make test-lowest` runs this on the oldest grpcio that raftkv allows."""

import subprocess
import sys

from tests.interop.etcd_clients.programs import HERE


def test_a_watch_outlasts_cancelled_calls_of_the_installed_grpcio(raftkv_node):
    subprocess.run([sys.executable, HERE / "with_cancelled_calls.py", raftkv_node.endpoints[0]], timeout=60, check=True)
