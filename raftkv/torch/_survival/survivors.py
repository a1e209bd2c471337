"""After a failure, one of the workers that have survived it saves its last finished step.

    the round ends -> no further step begins -> offer the step -> granted? -> write -> manifest -> the cluster accepts it
                                             `-> not whole: decline                               `-> too late: delete it

This runs on a thread of its own and without collectives, because the training's thread may wait in a collective for ever. If a
collective raises instead, that thread waits for this one, and then goes on with the exception.

The checkpoint has a name that no other world uses, so it overwrites nothing. It counts only if the cluster has accepted it, which the
cluster does only until the next world forms. The next world deletes what was not accepted.
"""

import math
import os
import sys
import threading
from collections.abc import Callable, Iterable
from contextlib import ExitStack, suppress
from dataclasses import replace
from types import TracebackType
from typing import Any

from raftkv._runtime.clock import SystemClock
from raftkv._runtime.log_line import log_line
from raftkv.errors import ConfigError, RaftKVError
from raftkv.torch._loop.agreement import is_peer_failure
from raftkv.torch._loop.devices import device_selector
from raftkv.torch._loop.program import log
from raftkv.torch._loop.torch_private import nccl_backends
from raftkv.torch._loop.training import TrainingRun
from raftkv.torch._survival.finished_step import FinishedStep, NotWholeError, WholeState
from raftkv.training import manifest
from raftkv.training.manifest import ACCEPTED, HAS_MANIFEST, OFFERED, Manifest
from raftkv.training.resume import free_location

WRITE_TIMEOUT_S = 60.0
"""For `survivors_save=True`."""
ROUND_END_WAIT_S = 30.0
"""How long a worker whose collective has failed waits for the end of the round: a lost node's lease has to expire, perhaps under a
new leader. After that it counts as the failed worker itself.
"""
STEP_WAIT_S = 5.0
"""For the end of a step whose optimizer has begun."""
UNWINDING_S = 10.0
"""How long the exception that has ended a loop may take to reach the top of the program."""
POLL_S = 0.5
CLOCK = SystemClock()
DUMP_WAIT = "TORCH_NCCL_WAIT_TIMEOUT_DUMP_MILSEC"
DEFAULT_DUMP_WAIT_MS = 15_000
DUMP_WAITS = 4
"""After an error, NCCL's watchdog sleeps for this many of those times, and then ends the process."""

_OPEN: list[Survivor] = []
"""At most one: that of the training that has begun last."""


def write_timeout(survivors_save: float) -> float | None:
    """The seconds that a value of the option gives the writer; None: survivors do not save."""
    if isinstance(survivors_save, bool):
        return WRITE_TIMEOUT_S if survivors_save else None
    if not isinstance(survivors_save, int | float) or not 0 < survivors_save <= 86_400:  # a day
        raise ConfigError(f"survivors_save={survivors_save!r}: write True, or the seconds that the save may take, up to a day")
    return survivors_save


def _warn_of_watchdog(timeout_s: float) -> None:
    """Torch has read its variables when the program created the process group, so raftkv cannot set them."""
    if not nccl_backends() or os.environ.get("TORCH_NCCL_ASYNC_ERROR_HANDLING") in {"0", "2"}:
        return
    given = os.environ.get(DUMP_WAIT, "")
    limit_s = DUMP_WAITS * (int(given) if given.isdecimal() else DEFAULT_DUMP_WAIT_MS) / 1000
    if timeout_s > limit_s:
        needed_ms = math.ceil(1000 * (timeout_s + ROUND_END_WAIT_S) / DUMP_WAITS)
        log(
            f"WARNING: survivors_save allows {timeout_s:g} s, but NCCL's watchdog ends a worker about {limit_s:g} s after the"
            f" loss of a peer. Set {DUMP_WAIT}={needed_ms}"
        )


def end_survivors() -> None:
    """Ends the survivor of an earlier training, which is left after a `break`."""
    for survivor in [*_OPEN]:
        survivor.end(None)


class Survivor:
    """One worker's part in one training. It is created when the training has loaded its checkpoint."""

    def __init__(self, run: TrainingRun, capture: Callable[[], Any], holders: Iterable[object], obstacle: str = "") -> None:
        """`capture` and `holders`: as for `WholeState`. `obstacle`: why the framework cannot save on one worker."""
        self._run = run
        self._progress: Any = None
        self._whole = WholeState(lambda: (capture(), self._progress), holders)
        self._whole.obstacle = obstacle or self._whole.obstacle
        self._lock = threading.Lock()
        """Decides between the end of the training and the end of the round."""
        self._ended = self._handing_over = False
        self._deadline: float | None = None
        self._thread: threading.Thread | None = None
        self._handover: Any = None
        self._blocks = ExitStack()
        self._select_device = device_selector()
        self.close_loop: Callable[[BaseException], None] = lambda _: None
        """Ends the training with an uncaught exception, if a variable has kept its generator open."""

    @property
    def obstacle(self) -> str:
        """Why this worker cannot save alone; empty: it can."""
        return self._whole.obstacle

    def refuse(self, obstacle: str) -> None:
        """This worker does not save from now on."""
        if not self.obstacle:
            self._whole.close(obstacle)
            if self._thread is not None:
                self._warn()

    def start(self, timeout_s: float, folder: str, write: Callable[[Any, str], None], extension: str = "") -> None:
        """Watches the round until the run ends. `write` gets a result of `capture`, and a location below `folder`."""
        end_survivors()
        if self.obstacle:
            self._warn()
            self._whole.close()
            return
        _warn_of_watchdog(timeout_s)
        self._blocks.callback(self._whole.close)
        self._handover = self._blocks.enter_context(self._run.client.job().handover(save_timeout=timeout_s))
        arguments = folder, write, extension
        self._thread = threading.Thread(target=self._watch, args=arguments, name="raftkv survivor", daemon=True)
        _OPEN.append(self)
        self._run.on_end = self.end
        self._watch_uncaught()
        self._thread.start()

    def _warn(self) -> None:
        log(f"WARNING: survivors cannot save, because {self.obstacle}. After a failure the last regular checkpoint counts")

    def has_applied(self, step: int) -> bool:
        """As for `WholeState`."""
        return self._whole.has_applied(step)

    def step_done(self, progress: manifest.Progress) -> None:
        """The state is that of a checkpoint of the run's last step, at this place in the data."""
        if self._thread is not None and not self._ended and not self._whole.obstacle:
            self._progress = progress
            self._whole.step_done(self._run.step)
            if self.obstacle and self in _OPEN:  # it has found a shard
                self._warn()

    def end(self, error: BaseException | None) -> None:
        """The training has ended, by this exception if there is one. Waits until this worker is not needed for a save."""
        self._whole.interrupt()
        if isinstance(error, GeneratorExit):  # a plain `for` closes its iterator alike after a `break` and after an exception
            self._deadline = CLOCK.now() + UNWINDING_S
            return
        over = False
        if is_peer_failure(error) and not self._ended:
            with suppress(RaftKVError):
                self._handover.collective_failed()
                over = self._handover.round_over(ROUND_END_WAIT_S)
        with self._lock:
            waits = over or self._handing_over
            self._ended = self._ended or not waits
        if waits and self._thread is not None:
            self._thread.join()
        self._close()

    def _close(self) -> None:
        with self._lock:
            self._ended, self.close_loop, blocks = True, lambda _: None, self._blocks.pop_all()
            if self in _OPEN:
                _OPEN.remove(self)
        with suppress(RaftKVError):
            blocks.close()

    def _watch_uncaught(self) -> None:
        """A loop without a `with` block does not see its exception."""
        earlier = sys.excepthook

        def hook(kind: type[BaseException], error: BaseException, trace: TracebackType | None) -> None:
            try:
                self.close_loop(error)
                self.end(error)
            finally:
                earlier(kind, error, trace)

        def restore() -> None:
            if sys.excepthook is hook:
                sys.excepthook = earlier

        sys.excepthook = hook
        self._blocks.callback(restore)

    # --- the survivor's thread

    def _watch(self, folder: str, write: Callable[[Any, str], None], extension: str) -> None:
        try:
            self._select_device()
            while not self._handover.round_over(POLL_S):
                if self._ended or (self._deadline is not None and CLOCK.now() > self._deadline):
                    return
            with self._lock:
                self._handing_over = not self._ended
            if self._handing_over:
                self._hand_over(folder, write, extension)
        except RaftKVError as error:
            if self._handing_over:
                log_line(f"WARNING: this survivor cannot save: {error}")
        finally:
            self._close()

    def _hand_over(self, folder: str, write: Callable[[Any, str], None], extension: str) -> None:
        run, saved = self._run, None
        self._whole.seal()
        try:
            with self._whole.held(STEP_WAIT_S) as last:
                if not (self._handover.offer(run.first_job_step + last.step) and self._handover.granted()):
                    return
                saved = self._describe(last, folder, extension)
                saved.write_ahead(is_folder=not extension)
                write(last.state[0], saved.location)
            saved = replace(saved, files=manifest.summarize(saved.location))
            saved.write()
        except BaseException as error:  # noqa: BLE001  # torch's CheckpointException is no Exception
            if saved is not None:
                log_line(f"WARNING: the save of step {saved.step} has failed, so the last regular checkpoint counts: {error!r}")
                manifest.remove(saved.location, "its save has failed")
            elif not isinstance(error, NotWholeError) or (self._progress is not None and run.client.job().place.worker == 0):
                log_line(f"this survivor cannot save: {error}")
            self._handover.decline()
        else:
            self._announce(saved)

    def _describe(self, last: FinishedStep, folder: str, extension: str) -> Manifest:
        run, training = self._run, self._run.training
        name = f"{folder}/survivor-step-{last.step:08}-world-{run.client.job().place.token}"
        return Manifest(
            free_location(name, training.job, training.name, extension),
            last.step,
            training.job,
            training.folder,
            training.name,
            training.number,
            run.saves.serial + 2,  # another worker may have recorded a regular checkpoint that this one has not counted yet
            run.first_job_step + last.step,
            progress=last.state[1],
            survivor=OFFERED,
            fallback_step=run.saves.fallback_step_for(last.step, last.state[1]),
            trained_sizes=run.growth.trained_sizes,
            failed_sizes=run.growth.failed_sizes,
            launch=run.launch,
        )

    def _announce(self, saved: Manifest) -> None:
        log_line(
            f"this survivor has saved step {saved.step} to {saved.location}"
        )  # once it is accepted, the agent ends this worker
        if not self._handover.saved(saved.location, HAS_MANIFEST + saved.training):
            log_line(
                f"WARNING: the save of step {saved.step} has come too late, and does not count. Allow more seconds with survivors_save="
            )
            manifest.remove(saved.location, "the cluster has rejected it")
            return
        with suppress(OSError):  # the next world does the same, if the agent ends this worker first
            replace(saved, survivor=ACCEPTED, announced=True).write()
