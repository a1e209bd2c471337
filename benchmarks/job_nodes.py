"""The nodes of `benchmarks.job_life`, several hundred to a process.

Each agent and each worker has a `Client` of its own, and makes the calls that it makes under torchrun with `survivors_save`.
Nothing trains or writes files, and a command of the benchmark takes the place of the workers' collectives.

Thousands of clients share a core, so a phase takes far longer than on machines of their own. Its cost must not grow with that time.
So the clients' timeouts are long, they send no pings, and the periodic heartbeats are sent on a command, in a phase of their own.
"""

import asyncio
import gc
import logging
import math
import multiprocessing
import os
import resource
import traceback
from collections.abc import Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass
from multiprocessing.connection import Connection
from typing import Any

import uvloop

from raftkv.client import Client, Participant, Place, Round
from raftkv.client.jobs import links, live_stacks, relay, relay_link, steps
from raftkv.client.jobs.agent import NodeAgent
from raftkv.client.jobs.participant import channel_of
from raftkv.client.jobs.settings import job_settings
from raftkv.errors import PreemptedError
from raftkv.pb import rendezvous as pb
from raftkv.pb.update import Change
from raftkv.tcpstore import Namespace, serve
from raftkv.tcpstore.keyspace import Space

JOB = "large"
LEAVING = 3
"""The number of nodes that the job loses: one fails, and two get a notice."""
LIMIT_S = 300.0
"""The limit of each phase."""


class PhaseFailedError(Exception):
    """A phase has not had its expected outcome, so its figures mean nothing."""


@dataclass(frozen=True, slots=True)
class Plan:
    """The job that is measured."""

    nodes: int
    workers: int = 8
    """The number on each node."""
    ttl_s: int = 30


def location_of(step: int) -> str:
    """Returns where the checkpoint of a step would be."""
    return f"/checkpoints/{JOB}/step-{step:08}"


def node_name(number: int) -> str:
    """Returns a name that sorts as the number does."""
    return f"node-{number:06}"


def _client(endpoints: Sequence[str]) -> Client:
    return Client(endpoints, timeout=math.inf, dial_timeout=LIMIT_S, keepalive_after=LIMIT_S, keepalive_timeout=LIMIT_S)


class SimulatedWorker:
    """One worker process, which lives for one round."""

    def __init__(self, endpoints: Sequence[str], place: Place) -> None:
        self._client = _client(endpoints)
        self._job = self._client.job(place)
        self._stopping = False
        self.steps = self._job.steps()
        self._notice = self._job.preemption((), vote=lambda _: self._stopping)
        self._handover = self._job.handover(save_timeout=LIMIT_S)

    async def start(self, step: int) -> None:
        """Enters the training loop, and finishes the first step."""
        await self.steps.open()
        await self._notice.open()
        await self._handover.open()
        self.step(step)

    def step(self, step: int) -> None:
        """Finishes a step."""
        self.steps.done(step)
        if self._notice.decided(step) != self._stopping:
            raise PhaseFailedError(f"{self._job.place} does not follow the vote after step {step}")

    async def save(self, step: int) -> None:
        """Announces a checkpoint."""
        with self.steps.saving():
            await self.steps.report()
        await self._job.announce(step, location_of(step), by_worker=True, wait=LIMIT_S)

    async def fail_collective(self) -> None:
        """Begins to report that a collective has failed."""
        await self._handover.collective_failed()

    async def survive(self, step: int) -> None:
        """Offers its state after a collective has failed."""
        await self._notice.close()
        await self.steps.close()
        await self._handover.round_over()
        if await self._handover.offer(step) and await self._handover.granted():
            await self._handover.saved(location_of(step))

    async def stop(self, step: int) -> None:
        """Saves and leaves the loop, after the workers have voted to stop."""
        self._stopping = True
        self.step(step)
        await self.save(step)
        await self._notice.end(SystemExit)
        await self.steps.end(SystemExit)

    async def exit(self) -> None:
        """Ends the process."""
        await self._handover.close()
        await self._client.close()


class SimulatedNode:
    """One agent with its workers. The public methods are the commands of `NodeProcess.run`."""

    def __init__(self, plan: Plan, endpoints: Sequence[str], number: int) -> None:
        self._plan, self._endpoints, self._name = plan, endpoints, node_name(number)
        self._client = _client(endpoints)
        settings = job_settings(plan.nodes - LEAVING, plan.nodes, {"last_call_timeout": LIMIT_S, "common_shards": True})
        self._participant = self._client.rendezvous(JOB).participant(
            self._name,
            settings,
            address=f"{self._name}.cluster",
            machine=self._name,
            ttl=plan.ttl_s,
            workers=plan.workers,
            role="default",
        )
        self._agent = NodeAgent(self._participant)
        self._store = AsyncExitStack()
        self._diagnosis = AsyncExitStack()
        self._workers: list[SimulatedWorker] = []
        self._relay = ""
        self._world: Round
        self._space: Space

    async def connect(self) -> None:
        """Waits for the cluster's first response, with the request of `wait_until_reached`."""
        await self._client.get("\0")

    async def join(self) -> Round | None:
        """Joins for the first time."""
        await self._participant.open()
        self._relay = await _open_relay(self._participant, self._plan.nodes)
        await self._open_diagnosis()
        return await self.next_round()

    async def _open_diagnosis(self) -> None:
        links.CONNECT_S = LIMIT_S
        await self._diagnosis.enter_async_context(
            links.LinkTester(self._participant).serving(links.WorkersAddress("127.0.0.1"))
        )
        answering = live_stacks.answer_requests(self._client, self._participant, self._sample)
        self._diagnosis.callback(asyncio.get_running_loop().create_task(answering).cancel)

    async def _sample(self, request: pb.StacksRequest) -> list[pb.Stack]:
        """Each worker has as many places as an agent sends at most."""
        await asyncio.sleep(request.sample_ms / 1000)
        shares = [pb.WorkerProcess.Share(place=f"model.py:{line} in forward", share=0.06) for line in range(16)]
        first = self._world.rank * self._plan.workers
        sums = [pb.WorkerProcess(rank=first + worker, samples=600, shares=shares) for worker in range(self._plan.workers)]
        return [pb.Stack(processes=[each]) for each in sums]

    async def next_round(self) -> Round | None:
        """Returns None if this node has left after its notice."""
        await asyncio.gather(*(worker.exit() for worker in self._workers))
        self._workers = []
        await self._store.aclose()
        try:
            self._world = await self._agent.next_round()
        except PreemptedError:
            await self._participant.close()
            await self._diagnosis.aclose()
            await self._client.close()
            return None
        return self._world

    async def assign_ranks(self) -> int:
        """Opens the round's store, and returns the rank of this node's first worker."""
        world = self._world
        namespace = Namespace(JOB, f"{world.number}.{world.token}")
        if not world.identical_workers:
            raise PhaseFailedError("the cluster has not found the nodes identical, so real agents would exchange their ranks")
        serving = serve(self._client, namespace, lazy=world.rank > 0)
        self._space = (await self._store.enter_async_context(serving)).space
        return world.rank * self._plan.workers

    async def share_key(self) -> bytes | None:
        """Returns a value that rank 0 sets, as NCCL does with its id. The workers of a node share one read."""
        if self._world.rank == 0:
            await self._space.result(self._space.write(Change.SET, b"/id", JOB.encode()))
        return (await self._space.wait([b"/id"]))[0].value

    async def start_workers(self, step: int) -> None:
        """Starts workers whose first step is this one."""
        world, count = self._world, self._plan.workers
        places = [
            Place(JOB, self._name, world.token, worker, count, world.number, relay=self._relay) for worker in range(count)
        ]
        self._workers = [SimulatedWorker(self._endpoints, place) for place in places]
        for worker in self._workers:
            await worker.start(step)

    async def step(self, step: int) -> int:
        """Finishes a step, reports it, and returns the interval of heartbeats in milliseconds."""
        for worker in self._workers:
            worker.step(step)
        await asyncio.gather(*(worker.steps.report() for worker in self._workers))
        return max(worker.steps.scores.again_ms for worker in self._workers)

    async def save(self, step: int) -> None:
        """Announces a checkpoint."""
        await asyncio.gather(*(worker.save(step) for worker in self._workers))

    async def stand_still(self) -> None:
        """Reports what an agent reads when all ranks wait for rank 0, with three groups for each worker."""
        world, count = self._world, self._plan.workers
        request = pb.ReportRequest(token=world.token, kind=pb.ReportRequest.READINGS, readings={"host": self._name})
        for worker in range(count):
            rank = world.rank * count + worker
            place = "train.py:80 in step" if rank else "data.py:12 in load"
            reading = request.readings.workers.add(rank=rank, state="RUNNING", place=place, current=True, on_device=True)
            reading.groups.add(name="0", size=world.world_size * count, sequence=1000 + (rank > 0))
            reading.groups.add(name=str(1 + worker), size=world.world_size, sequence=50_000 + (rank > 0))
            reading.groups.add(name=str(1 + count + world.rank), size=count, sequence=900_000 + (rank > 0))
        await channel_of(self._participant).report(request, together=True)

    async def move_on(self) -> None:
        """Withdraws those readings."""
        request = pb.ReportRequest(token=self._world.token, kind=pb.ReportRequest.READINGS)
        await channel_of(self._participant).report(request, together=True)

    async def fail_collective(self) -> None:
        """Lets a collective fail on all workers."""
        for worker in self._workers:
            await worker.fail_collective()

    async def survive(self, step: int) -> Round | None:
        """Goes from the death of another node to the next round."""
        count = self._plan.workers
        async with asyncio.TaskGroup() as tasks:
            for worker in self._workers:  # each gets to make its offer, as it would on a machine of its own
                tasks.create_task(worker.survive(step))
            await self._participant.round_over()
            await self._agent.hand_over(lambda: range(count), workers=count, timeout=LIMIT_S)
        return await self.next_round()

    async def stop(self, step: int) -> Round | None:
        """Goes from a notice to the next round."""
        await asyncio.gather(*(worker.stop(step) for worker in self._workers))
        if await self._agent.finish():
            raise PhaseFailedError("the cluster has taken a planned stop for the success of the job")
        return await self.next_round()


async def _open_relay(participant: Participant, nodes: int) -> str:
    """Returns its address. Its waits are longer than usual, because a turn of this event loop serves hundreds of nodes."""
    relay_link.PATIENCE_S = relay_link.IDLE_PING_S = LIMIT_S
    relay.HEARTBEAT_WINDOW_S = relay.REPORT_WINDOW_S = nodes / 200
    opened = relay.Relay(participant)
    await opened.open()
    return opened.address


class NodeProcess:
    """A child process that runs some of the nodes."""

    def __init__(self, plan: Plan, endpoints: Sequence[str], numbers: range) -> None:
        context = multiprocessing.get_context("spawn")
        self.numbers = numbers
        self._pipe, theirs = context.Pipe()
        self._process = context.Process(target=_main, args=(plan, endpoints, numbers, theirs), daemon=True)
        self._process.start()
        theirs.close()
        self.pid = self._process.pid or 0

    async def run(self, command: str, *arguments: int) -> list[Any]:
        """Calls a method of all its nodes at once, and returns their results."""
        self._pipe.send((command, arguments))
        return await self.results()

    async def results(self) -> list[Any]:
        """Waits for the next response. The first one reports that the process has started."""
        response: list[Any] | str = await _receive(self._pipe)
        if isinstance(response, str):
            raise PhaseFailedError(response)
        return response

    def kill(self) -> None:
        """Sends SIGKILL, and does not wait."""
        self._process.kill()

    def close(self) -> None:
        """Ends the process, and waits for that."""
        self.kill()
        self._process.join()
        self._pipe.close()


async def _receive(pipe: Connection) -> Any:
    loop, readable = asyncio.get_running_loop(), asyncio.Event()
    loop.add_reader(pipe.fileno(), readable.set)
    try:
        await readable.wait()
    finally:
        loop.remove_reader(pipe.fileno())
    os.set_blocking(pipe.fileno(), True)  # uvloop has changed it
    return pipe.recv()


def _main(plan: Plan, endpoints: Sequence[str], numbers: range, pipe: Connection) -> None:
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    logging.disable(logging.WARNING)  # each client would report the loss of the leader
    vars(steps).update(TIMEOUT_S=LIMIT_S, WAIT_S=LIMIT_S, FIRST_HEARTBEAT_S=LIMIT_S)
    gc.disable()  # a collection would pause all nodes of this process
    uvloop.run(_execute(plan, endpoints, numbers, pipe))


async def _execute(plan: Plan, endpoints: Sequence[str], numbers: range, pipe: Connection) -> None:
    try:
        nodes = [SimulatedNode(plan, endpoints, number) for number in numbers]
        pipe.send([])
        while True:
            command, arguments = await _receive(pipe)
            if command == "start_workers":
                gc.collect()  # frees those of the last round
            pipe.send(await asyncio.gather(*(getattr(node, command)(*arguments) for node in nodes)))
    except Exception:  # noqa: BLE001 (the parent raises it)
        pipe.send(traceback.format_exc())
    finally:
        os._exit(1)  # the clients would wait for a cluster that may have ended
