"""What an agent reports and prints about failures. It only observes, so none of its errors reaches the job."""

import asyncio
import atexit
import socket
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress

from raftkv.client import Client
from raftkv.client.jobs.links import LinkTester, workers_address
from raftkv.client.jobs.live_stacks import answer_requests
from raftkv.client.jobs.options import Options
from raftkv.client.jobs.participant import Participant, channel_of
from raftkv.client.loop_thread import run_on_loop
from raftkv.errors import RaftKVError
from raftkv.job_account import (
    CONNECTION_ERROR,
    SAME_ERROR,
    Evidence,
    first_cause,
    line_of,
    loopback_names,
    printable,
    why_failed,
)
from raftkv.log_line import log_line
from raftkv.pb import rendezvous as pb
from raftkv.preloaded.server import worker_behind
from raftkv.torch._launch.failures import WorkerDiagnosis, WorkerFailure
from raftkv.torch._launch.launcher import under_torchrun
from raftkv.torch._launch.listeners import listening_hosts
from raftkv.torch._launch.readings import CollectiveReader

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
        self._reader = CollectiveReader(
            self.workers, self._processes, options["standstill_after"], shares_places=self._shares_texts
        )
        self._printed = ""
        self._hinted = False
        self._concluded = False

    def observe_workers(self) -> None:
        """Call it once, before the first ones start."""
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
                answering = answer_requests(client, participant, lambda: self.workers.stacks(self.running()))
                stack.callback(asyncio.get_running_loop().create_task(answering, name="requests for stacks").cancel)
            if self._enabled:
                watching = self._reader.watch(participant)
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
            self._reader.report_final(participant)

    def _find_suspicion(self, participant: Participant) -> None:
        status, world = participant.status, participant.round
        if status is None or world is None or status.token == world.token or self.suspicion is not None:
            return
        if status.outcome != pb.FAILED and not status.reason.startswith("worker failed"):
            return
        found = self.workers.first_failure({}, self.running(), search=_lacks_cause(status))
        if found is None or found.evidence is Evidence.LOST_PEER:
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
        failure = failure or WorkerFailure("", 0.0)
        if not self._shares_texts:
            failure = failure._replace(error="")
        error = "" if failure.evidence is Evidence.LOST_PEER else failure.error
        channel_of(participant).set_error(error, on_all_workers=failure.on_all_workers)
        return failure

    async def report(self, participant: Participant, failure: WorkerFailure, *, fatal: bool = False) -> None:
        """As `Participant.fail`. A failure with a `fatal_code` is always fatal."""
        failure = self.shared(participant, failure)
        if failure.fatal_code and participant.round is not None:
            request = pb.ReportRequest(token=participant.round.token, kind=pb.ReportRequest.FATAL, reason=failure.text[:1000])
            request.exit_code = failure.fatal_code
            await channel_of(participant).report(request)
        else:
            await participant.fail(failure.text, fatal=fatal, failed_at=failure.failed_at)

    def explain_end(self, number: int, status: pb.JobStatus) -> None:
        """Prints the reason of a round as it is known so far."""
        self._printed = status.reason
        log_line(f"round {number} has ended: {printable(first_cause(status.reason))}")

    def explain_cause(self, status: pb.JobStatus | None) -> None:
        """Call it when the next world has formed, because all nodes have then reported."""
        if status is None or not self._printed or not status.token:
            return
        if status.reason != self._printed and (
            status.reason.startswith("worker failed") or SAME_ERROR in status.reason or " died" in status.reason
        ):
            log_line(f"first cause: {printable(first_cause(status.reason))}")
        if status.places:
            log_line(printable(status.places))
        self._printed = ""
        for finding in why_failed(status):
            log_line(line_of(finding))

    async def wait_for_cause(self, participant: Participant, own: WorkerFailure | None) -> None:
        """Gives the other nodes of a failed job a moment to report."""
        status, world = participant.status, participant.round
        if not self._enabled or status is None or world is None or world.world_size == 1 or status.outcome != pb.FAILED:
            return
        with suppress(RaftKVError, TimeoutError):
            status = await asyncio.wait_for(participant.until(lambda newer: not _lacks_cause(newer)), CAUSE_S)
            if own is not None and own.error and own.error in status.reason:
                await asyncio.wait_for(participant.until(lambda newer: SAME_ERROR in newer.reason), COMPARE_S)

    def print_last_lines(self, status: pb.JobStatus | None, own: WorkerFailure | None) -> None:
        """For an agent that ends with an error. Under torchrun they follow torch's traceback."""
        if status is None or not self._enabled or self._concluded:
            return
        self._concluded = True
        lines = [line_of(each) for each in why_failed(status)]
        is_known = own is None or own.evidence is Evidence.LOST_PEER or (own.error or own.summary) in status.reason
        cause = first_cause(status.reason)
        follows_wait = cause != status.reason
        if follows_wait and status.outcome != pb.FAILED:
            lines.append(f"first cause of the last round: {printable(cause)}")
        no_errors = (Evidence.EARLY_END, Evidence.ABORT, Evidence.LOST_PEER) if follows_wait else (Evidence.EARLY_END,)
        if own is not None and own.evidence not in no_errors and (status.outcome != pb.FAILED or not is_known):
            lines.insert(0, f"on this node: {own.text}")
        if status.places and status.outcome != pb.FAILED:
            lines.insert(0, printable(status.places))
        if own_places := self._reader.private_places(status):
            lines.insert(0, f"on this node: {own_places}")
        if lines and under_torchrun():
            atexit.register(log_line, "\nraftkv: ".join(lines))
        elif lines:
            log_line("\nraftkv: ".join(lines))


def _lacks_cause(status: pb.JobStatus) -> bool:
    is_consequence = CONNECTION_ERROR in status.reason or status.reason.endswith("SIGABRT")
    is_consequence |= status.needs_readings and not status.places and first_cause(status.reason) == status.reason
    return is_consequence and " died; " not in status.reason and not status.link_problem
