"""torchrun's rendezvous over the cluster: `torchrun --rdzv-backend raftkv --rdzv-endpoint h1:2379,h2:2379,h3:2379`.

next_rendezvous   joins, waits for the world, and starts this node's endpoint of the round's store
num_nodes_waiting reads the status that the cluster has pushed; the agent calls it ten times a second, and no request is sent
shutdown          reports the failure that ends the job, if there is one, and leaves. torch 2.6 and 2.7 also call it after a signal, so
                  under an agent it never reports success: agent.py does that, from the workers' exit codes

If this node's round has ended, num_nodes_waiting returns at least 1, which makes the agent restart its workers. agent.py has
what this interface lacks for planned stops.

membership.py has the connection to the job, round_store.py the endpoint of the store, and exits.py the exit code.
"""

import asyncio
import os
import signal
import socket
import sys
from functools import cached_property
from typing import NoReturn

from torch.distributed.elastic.multiprocessing.api import SignalException
from torch.distributed.elastic.multiprocessing.errors import ChildFailedError
from torch.distributed.elastic.rendezvous import (
    RendezvousClosedError,
    RendezvousConnectionError,
    RendezvousError,
    RendezvousHandler,
    RendezvousInfo,
    RendezvousParameters,
    RendezvousTimeoutError,
)

from raftkv import errors
from raftkv._runtime.clock import SystemClock, unix_time
from raftkv._runtime.log_line import log_line
from raftkv.client import Client, Round
from raftkv.client.environment import Access
from raftkv.client.jobs import settings
from raftkv.client.jobs.admission import SCHEDULER_JOB, has_run_command
from raftkv.client.jobs.agent import NodeAgent
from raftkv.client.jobs.options import Options
from raftkv.client.jobs.outbox import FINISH_TIMEOUT
from raftkv.client.jobs.participant import Participant, channel_of
from raftkv.client.loop_thread import run_on_loop
from raftkv.errors import (
    ConfigError,
    JobClosedError,
    PreemptedError,
    RaftKVError,
)
from raftkv.pb import rendezvous as pb
from raftkv.torch._launch.agent import REPORT_S, AgentHooks, State
from raftkv.torch._launch.diagnosis import Diagnosis
from raftkv.torch._launch.exits import Exits, Outcome, translated
from raftkv.torch._launch.failures import WorkerFailure
from raftkv.torch._launch.launcher import calling_agent, under_torchrun, without_traceback
from raftkv.torch._launch.membership import Membership
from raftkv.torch._launch.rdzv_conf import checked_access, label
from raftkv.torch._launch.round_store import RoundStore
from raftkv.torch._launch.signals import NoticeSignals
from raftkv.torch._launch.stop_events import DEPARTURES, StopEvents
from raftkv.torch._launch.stops import Stops
from raftkv.torch.store import Store
from raftkv.training.job_account import has_run_nothing, printable
from raftkv.training.round_end.compat import end_of

BACKEND = "raftkv"
CLOCK = SystemClock()
SPARE_ADVICE = "A spare or late node exits with 0 if all nodes of its run have the same --rdzv-conf scheduler_job=NAME"


def create_handler(parameters: RendezvousParameters) -> RaftkvRendezvous:
    """Makes the handler for torchrun's options; docs/training/torchrun.md lists those of --rdzv-conf.

    Raises ConfigError for invalid options, before anything is sent.
    """
    try:
        return RaftkvRendezvous(parameters, checked_access(parameters))
    except ConfigError as error:
        without_traceback(error)
        raise


class RaftkvRendezvous(RendezvousHandler):
    """torch's interface to the rendezvous, for one agent."""

    def __init__(self, parameters: RendezvousParameters, access: Access) -> None:
        self._parameters = parameters
        self._job = str(parameters.run_id)
        self._options = options = Options(parameters.config, label)
        host = parameters.local_addr or socket.getfqdn()
        self._diagnosis = Diagnosis(host, options, max_nodes=parameters.max_nodes)
        self._store = RoundStore(parameters, access, host)
        self._membership = Membership(parameters, access, self._store, self._diagnosis)
        self._exits = Exits(options, options["requeue_exit_code"])
        self._signals = NoticeSignals(options.text("notice_signals"))
        self._hooks: AgentHooks | None = None
        self._has_started = False
        """Whether this agent has started workers."""
        self._outer_error: BaseException | None = None
        """An exception that the caller was already handling when it joined, and that is therefore no failure of the job."""

    def get_backend(self) -> str:
        return BACKEND

    def get_run_id(self) -> str:
        return self._job

    @property
    def use_agent_store(self) -> bool:
        """True: workers connect to the store at MASTER_ADDR and MASTER_PORT, and rank 0 does not serve it."""
        return True

    def next_rendezvous(self) -> RendezvousInfo:
        membership = self._membership
        if membership.resident is None:
            self._outer_error = sys.exception()
            os.environ.update(self._signals.environment())
            if membership.finish_timeout_s:
                os.environ[FINISH_TIMEOUT] = f"{membership.finish_timeout_s:f}"
        membership.preloading.begin_round()
        self._hook_agent()
        with translated(self._job):
            while True:
                self._store.end_round()
                world = self._next_round()
                client, participant, node, _ = membership.joined().value
                self._diagnosis.explain_cause(participant.status)
                server = self._store.serve(world, membership.access, client)
                if self._hooks is not None:
                    self._hooks.begin_round(node, self._stops)
                if self._have_earlier_workers_ended(world) and self._prepare_round(server.store(), world, participant):
                    break
            keeps_workers = self._hooks is not None and self._hooks.keeps_workers
            if not keeps_workers:  # those still run the text that they have started with
                membership.record_script()
        if world.rank == 0:
            self._exits.clear_file()
        os.environ.update(self._workers_environment(world))
        address = self._store.address_in(world)
        membership.preloading.choose_command(keeps_workers=keeps_workers)
        self._has_started = True
        return RendezvousInfo(server.store(), world.rank, world.world_size, address)

    def is_closed(self) -> bool:
        status = self._membership.status
        return status is not None and status.phase == pb.CLOSED

    def set_closed(self) -> None:
        with translated(self._job):
            agent = self._membership.joined()
            agent.run(agent.value.client.rendezvous(self._job).close("closed by an agent"))

    def num_nodes_waiting(self) -> int:
        if self._membership.members is not None:
            self._membership.members.check()
        status = self._membership.status
        if status is None:
            return 0
        stopped = self._hooks is not None and self._hooks.state is State.EXITED
        return max(1, status.waiting) if stopped or self._membership.joined().value.node.must_restart() else 0

    def shutdown(self) -> bool:
        """Leaves the job. For a program that calls the handler without an agent, this reports success, unless it is raising an error."""
        membership = self._membership
        raised = None if sys.exception() is self._outer_error else sys.exception()
        only_leaves = isinstance(raised, SignalException | KeyboardInterrupt | RendezvousTimeoutError)  # the others go on
        only_leaves |= membership.members is not None and membership.members.lost
        if isinstance(raised, SignalException) and self._hooks is not None:  # torch 2.6 calls this before `_after_signal`
            self._record_signal(raised.sigval)
        reported = True
        try:
            if membership.resident is not None and not membership.has_left and not only_leaves:
                membership.resident.run(self._report(membership.resident.value.participant, raised))
        except RaftKVError, TimeoutError:
            reported = False  # the lease will expire
        finally:
            self._leave()
        # torch 2.6 calls this before it raises the failure of its workers, and no version raises one for unhealthy workers
        unraised = self._hooks.failure if raised is None and self._hooks is not None else None
        if self._hooks is not None and (unraised or isinstance(raised, ChildFailedError | RendezvousError)):
            self._diagnosis.print_last_lines(membership.status, self._own_failure())
        if not only_leaves:
            self._exits.exit_if_fatal(membership.status, self._own_failure(), raised)
        if unraised is not None:
            self._exits.exit(Outcome.WORKERS_FAILED, f"raftkv: {unraised.text}")
        return reported

    # --- joining

    def _workers_environment(self, world: Round) -> dict[str, str]:
        return self._membership.environment(world)

    def _hook_agent(self) -> None:
        if self._hooks is None and (agent := calling_agent()) is not None:
            self._diagnosis.observe_workers()
            self._hooks = AgentHooks(
                agent,
                self._diagnosis,
                self._signals,
                self._after_signal,
                self._options["shutdown_timeout"],
                stay_timeout_s=self._options["stay_timeout"],
                fatal_codes=self._options["fatal_exit_codes"] or frozenset(),
                finish=self._finish,
                leave=self._leave,
            )
            self._membership.set_launcher(agent)
            if self._exits.code_of(Outcome.SIGNALLED) is not None:
                self._hooks.catch_sigterm()

    @cached_property
    def _stop_events(self) -> StopEvents:
        restarts = 0 if self._hooks is None else self._hooks.max_restarts
        return StopEvents(restarts=restarts, has_standstill_timeout=bool(self._options["standstill_timeout"]))

    @cached_property
    def _stops(self) -> Stops:
        agent = self._membership.joined().value
        return Stops(agent.client, agent.node, self._stop_events, self._options["write_timeout"])

    def _next_round(self) -> Round:
        began, hooks, membership = CLOCK.now(), self._hooks, self._membership
        _, participant, node, _ = membership.joined().value
        left_s = max(0.0, round(self._options["join_timeout"] - (CLOCK.now() - began), 1))  # the error message has this number
        failure = self._diagnosis.shared(participant, self._own_failure())
        self._diagnosis.explain_end(participant)
        self._check_restart(participant)
        max_restarts = 0 if hooks is None else hooks.max_restarts
        joining = node.next_round(
            timeout=left_s,
            failure=failure.text,
            failed_at=failure.at,
            max_hangs=max_restarts,
            restarts=0 if hooks is None else max_restarts - hooks.remaining_restarts,
            max_restarts=max_restarts,
        )
        try:
            with self._stops.extending_join_timeout(left_s):
                return membership.wait_for(joining, left_s)
        except errors.InvalidArgumentError:
            self._exits.is_rejected = True
            raise
        except errors.RendezvousTimeoutError as error:
            self._after_timeout(error)
            raise
        except JobClosedError as error:
            self._after_close(error)
        except PreemptedError as error:
            if hooks is not None and hooks.state is State.INTERRUPTED:
                return membership.wait_for(participant.next_round(timeout=left_s), left_s)
            self._leave()
            self._exits.exit(Outcome.PREEMPTED, str(error))
            raise RendezvousClosedError(str(error)) from None

    def _check_restart(self, participant: Participant) -> None:
        """Without restarts, a job of a fixed size starts no worker twice after it has lost a node. The job stays open, because a
        scheduler may be ending all nodes one after the other.
        """
        status, world, parameters = participant.status, participant.round, self._parameters
        if self._hooks is None or not self._has_started or status is None or world is None:
            return
        if self._hooks.max_restarts or self._options["max_restarts"] or parameters.min_nodes < parameters.max_nodes:
            return
        if status.phase == pb.CLOSED or status.paused or status.preempted:
            return
        knows_end = status.round == world.number + 1
        if knows_end and (status.planned_stop or end_of(status).kind not in DEPARTURES):
            return
        reason = printable(status.reason) if knows_end else "this node has lost its place in the job"
        text = f"{reason}. The workers do not start again without --max-restarts: set it, or run the same command to resume"
        self._leave()
        self._exits.exit(Outcome.NO_RESTARTS, f"raftkv: {text}")
        raise RendezvousClosedError(text)

    def _prepare_round(self, store: Store, world: Round, participant: Participant) -> bool:
        """Returns False if the round has ended meanwhile."""
        return self._membership.ranks.assign(store, world, participant)

    def _have_earlier_workers_ended(self, world: Round) -> bool:
        """Waits for that. Returns False if the round has ended meanwhile."""
        return world.number == 1 or self._membership.joined().run(self._stops.wait_for_others(world))

    # --- the events that end an agent

    def _after_timeout(self, error: errors.RendezvousTimeoutError) -> None:
        status = self._membership.status
        needs_more = status is not None and min(status.sizes, default=0) > self._parameters.min_nodes
        if needs_more and self._exits.code_of(Outcome.TOO_FEW_NODES) is not None:
            self._leave(unknown=True)
            self._exits.exit(
                Outcome.TOO_FEW_NODES, f"raftkv: {error}. A new allocation may have the nodes that the workers need"
            )

    def _after_close(self, error: JobClosedError) -> NoReturn:
        agent = self._membership.joined()
        client, participant, node, _ = agent.value
        has_succeeded = error.outcome == "SUCCEEDED"
        advice = settings.after_close(error, label("reopen=true"), "--rdzv-id")
        if has_succeeded:
            self._exits.check_own_run(participant.status)
        if not self._has_started:
            text = has_run_nothing(error.job, agent.run(node.seconds_since_end()), unix_time())
            if has_succeeded and under_torchrun() and (doubt := self._doubt_about_success(client, participant)):
                self._exits.is_rejected = True
                self._exits.exit(Outcome.RAN_NOTHING, f"raftkv: {text}. {doubt}. {advice}")
            log_line(text)
        if has_succeeded:
            self._exits.exit(Outcome.OTHERS_SUCCEEDED, f"{error}. {advice}")
        raise RendezvousClosedError(f"{error}. {advice}") from None

    def _doubt_about_success(self, client: Client, participant: Participant) -> str:
        """For an agent that has run nothing: why it must not exit with 0; empty if it may. Raises RaftKVError."""
        if not self._options.text(SCHEDULER_JOB):
            return SPARE_ADVICE
        agent = self._membership.joined()
        comparing = has_run_command(client, channel_of(participant).join)
        if agent.run(agent.value.node.unless_unreachable(comparing, self._options["join_timeout"])):
            return ""
        return "The cluster has no record that it has run this agent's command and script"

    async def _wait_for_outcome(self, node: NodeAgent) -> bool:
        return await node.finish(delay=self._options["success_delay"])

    def _finish(self, node: NodeAgent) -> bool:
        finishing = self._wait_for_outcome(node)
        try:
            return run_on_loop(node.unless_unreachable(finishing, self._membership.finish_timeout_s))
        except (errors.DeadlineExceededError, errors.JobNotFoundError) as error:
            text = (
                f"the workers of this node have exited with 0, but the outcome of job {self._job} is unknown: {error}. "
                "Start the job again to go on from its last checkpoint"
            )
        log_line(text)
        self._leave(unknown=True)
        self._exits.exit(Outcome.UNKNOWN)
        raise RendezvousConnectionError(text)

    def _record_signal(self, received: signal.Signals) -> None:
        if self._membership.resident is not None:
            self._membership.resident.value.participant.preempted = received in self._signals.all

    def _after_signal(self, received: signal.Signals) -> None:
        self._record_signal(received)
        self._leave()
        self._signals.pass_on(received)
        self._exits.exit(Outcome.SIGNALLED)

    def _leave(self, *, unknown: bool = False) -> None:
        """Leaves the job first, because the other nodes wait for that. Idempotent. `unknown`: as for the outcome's file."""
        self._store.end_round()
        self._membership.leave()
        self._membership.folders.close(
            self._job, has_succeeded=self._hooks is not None and self._hooks.state is State.SUCCEEDED
        )
        self._exits.write_file(self._membership.status, unknown=unknown)
        if self._hooks is not None:
            self._hooks.dismiss_workers()
        self._diagnosis.workers.close()
        self._store.close()
        self._membership.close()

    async def _report(self, participant: Participant, raised: BaseException | None) -> None:
        if participant.round is None or (self._hooks is not None and self._hooks.state is State.SUCCEEDED):
            return
        async with asyncio.timeout(REPORT_S):
            if (failure := self._final_failure(raised)) is not None:
                await self._diagnosis.report(participant, failure, fatal=True)
            elif self._hooks is None and not self.is_closed():
                await participant.succeed()
        if self._hooks is not None:
            await self._diagnosis.wait_for_cause(participant, failure)

    def _own_failure(self) -> WorkerFailure | None:
        return None if self._hooks is None else self._hooks.failure or self._diagnosis.suspicion

    def _final_failure(self, raised: BaseException | None) -> WorkerFailure | None:
        of_workers = None if self._hooks is None else self._hooks.failure
        if raised is None or (of_workers is not None and isinstance(raised, ChildFailedError)):
            return of_workers
        if self._hooks is not None and self.is_closed():  # the agent's own error only follows from that
            return self._own_failure()
        return WorkerFailure(f"{type(raised).__name__}: {raised}".strip().splitlines()[0], unix_time())
