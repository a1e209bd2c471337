"""`raftkv` for tests that run commands in a shell, without the third of a second that each start takes.

The program on the PATH only passes its arguments, environment and standard streams on to this process, which forks the command.
"""

import marshal
import os
import signal
import socket
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from multiprocessing.connection import wait
from pathlib import Path
from socketserver import BaseRequestHandler, ThreadingMixIn, UnixStreamServer
from sysconfig import get_path
from threading import Thread

from tests.harness.preloaded import TIMEOUT_S, ForkedCommand

PROGRAM = """#!/bin/sh
"exec" "{python}" "-IS" "$0" "$@"
import _socket, marshal, os, sys

connection = _socket.socket(_socket.AF_UNIX, _socket.SOCK_SEQPACKET)
connection.connect({address!r})
request = marshal.dumps((sys.argv[1:], os.getcwd(), dict(os.environ)))
streams = b"".join(number.to_bytes(4, sys.byteorder) for number in range(3))
connection.sendmsg([request], [(_socket.SOL_SOCKET, _socket.SCM_RIGHTS, streams)])
os._exit(connection.recv(1)[0])
"""
"""Both the shell and Python read the second line. The first cannot name an interpreter whose path has a space."""
MAX_REQUEST_BYTES = 1 << 20


class _Server(ThreadingMixIn, UnixStreamServer):
    socket_type = socket.SOCK_SEQPACKET


class _Start(BaseRequestHandler):
    """One start of the program. If the program is killed, so is the command."""

    def handle(self) -> None:
        request, streams, _, _ = socket.recv_fds(self.request, MAX_REQUEST_BYTES, 3)
        arguments, directory, environment = marshal.loads(request)
        names = dict(zip(("stdin", "stdout", "stderr"), streams, strict=True))
        command = ForkedCommand(arguments, **names, cwd=Path(directory), env=environment)
        for stream in streams:
            os.close(stream)
        if self.request in wait([command.sentinel, self.request]):
            command.send_signal(signal.SIGTERM)
        code = command.wait(TIMEOUT_S)
        with suppress(OSError):
            self.request.send(bytes([code if code >= 0 else 128 - code]))


@contextmanager
def raftkv_on_path(folder: Path) -> Iterator[str]:
    """Writes the program into the folder, and serves it. Yields a PATH that begins with that folder, followed by this environment's programs."""
    with _Server("", _Start) as server:  # Linux chooses a free address
        program = folder / "raftkv"
        program.write_text(PROGRAM.format(python=sys.executable, address=server.server_address))
        program.chmod(0o755)
        Thread(target=server.serve_forever, args=(0.05,)).start()
        try:
            yield os.pathsep.join((str(folder), get_path("scripts"), os.environ["PATH"]))
        finally:
            server.shutdown()
