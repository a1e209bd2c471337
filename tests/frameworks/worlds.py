"""Runs the trainings of programs.py in worlds of any size, with a real cluster and without torchrun.

The workers are forked from this process, which has imported the frameworks, so a world costs a fraction of a second.
"""

import gc
import json
import multiprocessing
import os
import socket
import sys
import uuid
from collections import Counter
from dataclasses import dataclass, replace

import torch

from raftkv.client import BlockingClient
from raftkv.pb import rendezvous as pb
from tests.frameworks import programs

FORKS = multiprocessing.get_context("fork")
ONE_NODE = pb.JobSettings(min_nodes=1, max_nodes=1)
PATIENCE_S = 120


@dataclass
class World:
    """The recorded work of the workers of a round."""

    codes: list
    output: str
    events: list

    def of(self, kind):
        return [value for name, value in self.events if name == kind]

    @property
    def weights(self):
        """Of the trainings that have finished."""
        return [weight for weights in self.of("weights") for weight in weights]


def trained(*worlds):
    """Counts the times that each sample was trained."""
    return Counter(sample for world in worlds for batch in world.of("samples") for sample in batch)


def learning_rates(*worlds):
    return [rate for world in worlds for rate in world.of("rate")]


class Job:
    def __init__(self, endpoints, folder, program, **options):
        folder.mkdir(exist_ok=True)
        self.endpoints, self.folder, self.program, self.options = endpoints, folder, program, options
        self.name = f"{getattr(program, '__name__', program)}-{uuid.uuid4().hex[:8]}"

    def run(self, workers=1, *, fails=False, variables=None, **options):
        """One round. `options` go to programs.Script."""
        with BlockingClient(self.endpoints, timeout=60) as client, socket.socket() as port:
            port.bind(("127.0.0.1", 0))
            with client.rendezvous(self.name).participant("a", ONE_NODE, ttl=600) as node:
                node.next_round(timeout=60)
                shared = node.worker().place.environment() | (variables or {})
                shared |= {"RAFTKV_ENDPOINTS": self.endpoints, "MASTER_ADDR": "127.0.0.1", "MASTER_PORT": port.getsockname()[1]}
                shared |= {"WORLD_SIZE": workers, "LOCAL_WORLD_SIZE": workers, "GROUP_WORLD_SIZE": 1, "GROUP_RANK": 0}
                port.close()
                world = self._run_workers(workers, shared, self.options | options)
        assert any(world.codes) == (fails or "crash" in options), world.output
        return world

    def _run_workers(self, workers, shared, options):
        log, events = self.folder / "log", self.folder / "events"
        log.write_text("")
        events.write_text("")
        arguments = [
            (self.folder, shared | {"RANK": rank, "LOCAL_RANK": rank}, self.program, options) for rank in range(workers)
        ]
        processes = [FORKS.Process(target=work, args=each) for each in arguments]
        try:
            for process in processes:
                process.start()
            for process in processes:
                process.join(PATIENCE_S)
                assert process.exitcode is not None, log.read_text()
        finally:
            for process in processes:
                if process.is_alive():
                    process.kill()
                    process.join()
        return World(
            [each.exitcode for each in processes], log.read_text(), [*map(json.loads, events.read_text().splitlines())]
        )

    def log(self):
        """The output of the running world."""
        return (self.folder / "log").read_text() if (self.folder / "log").exists() else ""

    def announce(self, step, location, workers):
        """Records a checkpoint as versions without manifests did."""
        with (
            BlockingClient(self.endpoints, timeout=60) as client,
            client.rendezvous(self.name).participant("a", ONE_NODE) as node,
        ):
            node.next_round(timeout=60)
            for worker in range(workers):
                place = replace(node.worker().place, worker=worker, workers=workers)
                client.job(place).announce(step, str(location), by_worker=True)

    def forget(self):
        """The cluster loses its record."""
        with BlockingClient(self.endpoints, timeout=60) as client:
            client.rendezvous(self.name).close()
            client.rendezvous(self.name).remove()

    def checkpoints(self):
        with BlockingClient(self.endpoints, timeout=60) as client:
            return client.rendezvous(self.name).checkpoints(shards=True)


def work(folder, variables, program, options):
    gc.freeze()  # the Trainer's collections would otherwise copy the parent's heap, which takes longer than its training
    os.chdir(folder)
    torch.set_num_threads(1)  # OpenMP hangs after a fork if an earlier test has used it
    os.environ.update({name: str(value) for name, value in variables.items()}, TORCHELASTIC_RUN_ID="test", OMP_NUM_THREADS="1")
    log = os.open("log", os.O_WRONLY | os.O_APPEND)
    os.dup2(log, 1)
    os.dup2(log, 2)
    sys.stdout = sys.stderr = os.fdopen(log, "w", buffering=1)
    program(**options) if callable(program) else programs.Script(**options).run(program)
