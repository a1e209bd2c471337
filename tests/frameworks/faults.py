"""Faults with which a worker strikes itself at a chosen moment of a step."""

import os
import random
import signal
import threading
import time
from contextlib import suppress
from dataclasses import dataclass

import torch
from torch.optim.optimizer import register_optimizer_step_pre_hook

from raftkv.client import BlockingClient
from raftkv.training import manifest
from tests.frameworks import programs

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
        torch.nn.modules.module.register_module_forward_pre_hook(lambda *_: threading.Event().wait())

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
