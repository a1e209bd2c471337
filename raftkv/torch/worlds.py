"""Keeps a worker's process when its world ends, and calls the program's function again in the next one. The guide is docs/training/survivors.md#in-process-recovery-workers-that-stay.

    @in_each_world
    def main():
        dist.init_process_group()
        ...
        for step in checkpoint.steps(state, "/ckpt/run7", total=10_000, every=500, generators=True):
            ...

The function is never interrupted from outside, because that could tear its state. Its next collective fails instead (abort.py).
NCCL's collectives do not fail, so a worker that could act on their results is restarted (abort_window.py).
"""

import gc
import os
import sys
import threading
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from functools import wraps
from typing import NoReturn

import torch.distributed as dist

from raftkv._runtime.clock import SystemClock
from raftkv.errors import ConfigError
from raftkv.torch._adapters import accelerate_loops
from raftkv.torch._launch.agent_link import END, STOPPED, Link, Message, connect_to_agent
from raftkv.torch._loop.agreement import is_peer_failure
from raftkv.torch._loop.generators import InitialStates
from raftkv.torch._loop.program import in_job, log, this_program
from raftkv.torch._loop.stops import PlannedStop
from raftkv.torch._loop.torch_private import check_for_staying, nccl_backends
from raftkv.torch._survival.abort import Abort, meeting_before_gloo_connects
from raftkv.torch._survival.handover import KeptState

__all__ = ["in_each_world"]

END_WAIT_S = 30.0
"""How long a worker whose collective has failed waits for the end of its round. If it does not come, the failure is this worker's."""
PROMPT_END_S = 0.2
"""After a kill the end comes within this time. Copying the state meanwhile would delay the offer, and so the next world."""
ABORT_INTERVAL_S = 0.1
WINDOW_WAIT_S = 3.0
"""For a worker to finish the rest of its step, before it is taken to wait for NCCL there."""
CLOCK = SystemClock()
_HAS_CALLED = threading.Event()
"""Set at the first call of a decorated function in a job."""


def in_each_world[**Arguments, Result](function: Callable[Arguments, Result]) -> Callable[Arguments, Result]:
    """Makes the process outlive the failures of other workers, and planned stops. Outside a job it only calls the function.

    The function creates the process group and all that depends on it or on the rank. In it, `checkpoint.steps` continues from the state
    of the furthest survivor, and from the last checkpoint only if there is none. Workers stay only in the first such call of
    a program, because a new worker would begin with that one.

    The decorated function returns or raises what the function does in its last world. It raises ConfigError if a process group exists
    already, and SystemExit if the world has ended and this worker has no next one: with status 0 after a planned stop.
    """

    @wraps(function)
    def stay(*args: Arguments.args, **options: Arguments.kwargs) -> Result:
        if KeptState.current is not None:  # called by another such function
            return function(*args, **options)
        if dist.is_initialized():
            raise ConfigError(
                "in_each_world: call init_process_group inside the function, because each world has its own group"
            )
        if not in_job() or (link := _link_if_workers_can_stay()) is None:
            return function(*args, **options)
        check_for_staying()
        drawn, has_accelerator = InitialStates(), accelerate_loops.knows_a_world()
        with ExitStack() as blocks:
            blocks.enter_context(closing(link))
            blocks.enter_context(meeting_before_gloo_connects())
            kept = KeptState.current = KeptState(link.close)
            blocks.callback(setattr, KeptState, "current", None)
            blocks.callback(kept.unwatch)
            while True:
                with closing(World(link, kept)) as world:
                    try:
                        result = function(*args, **options)
                        kept.window.close()
                    except BaseException as error:
                        if not world.is_ended_by(error):
                            raise
                    else:
                        return result
                    world.move_on()
                drawn.restore()  # so that a survivor draws what a new worker does, as in `random_split`
                if not has_accelerator:
                    accelerate_loops.forget_world()

    return stay


def _link_if_workers_can_stay() -> Link | None:
    if _HAS_CALLED.is_set() or this_program().trainings:
        log(
            "WARNING: workers stay only in the first call of in_each_world, and not after another training, so a failure now"
            " restarts all of them. Move all trainings of the program into one function"
        )
        return None
    _HAS_CALLED.set()
    if (link := connect_to_agent()) is None:
        log("WARNING: workers stay only as programs under torchrun on Linux, so each world starts new processes")
    return link


class World:
    """A worker's time in one world. A thread waits for its end, and then aborts the collectives until the function has ended."""

    def __init__(self, link: Link, kept: KeptState) -> None:
        self._link = link
        self._kept = kept
        self._abort = Abort()
        self._excepthook = sys.excepthook
        """`init_process_group` wraps it to print the rank."""
        self._planned = False
        self._ended = False
        self._heard = threading.Event()
        """Set when the agent has ended the world, or closed the link."""
        self._left = threading.Event()
        """Set when the function has ended."""
        self._handover = this_program().client.job().handover(save_timeout=None, stay=True)
        self._handover.open()
        kept.begin_world(self._handover)
        self._thread = threading.Thread(target=self._abort_at_end, name="raftkv world", daemon=True)
        self._thread.start()

    def is_ended_by(self, error: BaseException) -> bool:
        """Whether the function's exception is an effect of the world's end, and no failure of this worker."""
        self._planned = isinstance(error, PlannedStop)
        is_exit = isinstance(error, KeyboardInterrupt | SystemExit)
        by_peer = not is_exit and (is_peer_failure(error) or self._kept.window.is_granted)
        if by_peer and not self._heard.is_set():
            self._handover.collective_failed()
        self._kept.end_loops()
        self._kept.window.open()
        if self._planned:
            self._link.send(STOPPED)
        elif by_peer and not self._heard.wait(PROMPT_END_S):
            self._kept.keep()  # while the cluster is still finding out what has happened
            self._heard.wait(END_WAIT_S)
        return self._planned or (by_peer and self._ended)

    def move_on(self) -> None:
        """Offers the state, waits for the next world, and becomes a worker of it. Raises SystemExit if there is none."""
        if not self._dismissed:
            self._kept.offer()
        self._left.set()
        self._thread.join()
        if self._ended:
            self._kept.keep()  # at the latest now, while the next world forms and its new workers start
            self._abort.destroy()
            sys.excepthook = self._excepthook
            gc.collect()  # DDP has reference cycles, and its hooks stay on the parameters as long as it lives
        if not self._ended or (world := self._link.receive()) is None:
            raise SystemExit(0 if self._planned else "raftkv: the world has ended, and this worker is in no further one")
        _enter(world)

    def close(self) -> None:
        """The thread ends when the link is closed."""
        self._left.set()
        self._handover.close()

    @property
    def _dismissed(self) -> bool:
        return self._heard.is_set() and not self._ended

    def _abort_at_end(self) -> None:
        message = self._link.receive()
        self._ended = message is not None and message["kind"] == END
        if self._ended:
            self._kept.seal()
        self._heard.set()
        deadline = CLOCK.now() + WINDOW_WAIT_S
        while self._ended:
            self._abort.interrupt()
            if nccl_backends():
                if self._kept.window.request_abort():
                    self._kept.select_device()
                    self._abort.abort_nccl()
                elif CLOCK.now() > deadline:
                    _exit_for_restart()
            if self._left.wait(ABORT_INTERVAL_S):
                return


def _exit_for_restart() -> NoReturn:
    """A thread that waits for the GPU runs no signal handler. The round has ended, so this exit is no further failure."""
    with suppress(OSError):
        log(
            f"rank {os.environ['RANK']} is restarted: its world has ended outside the forward and backward pass of"
            " checkpoint.steps, where the program could use the result of an aborted NCCL collective",
            on_any_worker=True,
        )
    os._exit(1)


def _enter(world: Message) -> None:
    """Takes the variables and the log files that torch has chosen for this worker."""
    os.environ.update(world["environment"])
    for number, stream, path in ((1, sys.stdout, world["stdout"]), (2, sys.stderr, world["stderr"])):
        if path:
            with suppress(OSError):  # its reader may have ended
                stream.flush()
            with open(path, "wb") as file:  # noqa: PTH123  # as torch opens it
                os.dup2(file.fileno(), number)
