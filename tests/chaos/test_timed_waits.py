"""A server whose clock has run slow still sleeps in timed waits."""

import os
import subprocess
import sys

from raftkv._runtime.clock import ManualClock
from raftkv_chaos.live.preload import Control, build

WAIT = "import threading, time; began = time.monotonic(); threading.Event().wait(0.1); assert time.monotonic() - began > 0.09"


def test_a_wait_lasts_its_time_while_the_clock_is_behind(tmp_path):
    clock = ManualClock()
    control = Control(build(tmp_path), folder=tmp_path, data=tmp_path / "data", clock=clock)
    control.change(rate=0.9)
    clock.advance(10.0)
    control.change(rate=1.0)
    subprocess.run([sys.executable, "-c", WAIT], env={**os.environ, **control.environment}, check=True)
