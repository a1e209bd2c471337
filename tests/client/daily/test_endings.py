"""A process releases its locks at its end, if it can still run code."""

import multiprocessing
import signal
import subprocess
import sys

import pytest

from raftkv.client import BlockingClient, exit_handlers
from raftkv_chaos.rigs.server_cluster import ServerCluster

LONG_S = 20

WAIT = """
import sys
from raftkv.client import BlockingClient, exit_handlers

exit_handlers.REVOKE_TIMEOUT_S = 30.0  # a busy node may need longer than the usual limit
lock = BlockingClient(sys.argv[1], timeout=30.0).lock("endings/wait", ttl=600)
lock.waiting_for = lambda key: print("waiting", flush=True)
lock.acquire()
"""

HOLD = """
import asyncio, os, signal, sys, time, threading
from raftkv.client import BlockingClient, Client, exit_handlers

exit_handlers.REVOKE_TIMEOUT_S = 30.0
endpoint, how = sys.argv[1:]
LOCK = {"ttl": 600, "blocking": False}

def say():
    print("held", flush=True)

async def hold_in_block():
    async with Client(endpoint, timeout=30.0) as client, client.lock("endings/lock", **LOCK):
        say()
        await asyncio.sleep(600)

async def hold():
    client = Client(endpoint, timeout=30.0)
    await client.lock("endings/lock", **LOCK).acquire()
    await client.lease(600).open()
    say()
    if how == "old loop":
        raise TimeoutError
    if how == "closed loop":
        asyncio.get_running_loop().stop()
    await asyncio.sleep(0 if how == "return" else 600)

if how.startswith("blocking"):
    client = BlockingClient(endpoint, timeout=30.0)
    held = client.lock("endings/lock", **LOCK).acquire()
    client.lease(600).open()
    held.lost.add_callback(lambda: os._exit(99))
    say()
    while how != "blocking return":
        time.sleep(0.1)  # Python handles a signal that arrives just before a sleep only after it
elif how == "old loop":
    loop = asyncio.new_event_loop()
    loop.run_until_complete(hold())
elif how == "closed loop":
    loop = asyncio.new_event_loop()
    task = loop.create_task(hold())
    loop.run_forever()
    loop.close()
else:
    asyncio.run(hold_in_block() if how == "block" else hold())
"""


@pytest.mark.sampled(2)
@pytest.mark.parametrize(
    ("how", "number", "code"),
    [
        ("blocking", signal.SIGINT, -signal.SIGINT),
        ("blocking", signal.SIGTERM, -signal.SIGTERM),
        ("blocking", signal.SIGHUP, -signal.SIGHUP),
        ("blocking return", None, 0),
        ("block", signal.SIGINT, -signal.SIGINT),
        ("block", signal.SIGTERM, -signal.SIGTERM),
        ("no block", signal.SIGINT, -signal.SIGINT),
        ("no block", signal.SIGTERM, -signal.SIGTERM),
        ("return", None, 0),
        ("old loop", None, 1),
        ("closed loop", None, 0),
    ],
)
def test_a_lock_is_free_at_once_when_its_program_ends(node: ServerCluster, how: str, number: int | None, code: int) -> None:
    program = subprocess.Popen(
        [sys.executable, "-c", HOLD, node.endpoints[0], how], stdout=subprocess.PIPE, stderr=subprocess.PIPE
    )
    with program:
        assert program.stdout.readline() == b"held\n"
        if number is not None:
            program.send_signal(number)
        errors = program.communicate()[1]
    assert program.returncode == code, errors
    with BlockingClient(node.endpoints[0], timeout=LONG_S) as client:
        assert client.leases().leases == [], errors
        with client.lock("endings/lock", blocking=False):
            pass


def hold_in_child(endpoint: str) -> None:
    exit_handlers.REVOKE_TIMEOUT_S = 30.0
    BlockingClient(endpoint, timeout=30.0).lock("endings/child", ttl=600, blocking=False).acquire()


@pytest.mark.parametrize("method", ["fork", "spawn"])
def test_children_of_multiprocessing_leave_nothing_behind(node: ServerCluster, method: str) -> None:
    with BlockingClient(node.endpoints[0], timeout=LONG_S) as client, client.lock("endings/parent") as held:
        for _ in range(2):
            child = multiprocessing.get_context(method).Process(target=hold_in_child, args=(node.endpoints[0],))
            child.start()
            child.join()
            assert child.exitcode == 0
        assert held.verify()


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_a_program_that_exits_while_it_waits_does_not_delay_others(node: ServerCluster, number: int) -> None:
    with BlockingClient(node.endpoints[0], timeout=LONG_S) as client, client.lock("endings/wait") as held:
        command = [sys.executable, "-c", WAIT, node.endpoints[0]]
        with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as program:
            assert program.stdout.readline() == b"waiting\n"
            program.send_signal(number)
        assert program.returncode == -number
        assert [found.key for found in client.range("endings/wait/", prefix=True).kvs] == [held.key]
