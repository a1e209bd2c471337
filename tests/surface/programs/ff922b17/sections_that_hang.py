"""Beside `hang_factor`, `hang_timeout` limits a pause, and `save_timeout` or else `hang_timeout` limits a save."""

import time
from concurrent.futures import ThreadPoolExecutor

from raftkv.client import BlockingClient
from raftkv.pb.rendezvous import SAVING, STEP, JobSettings


def hung_section(section, limit):
    settings = JobSettings(min_nodes=1, max_nodes=1, hang_factor=20, **{limit: 1000})
    job = client.rendezvous(f"{section}-{limit}")
    with job.participant("node-0", settings) as node:
        node.next_round(timeout=60)
        with node.worker().steps() as steps:
            if section == "paused":
                steps.done(1)
            with getattr(steps, section)():
                while not (hang := job.status().hang).workers:
                    time.sleep(0.1)
    return hang.section


with BlockingClient() as client, ThreadPoolExecutor() as pool:
    pause = pool.submit(hung_section, "paused", "hang_timeout_ms")
    saves = [pool.submit(hung_section, "saving", limit) for limit in ("save_timeout_ms", "hang_timeout_ms")]
    assert pause.result() == STEP
    assert [each.result() for each in saves] == [SAVING, SAVING]
