"""Backups and restores under programs that keep running, with locks, semaphores, elections or a queue.

    programs hold and release -> backups -> all members are restored from one of them -> the programs continue -> ...

Other runs cannot have this fault, because their checks forbid the loss of an acknowledged write. These checks remain:

    old token        no token from before a restore passes its guard afterwards
    repeated token   each token after a restore is greater than all from before
    early end        the holds of the backup stay for their TTL
    no progress      each program holds again, soon after that
"""

import asyncio
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from typing import Any

from raftkv.client import Client
from raftkv.errors import RaftKVError
from raftkv.recipes.held import Token
from raftkv_chaos.faults import CLIENTS
from raftkv_chaos.sim.checks.violation import ViolationError
from raftkv_chaos.sim.cluster import SimCluster
from raftkv_chaos.sim.knobs import Knobs, draw_setup
from raftkv_chaos.sim.machine.loop import VirtualLoop
from raftkv_chaos.sim.machine.process import ClientProcess
from raftkv_chaos.sim.run import CANCEL_ROUNDS, simulation

RECIPES = ("lock", "semaphore", "election", "queue")
RECOVERY_S = 30.0
"""For each program to hold again, after the restored leases have ended."""
MAX_CLOCK_ERROR_S = 0.5
"""A restore relies on clocks that differ by less than the time since the last one."""
_SETUP = replace(draw_setup(0, kinds=()), knobs=Knobs(tick_s=0.25, election_ticks=4, corrupt_check_s=3600.0))


def run_seed(seed: int) -> None:
    """Raises ViolationError."""
    loop = VirtualLoop()
    with simulation(loop, seed), TemporaryDirectory() as folder, asyncio.Runner(loop_factory=lambda: loop) as runner:
        runner.run(_run(loop, Random(f"raftkv-chaos restores {seed}"), Path(folder)))


async def _run(loop: VirtualLoop, rng: Random, folder: Path) -> None:
    await _Run(loop, rng, folder).run()


class _Run:
    def __init__(self, loop: VirtualLoop, rng: Random, folder: Path) -> None:
        self._rng, self._folder = rng, folder
        self._recipe, self._ttl_s = rng.choice(RECIPES), rng.choice((5, 15))
        self._violations: list[ViolationError] = []
        self._cluster = SimCluster(
            loop, replace(_SETUP, nodes=rng.choice((1, 3))), Random(rng.random()), self._violations.append
        )
        for machine in self._cluster.machines.values():
            machine.ahead_s = rng.uniform(-MAX_CLOCK_ERROR_S, MAX_CLOCK_ERROR_S)
        self._processes = [
            ClientProcess(self._cluster, f"process {number}", Random(rng.random()), CLIENTS - 1 - number)  # type: ignore[abstract] # a part of a loop
            for number in range(rng.randint(2, 4))
        ]
        self._tokens: list[Token] = []
        self._working: set[int] = set()
        """The programs that have got a hold since the last restore."""
        self._floor = 0
        """The greatest token from before it."""
        self._backups: list[Path] = []

    async def run(self) -> None:
        operator, *programs = self._processes
        for number, process in enumerate(programs):
            process.create_task(self._hold_repeatedly(number))
        operating, ended = operator.create_task(self._operate()), asyncio.Event()
        operating.add_done_callback(lambda _: ended.set())
        await ended.wait()
        for process in self._processes:
            process.kill()
        for machine in self._cluster.machines.values():
            machine.end(self._cluster.network, power=True)
        await asyncio.sleep(CANCEL_ROUNDS)
        if self._violations:
            raise self._violations[0]
        operating.result()

    def _client(self) -> Client:
        endpoints = [f"n{number}:2379" for number in self._cluster.machines]
        return Client(endpoints, timeout=30.0, rng=Random(self._rng.random()), transport="builtin")

    async def _hold_repeatedly(self, number: int) -> None:
        client = self._client()
        while True:
            with suppress(RaftKVError):
                async with await self._hold(client) as held:
                    if held.token <= self._floor and await held.verify():
                        self._violations.append(ViolationError("repeated token", f"{held.token} follows {self._floor}"))
                    self._tokens.append(held.token)
                    if held.token > self._floor:
                        self._working.add(number)
                    await asyncio.sleep(self._rng.uniform(0.05, 1.0))
            await asyncio.sleep(self._rng.uniform(0.0, 0.3))

    async def _hold(self, client: Client) -> Any:
        if self._recipe == "queue":
            queue = client.queue("name", ttl=self._ttl_s)
            await queue.put("item")
            return queue.take()
        if self._recipe == "election":
            return client.election("name", ttl=self._ttl_s).campaign()
        return client.lock("name", ttl=self._ttl_s) if self._recipe == "lock" else client.semaphore("name", 2, ttl=self._ttl_s)

    async def _operate(self) -> None:
        client = self._client()
        for _ in range(self._rng.randint(1, 3)):
            await asyncio.sleep(self._rng.uniform(1.0, 3.0))
            self._backups.append(file := self._folder / str(len(self._backups)))
            file.write_bytes(b"".join([piece.blob async for piece in client.snapshot(etcd_format=False)]))
            await asyncio.sleep(self._rng.uniform(0.0, 3.0))
            await self._restore(client, self._rng.choice(self._backups))

    async def _restore(self, client: Client, backup: Path) -> None:
        cluster = self._cluster
        cluster.later(0.0, cluster.restore, backup)  # outside of the operator's process
        await asyncio.sleep(self._rng.uniform(0.1, 2.0))
        earlier = self._tokens.copy()
        self._floor, self._working = max(earlier, default=0), set()
        for number in cluster.machines:
            cluster.later(0.0, cluster.start, number)
        await asyncio.sleep(0.01)
        began, (machine, *_) = cluster.now(), cluster.machines.values()
        holds = {token.key for token in earlier} & set(machine.state.lessor.by_key)
        for token in earlier:
            if (await client.txn([token.guard()])).succeeded:
                raise ViolationError("old token", f"{token} of {token.key!r} passes its guard")
        await asyncio.sleep(began + self._ttl_s - 0.1 - cluster.now())
        if missing := holds - set(machine.state.lessor.by_key):
            raise ViolationError("early end", f"{sorted(missing)} ended within the TTL")
        while len(self._working) < len(self._processes) - 1:
            if cluster.now() > began + self._ttl_s + RECOVERY_S:
                raise ViolationError("no progress", f"only the programs {self._working} hold a {self._recipe} again")
            await asyncio.sleep(0.5)
