"""Training jobs, for their nodes and their operators; docs/training/jobs.md is the guide."""

import os
import socket
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Sequence
from contextlib import suppress
from functools import partial

from google.protobuf.message import Message

from raftkv.client.jobs.calls import (
    BARRIERS,
    CHECKPOINTS,
    HISTORY,
    LOOK,
    STEPS,
    WORLD,
    JobClient,
    JobStatusWatch,
    JobStepsWatch,
    barrier_request,
    change,
    latest_checkpoint,
    reopen_job,
    wait_at_barrier,
)
from raftkv.client.jobs.config import JobConfig
from raftkv.client.jobs.discards import discard_checkpoint
from raftkv.client.jobs.participant import DEFAULT_TTL_S, DISCONNECT_GRACE_S, Participant
from raftkv.client.jobs.settings import split
from raftkv.client.transport.dispatcher import CallDispatcher
from raftkv.errors import (
    JobNotFoundError,
    NodeUnfitError,
)
from raftkv.pb import rendezvous as pb
from raftkv.preflight import Finding, failures, parse_checks, run_checks
from raftkv.recipes.arguments import finite_seconds, seconds, whole

CHECK_COOL_DOWN_S = 600.0
"""Seconds for which a node is excluded after it has failed its preflight checks."""


def unique_node_name(host: str = "") -> str:
    """A name for this process as a node of a job: `host-pid-random`.

    Host and process id are not unique: containers with host networking share the host's name, and each may have process id 1.
    """
    return f"{host or socket.gethostname()}-{os.getpid()}-{os.urandom(4).hex()}"


class Rendezvous:
    """A training job. Creating this object does not create the job: the first node that joins does."""

    def __init__(self, calls: JobClient, session: Callable[[], CallDispatcher], job: str) -> None:
        """For `Client.rendezvous`."""
        self.job = job
        self._calls = calls
        self._dispatcher = session
        self.config = JobConfig(calls, session, job)
        """The job's configuration."""

    def __repr__(self) -> str:
        return f"<Rendezvous {self.job!r}>"

    async def status(self, node: str = "") -> pb.JobStatus:
        """The status of the job, as it concerns `node` if given. Its phase is NO_JOB if the job does not exist."""
        return (await self._calls.call(LOOK, pb.LookRequest(job=self.job, node=node))).standing

    look = status
    """The earlier name."""

    async def history(self) -> pb.HistoryResponse:
        """Why the last rounds ended, with the stacks of hung workers; the missing and the excluded nodes; lost time by cause."""
        return await self._calls.call(HISTORY, pb.HistoryRequest(job=self.job))

    async def watch(self, node: str = "") -> AsyncIterator[pb.JobStatus]:
        """Yields the status now and after each change. A slow reader may miss intermediate states, but not the latest."""
        dispatcher = self._dispatcher()
        status_watch = JobStatusWatch(dispatcher.stream_context, self.job, node)
        status_watch.begin()
        try:
            seen: pb.JobStatus | None = None
            while True:
                seen = await status_watch.until(lambda standing, seen=seen: standing is not seen)  # type: ignore[misc]
                yield seen
                dispatcher.check_process("the watch")
        finally:
            status_watch.end()

    async def world(self, round_number: int = 0) -> pb.WorldResponse:
        """The nodes of a round, by rank; 0: the last round. Its `round` is 0 if there is none."""
        return await self._calls.call(WORLD, pb.WorldRequest(job=self.job, round=round_number))

    async def close(self, reason: str = "", *, outcome: pb.Outcome = pb.CANCELED) -> pb.JobStatus:
        """Closes the job; its nodes get the reason. Raises JobNotFoundError."""
        return await self._request("Close", pb.CloseRequest(job=self.job, reason=reason, outcome=outcome))

    async def reopen(self, *, succeeded: bool = False) -> pb.JobStatus:
        """Turns a failed or canceled job into a paused one: the next node resumes it, with its checkpoints, and its limits count
        from 0. Other jobs stay as they are. Raises JobNotFoundError.

        `succeeded`: also reopens a job that has succeeded, whose workers have exited with 0 too early.
        """
        return await reopen_job(self._calls, self.job, only_failed=False, succeeded=succeeded)

    async def remove(self) -> None:
        """Deletes the job and all of its keys. Raises JobNotFoundError, JobInUseError."""
        await self._request("Remove", pb.RemoveRequest(job=self.job))

    async def exclude(self, node: str, reason: str = "", *, cool_down: float = 0.0) -> pb.JobStatus:
        """Excludes a node or machine for `cool_down` seconds (0: until it is readmitted). If it is part of the current round, the round
        ends. Raises JobNotFoundError.
        """
        request = pb.ExcludeRequest(
            job=self.job, node=node, reason=reason, cool_down_ms=round(seconds("cool_down", cool_down) * 1000)
        )
        return await self._request("Exclude", request)

    async def readmit(self, node: str) -> pb.JobStatus:
        """Allows an excluded node to join again. Raises JobNotFoundError."""
        return await self._request("Readmit", pb.ReadmitRequest(job=self.job, node=node))

    async def preempt(self, reason: str = "", *, node: str = "") -> pb.JobStatus:
        """Gives notice that a node, or the whole job, will be preempted, so that all workers save. Then the others go on
        without that node, or the job is paused. Raises JobNotFoundError, RoundOverError.
        """
        return await self._request("Preempt", pb.PreemptRequest(job=self.job, node=node, reason=reason))

    def participant(
        self,
        node: str,
        settings: pb.JobSettings,
        *,
        address: str = "",
        data: str = "",
        segments: Sequence[str] = (),
        slot: int = 0,
        ttl: int = DEFAULT_TTL_S,
        disconnect_grace: float = DISCONNECT_GRACE_S,
        checks: str = "",
        check_cool_down: float = CHECK_COOL_DOWN_S,
        machine: str = "",
        temporary_name: bool = False,
        program: str = "",
        reopen: bool = False,
        workers: int = 0,
        role: str = "",
        command: str = "",
    ) -> Participant:
        """A node of the job, for `async with`.

        Args:
            node: The name of the node. Use the same one after a restart, so that the node keeps its rank.
            settings: The settings of the job. All nodes must pass the same.
            address: The address at which the other nodes reach this one.
            data: Data for the other nodes if this one gets rank 0.
            segments: The node's place in the network topology, from the largest unit to the smallest: rack, switch, NVLink
                domain.
            slot: The position in the order of ranks, from 1 on; 0: by name.
            ttl: Seconds without a keepalive after which the node counts as dead; at least 2.
            disconnect_grace: Seconds after which the node counts as dead if its connection closes unexpectedly, for example
                because its process is killed. Has no effect if it is not below `ttl`.
            checks: Preflight checks before each join, as for `check`. A node that fails them does not join.
            check_cool_down: Seconds for which such a node is excluded; 0: until it is readmitted.
            machine: The name of the host, by which operators can exclude or preempt the node.
            temporary_name: Whether `node` is different after each start. Its failures then count for the machine.
            program: What the node runs. Nodes with different programs get a warning, or are rejected with `same_program`.
            reopen: Whether this node reopens the job if that has failed before the node first joins.
            workers: The number of the node's workers, for `Round.identical_workers`; 0: unknown.
            role: The role of those workers, as in torchrun.
            command: Identifies the node's run: words for the scheduler's job, the program and each argument. Empty: not compared.
        """
        first, more = split(pb.JoinRequest(settings=settings).settings)
        join = pb.JoinRequest(
            job=self.job,
            node=node,
            settings=first,
            more_settings=more,
            address=address,
            data=data,
            segments=segments,
            slot=slot,
            machine=machine,
            temporary_name=temporary_name,
            program=program,
            local_world_size=whole("workers", workers),
            role=role,
            command=command,
            reopen=reopen,
        )
        return Participant(
            self._calls,
            self._dispatcher,
            join,
            ttl,
            partial(self.require_fit, node, checks, check_cool_down) if checks else None,
            disconnect_grace=finite_seconds("disconnect_grace", disconnect_grace),
            reopen=reopen,
        )

    async def check(self, checks: str, *, node: str = "") -> list[Finding]:
        """Runs preflight checks on this machine, such as `gpu:8;disk:/ckpt;network;command:/opt/check.sh`
        (raftkv.preflight.spec).

        Args:
            checks: One or more checks. `network` connects to this client's endpoints and to the nodes of the last round.
            node: The name of this machine's node, which is left out.

        Raises:
            ConfigError: A check is invalid.
        """
        parse_checks(checks)
        world = await self.world()
        peers = [peer.address for peer in world.nodes if peer.node != node]
        return await run_checks(parse_checks(checks, endpoints=self._calls.endpoints, peers=peers))

    async def require_fit(self, node: str, checks: str, cool_down: float = CHECK_COOL_DOWN_S) -> list[Finding]:
        """As `check`. If a check fails, the node is also excluded from the job, if the job exists.

        Raises:
            NodeUnfitError: A check failed.
        """
        findings = await self.check(checks, node=node)
        if problems := failures(findings):
            with suppress(JobNotFoundError):
                await self.exclude(node, "; ".join(problems)[:1000], cool_down=cool_down)
            raise NodeUnfitError(self.job, node, problems)
        return findings

    async def barrier(self, name: str, *, node: str, nodes: Sequence[str] = (), timeout: float | None = None) -> None:
        """Enters a barrier of the current round for one of its nodes, and waits; see `Participant.barrier`."""
        token = (await self.status()).token
        await wait_at_barrier(self._calls, barrier_request(self.job, node, name, token=token, nodes=nodes, timeout=timeout))

    async def cancel_barrier(self, name: str, reason: str = "") -> None:
        """Cancels a barrier of the current round: all waiting nodes get an error. Raises RoundOverError."""
        token = (await self.status()).token
        await self._request("CancelBarrier", pb.CancelBarrierRequest(job=self.job, token=token, name=name, reason=reason))

    async def barriers(self) -> Sequence[pb.BarrierState]:
        """The barriers of the current round, by name, with the missing nodes and their ranks."""
        return (await self._calls.call(BARRIERS, pb.BarriersRequest(job=self.job))).barriers

    async def steps(self, *, limit: int = 0) -> pb.JobSteps:
        """The progress of the workers, with stragglers and hangs. `limit`: return only this many workers, those with the lowest
        scores.
        """
        response = await self._calls.call(STEPS, pb.StepsRequest(job=self.job, limit=whole("limit", limit)))
        return response.jobs[0] if response.jobs else pb.JobSteps(job=self.job)

    async def watch_steps(self, *, interval: float = 1.0, limit: int = 0) -> AsyncGenerator[pb.JobSteps]:
        """Yields the same every `interval` seconds, across lost connections and leader changes."""
        request = pb.StepsRequest(
            job=self.job, limit=whole("limit", limit), interval_ms=round(seconds("interval", interval) * 1000)
        )
        dispatcher = self._dispatcher()
        stream = JobStepsWatch(dispatcher.stream_context, request)
        stream.begin()
        try:
            while True:
                yield await stream.next()
                dispatcher.check_process("the watch")
        finally:
            stream.end()

    async def checkpoints(self, *, shards: bool = False) -> Sequence[pb.Checkpoint]:
        """The complete checkpoints, the latest first; with `shards`, with their shards by rank."""
        return (await self._calls.call(CHECKPOINTS, pb.CheckpointsRequest(job=self.job, shards=shards))).checkpoints

    async def latest(self, *, rank: int | None = None) -> pb.Checkpoint | None:
        """The latest complete checkpoint, by world and then by step, with its shards by rank; None: there is none.

        With `rank`, it has only the shards of the node that had this rank, which is faster in large worlds.
        """
        return await latest_checkpoint(self._calls, self.job, rank)

    async def discard(self, step: int) -> bool:
        """Forgets the checkpoint of a step; its files stay. Returns whether there was one. Raises JobNotFoundError."""
        return await discard_checkpoint(self._calls, self.job, step)

    async def _request(self, name: str, request: Message) -> pb.JobStatus:
        return (await self._calls.call(change(name), request)).standing
