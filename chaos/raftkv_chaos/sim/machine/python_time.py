"""Replaces the functions of Python's `time` module for code that does not use `raftkv._runtime.clock`.

Nodes should not call them. If one does, it gets the clocks of its own simulated machine, so a seed still replays exactly. Other
threads, such as an executor's, keep the real time.
"""

import asyncio
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from raftkv_chaos.sim.machine.machine_time import START_UNIX_S, current, forget_current
from raftkv_chaos.sim.machine.process import ClientProcess


@contextmanager
def simulated_time(loop: asyncio.AbstractEventLoop) -> Iterator[None]:
    """Within the block, this thread sees only simulated time. Only one thread of a process may use it at a time."""
    names = ("time", "monotonic", "time_ns", "monotonic_ns")
    real = {name: getattr(time, name) for name in names}

    def wall_clock() -> float:
        machine = current()
        return START_UNIX_S + loop.time() + (0.0 if machine is None else machine.wall_clock_error_s)

    def monotonic() -> float:
        if isinstance(running := asyncio._get_running_loop(), ClientProcess):
            return running.time()
        machine = current()
        return loop.time() if machine is None else machine.now()

    simulated = {
        "time": wall_clock,
        "monotonic": monotonic,
        "time_ns": lambda: int(wall_clock() * 1e9),
        "monotonic_ns": lambda: int(monotonic() * 1e9),
    }
    forget_current()
    simulation_thread = threading.get_ident()

    def choose(simulated: Callable[[], float], real: Callable[[], float]) -> Callable[[], float]:
        return lambda: simulated() if threading.get_ident() == simulation_thread else real()

    for name in names:
        setattr(time, name, choose(simulated[name], real[name]))
    try:
        yield
    finally:
        for name in names:
            setattr(time, name, real[name])
