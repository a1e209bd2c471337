"""What a request to join means: a new node, a new process of a node, a member that ends its world, or a repetition."""

from raftkv.errors import (
    InvalidArgumentError,
    JobInUseError,
)
from raftkv.pb.rendezvous import (
    CLOSED,
    JobSettings,
    JoinRequest,
)
from raftkv.server.state.jobs import admission
from raftkv.server.state.jobs.job import WORKER_FAILED, Cause, Job, JobNode, encode
from raftkv.server.state.jobs.keys import head_key
from raftkv.server.state.jobs.state_machine import JobStateMachine
from raftkv.server.state.jobs.writer import JobWriter

MAX_SCHEDULER_JOBS = 16
"""Those whose attempts a job remembers."""


class Joins:
    """Applies joins."""

    def __init__(self, machine: JobStateMachine, writer: JobWriter) -> None:
        self._machine = machine
        self._writer = writer

    def join(self, job: Job, request: JoinRequest) -> bool:
        """Returns False if the node is excluded. Raises InvalidArgumentError if it does not match the job."""
        if job.legacy and job.settings != request.settings:
            raise InvalidArgumentError(f"raftkv: job {request.job} was begun with other settings than {request.node} has")
        if admission.is_excluded(job, request):
            return False
        if admission.is_later_attempt(job, request):
            if job.members:  # they may not have seen their outcome yet
                raise JobInUseError
            admission.check_takeover(job, request)  # a request that is rejected must change nothing
            self._machine.reopen(job, same_run=True)
        if job.phase == CLOSED:
            admission.check_success(job, request)
            return True
        known = job.members.get(request.node)
        replaces = known is not None and known.incarnation != request.incarnation
        takes_over = not job.legacy and admission.is_vacant(job, request) and (known is None or replaces)
        if not job.legacy and not takes_over:
            self._match(job, request, admission.settings_of(request))
        if takes_over:
            admission.check_takeover(job, request)
        if replaces:
            self._machine.drop(job, request.node, "was started anew", failed=True)
            known = None
            if not job.legacy and admission.is_excluded(job, request):  # for the failure of its last process
                return False
        self._enter(job, request, known, takes_over=takes_over)
        return True

    def _enter(self, job: Job, request: JoinRequest, known: JobNode | None, *, takes_over: bool) -> None:
        if known is not None and not self._joins_next_round(job, request):
            if known.lease != request.lease and request.node in job.members:
                self._machine.move(job, known, request.lease)
            return
        if job.phase == CLOSED:
            return
        if takes_over:
            resized = admission.sizes_of(admission.settings_of(request)) != admission.sizes_of(job.settings)
            if resized or request.program != job.program:
                job.sizes = []
                self._machine.trials.clear(job)
            job.settings, job.has_all_settings = admission.settings_of(request), True
            job.program, job.warning = request.program, ""
            if admission.has_foreign_checkpoints(job, admission.launcher_of(request)):  # it has `reopen`
                self._machine.set_run(job, None)
            self._machine.write(job)
        if (not request.keep_paused) if job.paused else takes_over:
            self._machine.gather_anew(job)
        self._record_attempt(job, request)
        self._machine.enter(job, self._member(job, request, known))

    def _record_attempt(self, job: Job, request: JoinRequest) -> None:
        if not request.HasField("attempt"):
            return
        scheduler_job = admission.launcher_of(request).scheduler_job
        attempt = [request.attempt.requeues, request.attempt.step]
        if attempt > job.attempts.get(scheduler_job, []):
            job.attempts[scheduler_job] = attempt
            if len(job.attempts) > MAX_SCHEDULER_JOBS:
                del job.attempts[next(iter(job.attempts))]
            self._writer.put(head_key(job.name), encode(job.row()))

    def _match(self, job: Job, request: JoinRequest, settings: JobSettings) -> None:
        """Compares a node with a job that other nodes run."""
        admission.check_settings(job, request.node, settings)
        warning = admission.check_program(job, request)
        if not job.has_all_settings or (warning and not job.warning):
            job.settings, job.has_all_settings, job.warning = settings, True, warning
            job.program = job.program or request.program
            self._machine.stops.resume(job)  # with the times of these settings
            self._machine.write(job)

    def _joins_next_round(self, job: Job, request: JoinRequest) -> bool:
        """Whether a member joins the next round, rather than repeats its request. The first one to do so ends the world."""
        node, failure = request.node, None
        reason = f"{node} joined again"
        if request.failure:
            failure = Cause(WORKER_FAILED, request.failed_at_ms, node)
            reason = f"worker failed on {node}: {request.failure}"
        in_world = node not in job.ready and job.token == request.after_token
        if in_world and (node in job.stopped or (job.works(node) and job.stopping and failure is None)):
            self._machine.stop(job, node, gone=True)
        elif in_world and job.works(node):
            self._machine.restart(job, reason, failure)
        elif failure is not None and job.cause is not None and node in job.awaited and job.last_token == request.after_token:
            self._machine.blame(job, reason, failure)
        if request.error and node in job.awaited and job.last_token == request.after_token:
            self._machine.count_error(job, node, request.error, on_all_workers=request.error_on_all_workers)
        return node in job.awaited

    def _member(self, job: Job, request: JoinRequest, known: JobNode | None) -> JobNode:
        return JobNode(
            {
                "node": request.node,
                "incarnation": request.incarnation,
                "lease": request.lease,
                "address": request.address,
                "data": request.data,
                "segments": request.segments,
                "slot": request.slot,
                "sequence": self._writer.revision,
                "round": job.round,
                "survivor": known is not None,
                "since": known.since if known is not None else 0 if job.legacy else self._writer.revision,
                "machine": request.machine,
                "temporary_name": request.temporary_name and bool(request.machine),  # stored only with a machine
                "workers": request.local_world_size,
                "role": request.role,
                "command": request.command,
                "link": request.link,
                "loopback": request.loopback,
                "error_token": 0 if known is None else known.error_token,
                "reported": 0 if known is None else known.reported,
            }
        )
