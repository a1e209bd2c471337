"""Runs the worlds of a job whose workers fail. Each worker is forked, and has a node with the real NodeAgent."""

import json
import os
import random
import signal
import socket
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from multiprocessing.connection import wait

import torch
from torch.optim.optimizer import register_optimizer_step_pre_hook

from raftkv.client import BlockingClient
from raftkv.client.jobs.agent import NodeAgent
from raftkv.client.loop_thread import run_on_loop
from raftkv.clock import SystemClock, unix_time
from raftkv.errors import RoundOverError
from raftkv.pb import rendezvous as pb
from raftkv.torch._survival.survivors import ROUND_END_WAIT_S
from raftkv.training import manifest
from tests.frameworks import programs
from tests.frameworks.worlds import FORKS, PATIENCE_S, Job, World, work

MOMENTS = ("collective", "optimizer", "random")
# transformers 4 loads the state of an optimizer to "cpu:0", which torch does not know.
torch.serialization.register_package(99, lambda _: None, lambda storage, device: storage if device == "cpu:0" else None)


def die(*_):
    os.kill(os.getpid(), signal.SIGKILL)


@dataclass
class Fault:
    """Strikes these ranks, beginning when they have the gradients of a step."""

    step: int
    moment: str
    ranks: tuple = (0,)
    kills_writer: bool = False
    """The first survivor that has written its files is killed too."""
    seed: int = 0
    after_opt_in: bool = True
    """These steps are faster than the request with which the workers opt in."""

    def __call__(self, step):
        programs.note("step", step, everywhere=True)
        if step != self.step:
            return
        if self.after_opt_in:
            with BlockingClient() as client:
                place = client.job().place
                next(each for each in client.rendezvous(place.job).watch() if each.handover.token == place.token)
        if self.kills_writer:
            self._kill_writer()
        if int(os.environ["RANK"]) in self.ranks:
            getattr(self, f"_in_{self.moment}")()

    def _in_collective(self):
        """The next backward pass has started DDP's all_reduce when it runs the engine's callbacks."""

        def watch(_module, _inputs, output):
            if isinstance(output, torch.Tensor) and output.requires_grad:
                output.register_hook(lambda _: torch.autograd.Variable._execution_engine.queue_callback(die))

        torch.nn.modules.module.register_module_forward_hook(watch)

    def _in_optimizer(self):
        """After the first parameter."""
        update = torch.Tensor.addcdiv_
        torch.Tensor.addcdiv_ = lambda *args, **options: die(update(*args, **options))

    def _in_random(self):
        threading.Timer(random.Random(self.seed).uniform(0, 0.01), die).start()
        register_optimizer_step_pre_hook(lambda *_: time.sleep(0.003))  # so that it dies before the end

    def _in_hang(self):
        torch.nn.modules.module.register_module_forward_pre_hook(lambda *_: time.sleep(PATIENCE_S))

    def _in_error(self):
        raise RuntimeError("an error of the program")

    def _in_forward(self):
        torch.nn.modules.module.register_module_forward_pre_hook(die)

    def _in_evaluation(self):
        torch.nn.modules.module.register_module_forward_pre_hook(lambda module, _: None if module.training else die())

    def _kill_writer(self):
        summarize = manifest.summarize

        def dying(location):
            with suppress(FileExistsError):
                if "survivor" in location:
                    os.mkdir(f"writer-{os.environ['RAFTKV_ROUND']}")  # noqa: PTH102
                    die()
            return summarize(location)

        manifest.summarize = dying


def repeated_steps(before, after):
    """The steps whose gradients both worlds have computed."""
    return len(set(before.of("step")) & set(after.of("step")))


class Nodes(Job):
    """A job of a fixed number of nodes, for `with`."""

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
        log, events, size = self.folder / "log", self.folder / "events", len(self._nodes)
        log.write_text("")
        events.write_text("")
        options = self.options | options | {"before_optimizer": fault or Fault(0, "")}
        with ThreadPoolExecutor(size) as threads:
            list(threads.map(lambda node: node.next_round(timeout=60), self._nodes))
        with socket.socket() as port:
            port.bind(("127.0.0.1", 0))
            shared = {"RAFTKV_ENDPOINTS": self.endpoints, "MASTER_ADDR": "127.0.0.1", "MASTER_PORT": port.getsockname()[1]}
        shared |= {"WORLD_SIZE": size, "LOCAL_WORLD_SIZE": 1, "GROUP_WORLD_SIZE": size, "LOCAL_RANK": 0}
        processes = self._processes = []
        once = [before_report]
        try:
            for rank, node in enumerate(self._nodes):
                variables = shared | node.worker().place.environment() | {"RANK": rank, "GROUP_RANK": rank}
                processes.append(FORKS.Process(target=_work, args=(self.folder, variables, self.program, options)))
                processes[-1].start()
            with ThreadPoolExecutor(size) as threads:
                list(threads.map(lambda *each: self._supervise(*each, once), self._nodes, processes))
            before_stop()
        finally:
            for process in processes:
                process.kill()
                process.join()
        return World(
            [each.exitcode for each in processes], log.read_text(), [*map(json.loads, events.read_text().splitlines())]
        )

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


def _work(*args):
    """A forked process ends without Python's hook for exceptions, which a script has."""
    try:
        work(*args)
    except Exception as error:  # noqa: BLE001
        sys.excepthook(type(error), error, error.__traceback__)
        os._exit(1)
