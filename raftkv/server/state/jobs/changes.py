"""What each request of a client means for its job: when it is rejected, and which event of the state machine it is."""

from collections.abc import Callable
from typing import Any

from raftkv.errors import (
    InvalidArgumentError,
    JobInUseError,
    JobNotFoundError,
    LeaseNotFoundError,
    NodeReplacedError,
    RoundOverError,
)
from raftkv.pb.rendezvous import (
    CLOSED,
    EXCLUDED,
    GATHERING,
    AcknowledgePreemptionRequest,
    AnnounceRequest,
    BarrierRequest,
    BarrierResponse,
    CancelBarrierRequest,
    CloseRequest,
    DiscardRequest,
    ExcludeRequest,
    HandOverRequest,
    JoinRequest,
    LeaveRequest,
    Outcome,
    PreemptRequest,
    ReadmitRequest,
    RemoveRequest,
    ReopenRequest,
    ReportRequest,
    Standing,
)
from raftkv.server.state.jobs import admission, links, trials
from raftkv.server.state.jobs.job import REPORTED, WORKER_FAILED, Cause, Job
from raftkv.server.state.jobs.joins import Joins
from raftkv.server.state.jobs.state_machine import JobStateMachine
from raftkv.server.state.jobs.validation import MAX_SIZES
from raftkv.server.state.jobs.writer import JobWriter
from raftkv.server.state.lease import Lessor


class JobChanges:
    """One method for each kind of JobChange. The caller has validated the request, and flushes the writer afterwards."""

    def __init__(
        self,
        jobs: dict[str, Job],
        machine: JobStateMachine,
        writer: JobWriter,
        lessor: Lessor,
        *,
        version: Callable[[], int],
        on_deleted: Callable[[str], None],
    ) -> None:
        """`jobs`: kept up to date here. `version` returns that of the cluster's rules."""
        self._jobs = jobs
        self._machine = machine
        self._writer = writer
        self._lessor = lessor
        self._version = version
        self._on_deleted = on_deleted
        self._joins = Joins(machine, writer)
        self.remark = Standing()
        """What the response to the current request has beyond the job's status."""
        self._handlers: dict[str, Callable[[Any], Job | None]] = {
            "join": self._join,
            "leave": self._leave,
            "report": self._report,
            "close": self._close,
            "reopen": self._reopen,
            "remove": self._remove,
            "exclude": self._exclude,
            "readmit": self._readmit,
            "preempt": self._preempt,
            "acknowledge_preemption": self._acknowledge,
            "barrier": self._barrier,
            "cancel_barrier": self._cancel_barrier,
            "announce": self._announce,
            "discard": self._discard,
            "hand_over": self._hand_over,
        }

    def apply(self, kind: str, request: Any) -> Job | None:
        """Returns the job of the request, or None if it does not exist afterwards."""
        return self._handlers[kind](request)

    def delete(self, name: str) -> None:
        """Forgets a job, whatever its state."""
        self._machine.forget(self._jobs.pop(name))
        self._on_deleted(name)
        self._writer.remove_job(name)

    def _join(self, request: JoinRequest) -> Job:
        if not self._lessor.exists(request.lease):
            raise LeaseNotFoundError
        job = self._jobs.get(request.job) or self._begin(request)
        if not self._joins.join(job, request):
            self.remark.role = EXCLUDED
            self.remark.cooling_down = admission.is_cooling_down(job, admission.names_of(request))
        return job

    def _begin(self, request: JoinRequest) -> Job:
        job = self._jobs[request.job] = Job(request.job, request.settings)
        job.rules = self._version()
        self._machine.begin(job)
        return job

    def _warn(self, job: Job, text: str) -> None:
        if not job.legacy:
            self.remark.warning = text

    def _leave(self, request: LeaveRequest) -> Job | None:
        job = self._jobs.get(request.job)
        member = None if job is None else job.members.get(request.node)
        if job is not None and member is not None and member.incarnation == request.incarnation:
            is_last = len(job.members) == 1
            self._machine.drop(job, request.node, f"left: {request.reason}" if request.reason else "left", failed=False)
            if request.preempted and is_last and job.phase == GATHERING:
                self._machine.pause(job)
        return job

    def _report(self, request: ReportRequest) -> Job:
        job = self.job(request.job)
        node = request.node
        why = f"{node} failed: {request.reason}" if request.reason else f"{node} failed"
        member = job.members.get(node)
        if request.incarnation and member is not None and member.incarnation != request.incarnation:
            raise NodeReplacedError
        in_last_world = member is not None and job.last_token == request.token and node not in job.ready
        if request.kind == ReportRequest.FATAL and in_last_world and node not in job.succeeded:
            self._machine.fail(job, why, Cause(WORKER_FAILED, request.failed_at_ms, node))
            if job.phase == CLOSED and node in job.members:
                self._machine.count_error(job, node, request.error, on_all_workers=request.error_on_all_workers)
            return job
        if request.kind == ReportRequest.LINKS and job.rules >= 6:
            if links.record(job, node, request.link_tests):
                self._machine.write(job)
            return job
        if request.kind == ReportRequest.STACKS and job.rules >= 6:
            job.stacks_lease = request.stacks_lease
            self._machine.write(job)
            return job
        if request.kind == ReportRequest.SIZES and job.rules >= 3:
            return self._limit_sizes(job, request)
        if request.kind == ReportRequest.TRAINING and job.rules >= 6:
            return self._record_sizes(job, request)
        return self._report_in_world(job, request, why)

    def _report_in_world(self, job: Job, request: ReportRequest, why: str) -> Job:
        node = request.node
        if job.token != request.token or not job.works(node):
            raise RoundOverError
        self._machine.progress(job, request.step)
        if request.kind == ReportRequest.SUCCESS:
            self._machine.succeed(job, node)
        elif request.kind == ReportRequest.FAILURE and request.failed_at_ms and not job.legacy:
            cause = Cause(WORKER_FAILED, request.failed_at_ms, node)
            self._machine.restart(job, f"worker failed on {node}: {request.reason}", cause)
        elif request.kind == ReportRequest.FAILURE and request.going_back and job.rules >= 6:
            self._machine.go_back(job, node, why)
        elif request.kind == ReportRequest.FAILURE:
            self._fail(job, node, why)
        elif request.kind == ReportRequest.STOPPABLE and not job.legacy and not job.stoppable:
            job.stoppable = True
            self._machine.write(job)
        return job

    def _limit_sizes(self, job: Job, request: ReportRequest) -> Job:
        """Accepted until the next world forms, because a newcomer may just have ended that of the worker."""
        if job.phase == CLOSED or job.last_token != request.token:
            raise RoundOverError
        admitted = admission.sizes_of(job.settings)
        sizes = sorted({size for size in request.sizes if size in admitted})
        if len(sizes) > MAX_SIZES:
            raise InvalidArgumentError(f"raftkv: a job can be limited to at most {MAX_SIZES} sizes")
        self._machine.limit_sizes(job, sizes)
        return job

    def _record_sizes(self, job: Job, request: ReportRequest) -> Job:
        """Accepted until the next world forms, which is when a trial is judged."""
        if job.phase == CLOSED or job.last_token != request.token:
            raise RoundOverError
        trained = request.trained_sizes[-MAX_SIZES:]
        whole_batch = request.sizes[:MAX_SIZES] or job.whole_batch_sizes
        is_elastic = job.settings.min_nodes < job.settings.max_nodes
        if is_elastic and (trained, whole_batch) != (job.trained_sizes, job.whole_batch_sizes):
            job.trained_sizes = trained
            job.whole_batch_sizes = whole_batch
            self._machine.write(job)
        if job.training_token != request.token and trials.fallback_size(job):
            job.training_token = request.token
            self._machine.write(job)
        return job

    def _fail(self, job: Job, node: str, why: str) -> None:
        failing = self._machine.exclusions.count(job, node)
        self._machine.open_round(job, why, Cause(REPORTED, node=node))
        if failing and job.phase != CLOSED:
            self._machine.exclude_failing(job, failing, node)
            self._machine.write(job)

    def _close(self, request: CloseRequest) -> Job:
        job = self.job(request.job)
        if job.phase != CLOSED:
            outcome = request.outcome if request.outcome in Outcome.values() and request.outcome else Outcome.CANCELED
            self._machine.close(job, outcome, request.reason)
        return job

    def _reopen(self, request: ReopenRequest) -> Job:
        job = self.job(request.job)
        canceled = job.outcome == Outcome.CANCELED and not request.only_failed
        if job.outcome == Outcome.FAILED or canceled or (job.outcome == Outcome.SUCCEEDED and request.succeeded):
            self._machine.reopen(job, same_run=request.same_run)
        elif job.phase != CLOSED and not request.only_failed:
            self._warn(job, f"job {job.name} is not closed")
        return job

    def _remove(self, request: RemoveRequest) -> None:
        job = self.removable(request.job)
        self._machine.moved[job.name] = job
        self.delete(job.name)

    def _exclude(self, request: ExcludeRequest) -> Job:
        job = self.job(request.job)
        if job.phase != CLOSED:
            nodes = admission.nodes_named(job, request.node)
            if not nodes:
                self._warn(job, f"job {job.name} has no node or machine named {request.node}: it is excluded if it joins later")
            self._machine.exclude(job, request.node, nodes, request.reason, request.cool_down_ms)
        return job

    def _readmit(self, request: ReadmitRequest) -> Job:
        job = self.job(request.job)
        if request.node in job.excluded:
            self._machine.exclusions.readmit(job, request.node)
        else:
            self._warn(job, f"{request.node} is not excluded from job {job.name}")
        return job

    def _preempt(self, request: PreemptRequest) -> Job:
        job = self.job(request.job)
        if not job.token or request.token not in {0, job.token}:
            raise RoundOverError
        named = admission.nodes_named(job, request.node) if request.node and not job.legacy else []
        nodes = [node for node in named if node not in job.ready]
        if request.node and not nodes:
            self._warn(
                job, f"the world of job {job.name} has no node or machine named {request.node}: all nodes save and go on"
            )
        self._machine.preempt(job, request, nodes)
        return job

    def _acknowledge(self, request: AcknowledgePreemptionRequest) -> Job:
        job = self.job(request.job)
        noticed = job.preemption is not None or request.leaving or request.returning
        if not job.token or job.token != request.token or not job.works(request.node) or not noticed:
            raise RoundOverError
        self._machine.acknowledge(job, request)
        return job

    def _barrier(self, request: BarrierRequest) -> Job:
        job = self._in_world(request.job, request.node, request.token)
        self._machine.barriers.arrive(job, request)
        return job

    def _cancel_barrier(self, request: CancelBarrierRequest) -> Job:
        job = self.job(request.job)
        if not job.token or job.token != request.token:
            raise RoundOverError
        self._machine.barriers.fail(job, request.name, BarrierResponse.CANCELED, request.reason)
        return job

    def _announce(self, request: AnnounceRequest) -> Job:
        job = self.job(request.job)
        if request.HasField("earlier"):
            self._machine.checkpoints.adopt(job, request)
            return job
        known = job.checkpoints.get(request.step)
        if job.planned_stop and known is not None and known.token == request.token:
            return job  # a periodic checkpoint of the last step may end a stop before the loop announces that step again
        job = self._in_world(request.job, request.node, request.token)
        if self._machine.checkpoints.announce(job, request):
            self._machine.progress(job, request.step)
            self._machine.consider_stop(job)
        return job

    def _hand_over(self, request: HandOverRequest) -> Job:
        job = self.job(request.job)
        self._machine.handovers.apply(job, request)
        if job.phase == GATHERING:
            self._machine.consider(job)
        return job

    def _discard(self, request: DiscardRequest) -> Job:
        job = self.job(request.job)
        if not self._machine.checkpoints.discard(job, request.step):
            self._warn(job, f"job {job.name} has no checkpoint of step {request.step}")
        return job

    def _in_world(self, name: str, node: str, token: int) -> Job:
        """Returns the job if its running world has this token and node. Raises JobNotFoundError, RoundOverError."""
        job = self.job(name)
        if not token or job.token != token or job.world is None or node not in job.world.ranks:
            raise RoundOverError
        return job

    def removable(self, name: str) -> Job:
        """Returns a job that is closed or has no nodes. Raises JobNotFoundError, JobInUseError."""
        job = self.job(name)
        if job.phase != CLOSED and job.members:
            raise JobInUseError
        return job

    def job(self, name: str) -> Job:
        """Raises JobNotFoundError."""
        job = self._jobs.get(name)
        if job is None:
            raise JobNotFoundError
        return job
