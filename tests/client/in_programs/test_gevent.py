"""BlockingClient under gevent's monkey patches."""

import signal
import subprocess
import sys

import pytest

PROGRAM = """
import gevent, gevent.monkey, sys, warnings

endpoint, name, patched = sys.argv[1:]
warnings.simplefilter("ignore")  # gevent's about ssl, Python's about forks
if patched == "first":
    gevent.monkey.patch_all()

import asyncio, logging, os, threading, queue, signal, time
from raftkv.client import BlockingClient
from raftkv.errors import WaitCancelledError

client = BlockingClient(endpoint, timeout=30)
client.put(name, "")
if patched == "after the first call":
    gevent.monkey.patch_all()

# No other thread takes gevent's locks, such as those of logging.
logging_threads, handler = set(), logging.Handler()
handler.emit = lambda _: logging_threads.add(threading.get_native_id())
logging.getLogger("raftkv").addHandler(handler)
logging.getLogger("raftkv").setLevel("DEBUG")

# A wait blocks only its greenlet, and no greenlet sees an event loop.
inside = []
def count():
    with client.lock(name):
        assert asyncio._get_running_loop() is None and not inside
        inside.append(1)
        client.put(name, client.get(name).value + b"x")
        inside.pop()
gevent.joinall([gevent.spawn(count) for _ in range(10)], raise_error=True)
assert client.get(name).value == b"x" * 10
assert logging_threads == {threading.get_native_id()}

# Callbacks are greenlets of the program's hub.
hubs = queue.Queue()
client.elector(name, ttl=600, on_started_leading=lambda _: hubs.put(gevent.get_hub())).start()
assert hubs.get() is gevent.get_hub()

# A greenlet that polls keeps the key until it polls again.
with client.elector(name + "-polled", ttl=600) as elector:
    while not (leadership := elector.leadership):
        time.sleep(0.01)
    resigning = gevent.spawn(leadership.resign)
    assert leadership.ended.wait(30) and not resigning.join(0.5) and leadership.verify()
    assert not elector.is_leader
    resigning.get()

with gevent.Timeout(0.05, False):
    client.lock(name).acquire()
lock = client.lock(name)
signal.signal(signal.SIGALRM, lambda *_: (client.get(name), lock.cancel()))
signal.setitimer(signal.ITIMER_REAL, 0.05)
try:
    lock.acquire()
except WaitCancelledError:
    print("cancelled", flush=True)

if not (child := os.fork()):
    client.put(name, "child")
    sys.exit()
assert os.waitpid(child, 0)[1] == 0 and client.get(name).value == b"child"

gevent.get_hub().loop.run_callback(signal.raise_signal, signal.SIGTERM)
time.sleep(60)
"""


@pytest.mark.parametrize("patched", ["first", "after the first call"])
def test_client_works_under_gevent(cluster, client, name, patched):
    endpoint = cluster.endpoints[0].replace("127.0.0.1", "localhost")
    command = [sys.executable, "-c", PROGRAM, endpoint, name, patched]
    done = subprocess.run(command, capture_output=True, text=True, timeout=90, check=False)
    assert (done.stderr, done.stdout, done.returncode) == ("", "cancelled\n", -signal.SIGTERM), done.stderr
    assert client.range(f"{name}/", prefix=True).count == 0
