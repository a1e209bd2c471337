"""Runs a command of raftkv at a pseudo-terminal."""

import fcntl
import os
import pty
import select
import struct
import termios
from contextlib import contextmanager

from tests.harness.preloaded import ForkedCommand


@contextmanager
def terminal():
    screen, device = pty.openpty()
    fcntl.ioctl(device, termios.TIOCSWINSZ, struct.pack("4H", 24, 80, 0, 0))
    try:
        yield screen, device
    finally:
        os.close(screen)
        os.close(device)


def read(screen, until=None):
    """Reads up to a mark, or what has arrived."""
    seen = b""
    while select.select([screen], [], [], 50 if until and until not in seen else 0)[0]:
        seen += os.read(screen, 1 << 16)
    return seen.decode().replace("\r\n", "\n")


def at_terminal(client, *arguments):
    with terminal() as (screen, device):
        ForkedCommand(["--endpoints", client.endpoints[0], *arguments], stdin=device, stdout=device, stderr=device).wait(50)
        os.write(device, b"\0")
        return read(screen, b"\0").removesuffix("\0")
