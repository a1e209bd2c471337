r"""All training jobs of a cluster: the replicated state behind raftkv.v1.Rendezvous.

    requests of clients, through any node ----------.
    expired leases, in the entry that ends them -----+--> JobStateMachine --> JobWriter: rows and keys --> events
    timeouts and hangs, which the leader proposes --'          \--> JobObserver: watches of the affected nodes

Nothing here reads a clock. The cost of a change does not depend on the number of nodes, except for forming a world and opening a round.
"""

import json
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from operator import attrgetter
from typing import Any, Protocol

from raftkv.errors import (
    InvalidArgumentError,
    JobInUseError,
    JobNotFoundError,
    LeaseNotFoundError,
    NodeReplacedError,
    NotLeaderError,
    RequestError,
    RoundOverError,
    TooManyJobsError,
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
    CheckpointShard,
    CloseRequest,
    DiscardRequest,
    ExcludeRequest,
    Goodput,
    HandOverRequest,
    JobChange,
    JobRules,
    JobTimeouts,
    JobTimer,
    JoinRequest,
    LeaveRequest,
    NodeReportRequest,
    NodeReports,
    NodeReportsResult,
    Outcome,
    PreemptRequest,
    ReadmitRequest,
    Rejoin,
    RemoveRequest,
    RendezvousResponse,
    ReopenRequest,
    ReportRequest,
    RoundEnd,
    Standing,
)
from raftkv.server.state.jobs import admission, failures, handovers, history, retention, rules, stops
from raftkv.server.state.jobs.job import REPORTED, WORKER_FAILED, Cause, Job, World, encode, read_settings
from raftkv.server.state.jobs.joins import Joins
from raftkv.server.state.jobs.keys import goodput_key, head_key, member_key, world_key
from raftkv.server.state.jobs.reader import read_jobs
from raftkv.server.state.jobs.state_machine import JobStateMachine
from raftkv.server.state.jobs.status import fill_job_status, fill_node_status
from raftkv.server.state.jobs.timers import Timer, Timers
from raftkv.server.state.jobs.validation import MAX_SIZES, check_change, check_report
from raftkv.server.state.jobs.writer import RULES, JobWriter
from raftkv.server.state.lease import Lessor
from raftkv.server.state.mvcc import Event, MvccStore, SlicedWork
from raftkv.server.state.mvcc.sliced_work import SLICE_ROWS, begin
from raftkv.server.storage.overlay import Overlay

Changed = tuple[RendezvousResponse, Sequence[Event]]


class JobObserver(Protocol):
    """Receives changes of jobs. Its methods must not change replicated state."""

    def changed(self, jobs: Iterable[str], nodes: Iterable[tuple[str, str]]) -> None:
        """The status has changed for all nodes of `jobs`, and for each (job, node) in `nodes`."""
        ...

    def reloaded(self) -> None:
        """A snapshot has replaced all jobs."""
        ...


class _NoObserver:
    def changed(self, jobs: Iterable[str], nodes: Iterable[tuple[str, str]]) -> None:
        """No-op."""

    def reloaded(self) -> None:
        """No-op."""


class JobStore:
    """All jobs. Call `load` first, and again after a snapshot is installed."""

    def __init__(self, state: Overlay, store: MvccStore, lessor: Lessor) -> None:
        self._lessor = lessor
        self._writer = JobWriter(state, store)
        self._jobs: dict[str, Job] = {}
        self.groups = retention.JobGroups()
        self._by_lease: dict[int, dict[tuple[str, str], None]] = {}
        self.timers = Timers()
        self._machine = JobStateMachine(self._writer, self.timers, self._by_lease)
        self.observer: JobObserver = _NoObserver()
        self.on_moved: Callable[[Job], None] = lambda _: None
        """Called when the status of a job has changed for all of its nodes. It must not change replicated state."""
        self.rules = JobRules(max_jobs=rules.MAX_JOBS)
        self._joins = Joins(self._machine, self._writer)
        self._remark = Standing()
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

    # --- queries ---------------------------------------------------------------------------------------------------

    @property
    def jobs(self) -> Mapping[str, Job]:
        """By name; read-only."""
        return self._jobs

    def standing(self, name: str, node: str) -> Standing:
        """Returns the status of a job, with the role and rank of `node` if it is given."""
        standing = Standing()
        self._fill(standing, self._jobs.get(name), name, node)
        return standing

    @staticmethod
    def _fill(standing: Standing, job: Job | None, name: str, node: str) -> None:
        if job is None:
            standing.job = name
            return
        fill_job_status(standing, job)
        if node:
            fill_node_status(standing, job, node)

    def rank_if_unchanged(self, request: JoinRequest) -> int | None:
        """Returns the last rank of a survivor that joins the open round with everything as in its last join, so that `rejoin` has
        the effect of this request; otherwise None. This stays true while the node is awaited.
        """
        job, node = self._jobs.get(request.job), request.node
        if job is None or job.phase != GATHERING or job.world is None or job.last_token != request.after_token:
            return None
        member = job.awaited.get(node)
        if member is None or not member.repeats(request) or job.paused:
            return None
        if job.settings != (request.settings if job.legacy else admission.settings_of(request)):
            return None
        if job.rules >= 4 and (member.workers, member.role) != (request.local_world_size, request.role):
            return None
        # Only a likelier cause than the known one has an effect, and the known one only gives way to likelier ones.
        if request.failure and job.cause is not None and Cause(WORKER_FAILED, request.failed_at_ms, node) < job.cause:
            return None
        return job.world.ranks[node]

    def world(self, job: Job, round_number: int) -> World | None:
        """Returns the world of a round (0: of the last one), or None if it never formed or is not kept any more."""
        if job.world is None or round_number in {0, job.world.round}:
            return job.world
        row = self._writer.read(world_key(job.name, round_number))
        return None if row is None else World(json.loads(row))

    def shards(self, job: Job, step: int, rank: int | None = None) -> Iterator[CheckpointShard]:
        """Yields the shards of a checkpoint by rank, or those of one rank."""
        return self._machine.checkpoints.shards(job, step, rank)

    def history(self, job: Job) -> list[RoundEnd]:
        """Returns why the last rounds ended, the oldest first."""
        rounds = list(history.read(self._writer, job))
        if rounds and job.phase == GATHERING:
            rounds[-1].reason = job.reason  # it may change until the next world forms
        return rounds

    def disconnected(self, is_disconnected: Callable[[int], bool]) -> Iterator[Timer]:
        """For the leader, which knows that of each lease: yields the nodes to drop before their leases end, one for each job."""
        for job in self.groups.running.values():
            if job.handover is not None and job.handover.witness and job.token:
                for node, member in job.members.items():
                    if is_disconnected(member.lease) and handovers.is_suspect(job, node):
                        yield Timer(job.name, JobTimer.DISCONNECTED, node, job.token)
                        break

    # --- changes, in the log's order -------------------------------------------------------------------------------

    def set_rules(self, request: JobRules) -> tuple[None, Sequence[Event]] | SlicedWork[tuple[None, Sequence[Event]]]:
        """Moves on to newer rules, or changes the limit of jobs."""
        return begin(self._set_rules(request))

    def _set_rules(self, request: JobRules) -> SlicedWork[tuple[None, Sequence[Event]]]:
        # Any member may propose rules, so an entry with version 1 may follow one with version 2.
        version = max(request.version, self.rules.version) if self.rules.version >= 2 else request.version
        for number, job in enumerate(self._jobs.values(), start=1):
            job.rules = version
            self.groups.update(job)
            # Under the legacy rules these two may differ from the row, and so from a replica that has restarted.
            stored = json.loads(self._writer.read(head_key(job.name)) or "")
            job.settings, job.failures = read_settings(stored["settings"]), stored["failures"]
            self.observer.changed([job.name], ())
            if number % SLICE_ROWS == 0:
                yield
        self.rules = JobRules(version=version, max_jobs=request.max_jobs)
        self._writer.put_row(RULES, encode({"version": version, "max_jobs": request.max_jobs}))
        return None, ()

    def apply(self, change: JobChange) -> Changed | SlicedWork[Changed]:
        """Applies a client's request.

        Raises:
            InvalidArgumentError: the request is invalid.
            LeaseNotFoundError: the node's lease has ended.
            JobNotFoundError, JobInUseError, TooManyJobsError, RoundOverError: see each of them.
        """
        kind = change.WhichOneof("change")
        if kind is None or rules.CHANGE_SINCE.get(kind, 0) > self.rules.version:
            raise InvalidArgumentError("raftkv: a change of a kind that this version does not know")
        request = getattr(change, kind)
        if self.rules.version < rules.VERSION:
            rules.clear_newer_fields(request, self.rules.version)
        check_change(request)
        if kind == "join" and request.job not in self._jobs and len(self._jobs) >= self.rules.max_jobs:
            return begin(self._evict_and_join(request))
        return begin(self._remove_in_slices(request)) if kind == "remove" else self._change(kind, request)

    def _evict_and_join(self, request: JoinRequest) -> SlicedWork[Changed]:
        """Before version 4 of the rules both share a revision, so the keys cannot be deleted in slices."""
        if not self._lessor.exists(request.lease):
            raise LeaseNotFoundError
        unneeded = yield from retention.least_needed(self._jobs.values())
        if unneeded is None or not self.rules.version:
            raise TooManyJobsError
        events: Sequence[Event] = ()
        if self.rules.version >= 4:
            events = yield from self._writer.empty_job(unneeded.name)
        self._remove(RemoveRequest(job=unneeded.name))
        response, later = self._change("join", request)
        return response, [*events, *later]

    def _remove_in_slices(self, request: RemoveRequest) -> SlicedWork[Changed]:
        events = yield from self._writer.empty_job(self._removable(request.job).name)
        response, later = self._change("remove", request)
        assert not later, "a removal changes only the keys of its job"
        return response, events

    def _change(self, kind: str, request: Any) -> Changed:
        job = self._handlers[kind](request)
        if job is not None and job.phase == CLOSED:  # its checkpoints can change without its status
            self.groups.update(job)
        response = RendezvousResponse()
        self._fill(response.standing, job, request.job, getattr(request, "node", ""))
        response.standing.MergeFrom(self._remark)
        self._remark.Clear()
        events = self._flush()
        response.header.revision = self._writer.settled
        return response, events

    def apply_reports(self, reports: NodeReports) -> tuple[NodeReportsResult, Sequence[Event]]:
        """Applies each report as if it had an entry of its own, and so with its own revision."""
        if self.rules.version < 4:
            raise InvalidArgumentError("raftkv: a change of a kind that this version does not know")
        result = NodeReportsResult()
        events: list[Event] = []
        for position, report in enumerate(reports.each):
            try:
                events += self._apply_report(self._job(reports.job), report)
            except RequestError as error:
                result.rejections.add(position=position, code=error.code, error=str(error))
        return result, events

    def _apply_report(self, job: Job, report: NodeReportRequest) -> Sequence[Event]:
        kind, request = check_report(report)
        if request.job != job.name:  # the user's permission was checked for that one
            raise InvalidArgumentError("raftkv: the reports of an entry belong to one job")
        member = job.members.get(request.node)
        if member is not None and member.incarnation != report.incarnation:
            member = None
        if member is not None and report.sequence <= member.reported:
            return ()
        self._handlers[kind](request)
        self._remark.Clear()
        if job.phase == CLOSED:
            self.groups.update(job)
        events = self._flush()
        if member is not None and member.node in job.members and job.name in self._jobs:
            member.reported = report.sequence
            self._writer.put_row(member_key(job.name, member.node), member.encode())
        return events

    def rejoin(self, request: Rejoin) -> tuple[None, Sequence[Event]]:
        """Applies the joins for which `rank_if_unchanged` returned these ranks. A node that is not awaited any more is left out: it
        has joined in another way, or has to join anew.
        """
        job = self._jobs.get(request.job)
        if job is None or job.phase != GATHERING or job.world is None or job.last_token != request.token:
            return None, ()
        world = job.world.nodes
        nodes = {world[rank] for rank in request.ranks if rank < len(world) and world[rank] in job.awaited}
        if nodes:
            self._machine.reenter(job, [job.awaited[node] for node in sorted(nodes)])  # as a restarted replica reads their rows
        return None, self._flush()

    def holds(self, lease_ids: Iterable[int]) -> bool:
        """Whether a member is attached to one of these leases."""
        return any(lease_id in self._by_lease for lease_id in lease_ids)

    def leases_ended(self, lease_ids: Iterable[int]) -> Sequence[Event]:
        """Removes the nodes whose leases have ended. The same entry has already deleted the leases and their keys."""
        for lease_id in lease_ids:
            for name, node in sorted(self._by_lease.get(lease_id, ())):
                if node in self._jobs[name].members:  # the death of another node of this lease may have removed it
                    self._machine.drop(self._jobs[name], node, "died", failed=True)
        return self._flush()

    def time_out(self, request: JobTimeouts, term: int) -> tuple[None, Sequence[Event]]:
        """Applies expired timeouts and detected hangs. `term`: that of the log entry.

        Raises:
            NotLeaderError: the leader that proposed the entry was deposed before the entry was appended.
        """
        if request.term != term:
            raise NotLeaderError
        for measured in request.goodputs:
            if measured.job in self._jobs:
                self._jobs[measured.job].goodput = Goodput.FromString(encoded := measured.goodput.SerializeToString())
                self._writer.put_row(goodput_key(measured.job), encode(encoded.hex()))
                self.groups.update(self._jobs[measured.job])
        for message in request.timers:
            timer = Timer(message.job, message.kind, message.subject, message.number)
            if timer in self.timers.running:
                self._expire(timer)
            elif timer.kind == JobTimer.DISCONNECTED:
                self._drop_disconnected(timer)
        for found in request.hangs:
            job = self._jobs.get(found.job)
            if job is not None and job.token and job.token == found.token:
                if found.hang.workers and job.settings.restart_hung:
                    self._machine.handovers.blame(job, found.suspects)
                self._machine.hang(job, found.hang, found.stacks)
        return None, self._flush()

    def _drop_disconnected(self, timer: Timer) -> None:
        job = self._jobs.get(timer.job)
        if job is not None and job.token == timer.number and handovers.is_suspect(job, timer.subject):
            self._machine.drop(job, timer.subject, "died", failed=True)

    def _expire(self, timer: Timer) -> None:
        job = self._jobs[timer.job]
        if timer.kind == JobTimer.LAST_CALL:
            self._machine.form(job)
        elif timer.kind == JobTimer.COOL_DOWN:
            self._machine.exclusions.readmit(job, timer.subject)
        elif timer.kind == JobTimer.SWEEP:
            self._machine.checkpoints.sweep(job, timer.subject)
        elif timer.kind == JobTimer.GROW:
            self._machine.stops.allow_growth(job)
            self._machine.write(job)
        elif timer.kind == JobTimer.STOP:
            late = f"not all nodes had stopped within {stops.timeout_ms(job) / 1000:g} s"
            self._machine.open_round(job, f"{stops.reason(job)}; {late}", None)
        elif timer.kind == JobTimer.HANDOVER:
            self._machine.handovers.expire(job)
            self._machine.consider(job)
        elif timer.kind == JobTimer.BARRIER:
            seconds = job.barriers[timer.subject].timeout_ms / 1000
            self._machine.barriers.fail(
                job, timer.subject, BarrierResponse.TIMED_OUT, f"not all were there within {seconds:g} s"
            )
        else:
            seconds = job.settings.gather_timeout_ms / 1000
            there, needed = len(job.ready), job.min_nodes
            self._machine.close(job, Outcome.FAILED, f"{there} of at least {needed} nodes were there within {seconds:g} s")

    def _flush(self) -> Sequence[Event]:
        """Writes the changes of this entry, and notifies the observer."""
        moved, affected = self._machine.moved, self._machine.affected
        if moved:
            self._drop_closed(moved.values())
        events = self._writer.flush()
        if moved or affected:
            self.observer.changed(list(moved), list(affected))
            for job in moved.values():
                self.on_moved(job)
            moved.clear()
            affected.clear()
        return events

    def _drop_closed(self, moved: Iterable[Job]) -> None:
        kept = [job for job in moved if job.name in self._jobs]
        for job in kept:
            self.groups.update(job)
        if any(job.phase == CLOSED for job in kept):
            for job in self.groups.surplus():
                self._delete(job.name)

    def _delete(self, name: str) -> None:
        job = self._jobs.pop(name)
        self.groups.remove(name)
        self._machine.forget(job)
        self._writer.remove_job(name)

    # --- one method for each request -------------------------------------------------------------------------------

    def _join(self, request: JoinRequest) -> Job:
        if not self._lessor.exists(request.lease):
            raise LeaseNotFoundError
        job = self._jobs.get(request.job) or self._begin(request)
        if not self._joins.join(job, request):
            self._remark.role = EXCLUDED
        return job

    def _begin(self, request: JoinRequest) -> Job:
        job = self._jobs[request.job] = Job(request.job, request.settings)
        job.rules = self.rules.version
        self._machine.begin(job)
        return job

    def _warn(self, job: Job, text: str) -> None:
        if not job.legacy:
            self._remark.warning = text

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
        job = self._job(request.job)
        node = request.node
        why = f"{node} failed: {request.reason}" if request.reason else f"{node} failed"
        member = job.members.get(node)
        if request.incarnation and member is not None and member.incarnation != request.incarnation:
            raise NodeReplacedError
        in_last_world = member is not None and job.last_token == request.token and node not in job.ready
        if request.kind == ReportRequest.FATAL and in_last_world and node not in job.succeeded:
            self._machine.fail(job, why, Cause(WORKER_FAILED, request.failed_at_ms, node))
            return job
        if request.kind == ReportRequest.SIZES and job.rules >= 3:
            return self._limit_sizes(job, request)
        if job.token != request.token or not job.works(node):
            raise RoundOverError
        self._machine.progress(job, request.step)
        if request.kind == ReportRequest.SUCCESS:
            self._machine.succeed(job, node)
        elif request.kind == ReportRequest.FAILURE and request.failed_at_ms and not job.legacy:
            cause = Cause(WORKER_FAILED, request.failed_at_ms, node)
            self._machine.restart(job, f"worker failed on {node}: {request.reason}", cause)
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

    def _fail(self, job: Job, node: str, why: str) -> None:
        failing = failures.count_node(job, node)
        self._machine.open_round(job, why, Cause(REPORTED, node=node))
        if failing and job.phase != CLOSED:
            self._machine.exclude_failing(job, failing, node)
            self._machine.write(job)

    def _close(self, request: CloseRequest) -> Job:
        job = self._job(request.job)
        if job.phase != CLOSED:
            outcome = request.outcome if request.outcome in Outcome.values() and request.outcome else Outcome.CANCELED
            self._machine.close(job, outcome, request.reason)
        return job

    def _reopen(self, request: ReopenRequest) -> Job:
        job = self._job(request.job)
        canceled = job.outcome == Outcome.CANCELED and not request.only_failed
        if job.outcome == Outcome.FAILED or canceled or (job.outcome == Outcome.SUCCEEDED and request.succeeded):
            self._machine.reopen(job)
        elif job.phase != CLOSED and not request.only_failed:
            self._warn(job, f"job {job.name} is not closed")
        return job

    def _remove(self, request: RemoveRequest) -> None:
        job = self._removable(request.job)
        self._machine.moved[job.name] = job
        self._delete(job.name)

    def _exclude(self, request: ExcludeRequest) -> Job:
        job = self._job(request.job)
        if job.phase != CLOSED:
            nodes = admission.nodes_named(job, request.node)
            if not nodes:
                self._warn(job, f"job {job.name} has no node or machine named {request.node}: it is excluded if it joins later")
            self._machine.exclude(job, request.node, nodes, request.reason, request.cool_down_ms)
        return job

    def _readmit(self, request: ReadmitRequest) -> Job:
        job = self._job(request.job)
        if request.node in job.excluded:
            self._machine.exclusions.readmit(job, request.node)
        else:
            self._warn(job, f"{request.node} is not excluded from job {job.name}")
        return job

    def _preempt(self, request: PreemptRequest) -> Job:
        job = self._job(request.job)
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
        job = self._job(request.job)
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
        job = self._job(request.job)
        if not job.token or job.token != request.token:
            raise RoundOverError
        self._machine.barriers.fail(job, request.name, BarrierResponse.CANCELED, request.reason)
        return job

    def _announce(self, request: AnnounceRequest) -> Job:
        job = self._job(request.job)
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
        job = self._job(request.job)
        self._machine.handovers.apply(job, request)
        if job.phase == GATHERING:
            self._machine.consider(job)
        return job

    def _discard(self, request: DiscardRequest) -> Job:
        job = self._job(request.job)
        if not self._machine.checkpoints.discard(job, request.step):
            self._warn(job, f"job {job.name} has no checkpoint of step {request.step}")
        return job

    def _in_world(self, name: str, node: str, token: int) -> Job:
        """Returns the job if its running world has this token and node. Raises JobNotFoundError, RoundOverError."""
        job = self._job(name)
        if not token or job.token != token or job.world is None or node not in job.world.ranks:
            raise RoundOverError
        return job

    def _removable(self, name: str) -> Job:
        job = self._job(name)
        if job.phase != CLOSED and job.members:
            raise JobInUseError
        return job

    def _job(self, name: str) -> Job:
        job = self._jobs.get(name)
        if job is None:
            raise JobNotFoundError
        return job

    # --- restoring ------------------------------------------------------------------------------------------------

    def load(self) -> SlicedWork[None]:
        """Reads all jobs in slices, then replaces the current ones at once."""
        jobs = yield from read_jobs(self._writer)
        stored = self._writer.read(RULES)
        loaded_rules = JobRules(max_jobs=rules.MAX_JOBS) if stored is None else JobRules(**json.loads(stored))
        groups = retention.JobGroups()
        for number, job in enumerate(sorted(jobs.values(), key=attrgetter("closed_at")), start=1):
            job.rules = loaded_rules.version
            groups.update(job)
            if number % SLICE_ROWS == 0:
                yield
        self.rules, self.groups = loaded_rules, groups
        self._jobs.clear()
        self._jobs.update(jobs)
        self._by_lease.clear()
        for timer in list(self.timers.running):
            self.timers.disarm(timer)
        for job in jobs.values():
            for member in job.members.values():
                self._by_lease.setdefault(member.lease, {})[job.name, member.node] = None
            self._machine.resume(job)
        self.observer.reloaded()
