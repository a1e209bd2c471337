"""The base of all clients. Those that do what raftkv's own client never would choose a node for each request."""

import asyncio
import random

from raftkv_chaos.sim.cluster import SimCluster
from raftkv_chaos.sim.knobs import Traffic
from raftkv_chaos.sim.machine.calls import SimCaller
from raftkv_chaos.sim.machine.node import SimMachine
from raftkv_chaos.sim.recorder import SimRecorder


class SimClient:
    """A client with one operation at a time."""

    kind = "client"

    def __init__(self, number: int, cluster: SimCluster, recorder: SimRecorder, traffic: Traffic, rng: random.Random) -> None:
        self.number = number
        self.cluster = cluster
        self.recorder = recorder
        self.traffic = traffic
        self.rng = rng
        self.caller = SimCaller(asyncio.get_running_loop(), rng, cluster.network)
        self.timeout_s = traffic.timeout_s
        """The timeout of a request."""
        self.busy = True
        """Whether it starts new operations."""
        self._process_number = 0
        self._target: SimMachine | None = None
        self._values = 0
        self._request_ids = 0

    @property
    def process(self) -> str:
        """The name in the history, which changes after an operation with an unknown outcome."""
        return f"{self.kind} {self.number}" + (f".{self._process_number}" if self._process_number else "")

    async def run(self) -> None:
        """Runs operations until `busy` is false."""
        while self.busy:
            await asyncio.sleep(self.rng.expovariate(1 / self.traffic.think_s))
            if self.busy:
                await self.act()

    def stop(self) -> None:
        """Lets it finish its operation."""
        self.busy = False

    async def act(self) -> None:
        """Runs one operation."""
        raise AssertionError("must be overridden")

    def unique(self) -> str:
        """Returns a value that no other write has."""
        self._values += 1
        return f"{self.kind[0]}{self.number}-{self._values}"

    def target(self) -> SimMachine:
        """Returns the node for the next request."""
        if self._target is None or self._target.retired or self.rng.random() < 0.02:
            self._target = self.any_node()
        return self._target

    def any_node(self) -> SimMachine:
        """Draws a node, which may not be running."""
        return self.rng.choice(self.cluster.reachable())

    def switch_node(self) -> None:
        """Chooses another node for the next request."""
        self._target = None

    def _record_no_response(self, process: str, f: str, *, sent: bool) -> None:
        """An operation that was sent has an unknown outcome; one that was not sent has failed."""
        if sent:
            self._process_number += 1
            self.recorder.note("info", process, f)
        else:
            self.recorder.note("fail", process, f, error="connection refused")
