"""`python hanging_server.py HANG serve ...`: a member that calls the function HANG on its event loop when it gets SIGHUP."""

import asyncio
import ctypes
import os
import socket
import sys

from raftkv._net import dns
from raftkv.server.node.logs import LogOutputs
from raftkv.server.storage.thread import StorageThread
from raftkv_cli.main import run

BEGUN = b"the hang has begun\n"
LOOKUPS = []


def spinning():
    os.write(2, BEGUN)
    while True:
        pass


def waiting(library=ctypes.CDLL):
    """Blocks in a C call that no signal ends."""
    libc, mutex = library(None), ctypes.create_string_buffer(64)
    libc.pthread_mutex_lock(mutex)
    libc.write(2, BEGUN, len(BEGUN))
    libc.pthread_mutex_lock(mutex)


def holding_the_gil():
    waiting(ctypes.PyDLL)


def holding_the_gil_in_a_thread():
    StorageThread(asyncio.get_running_loop()).submit_background(holding_the_gil, print)


def looking_up_names():
    """More lookups hang than there are reserved threads."""
    socket.getaddrinfo = lambda *_: waiting()
    loop = asyncio.get_running_loop()
    LOOKUPS.extend(loop.create_task(dns.look_up("localhost", port)) for port in range(dns.RESERVED_THREADS))


if __name__ == "__main__":
    hang = globals()[sys.argv.pop(1)]
    LogOutputs.reopen = lambda _: hang()
    sys.exit(run(sys.argv[1:]))
