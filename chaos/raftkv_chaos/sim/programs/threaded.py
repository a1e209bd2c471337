"""Runs a program with `BlockingClient` on real threads, against a real node. The seed fixes the program but not the timing.

A thread holds the run's mutex except while it sleeps or calls the client, so the models need no locks of their own.
"""

import threading
import time
from collections.abc import Callable
from contextlib import ExitStack, closing
from functools import partial
from math import inf
from typing import Any
from uuid import uuid4

from raftkv._runtime.clock import SystemClock
from raftkv.client import BlockingClient
from raftkv.testing.link import Link
from raftkv_chaos.sim.programs.drawing import MODELS
from raftkv_chaos.sim.programs.model import JUDGE, Outcome, Work
from raftkv_chaos.sim.programs.program import Fault, Program, Step

JOIN_TIMEOUT_S = 5.0


def run_on_threads(program: Program, endpoints: list[str]) -> Outcome:
    """Runs a program under a name of its own, so several can share a cluster at the same time."""
    outcome = Outcome()
    with ExitStack() as stack:
        runtime = Threads(program, endpoints, stack)
        model = MODELS[program.recipe](program, runtime, uuid4().hex, outcome)
        runtime.callback(model.run)()
        model.outcome = Outcome(outcome.violation)  # what closed clients do is not judged
    for thread in runtime.threads:
        thread.join(JOIN_TIMEOUT_S)
    return outcome


class Threads:
    """The `Runtime` under real time. Its processes are clients, each behind a link that faults cut."""

    blocking = True
    settle_s = inf

    def __init__(self, program: Program, endpoints: list[str], stack: ExitStack) -> None:
        self.threads: list[threading.Thread] = []
        self._mutex = threading.Lock()
        self._links = [stack.enter_context(closing(Link(endpoints))) for _ in program.delays_s]
        self._clients = {
            number: stack.enter_context(BlockingClient(link.endpoints, **program.client_options))
            for number, link in enumerate(self._links)
        }
        self._clients[JUDGE] = stack.enter_context(BlockingClient(endpoints))
        self._clock = SystemClock()
        self._began = self._clock.now()

    def now(self) -> float:
        return self._clock.now() - self._began

    def client(self, process: int) -> BlockingClient:
        return self._clients[process]

    def spawn(self, process: int, work: Work) -> Callable[[], object]:
        self.threads.append(threading.Thread(target=self.callback(work), name=f"process {process}", daemon=True))
        self.threads[-1].start()
        return lambda: None

    def evaluate(self, _process: int, question: Callable[[], bool]) -> bool:
        return question()

    def callback(self, work: Work) -> Callable[..., Any]:
        def run(*args: Any) -> Any:
            with self._mutex:
                try:
                    work(*args).send(None)
                except StopIteration as end:
                    return end.value
            raise AssertionError("on a thread, a model never suspends")

        return run

    async def sleep(self, seconds: float) -> None:
        await self.invoke(partial(time.sleep, seconds))

    async def invoke(self, function: Callable[[], Any]) -> Any:
        self._mutex.release()
        try:
            return function()
        finally:
            self._mutex.acquire()

    async def step(self, _step: Step, work: Work) -> None:
        await work()  # a thread cannot be cancelled

    async def inject(self, fault: Fault) -> None:
        links = self._links if fault.kind in {"outage", "crash"} else [self._links[fault.process]]
        for link in links:
            await self.invoke(partial(link.cut, reset=fault.kind in {"reset", "crash"}))
        await self.sleep(fault.for_s)
        for link in links:
            await self.invoke(link.heal)
