"""Workers that an observer could harm. Each repeats its step until the file `end` exists."""

import gc
import importlib.util
import logging  # noqa: F401 (as torch does; the observer uses `re` and `warnings` only if they are loaded)
import os
import sys
import threading
import types
from pathlib import Path

LOCK = threading.RLock()
freed = []


class Cycle:
    """As an object that holds a FileLock."""

    def __init__(self):
        self.cycle = self
        self.local = threading.local()


class Locking(Cycle):
    def __del__(self):
        with LOCK:
            pass


class Large:
    def __del__(self):
        freed.append(threading.get_ident())


def thread_locals():
    try:
        raise ValueError(Cycle())  # noqa: TRY301 (so that readings find an exception)
    except ValueError:
        Cycle()


def finalizers():
    with LOCK:
        Locking()


def large_locals():
    def step():
        _tensor = Large()
        os.sched_yield()
        os.access("end", os.F_OK)  # raises nothing: an exception that is being read holds the frames of its traceback

    step()
    assert freed == [threading.get_ident()], "a local variable has outlived its function"
    freed.clear()


def own_collector():
    for switch, state in ((gc.disable, False), (gc.enable, True)):
        switch()
        Path("end").exists()
        assert gc.isenabled() == state


def forks():
    child = os.fork()
    if not child:
        os._exit(not gc.isenabled())
    assert os.waitpid(child, 0)[1] == 0, "the child has no collector"


importlib.util.find_spec("torch")  # starts the observer's thread, also in a Python without torch
sys.modules["torch"] = types.ModuleType("torch")
sys.setswitchinterval(1e-6)
gc.set_threshold(7, 1, 1000)
os.write(1, b"started\n")
while not Path("end").exists():
    for _ in range(20):
        globals()[sys.argv[1]]()
