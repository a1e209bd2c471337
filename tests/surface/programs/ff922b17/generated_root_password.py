"""A member and its clients take the password of root from one secret, whichever characters it has."""

import subprocess
import sys
from pathlib import Path

from raftkv.client import BlockingClient
from raftkv.testing.ports import Ports

PASSWORD = "'x7 # Qp'"

ports = Ports()
client_url = f"http://127.0.0.1:{ports.take()}"
peer_url = f"http://127.0.0.1:{ports.take()}"
Path("password").write_text(PASSWORD)
options = [
    "--root-password-file=password",
    f"--listen-client-urls={client_url}",
    f"--advertise-client-urls={client_url}",
    f"--listen-peer-urls={peer_url}",
    f"--initial-advertise-peer-urls={peer_url}",
]
with ports, subprocess.Popen([sys.executable, "-m", "raftkv_cli.main", "serve", *options]) as member:
    try:
        with BlockingClient(client_url, user="root", password=PASSWORD, timeout=60) as root:
            assert root.auth_status().enabled
    finally:
        member.terminate()
