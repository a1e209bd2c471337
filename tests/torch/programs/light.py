"""A worker without torch, so that it starts fast. `light.py [hang | fail]`; it has a child, as a DataLoader would."""

import os
import subprocess
import sys
import time
from pathlib import Path

from raftkv.client import BlockingClient


def say(text):
    sys.stdout.write(f"{text}.\n")


job = BlockingClient().job()
fault = sys.argv[1] if sys.argv[1:] and job.place.round == 1 and os.environ["RANK"] == "1" else ""
saved = job.latest()
step = 0 if saved is None else saved.step
child = subprocess.Popen(["cat"], stdin=subprocess.PIPE)
with job.steps() as steps, job.preemption() as notice:
    say(f"pid {os.getpid()} begins after {step}")
    while not Path(f"finish-{job.place.node}").exists():
        step += 1
        time.sleep(3600 if fault == "hang" and step == 20 else 0.05)
        if fault == "fail" and step == 20:
            os._exit(3)
        steps.done(step)
        if notice.stop_at(step):
            while Path(f"slow-disk-{job.place.node}").exists():
                time.sleep(0.02)
            time.sleep(float(os.environ.get("SAVE_S", "0")))
            assert child.poll() is None
            job.announce(step, "nowhere", by_worker=True)
            say(f"saved {step}")
            break
