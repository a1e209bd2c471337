"""For how long the workers of an ended round may go on writing. In doubt, there is no limit."""

import asyncio
import math
from contextlib import suppress

from raftkv.client import Round
from raftkv.client.loop_thread import run_on_loop
from raftkv.errors import RaftKVError
from raftkv.pb import rendezvous as pb
from raftkv.round_end.compat import end_of
from raftkv.round_end.record import FAILURES
from raftkv.torch._adopt.launch import Launch
from raftkv.torch._adopt.master import REACH_S
from raftkv.torch._launch.membership import Agent

MASTER = "/raftkv/adopt/master"
"""The name of its node, which need not have rank 0."""
RESTARTED = "/raftkv/adopt/restarted"
"""The token of the last world that c10d would have restarted, too."""
GRACE_S = 30.0
"""For workers that torch would stop at once."""


class WriteLimit:
    """For one agent's main thread."""

    def __init__(self, agent: Agent, launch: Launch) -> None:
        self._client, self._participant, self._launch = agent.client, agent.participant, launch
        self._master: str | None = None
        self._failures = 0
        self._round_end = pb.End()
        """Another agent may close the job afterwards, which replaces it in the status."""
        self._participant.observe(self._on_status)

    def _on_status(self, status: pb.JobStatus) -> None:
        if status.token:
            self._round_end = pb.End()
        elif (end := end_of(status)).kind != pb.End.CLOSED:
            self._round_end = end

    def begin_round(self) -> None:
        with suppress(RaftKVError):
            if self._master is None and (found := run_on_loop(self._client.get(MASTER, timeout=REACH_S))) is not None:
                self._master = found.value.decode()

    def record_failure(self) -> None:
        """Of a worker of this node, before any signal of its agent."""
        self._failures += 1
        if self._failures <= self._launch.restarts_of_command and (world := self._participant.round) is not None:
            with suppress(RaftKVError):
                run_on_loop(self._client.put(RESTARTED, str(world.token), timeout=REACH_S))

    def seconds(self, *, has_failed: bool, master_has_ended: bool) -> float:
        """From now. `has_failed`: a worker of this node."""
        options, last = self._launch.options, self._participant.status or pb.JobStatus()
        if options["write_timeout"] is not None:
            return float(options["write_timeout"])
        end = pb.End() if last.token else end_of(last)
        if has_failed or end.kind == pb.End.HANG or self._c10d_would_stop(last, master_has_ended=master_has_ended):
            return GRACE_S
        if options["standstill_timeout"] and (end.wait or end.gave_up):  # a thread of a hung worker may write forever
            return max(float(options["standstill_timeout"]), GRACE_S)
        return math.inf

    def _c10d_would_stop(self, last: pb.JobStatus, *, master_has_ended: bool) -> bool:
        if self._launch.is_static or (world := self._participant.round) is None:
            return False
        if master_has_ended:  # only an adopted master ends because of a third node
            return last.token == world.token or self._round_end.node == self._master
        with suppress(RaftKVError, TimeoutError):
            return run_on_loop(self._has_node_joined(world))
        return False

    async def _has_node_joined(self, world: Round) -> bool:
        async with asyncio.timeout(REACH_S):
            restarted = await self._client.get(RESTARTED)
            status = await self._client.rendezvous(self._participant.job).status()  # the cluster does not publish each join
        end = end_of(status)
        if end.kind == pb.End.DIED or end.evidence == pb.Evidence.LOST_PEER:  # adoption itself may have stopped that peer
            restarted = None
        return (restarted is not None and int(restarted.value) == world.token) or has_newcomer(status, world)


def has_newcomer(status: pb.JobStatus, world: Round) -> bool:
    """In later rounds, a node that returns from its own save would look like one."""
    if status.token:
        return status.token == world.token and status.waiting > 0
    is_complete = status.ready > 0 and status.ready + status.awaited >= world.world_size
    return status.round == world.number + 1 and is_complete and end_of(status).kind not in FAILURES
