"""What an agent reports and prints about failures. It only observes, so none of its errors reaches the job."""

import asyncio
import atexit
import socket
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress

from raftkv._runtime.log_line import log_line
from raftkv.client import Client
from raftkv.client.jobs.links import LinkTester, workers_address
from raftkv.client.jobs.live_stacks import answer_requests
from raftkv.client.jobs.options import Options
from raftkv.client.jobs.participant import Participant, channel_of
from raftkv.client.loop_thread import run_on_loop
from raftkv.errors import RaftKVError
from raftkv.pb import rendezvous as pb
from raftkv.pb.rendezvous import End, Evidence
from raftkv.preloaded.proxies import worker_behind
from raftkv.torch._launch.failures import WorkerDiagnosis, WorkerFailure
from raftkv.torch._launch.launcher import under_torchrun
from raftkv.torch._launch.listeners import listening_hosts
from raftkv.torch._launch.processes import answer
from raftkv.torch._launch.rdzv_conf import label
from raftkv.torch._launch.readings import CollectiveReader
from raftkv.training.job_account import conclusion, first_cause, line_of, loopback_names, printable, why_failed
from raftkv.training.round_end.compat import end_of

RESOLVE_S = 1.0
CAUSE_S = 5.0
COMPARE_S = 2.0
"""How long the agent of a failed job waits for other nodes: to report the cause, and to report the same error."""


class Diagnosis:
    """For one agent."""

    def __init__(self, host: str, options: Options, *, max_nodes: int) -> None:
        """Raises ConfigError."""
        self._enabled = options["diagnosis"] != "off"
        self._shares_texts = options["diagnosis"] == "cluster"
        self._tests_links = self._enabled and max_nodes > 1
        checks = [each.partition("?")[0].strip() for each in options.text("health_check").split(";")]
        self._exclusion_s: float | None = options["health_check_cool_down"] if "network" in checks else None
        self.workers = WorkerDiagnosis(socket.gethostname() if host == "localhost" else host)
        self.running: Callable[[], Mapping[int, int]] = dict
        """Returns the ids of the workers' processes that have not ended, by local rank."""
        self.suspicion: WorkerFailure | None = None
        """What the workers showed when another node ended their round. It uses up no restart."""
        self.reader = CollectiveReader(self.workers, self._processes, options)
        self.has_master_addr: bool = options["master_addr"] == "rank0"
        """Whether MASTER_ADDR is that of rank 0."""
        self.keeps_history = True
        """Whether the cluster outlasts the job."""
        self._printed: End | None = None
        self._hinted = False
        self._concluded = False

    def observe_workers(self) -> None:
        """Call it before the first ones start. Idempotent."""
        if self._enabled:
            self.workers.open()

    @asynccontextmanager
    async def serving(self, client: Client, participant: Participant) -> AsyncIterator[None]:
        """Tests links, reports standstills, and answers `raftkv job stacks`. Enter it before the first join."""
        async with AsyncExitStack() as stack:
            if self._tests_links:
                with suppress(OSError, ValueError):  # the node stays untested
                    address = await asyncio.wait_for(asyncio.to_thread(workers_address, client.endpoints), RESOLVE_S)
                    tester = LinkTester(participant, self._exclusion_s, self._listening)
                    await stack.enter_async_context(tester.serving(address))
            if self._shares_texts:
                answering = answer_requests(client, participant, lambda request: answer(self.workers, self.running(), request))
                stack.callback(asyncio.get_running_loop().create_task(answering, name="requests for stacks").cancel)
            watching = self.reader.watch(participant)
            stack.callback(asyncio.get_running_loop().create_task(watching, name="readings of collectives").cancel)
            yield

    def _processes(self) -> Mapping[int, int]:
        return self.running()

    def _listening(self) -> set[str]:
        return listening_hosts([worker_behind(pid) for pid in self.running().values()])

    def begin_round(self, ranks: Sequence[int]) -> None:
        """`ranks`: the global ones of the workers that are about to start."""
        self.suspicion = None
        self.running = dict
        self.workers.begin_round(ranks)

    def examine(self, participant: Participant) -> None:
        """Sets `suspicion` if the worker of another node has ended the round, and reports the readings if no cause is known. Blocks."""
        self._find_suspicion(participant)
        status, world = participant.status, participant.round
        if status is not None and world is not None and status.token != world.token and status.needs_readings:
            self.report_readings(participant, self.suspicion)

    def report_readings(self, participant: Participant, own: WorkerFailure | None) -> None:
        """Call it after a failure, before the workers are stopped. No-op if this node has a clear cause. Blocks."""
        if self._enabled and (own is None or own.evidence >= Evidence.ABORT):
            self.reader.report_final(participant, own)

    def _find_suspicion(self, participant: Participant) -> None:
        status, world = participant.status, participant.round
        if status is None or world is None or status.token == world.token or self.suspicion is not None:
            return
        if status.outcome != pb.FAILED and end_of(status).kind != End.WORKER_FAILED:
            return
        found = self.workers.first_failure({}, self.running(), search=_lacks_cause(status))
        if found is None or found.evidence == Evidence.LOST_PEER:
            if status.outcome == pb.FAILED and not self._hinted:  # workers that wait for a connection delay the last lines
                self._hinted = True
                for finding in loopback_names(status):
                    log_line(line_of(finding))
            return
        self.suspicion = found
        if status.outcome == pb.FAILED:  # otherwise the next join has it
            with suppress(RaftKVError, TimeoutError):
                run_on_loop(asyncio.wait_for(self.report(participant, found, fatal=True), CAUSE_S))

    def shared(self, participant: Participant, failure: WorkerFailure | None) -> WorkerFailure:
        """Returns what the cluster may know of a failure, and adds its exception to the participant's next requests."""
        facts = None if failure is None else failure.facts
        failure = failure or WorkerFailure("", 0.0)
        if not self._shares_texts:
            failure = failure._replace(error="")
        error = "" if failure.evidence == Evidence.LOST_PEER else failure.error
        channel_of(participant).set_error(error, on_all_workers=failure.on_all_workers, facts=facts)
        return failure

    async def report(self, participant: Participant, failure: WorkerFailure, *, fatal: bool = False) -> None:
        """As `Participant.fail`. A failure with a `fatal_code` is always fatal."""
        failure = self.shared(participant, failure)
        if failure.fatal_code and participant.round is not None:
            request = pb.ReportRequest(token=participant.round.token, kind=pb.ReportRequest.FATAL, reason=failure.text[:1000])
            request.exit_code = failure.fatal_code
            await channel_of(participant).report(request)
        else:
            await participant.fail(failure.text, fatal=fatal, failed_at=failure.at)

    def explain_end(self, participant: Participant) -> None:
        """Prints the reason of a round as it is known so far. torch logs a restart only at a level that is off by default."""
        status, world = participant.status, participant.round
        if status is None or world is None or status.phase == pb.CLOSED or status.paused or status.token == world.token:
            return
        self._printed = end_of(status)
        log_line(f"round {world.number} has ended: {printable(first_cause(status))}")
        if any(each.kind == End.DIED for each in (self._printed, *self._printed.others)):
            log_line(
                f"a node also counts as dead if it stands still for {channel_of(participant).ttl_s} s, as in a suspended job. "
                f"To outlast that without a restart, raise {label('ttl')}"
            )

    def explain_cause(self, status: pb.JobStatus | None) -> None:
        """Call it when the next world has formed, because all nodes have then reported."""
        if status is None or self._printed is None or not status.token:
            return
        end = end_of(status)
        if end != self._printed and end.kind in {End.WORKER_FAILED, End.SAME_ERROR, End.DIED}:
            log_line(printable(conclusion(status)))
        if status.places:
            log_line(printable(status.places))
        self._printed = None
        for finding in why_failed(status, has_master_addr=self.has_master_addr):
            log_line(line_of(finding))

    async def wait_for_cause(self, participant: Participant, own: WorkerFailure | None) -> None:
        """Gives the other nodes of a failed job a moment to report."""
        status, world = participant.status, participant.round
        if not self._enabled or status is None or world is None or world.world_size == 1 or status.outcome != pb.FAILED:
            return
        with suppress(RaftKVError, TimeoutError):
            status = await asyncio.wait_for(participant.until(lambda newer: not _lacks_cause(newer)), CAUSE_S)
            if own is not None and own.error and _is_reported(own, status):
                await asyncio.wait_for(participant.until(lambda newer: end_of(newer).kind == End.SAME_ERROR), COMPARE_S)

    def print_last_lines(self, status: pb.JobStatus | None, own: WorkerFailure | None) -> None:
        """For an agent that ends with an error. Under torchrun they follow torch's traceback."""
        if status is None or not self._enabled or self._concluded:
            return
        self._concluded = True
        findings = why_failed(status, has_master_addr=self.has_master_addr, keeps_history=self.keeps_history)
        lines = [line_of(each) for each in findings]
        is_known = own is None or own.evidence == Evidence.LOST_PEER or _is_reported(own, status)
        follows_wait = end_of(status).wait or end_of(status).gave_up
        if follows_wait and status.outcome != pb.FAILED:
            lines.append(printable(conclusion(status, " of the last round")))
        no_errors = (Evidence.EARLY_END, Evidence.ABORT, Evidence.LOST_PEER) if follows_wait else (Evidence.EARLY_END,)
        if own is not None and own.evidence not in no_errors and (status.outcome != pb.FAILED or not is_known):
            lines.insert(0, f"on this node: {own.text}")
        if status.places and status.outcome != pb.FAILED:
            lines.insert(0, printable(status.places))
        if own_places := self.reader.private_places(status):
            lines.insert(0, f"on this node: {own_places}")
        if lines and under_torchrun():
            atexit.register(log_line, "\nraftkv: ".join(lines))
        elif lines:
            log_line("\nraftkv: ".join(lines))


def _is_reported(own: WorkerFailure, status: pb.JobStatus) -> bool:
    """Whether the job's last line has this node's error already."""
    end = end_of(status)
    return (end.text or end.consequence.text).endswith(own.error or own.summary)


def _lacks_cause(status: pb.JobStatus) -> bool:
    end = end_of(status)
    awaits_verdict = status.needs_readings and not status.places and not end.wait
    return (end.evidence in {Evidence.LOST_PEER, Evidence.ABORT} or awaits_verdict) and not status.link_problem
