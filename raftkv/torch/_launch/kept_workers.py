"""Keeps the processes of workers from one world to the next, inside an agent of torch, which would stop and start all of them.

torch has one PContext for each world. `keep` takes processes out of the old one before torch closes it, and `starting` hands them
to the new one in place of new processes. So torch computes their ranks, variables and log files, and watches them like any other.
"""
# ruff: noqa: SLF001 (torch has no hooks for this)

import os
import signal
import subprocess
from collections.abc import Collection, Iterator
from contextlib import contextmanager, suppress
from typing import Any

from torch.distributed.elastic.multiprocessing import api as processes

from raftkv._runtime.clock import SystemClock
from raftkv.client.jobs.observers import Observers
from raftkv.torch._launch.agent_link import END, WORLD, WorkerLinks
from raftkv.training.observer import sitecustomize as observer

CLOCK = SystemClock()


class KeptWorkers:
    """The workers of one agent that can stay. `workers` is always torch's SubprocessContext, and workers are local ranks."""

    def __init__(self, observers: Observers | None) -> None:
        self._observers = observers
        self._links = WorkerLinks()
        self._kept: dict[int, Any] = {}
        """torch's SubprocessHandlers, between two worlds."""
        self._environments: dict[int, dict[str, str]] = {}
        """As last given to each worker. It gets only the changes, so that those of its own program last."""

    @property
    def keeps_any(self) -> bool:
        """Between two worlds: whether a worker stays for the next one."""
        return bool(self._kept)

    @contextmanager
    def starting(self) -> Iterator[None]:
        """For the block in which torch starts workers."""
        start = processes.get_subprocess_handler

        def start_or_renew(*, env: dict[str, str], local_rank_id: int, **others: Any) -> Any:
            env = env | self._links.environment(local_rank_id)
            before, now = self._environments.get(local_rank_id, {}), {**os.environ, **env}
            self._environments[local_rank_id] = now
            handler = self._kept.pop(local_rank_id, None)
            if handler is None or local_rank_id not in self._links.links or handler.proc.poll() is not None:
                if handler is not None and handler.proc.poll() is None:  # a signal is ending it
                    handler.close(signal.SIGKILL)
                    handler.proc.wait()
                self._links.drop(local_rank_id)
                if self._observers is not None:
                    env |= self._observers.expect(local_rank_id, others["entrypoint"], now, others["args"])
                elif observer.IMPORT_LOGS in now:
                    env |= observer.additions(now, "")
                return start(env=env, local_rank_id=local_rank_id, **others)
            changes = {name: value for name, value in now.items() if before.get(name) != value}
            self._links.links[local_rank_id].send(WORLD, environment=changes, stdout=others["stdout"], stderr=others["stderr"])
            return handler

        self._links.poll()  # what replaced workers have sent must not count for their successors
        self._links.stopped.clear()
        processes.get_subprocess_handler = start_or_renew
        try:
            yield
        finally:
            processes.get_subprocess_handler = start

    def have_stopped(self, running: Collection[int]) -> bool:
        """Whether all of these workers wait after a planned stop."""
        self._links.poll()
        return bool(running) and self._links.stopped.issuperset(running)

    def linked(self) -> set[int]:
        """The workers that can stay."""
        self._links.poll()
        return set(self._links.links)

    def end_world(self) -> set[int]:
        """Notifies the workers that can stay, and returns them."""
        for local_rank in (linked := self.linked()):
            self._links.links[local_rank].send(END)
        return linked

    def keep(self, workers: Any, staying: Collection[int]) -> None:
        """Takes these out of torch's hands, and lets the others end."""
        for local_rank in list(self._links.links):
            if local_rank in staying:
                self._kept[local_rank] = workers.subprocess_handlers.pop(local_rank)
                workers._running_local_ranks.discard(local_rank)
            else:
                self._links.drop(local_rank)

    def dismiss(self, workers: Any, timeout_s: float) -> None:
        """No worker stays any more. Those that wait for a world get this long to exit; torch stops the rest. Idempotent."""
        waiting = {*self._kept, *self._links.stopped}
        self._links.close()
        deadline = CLOCK.now() + timeout_s
        while self._kept:
            local_rank, handler = self._kept.popitem()
            workers.subprocess_handlers[local_rank] = handler
        for local_rank in waiting:
            with suppress(subprocess.TimeoutExpired):
                workers.subprocess_handlers[local_rank].proc.wait(max(0.0, deadline - CLOCK.now()))
