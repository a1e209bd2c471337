"""Runs a program with `Client` on a simulated cluster of its own. Each process has its own links, so it can be cut off alone."""

import asyncio
import types
from collections.abc import Callable, Coroutine, Generator
from contextlib import suppress
from dataclasses import replace
from inspect import isawaitable
from random import Random
from traceback import format_exception
from typing import Any

from raftkv.client import Client
from raftkv_chaos.faults import CLIENTS, PacketFaults
from raftkv_chaos.sim.cluster import SimCluster
from raftkv_chaos.sim.knobs import Knobs, draw_setup
from raftkv_chaos.sim.machine.loop import VirtualLoop
from raftkv_chaos.sim.machine.process import ClientProcess
from raftkv_chaos.sim.programs.drawing import MODELS
from raftkv_chaos.sim.programs.model import JUDGE, Outcome, Work
from raftkv_chaos.sim.programs.program import Cancellation, Fault, Program, Step
from raftkv_chaos.sim.run import CANCEL_ROUNDS, CLOSE_TIMEOUT_S, simulation

_SETUP = replace(draw_setup(0, kinds=()), knobs=Knobs(tick_s=0.25, election_ticks=4, corrupt_check_s=3600.0))
"""An idle cluster costs little with these settings."""


def simulate(program: Program) -> Outcome:
    """Runs a program. The same program always gives the same outcome."""
    loop = VirtualLoop()
    with simulation(loop, program.seed):
        runner = asyncio.Runner(loop_factory=lambda: loop)
        try:
            return runner.run(_run(program, loop))
        finally:
            loop.call_later(CLOSE_TIMEOUT_S, loop.stop)
            with suppress(RuntimeError):  # a task of a killed process ignores its cancellation
                runner.close()


async def _run(program: Program, loop: VirtualLoop) -> Outcome:
    return await Simulator(program, loop).run()


class Simulator:
    """The `Runtime` under virtual time."""

    blocking = False

    def __init__(self, program: Program, loop: VirtualLoop) -> None:
        self.settle_s = 0.1 + 16 * max(program.delays_s)
        self._loop = loop
        self._began = 0.0
        self._model = model = MODELS[program.recipe](program, self, "recipe", Outcome())
        self._cluster = SimCluster(
            loop,
            replace(_SETUP, nodes=program.nodes),
            Random(program.seed),
            lambda error: model.report(error.found_by, error.text),
        )
        self._processes: dict[int, ClientProcess] = {}
        self._clients: dict[int, Client] = {}
        endpoints = [f"n{number}:2379" for number in self._cluster.machines]
        for number, delay_s in [(JUDGE, 0.0), *enumerate(program.delays_s)]:
            rng = Random(f"raftkv-chaos process {program.seed} {number}")
            self._processes[number] = ClientProcess(self._cluster, f"process {number}", rng, CLIENTS - 1 - number)  # type: ignore[abstract] # a part of a loop
            options = {} if number == JUDGE else program.client_options
            self._clients[number] = Client(endpoints, rng=rng, transport="builtin", **options)
            self._cluster.network.start_packet_faults(self._links(number), PacketFaults(at_s=0.0, delay_s=delay_s))

    async def run(self) -> Outcome:
        """Runs the model, and then ends all processes."""
        self._loop.set_exception_handler(self._on_loop_error)
        self._loop.on_busy_loop = lambda names: self._model.report("busy loop", names)
        while self._cluster.leader() is None:  # noqa: ASYNC110 (virtual time passes)
            await asyncio.sleep(0.1)
        await asyncio.sleep(0.1)
        self._began = self._loop.time()
        judging, ended = self._processes[JUDGE].create_task(self._model.run()), asyncio.Event()
        judging.add_done_callback(lambda _: ended.set())
        await ended.wait()
        outcome, self._model.outcome = self._model.outcome, Outcome()  # what killed processes do is not judged
        for process in self._processes.values():
            process.kill()
        for machine in self._cluster.machines.values():
            machine.end(self._cluster.network, power=True)
        await asyncio.sleep(CANCEL_ROUNDS)
        judging.result()
        return outcome

    def _on_loop_error(self, _loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        error = context.get("exception")
        self._model.report("exception", "".join(format_exception(error)) if error else context["message"])

    def _links(self, process: int) -> frozenset[tuple[int, int]]:
        own = self._processes[process].host.number
        return frozenset(link for node in self._cluster.machines for link in ((own, node), (node, own)))

    # --- Runtime

    def now(self) -> float:
        return self._loop.time() - self._began

    def client(self, process: int) -> Client:
        return self._clients[process]

    def spawn(self, process: int, work: Work) -> Callable[[], object]:
        return self._processes[process].create_task(work()).cancel

    def evaluate(self, process: int, question: Callable[[], bool]) -> bool:
        return self._processes[process].evaluate(question)

    def callback(self, work: Work) -> Work:
        return work

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    async def invoke(self, function: Callable[[], Any]) -> Any:
        result = function()
        return await result if isawaitable(result) else result

    async def step(self, step: Step, work: Work) -> None:
        canceller = _Canceller(step.cancellation)
        try:
            await canceller.run(work())
        finally:
            self._model.outcome.awaits[step.number] = canceller.awaits

    async def inject(self, fault: Fault) -> None:
        self._loop.call_soon(self._begin, fault)  # outside of the judge's process
        await asyncio.sleep(fault.for_s)

    def _begin(self, fault: Fault) -> None:
        cluster, process = self._cluster, self._processes[fault.process]
        if fault.kind in {"cut", "reset"}:
            if fault.kind == "reset":
                cluster.sockets.disconnect(process.host, power=False)
            cluster.network.cut(self._links(fault.process))
            cluster.later(fault.for_s, cluster.network.restore, self._links(fault.process))
        elif fault.kind == "pause":
            process.pause(fault.for_s, suspend=False)
        elif fault.kind == "outage":
            for machine in cluster.running():
                if machine.instance is not None and not machine.instance.time.paused:
                    cluster.later(fault.for_s, machine.instance.time.pause())
        elif leader := cluster.leader():
            cluster.end(leader.number, power=False)
            cluster.later(fault.for_s, cluster.start, leader.number)


class _Canceller:
    """Counts the times that a coroutine suspends the current task, and cancels it at one of them."""

    def __init__(self, cancellation: Cancellation | None) -> None:
        task = asyncio.current_task()
        assert task is not None, "steps run in tasks"
        self.awaits = 0
        self._task = task
        self._cancellation = cancellation
        self._requests = 0
        self._ended = False

    async def run(self, work: Coroutine[Any, Any, None]) -> None:
        """Runs `work`. Like `asyncio.timeout`, raises TimeoutError for its own cancellation, and passes on any other."""
        before = self._task.cancelling()
        try:
            await self._drive(work)
        except asyncio.CancelledError:
            if self._requests and self._task.cancelling() - self._requests <= before:
                raise TimeoutError from None
            raise
        finally:
            self._ended = True
            for _ in range(self._requests):
                self._task.uncancel()

    @types.coroutine
    def _drive(self, work: Coroutine[Any, Any, None]) -> Generator[Any]:
        with suppress(StopIteration):
            awaited = work.send(None)
            while True:
                self._on_await(awaited)
                try:
                    yield awaited
                except BaseException as error:  # noqa: BLE001 (passed on)
                    awaited = work.throw(error)
                else:
                    awaited = work.send(None)

    def _on_await(self, awaited: asyncio.Future[Any] | None) -> None:
        self.awaits += 1
        if self._cancellation is None:
            return
        number, moment = self._cancellation
        if self.awaits == number and moment == "late" and awaited is not None:
            awaited.add_done_callback(self._cancel)  # runs before the task's own callback
        elif self.awaits == number or (self.awaits == number + 1 and moment == "twice"):
            self._task.get_loop().call_soon(self._cancel)

    def _cancel(self, _awaited: object = None) -> None:
        if not self._ended:
            self._requests += 1
            self._task.cancel()
