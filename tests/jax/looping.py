"""A loop of JAX. Its process 1 is busy in C and then gets a notice in the first round, and hangs in C in the second."""

import ctypes
import signal
import time

import jax
from jax.experimental import multihost_utils

import raftkv.jax

sleep_with_the_lock = ctypes.PyDLL(None).sleep

jax.distributed.initialize(cluster_detection_method="raftkv", initialization_timeout=60)
job = raftkv.jax.node().worker()
saved = job.latest()
with job.steps() as steps, job.preemption() as notice:
    for step in range(1 if saved is None else saved.step + 1, 50):
        multihost_utils.sync_global_devices("step")
        time.sleep(0.05)
        if (job.place.round, jax.process_index(), step) == (1, 1, 3):
            sleep_with_the_lock(5)
            signal.raise_signal(signal.SIGTERM)
        if (job.place.round, jax.process_index(), step) == (2, 1, 40):
            sleep_with_the_lock(3600)
        steps.done(step)
        if notice.stop_at(step):
            job.announce(step, "nowhere")
            break
