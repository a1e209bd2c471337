"""The proxy of a preloaded worker, with the arguments of `python`.

    python -m raftkv.preloaded train.py --lr 0.1
    python -m raftkv.preloaded -m package.train --lr 0.1

Keep its imports few, because every worker waits for them.
"""

import sys

if not sys.flags.safe_path:
    del sys.path[0]  # the working directory, which may have a `resource` or a `signal` of its own

import contextlib
import json
import os
import resource
import signal
import socket
import struct

from raftkv.preloaded import ADDRESS, passed_signals

FORWARDED = passed_signals()


def main() -> None:
    """Ends with the exit code or the signal of the worker."""
    arguments = sys.argv[1:]
    if not arguments or arguments == ["-m"] or (arguments[0].startswith("-") and arguments[0] != "-m"):
        sys.exit("usage: python -m raftkv.preloaded {FILE | -m MODULE} [ARGUMENT ...]")
    with socket.socket(socket.AF_UNIX) as server:
        if worker := _forked(server, arguments):
            _end_as(_watch(server, worker))
    os.execv(sys.executable, [sys.executable, "-u", *arguments])  # noqa: S606  # as if this module were not there


def _forked(server: socket.socket, arguments: list[str]) -> int:
    """Returns the process id of the worker; 0: there is no server, or it ended while it imported its modules."""
    try:
        server.connect(os.environ.get(ADDRESS, ""))
        program = {
            "arguments": arguments,
            "environment": dict(os.environ),
            "directory": os.getcwd(),  # noqa: PTH109  # importing pathlib would take longer than the rest
            "proxy": os.getpid(),
            "cpus": list(os.sched_getaffinity(0)),
        }
        socket.send_fds(server, [b"\0"], [0, 1, 2])
        server.sendall(json.dumps(program).encode() + b"\n")
        return int.from_bytes(server.recv(4, socket.MSG_WAITALL), sys.byteorder)
    except OSError:
        return 0


def _watch(server: socket.socket, worker: int) -> int:
    """Forwards signals until the worker ends. Returns its exit code, or the negative number of the signal that killed it."""

    def forward(number: int, _frame: object) -> None:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(worker, number)

    for number in FORWARDED:
        signal.signal(number, forward)
    with contextlib.suppress(OSError):
        if code := server.recv(4, socket.MSG_WAITALL):
            return int(struct.unpack("i", code)[0])
    forward(signal.SIGKILL, None)  # the server was killed
    return -signal.SIGKILL


def _end_as(code: int) -> None:
    if code < 0:
        resource.setrlimit(resource.RLIMIT_CORE, (0, 0))  # the worker has dumped its own
        if -code in FORWARDED:
            signal.signal(-code, signal.SIG_DFL)
        os.kill(os.getpid(), -code)
    os._exit(code)


main()
