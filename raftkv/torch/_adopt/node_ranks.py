"""Keeps a second launch out of a static job: a node rank has one agent at a time, and one command for the whole job.

    /raftkv/adopt/ranks/RANK/agent      the node's name, on its lease
    /raftkv/adopt/ranks/RANK/command    a digest of its script's path and arguments, which outlasts the node

Commands of different ranks are not compared, because a script may get its node rank as an argument.
"""

import asyncio

from raftkv._runtime.log_line import log_line
from raftkv.client import Client, Get, Put, Version
from raftkv.client.jobs.admission import POLL_S
from raftkv.client.jobs.channel import Gate
from raftkv.errors import ConfigError
from raftkv.pb import rendezvous as pb
from raftkv.training.job_account import printable

RANKS = "/raftkv/adopt/ranks/"


class NodeRank:
    """As one agent requests it."""

    def __init__(self, number: int, command: str) -> None:
        self._number, self._command = number, command
        self._agent_key, self._command_key = (f"{RANKS}{number}/{name}" for name in ("agent", "command"))

    async def obstacle(self, client: Client, node: str = "") -> tuple[str, int]:
        """Returns why `node` cannot have the rank, or an empty text, and how often agents have taken it."""
        result = await client.txn([], [Get(self._agent_key), Get(self._command_key)])
        agents, commands = (each.response_range.kvs for each in result.responses)
        taken = commands[0].version if commands else 0
        if commands and commands[0].value.decode() != self._command:
            return f"its job has run another script or other arguments at --node-rank {self._number}", taken
        if agents and (holder := agents[0].value.decode()) != node:
            return f"its node {printable(holder)} has --node-rank {self._number}, and is not lost", taken
        return "", taken

    async def take(self, client: Client, node: str, lease: int) -> str:
        """Returns the obstacle, or an empty text if `node` now has the rank. Raises LeaseNotFoundError."""
        puts = [Put(self._agent_key, node, lease=lease), Put(self._command_key, self._command)]
        while True:
            obstacle, taken = await self.obstacle(client, node)
            if obstacle or (await client.txn([Version(self._command_key) == taken], puts)).succeeded:
                return obstacle


class RankGate:
    """Takes the rank before a join. Most second agents already wait in the handshake, but two may pass that at once."""

    def __init__(self, rank: NodeRank, client: Client, join: pb.JoinRequest, admission: Gate | None) -> None:
        self._rank, self._client, self._join, self._admission = rank, client, join, admission
        self._lease = 0
        self._obstacle = ""

    @property
    def obstacle(self) -> str:
        return self._obstacle or (self._admission.obstacle if self._admission else "")

    async def enter(self, lease: int) -> None:
        """Raises ConfigError if the job ends first, because its master waits for all agents to leave."""
        if self._admission is not None:
            await self._admission.enter(lease)
        job = self._client.rendezvous(self._join.job)
        while self._lease != lease and (obstacle := await self._rank.take(self._client, self._join.node, lease)):
            if (await job.status()).phase == pb.CLOSED:
                raise ConfigError(f"job {job.job} has ended without this agent: {obstacle}")
            text = f"waiting for the master, because {obstacle}. Give each node its own rank, and each launch its own port."
            if text != self._obstacle:
                log_line(text)
            self._obstacle = text
            await asyncio.sleep(POLL_S)
        self._lease, self._obstacle = lease, ""
