"""`python short_server.py FOLDER serve ...`: a member that gets none of a resource while FOLDER has a file of that name.

The kernel enforces the limits. The folder NAME.begun appears when the shortage has begun, or NAME.ignored if it has no effect.
"""

import ctypes
import os
import resource
import subprocess
import sys
import threading
import time
from pathlib import Path

from raftkv_cli.main import run

LIMITS = {"threads": resource.RLIMIT_NPROC, "descriptors": resource.RLIMIT_NOFILE, "space": resource.RLIMIT_FSIZE}
NOBODY = 65534
CAPABILITY_VERSION, CAP_SYS_ADMIN, CAP_SYS_RESOURCE = 0x20080522, 21, 24


def can_start_thread():
    try:
        threading.Thread(target=bool).start()
    except RuntimeError:
        return False
    return True


def give_up_exemption():
    """The limit of threads applies neither to root nor to a process with CAP_SYS_ADMIN or CAP_SYS_RESOURCE (setrlimit(2))."""
    os.setresuid(NOBODY, 0, 0)
    libc = ctypes.CDLL(None)
    header, sets = (ctypes.c_uint32 * 2)(CAPABILITY_VERSION, 0), (ctypes.c_uint32 * 6)()
    libc.capget(header, sets)
    sets[0] &= ~(1 << CAP_SYS_ADMIN | 1 << CAP_SYS_RESOURCE)  # the effective ones
    libc.capset(header, sets)


def follow(folder):
    while True:
        time.sleep(0.02)
        for name, kind in LIMITS.items():
            if (folder / name).exists():
                usual = resource.getrlimit(kind)
                resource.setrlimit(kind, (0, usual[1]))
                (folder / f"{name}.{'ignored' if name == 'threads' and can_start_thread() else 'begun'}").mkdir()
                while (folder / name).exists():
                    time.sleep(0.02)
                resource.setrlimit(kind, usual)


if __name__ == "__main__":
    if os.getuid() == 0:
        give_up_exemption()
    log = subprocess.Popen(["/bin/cat"], stdin=subprocess.PIPE)  # the limit of space does not apply to a pipe
    os.dup2(log.stdin.fileno(), 2)
    threading.Thread(target=follow, args=(Path(sys.argv.pop(1)),), daemon=True).start()
    sys.exit(run(sys.argv[1:]))
