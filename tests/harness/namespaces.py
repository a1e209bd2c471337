"""Commands that start a program in namespaces of its own, as a container runtime does."""

import asyncio
import os
import shutil
import signal
import subprocess
from pathlib import Path

import pytest

AS_PROCESS_1 = ("unshare", "--user", "--map-root-user", "--pid", "--fork", "--kill-child")


def with_hosts(file):
    """The program resolves names by this file, which may be rewritten in place, and by nothing else."""
    only_files = file.with_name("nsswitch.conf")
    only_files.write_text("passwd: files\ngroup: files\nhosts: files\n")
    all_addresses = file.with_name("host.conf")
    all_addresses.write_text("multi on\n")
    script = 'mount --bind "$1" /etc/hosts && mount --bind "$2" /etc/nsswitch.conf && shift 2 && exec "$@"'
    private = ("unshare", "--user", "--map-root-user", "--mount", "sh", "-c", script, "sh", str(file), str(only_files))
    return ("env", f"RESOLV_HOST_CONF={all_addresses}", *private)


async def terminated(container):
    """Sends SIGTERM to process 1, and returns its status."""
    children = await asyncio.to_thread(Path(f"/proc/{container.pid}/task/{container.pid}/children").read_text)
    os.kill(int(children), signal.SIGTERM)
    return await asyncio.wait_for(container.wait(), 20)


def _allowed():
    probe = [*AS_PROCESS_1, "--mount", "mount", "--bind", "/etc/hosts", "/etc/hosts"]
    return bool(shutil.which("unshare")) and subprocess.run(probe, capture_output=True, check=False).returncode == 0


needs_namespaces = pytest.mark.skipif(not _allowed(), reason="this machine lacks user namespaces")
