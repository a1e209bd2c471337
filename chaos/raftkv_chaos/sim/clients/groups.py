"""Replica groups of torchft: they send heartbeats, request quorums, commit steps or fail to, die and return.

A group that returns has an older step, and recovers from the highest step of its quorum. A failed step is reported with the next
request, and the quorum gets a new id.
"""

import asyncio
from contextlib import suppress

from raftkv.client.transport.method import PUT
from raftkv.errors import RequestError
from raftkv.pb import rpc
from raftkv.pb import torchft as pb
from raftkv_chaos.sim.clients.client import SimClient
from raftkv_chaos.sim.knobs import TrainingTraffic
from raftkv_chaos.sim.machine.calls import RefusedError, UnknownOutcomeError
from raftkv_chaos.sim.machine.node import SimMachine

SERVICE = "/torchft.LighthouseService/"
JOB = "ft"
METADATA = {"raftkv-job": JOB}
OPTIONS = "/raftkv/lighthouse/ft/options"
HEARTBEAT_TIMEOUT_MS = 2000
JOIN_TIMEOUT_MS = 4000
HEARTBEAT_INTERVAL_S = 0.3
QUORUM_TIMEOUT_S = 15.0


class ReplicaGroup(SimClient):
    """A replica group across restarts."""

    kind = "group"
    training_traffic: TrainingTraffic
    calm = False
    """Whether the group no longer dies by itself."""
    stays_dead = False
    """Whether the group is dead and never returns."""
    last_quorum: frozenset[str] = frozenset()
    """The groups of its last quorum."""

    @property
    def name(self) -> str:
        """The replica id."""
        return f"g{self.number}"

    def any_node(self) -> SimMachine:
        """In the drill all nodes are equally likely, because a swarm may favour those that never run."""
        nodes = self.cluster.reachable()
        return nodes[self.rng.randrange(len(nodes))] if self.calm else super().any_node()

    async def run(self) -> None:
        while self.busy and not await self._set_options():
            self.switch_node()  # it may be a learner
            await asyncio.sleep(1.0)
        while self.busy and not self.stays_dead:
            loop = asyncio.get_running_loop()
            life = loop.create_task(self._run_until_death())
            dies_at = loop.time() + self.rng.expovariate(1 / 8.0)
            try:
                while (self.calm or loop.time() < dies_at) and self.busy and not self.stays_dead and not life.done():
                    await asyncio.wait([life], timeout=0.2)
            finally:
                life.cancel()
                with suppress(asyncio.CancelledError):
                    await life
            if not self.calm:
                await asyncio.sleep(self.rng.choice((0.1, 1.0, 2 * HEARTBEAT_TIMEOUT_MS / 1000)))

    async def _set_options(self) -> bool:
        """Sets the job's options; all groups write the same."""
        options = (
            f'{{"min_replicas": {self.training_traffic.min_replicas}, "join_timeout_ms": {JOIN_TIMEOUT_MS}, '
            f'"heartbeat_timeout_ms": {HEARTBEAT_TIMEOUT_MS}}}'
        )
        with suppress(RequestError, RefusedError, UnknownOutcomeError):
            put = rpc.PutRequest(key=OPTIONS.encode(), value=options.encode())
            await self.caller.call(self.target(), PUT.path, put, PUT.response, timeout_s=self.timeout_s)
            return True
        return False

    async def _run_until_death(self) -> None:
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._send_heartbeats())
            tasks.create_task(self._train())

    async def _send_heartbeats(self) -> None:
        request = pb.LighthouseHeartbeatRequest(replica_id=self.name)
        while True:
            with suppress(RequestError, RefusedError, UnknownOutcomeError):
                await self.caller.call(
                    self.any_node(),
                    SERVICE + "Heartbeat",
                    request,
                    pb.LighthouseHeartbeatResponse,
                    timeout_s=self.traffic.timeout_s,
                    metadata=dict(METADATA),
                )
            await asyncio.sleep(HEARTBEAT_INTERVAL_S)

    async def _train(self) -> None:
        member = pb.QuorumMember(replica_id=self.name, address=f"http://{self.name}")
        while True:
            quorum = await self._quorum(member)
            if quorum is None:
                await asyncio.sleep(0.1)
                continue
            self.last_quorum = frozenset(each.replica_id for each in quorum.participants)
            member.step = max(member.step, *(each.step for each in quorum.participants), 0)
            await asyncio.sleep(self.rng.expovariate(1 / self.traffic.think_s))
            if self.rng.random() < 0.9:
                member.step += 1
                member.commit_failures = 0
            else:
                member.commit_failures += 1

    async def _quorum(self, member: pb.QuorumMember) -> pb.Quorum | None:
        process = self.process
        argument = {"group": self.name, "step": member.step, "failures": member.commit_failures}
        request = pb.LighthouseQuorumRequest(requester=member)
        self.recorder.note("invoke", process, "quorum", argument, key=JOB)
        try:
            response = await self.caller.call(
                self.target(),
                SERVICE + "Quorum",
                request,
                pb.LighthouseQuorumResponse,
                timeout_s=QUORUM_TIMEOUT_S,
                metadata=dict(METADATA),
            )
        except (RequestError, RefusedError, UnknownOutcomeError, asyncio.CancelledError) as error:
            self.switch_node()
            self._process_number += 1
            self.recorder.note("info", process, "quorum", key=JOB)
            if isinstance(error, asyncio.CancelledError):
                raise
            return None
        quorum = response.quorum
        result = {"id": quorum.quorum_id, "members": [[each.replica_id, each.step] for each in quorum.participants]}
        self.recorder.note("ok", process, "quorum", result, key=JOB)
        return quorum
