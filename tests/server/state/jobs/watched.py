"""A job whose workers send heartbeats, under virtual time."""

import asyncio
from contextlib import suppress

from raftkv.errors import RequestError, RoundOverError
from raftkv.pb import rendezvous as pb
from raftkv.server.peer.rpc import PeerMethod
from raftkv.server.replica.heartbeats import heartbeats
from tests.server.state.jobs.agents import JOB, Agent, Training, everybody_works

NAMES = ["n0", "n1", "n2"]
INTERVAL_S = 0.5


class Idle(Agent):
    """Joins, then only checks whether its world still exists."""

    async def _work(self) -> None:
        while (await self.training.look(self.name)).token == self.token:  # noqa: ASYNC110 (virtual time passes, no real one)
            await asyncio.sleep(0.2)


class Beats:
    """The heartbeats of one node, through whichever raftkv node it likes; a step each, until `stuck`."""

    def __init__(self, training: Training, name: str) -> None:
        self.training = training
        self.name = name
        self.stuck = False
        self.step = 0
        self.memory = pb.StepMemory()
        self.refused = False

    async def beat(self, token: int) -> None:
        relays = {
            node.node_id: heartbeats(node.replica, asyncio.get_running_loop()) for node in self.training.cluster.nodes.values()
        }
        while True:
            await asyncio.sleep(INTERVAL_S)
            self.step += not self.stuck
            request = pb.HeartbeatRequest(job=JOB, node=self.name, token=token, step=self.step, memory=self.memory)
            request.step_seconds = 0.0 if self.stuck else INTERVAL_S
            try:
                async with asyncio.timeout(2.0):
                    answer = await relays[self.training.node().node_id].request(request)
            except RoundOverError:
                self.refused = True
                return
            except RequestError, TimeoutError:
                continue
            self.memory = answer.memory


class Watched:
    """A job of three idle nodes with heartbeats."""

    def __init__(self, training: Training, tasks: asyncio.TaskGroup) -> None:
        self.training = training
        self.agents = {name: tasks.create_task(Idle(training, name).live()) for name in NAMES}
        self.beats = {name: Beats(training, name) for name in NAMES}
        self.tasks = tasks
        self._beating: list[asyncio.Task[None]] = []

    async def form(self) -> pb.Standing:
        standing = await everybody_works(self.training, len(NAMES))
        for beats in self.beats.values():
            self._beating.append(self.tasks.create_task(beats.beat(standing.token)))
        return standing

    async def steps(self) -> pb.JobSteps:
        request = pb.StepsRequest(job=JOB).SerializeToString()
        node = self.training.node()
        while True:
            with suppress(RequestError):
                answer = pb.StepsResponse.FromString(await node.replica.call_leader(PeerMethod.STEPS, request))
                return answer.jobs[0] if answer.jobs else pb.JobSteps()
            await asyncio.sleep(0.1)

    async def hang(self, *, there: bool) -> pb.Standing:
        async with asyncio.timeout(60):
            while True:
                standing = await self.training.look()
                if standing.HasField("hang") == there:
                    return standing
                await asyncio.sleep(0.1)

    def end(self) -> None:
        for task in [*self.agents.values(), *self._beating]:
            task.cancel()
        self.training.stop()
