"""The handler of an adopted launch, where it differs from that of `--rdzv-backend raftkv`.

event                            that backend                            here
workers start                    they get a replicated store             torch's own, a new one in each round, on rank 0
a round ends                     the next one forms                      without restarts, the job fails
the job pauses                   exit code 75                            exit code 1
an agent is killed               so are its workers                      they go on until another world forms
the master ends                  -                                       the other agents fail
"""
# ruff: noqa: SLF001 (torch's agent has no hooks)

import asyncio
import math
import os
import shlex
from collections.abc import Callable, Mapping
from contextlib import ExitStack, suppress
from functools import cached_property
from pathlib import Path
from typing import Any, NoReturn

from torch.distributed import TCPStore
from torch.distributed.elastic.rendezvous import (
    RendezvousClosedError,
    RendezvousError,
    RendezvousInfo,
    RendezvousParameters,
    RendezvousStoreInfo,
)

from raftkv._adoption import ADOPT
from raftkv._runtime.log_line import log_line
from raftkv.client import Client, Round
from raftkv.client.environment import Access, secret_files
from raftkv.client.jobs.admission import SCHEDULER_JOB
from raftkv.client.jobs.agent import NodeAgent
from raftkv.client.jobs.attempts import SUBMISSION, process_identity
from raftkv.client.jobs.participant import DEFAULT_TTL_S, Participant, channel_of
from raftkv.client.jobs.stops.reaper import Reaper, ReaperOptions
from raftkv.client.jobs.worker import ADOPTING_AGENT, JOB_NAMING, adopted_environment
from raftkv.client.loop_thread import run_on_loop
from raftkv.client.transport.endpoint import parse_endpoint
from raftkv.embed.secret import SECRET
from raftkv.errors import ClientClosedError, ConfigError, JobClosedError, RaftKVError, RoundOverError
from raftkv.pb import rendezvous as pb
from raftkv.torch._adopt.exit_barrier import outcome_or_barrier
from raftkv.torch._adopt.handshake import POLL_S, Adoption, Declined, Handshake, serve_store
from raftkv.torch._adopt.launch import Launch
from raftkv.torch._adopt.master import REACH_S, master_ended, print_rounds
from raftkv.torch._adopt.node_ranks import RankGate
from raftkv.torch._launch.exits import Exits, Outcome
from raftkv.torch._launch.handler import RaftkvRendezvous
from raftkv.torch._launch.identity import submission_for_workers
from raftkv.torch._launch.launcher import calling_agent, calling_config, starts_python, without_traceback
from raftkv.torch._launch.ranks import ExchangeStore
from raftkv.torch._launch.stop_events import CLOSED_BY_AGENT, StopEvents
from raftkv.torch._libraries import TORCH
from raftkv.torch.store import Store
from raftkv.training.job_account import printable
from raftkv.training.round_end.compat import end_of
from raftkv.training.round_end.record import FAILURES

STORE_ADDRESS = "raftkv/adopt/store"
AGENTS = "/raftkv/adopt/agents/"
"""A key for each agent, on its lease."""
LINGER_S = 5.0
"""Seconds for which the master's member stays up after a failure. A scheduler may wait for this agent's exit to end the other nodes."""
LINGER_AFTER_SUCCESS_S = 300.0
"""The same after the success of its own workers, or during a planned stop: the timeout of torch's exit barrier."""
_ELASTIC = "torch.distributed.elastic"
PRIVATE_NAMES = (
    f"{_ELASTIC}.rendezvous.utils:_matches_machine_hostname",
    f"{_ELASTIC}.rendezvous.dynamic_rendezvous:_NodeDesc",
    *(
        f"{_ELASTIC}.agent.server.api:SimpleElasticAgent.{name}"
        for name in (
            "_assign_worker_ranks",
            "_exit_barrier",
            "_monitor_workers",
            "_shutdown",
            "_start_workers",
            "_stop_workers",
        )
    ),
)


def create_handler(command: RendezvousParameters, variable: str, decline: Callable[..., object]) -> object:
    """Blocks until the agents have agreed. Raises ConfigError for a bad option in the variable, and torch's errors.

    `decline` takes a reason and optionally a store, and returns torch's handler.
    """
    config = calling_config()
    try:
        launch = Launch(command, variable, 0 if config is None else config.max_restarts)
    except ConfigError as error:
        raise without_traceback(error) from None
    try:
        TORCH.require(PRIVATE_NAMES)
        obstacle = "torch's launcher has not started it" if config is None else launch.obstacle()
    except ConfigError as error:
        obstacle = str(error)
    if obstacle:
        return decline(obstacle)
    handshake = Handshake(launch)
    with ExitStack() as resources:
        try:
            return AdoptedRendezvous(handshake, handshake.run(resources), resources)
        except Declined as declined:
            reason = printable(str(declined))
        except RendezvousError as error:
            handshake.store = None
            raise without_traceback(error) from None
    return decline(reason, handshake.store)


class AdoptedRendezvous(RaftkvRendezvous):
    """For one agent. It takes over `resources`."""

    def __init__(self, handshake: Handshake, adoption: Adoption, resources: ExitStack) -> None:
        self._launch = launch = handshake.launch
        super().__init__(launch.on_raftkv(adoption.job, adoption.access.endpoints, adoption.slot), adoption.access)
        self._exits = Exits(self._options, launch.requeue_code)
        self._diagnosis.has_master_addr = True
        self._diagnosis.keeps_history = False
        self._membership.preloading.kills_orphans = False
        self._handshake = handshake
        self._cluster = adoption.cluster
        self._workers_store: TCPStore | None = None
        """On rank 0 of c10d. Under the static backend, the workers use that of the handshake."""
        self._store_address = RendezvousStoreInfo("", 0)
        self._reaper: Reaper | None = None
        self._restart_count = 0
        self._watching: asyncio.Task[None] | None = None
        self._resources = resources.pop_all()
        self._resources.callback(_restore_variables, dict(os.environ))
        if handshake.is_master:
            self._resources.callback(lambda: run_on_loop(print_rounds(adoption.access, adoption.job)))
            self._resources.callback(lambda: run_on_loop(self._wait_for_other_agents()))
        os.environ.pop(ADOPT, None)
        # A wrapper may start a profiler on only some ranks, which would then disagree on whether they are workers.
        os.environ[ADOPTING_AGENT] = process_identity(Path("/proc/self")) if starts_python() else ""
        os.environ[JOB_NAMING] = "given" if launch.options.text("job") else "generated"
        log_line(_announcement(launch, adoption))
        if launch.ignored:
            log_line(f"WARNING: --rdzv-conf: {', '.join(launch.ignored)}: unknown or invalid, so without an effect")

    def get_backend(self) -> str:
        return str(self._launch.command.backend)

    def get_run_id(self) -> str:
        return str(self._launch.command.run_id)

    def next_rendezvous(self) -> RendezvousInfo:
        if self._hooks is None and (agent := calling_agent()) is not None:
            self._set_restarts(agent)
            if self._launch.max_nodes > 1:
                self._reaper = self._attach_reaper(agent)
        if self._reaper is not None and not self._membership.has_left:
            self._reaper.start()
        is_restart = self._has_started
        joined = super().next_rendezvous()
        if self._hooks is not None:
            self._hooks.kills_orphans = False
        if is_restart:
            log_line("restarting the workers: the script runs from its top, and must load its own checkpoint")
        return RendezvousInfo(joined.store, joined.rank, joined.world_size, self._store_address)

    def num_nodes_waiting(self) -> int:
        if self._stop_events.master_has_ended:
            return 1
        return super().num_nodes_waiting()

    # --- rounds

    def _set_restarts(self, agent: Any) -> None:
        """Torch derives TORCHELASTIC_RESTART_COUNT from the agent's remaining restarts, which only a failure of its own workers lowers.

        Here the other nodes restart before their workers fail, but a script may resume only if that count is above 0.
        """
        agent.get_worker_group().spec.max_restarts = agent._remaining_restarts = self._launch.restarts
        start = agent._start_workers

        def start_with_common_count(group: Any) -> Any:
            remaining, agent._remaining_restarts = agent._remaining_restarts, self._launch.restarts - self._restart_count
            try:
                return start(group)
            finally:
                agent._remaining_restarts = remaining

        agent._start_workers = start_with_common_count

    def _attach_reaper(self, agent: Any) -> Reaper:
        options, start = self._launch.options, agent._start_workers
        self._diagnosis.observe_workers()
        limit_s = math.inf if options["write_timeout"] is None else options["write_timeout"]
        reaper = Reaper(
            self._membership.access,
            ReaperOptions(self._cluster, self._job, options["ttl"], options["disconnect_grace"], limit_s),
            self._diagnosis.workers.observers,
        )
        self._resources.callback(reaper.close)

        def start_watched(group: Any) -> Any:
            pids, world = start(group), self._membership.joined().value.participant.round
            if world is not None and self._hooks is not None:
                reaper.watch(world.token, [pids[each] for each in sorted(pids)], self._hooks._shutdown_timeout_s)
            return pids

        agent._start_workers = start_watched
        return reaper

    @cached_property
    def _stop_events(self) -> StopEvents:
        restarts = None if self._launch.is_static else self._launch.restarts_of_command
        return StopEvents(restarts=restarts, has_standstill_timeout=bool(self._options["standstill_timeout"]), is_adopted=True)

    def _has_node_left(self) -> bool:
        """Whether that has ended the round, or the job was closed without a failed worker, as `_fail_job` does."""
        status = self._membership.status
        if status is None or status.token:
            return False
        return end_of(status).kind == pb.End.LEFT or (self.is_closed() and end_of(status).kind not in FAILURES)

    def _next_round(self) -> Round:
        agent = self._membership.joined()
        status = self._membership.status
        if self._has_started and status is not None:
            if status.paused or status.preempted:
                self._leave()
                self._exits.exit(Outcome.PREEMPTED, f"raftkv: job {status.job} has not finished: {printable(status.reason)}")
                self._end()
            if not self._launch.restarts and not self.is_closed() and self._has_node_left():
                agent.run(_fail_job(agent.value.client, agent.value.participant, status.reason))
            if not self._launch.restarts or self.is_closed():
                self._end()
        try:
            agent.run(self._register(agent.value.client, agent.value.participant))
            return super()._next_round()
        except ClientClosedError:
            self._end()

    def _prepare_round(self, store: Store, world: Round, participant: Participant) -> bool:
        """All earlier workers have ended by now, so none can write to the new store."""
        if world.rank == 0:
            store.set(STORE_ADDRESS, self._serve_workers(world))
        try:
            host, _, port = ExchangeStore(store, world.token, participant).get(STORE_ADDRESS).decode().rpartition(":")
        except RoundOverError:
            return False
        self._store_address = RendezvousStoreInfo(host, int(port))
        self._restart_count = world.number - 1
        return super()._prepare_round(store, world, participant)

    def _workers_environment(self, world: Round) -> dict[str, str]:
        # The job's name is the default of that option, and is the same at each launch.
        submission = {SUBMISSION: submission_for_workers(self._launch.options.text(SCHEDULER_JOB))}
        return adopted_environment(super()._workers_environment(world) | submission, self._membership.access)

    def _serve_workers(self, world: Round) -> str:
        if not self._launch.is_static:
            self._workers_store = serve_store(0)
            return f"{self._handshake.own.address}:{self._workers_store.port}"
        if world.number > 1:
            self._handshake.renew_store()
        assert self._handshake.store is not None
        return f"{self._launch.host}:{self._handshake.store.port}"

    # --- the end

    async def _wait_for_outcome(self, node: NodeAgent) -> bool:
        client = self._membership.joined().value.client
        return await outcome_or_barrier(super()._wait_for_outcome(node), client, node.participant, self._handshake.address)

    def _finish(self, node: NodeAgent) -> bool:
        if not self.is_closed():
            with suppress(ClientClosedError):
                return super()._finish(node)
        return node.participant.status is not None and node.participant.status.outcome == pb.SUCCEEDED

    def _after_close(self, error: JobClosedError) -> NoReturn:  # noqa: ARG002
        self._end()

    def _end(self) -> NoReturn:
        """In place of another round."""
        status, job = self._membership.status or pb.JobStatus(), self._job
        if status.outcome == pb.SUCCEEDED:
            outcome = Outcome.OTHERS_SUCCEEDED if self._has_started else Outcome.RAN_NOTHING  # it may be another launch
            self._exits.exit(outcome, f"raftkv: job {job} has succeeded without this node")
        if self.is_closed() or self._membership.has_left:
            text = f"job {job} has ended: {status.reason}"
        elif self._stop_events.master_has_ended:
            text = f"job {job} has lost its master at {self._launch.host}, without which it cannot continue"
        else:
            text = f"{status.reason or 'the round has ended'}. Restarts are off: to allow them, add restarts=N to {ADOPT}"
        raise without_traceback(RendezvousClosedError(printable(text))) from None

    def _leave(self, *, unknown: bool = False) -> None:
        self._handshake.store = self._workers_store = None  # the agents of the next launch must not find this one
        with self._resources:
            super()._leave(unknown=unknown)

    async def _register(self, client: Client, participant: Participant) -> None:
        channel = channel_of(participant)
        channel.leave_timeout_s = DEFAULT_TTL_S
        if self._watching is None and not self._handshake.is_master:
            if self._handshake.rank is not None:
                channel.admission = RankGate(self._handshake.rank, client, channel.join, channel.admission)
            self._watching = task = asyncio.get_running_loop().create_task(
                self._watch_master(client, participant), name="watch of the master"
            )
            self._resources.callback(lambda: task.get_loop().call_soon_threadsafe(task.cancel))
        with suppress(RaftKVError):
            await client.put(AGENTS + participant.node, "", lease=channel.lease_id, timeout=REACH_S)

    async def _watch_master(self, client: Client, participant: Participant) -> None:
        """Ends all waits for the member when the master has ended."""
        member = parse_endpoint(self._membership.access.endpoints, tls=False)
        await master_ended(self._launch.host, self._launch.port, member.port, self._options["ttl"])
        self._stop_events.master_has_ended = True
        channel_of(participant).opened_status_watch().failed(ClientClosedError())
        await client.close()

    async def _wait_for_other_agents(self) -> None:
        """They need the member to learn the outcome, and to complete a save."""
        last, access = self._membership.status or pb.JobStatus(), self._membership.access
        has_finished = self._hooks is not None and self._hooks.has_finished
        is_orderly = last.outcome == pb.SUCCEEDED or last.preemption.stopping or has_finished
        with suppress(RaftKVError, TimeoutError):
            async with asyncio.timeout(LINGER_AFTER_SUCCESS_S if is_orderly else LINGER_S):
                async with Client(access.endpoints, tls=access.tls) as client:
                    while (await client.range(AGENTS, prefix=True, count_only=True)).count:
                        status = await client.rendezvous(self._job).status()
                        if status.token > last.token or (status.phase == pb.GATHERING and status.ready and not status.awaited):
                            return  # they only wait for another round
                        await asyncio.sleep(POLL_S)


async def _fail_job(client: Client, participant: Participant, reason: str) -> None:
    """Otherwise the error with which this agent ends would count as the cause."""
    with suppress(RaftKVError, TimeoutError):
        async with asyncio.timeout(REACH_S):
            await client.rendezvous(participant.job).close(CLOSED_BY_AGENT + reason, outcome=pb.FAILED)
            await participant.until(lambda status: status.phase == pb.CLOSED)


def _announcement(launch: Launch, adoption: Adoption) -> str:
    restarts = f"restarts={launch.restarts}" if launch.restarts else "no restarts"
    text = f"adopted this {launch.command.backend} launch (experimental; {restarts}). "
    return f"{text}Inspect it with: {_inspection(adoption.access, adoption.job)}"


def _inspection(access: Access, job: str) -> str:
    if SECRET not in os.environ and Path(secret_files()[0]).exists():  # the command line finds it
        access = Access(access.endpoints)
    flags = [f"--{name.removeprefix('RAFTKV_').lower()}={value}" for name, value in access.environment().items()]
    return shlex.join(["raftkv", *flags, "job", "show", job])


def _restore_variables(before: Mapping[str, str]) -> None:
    """The handler has exported the job for its workers, and a program may launch another one."""
    for name in {*before, *os.environ}:
        if name.startswith("RAFTKV_"):
            os.environ.pop(name, None)
            if name in before:
                os.environ[name] = before[name]
