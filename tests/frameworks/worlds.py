"""Runs the trainings of programs.py in worlds of any size, with a real cluster and without torchrun.

The workers are forked from this process, which has imported the frameworks, so a world costs a fraction of a second.
"""

import gc
import json
import multiprocessing
import os
import sys
import uuid
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, replace
from multiprocessing.connection import wait

import torch

from raftkv._runtime.clock import SystemClock, unix_time
from raftkv.client import BlockingClient
from raftkv.client.jobs.agent import NodeAgent
from raftkv.client.loop_thread import run_on_loop
from raftkv.errors import RoundOverError
from raftkv.pb import rendezvous as pb
from raftkv.testing.ports import Ports
from raftkv.torch._adapters.accelerate_loops import forget_world
from raftkv.torch._loop.program import log_once
from raftkv.torch._loop.sampler import ELASTIC_SAMPLERS
from raftkv.torch._survival.survivors import ROUND_END_WAIT_S
from tests.campaigns import campaign
from tests.frameworks import programs
from tests.frameworks.faults import Fault

FORKS = multiprocessing.get_context("fork")
ONE_NODE = pb.JobSettings(min_nodes=1, max_nodes=1)
PATIENCE_S = campaign(120, 900)
NO_TIME = {"RAFTKV_SHUTDOWN_TIMEOUT": "0"}
"""Variables with which a planned stop never waits for the end of an epoch. Otherwise it always does, also on a loaded machine."""
REQUEUED = {"SLURM_RESTART_COUNT": "1"}
ANY_SAMPLES = {"RAFTKV_UNVERIFIED": "samples"}
LATEST = {"RAFTKV_RESUME_FROM": "latest"}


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


def repeated_steps(before, after):
    """The steps whose gradients both worlds have computed."""
    return len(set(before.of("step")) & set(after.of("step")))


class Job:
    """A job of one node, whose worlds may have any number of workers."""

    def __init__(self, endpoints, folder, program, **options):
        folder.mkdir(exist_ok=True)
        self.endpoints, self.folder, self.program, self.options = endpoints, folder, program, options
        self.name = f"{getattr(program, '__name__', program)}-{uuid.uuid4().hex[:8]}"

    def run(self, workers=1, *, fails=False, variables=None, **options):
        """One round. `options` go to programs.Script. `fails`: None if it may."""
        with (
            BlockingClient(self.endpoints, timeout=60) as client,
            client.rendezvous(self.name).participant("a", ONE_NODE, ttl=600) as node,
        ):
            node.next_round(timeout=60)
            with self._forked([node], workers, options, variables or {}):
                for process in self._processes:
                    process.join(PATIENCE_S)
                    assert process.exitcode is not None, self.log()
        world = self._result()
        assert fails is None or any(world.codes) == (fails or "crash" in options), world.output
        return world

    @contextmanager
    def _forked(self, nodes, workers_of_node, options, variables):
        for name in ("log", "events"):
            (self.folder / name).write_text("")
        self._processes = []
        size = len(nodes) * workers_of_node
        with Ports() as ports:
            shared = {"RAFTKV_ENDPOINTS": self.endpoints, "MASTER_ADDR": "127.0.0.1", "MASTER_PORT": ports.take()}
            shared |= {"WORLD_SIZE": size, "LOCAL_WORLD_SIZE": workers_of_node, "GROUP_WORLD_SIZE": len(nodes)}
            variables = {"RAFTKV_SHUTDOWN_TIMEOUT": "1h", "RAFTKV_STORAGE_TIMEOUT": "0"} | variables
            try:
                for rank in range(size):
                    node, local_rank = divmod(rank, workers_of_node)
                    own = nodes[node].worker().place.environment() | {
                        "RANK": rank,
                        "GROUP_RANK": node,
                        "LOCAL_RANK": local_rank,
                    }
                    arguments = self.folder, own | variables | shared, self.program, self.options | options
                    self._processes.append(FORKS.Process(target=work, args=arguments))
                    self._processes[-1].start()
                yield
            finally:
                for process in self._processes:
                    process.kill()
                    process.join()

    def _result(self):
        events = [*map(json.loads, (self.folder / "events").read_text().splitlines())]
        return World([each.exitcode for each in self._processes], self.log(), events)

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

    def reopen(self):
        """It succeeds, and is opened again."""
        with BlockingClient(self.endpoints, timeout=60) as client:
            client.rendezvous(self.name).close("all nodes succeeded", outcome=pb.SUCCEEDED)
            client.rendezvous(self.name).reopen(succeeded=True)

    def checkpoints(self):
        with BlockingClient(self.endpoints, timeout=60) as client:
            return client.rendezvous(self.name).checkpoints(shards=True)


class Nodes(Job):
    """A job whose workers fail, for `with`. Each worker has a node with the real NodeAgent."""

    def __init__(self, endpoints, folder, program, nodes=3, **options):
        super().__init__(endpoints, folder, program, **options)
        self.settings = pb.JobSettings(min_nodes=nodes, max_nodes=nodes)
        self._blocks = ExitStack()

    def __enter__(self):
        rendezvous = self._blocks.enter_context(BlockingClient(self.endpoints, timeout=60)).rendezvous(self.name)
        names = [f"node-{number}" for number in range(self.settings.max_nodes)]
        self._nodes = [self._blocks.enter_context(rendezvous.participant(name, self.settings, ttl=600)) for name in names]
        return self

    def __exit__(self, *_):
        self._blocks.close()

    def world(self, fault=None, *, before_report=lambda: None, before_stop=lambda: None, **options):
        """One round. `before_report` runs between the first failure of a worker and its report, `before_stop` after the handover."""
        with ThreadPoolExecutor(len(self._nodes)) as threads:
            list(threads.map(lambda node: node.next_round(timeout=60), self._nodes))
        once = [before_report]
        with self._forked(self._nodes, 1, options | {"before_optimizer": fault or Fault(0, "")}, {}):
            with ThreadPoolExecutor(len(self._nodes)) as threads:
                list(threads.map(lambda *each: self._supervise(*each, once), self._nodes, self._processes))
            before_stop()
        return self._result()

    def wait_for_all(self):
        """For `before_report` or `before_stop`. A worker that took itself for a survivor would wait longer."""
        for process in self._processes:
            assert wait([process.sentinel], ROUND_END_WAIT_S / 2)  # `exitcode` is None while another thread reaps the process

    def _supervise(self, node, process, once):
        deadline = SystemClock().now() + PATIENCE_S
        while process.exitcode is None and node.status.token == node.round.token:
            assert SystemClock().now() < deadline, self.log()
            process.join(0.05)
        if process.exitcode == 0:
            return
        if process.exitcode is not None:
            with suppress(IndexError):
                once.pop()()
            with suppress(RoundOverError):
                node.fail(f"exit code {process.exitcode}", failed_at=unix_time())
        run_on_loop(NodeAgent(node._inner).hand_over(lambda: [0] if process.is_alive() else []))


def work(folder, variables, program, options):
    gc.freeze()  # the Trainer's collections would otherwise copy the parent's heap, which takes longer than its training
    log_once.cache_clear()
    ELASTIC_SAMPLERS.clear()
    forget_world()  # an earlier test may have run a Trainer in the parent
    os.chdir(folder)
    torch.set_num_threads(1)  # OpenMP hangs after a fork if an earlier test has used it
    os.environ.update({name: str(value) for name, value in variables.items()}, TORCHELASTIC_RUN_ID="test", OMP_NUM_THREADS="1")
    log = os.open("log", os.O_WRONLY | os.O_APPEND)
    os.dup2(log, 1)
    os.dup2(log, 2)
    sys.stdout = sys.stderr = os.fdopen(log, "w", buffering=1)
    try:
        program(**options) if callable(program) else programs.Script(**options).run(program)
    except Exception as error:  # noqa: BLE001  # a forked process ends without Python's hook for exceptions, which a script has
        sys.excepthook(type(error), error, error.__traceback__)
        os._exit(1)
