"""A folder for the private key of a node, which its workers read, and which does not outlast it.

    the node ends or is killed     a shell notices that its input is closed, and deletes the folder
    the shell is killed with it    the next node on this host finds the folder without a lock, and deletes it

The shell ignores the signals of schedulers, because workers still connect while they save.
"""

import os
import shutil
import socket
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from raftkv.embed.keeper import Folder, lock

_DELETE_AT_END = 'trap "" TERM INT HUP QUIT USR1 USR2 XCPU; read -r _; command -p rm -rf -- "$0"'


@contextmanager
def key_folder(parent: Path) -> Iterator[Path]:
    """Creates it in `parent`."""
    prefix = f"key@{socket.gethostname()}@"  # on a shared disk, other hosts may not see the lock of a folder
    for each in parent.glob(f"{prefix}*/"):
        with suppress(OSError):  # it belongs to another user
            if (held := lock(each)) is not None:
                shutil.rmtree(each, ignore_errors=True)
                os.close(held)
    path = parent / f"{prefix}{os.urandom(8).hex()}"
    with ExitStack() as stack:
        stack.callback(os.close, Folder(path).use())
        with suppress(FileNotFoundError):  # an image without a shell
            shell = subprocess.Popen(  # noqa: S603 (the text above)
                ["/bin/sh", "-c", _DELETE_AT_END, path],
                stdin=subprocess.PIPE,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
                start_new_session=True,
            )
            stack.callback(stack.enter_context(shell).kill)
        stack.callback(shutil.rmtree, path, ignore_errors=True)
        yield path
