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
    LeaseNotFoundError,
    NotLeaderError,
    RequestError,
    TooManyJobsError,
)
from raftkv.pb.rendezvous import (
    CLOSED,
    GATHERING,
    CheckpointShard,
    Goodput,
    JobChange,
    JobRules,
    JobTimeouts,
    JobTimer,
    JoinRequest,
    NodeReportRequest,
    NodeReports,
    NodeReportsResult,
    Rejoin,
    RemoveRequest,
    RendezvousResponse,
    RoundEnd,
    Standing,
)
from raftkv.server.state.jobs import admission, handovers, history, retention, rules, timeouts
from raftkv.server.state.jobs.changes import JobChanges
from raftkv.server.state.jobs.job import WORKER_FAILED, Cause, Job, JobNode, World, encode, read_settings
from raftkv.server.state.jobs.keys import goodput_key, head_key, member_key, world_key
from raftkv.server.state.jobs.reader import read_jobs
from raftkv.server.state.jobs.state_machine import JobStateMachine
from raftkv.server.state.jobs.status import fill_job_status, fill_node_status
from raftkv.server.state.jobs.timers import Timer, Timers
from raftkv.server.state.jobs.validation import check_change, check_report
from raftkv.server.state.jobs.writer import RULES, JobWriter
from raftkv.server.state.lease import Lessor
from raftkv.server.state.mvcc import Event, MvccStore, SlicedWork
from raftkv.server.state.mvcc.sliced_work import SLICE_ROWS, begin
from raftkv.server.storage.overlay import Overlay

Changed = tuple[RendezvousResponse, Sequence[Event]]
Applied = tuple[None, Sequence[Event]]
Reported = tuple[NodeReportsResult, Sequence[Event]]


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


def _has_news(job: Job, member: JobNode, request: JoinRequest) -> bool:
    """Whether a join has something that version 6 of the rules records."""
    return job.rules >= 6 and (bool(request.error) or (member.link, member.loopback) != (request.link, request.loopback))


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
        self._changes = JobChanges(
            self._jobs,
            self._machine,
            self._writer,
            lessor,
            version=lambda: self.rules.version,
            on_deleted=lambda name: self.groups.remove(name),  # noqa: PLW0108 (`load` replaces the groups)
        )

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
        if member is None or not member.repeats(request) or job.paused or _has_news(job, member, request):
            return None
        if job.settings != (request.settings if job.legacy else admission.settings_of(request)):
            return None
        has_other_workers = (member.workers, member.role) != (request.local_world_size, request.role)
        if (job.rules >= 4 and has_other_workers) or (job.rules >= 5 and member.command != request.command):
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

    def shards(self, job: Job, step: int, rank: int | None = None, *, first_rank: int = 0) -> Iterator[CheckpointShard]:
        """Yields the shards of a checkpoint by rank, or those of one rank."""
        return self._machine.checkpoints.shards(job, step, rank, first_rank)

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

    def surplus(self) -> list[Timer]:
        """For the leader: the next closed job to remove, if there is one."""
        job = self.groups.oldest_surplus() if self.rules.version >= 4 else None
        return [] if job is None else [Timer(job.name, JobTimer.DROP, "", job.closed_at)]

    # --- changes, in the log's order -------------------------------------------------------------------------------

    def set_rules(self, request: JobRules) -> Applied | SlicedWork[Applied]:
        """Moves on to newer rules, or changes the limit of jobs."""
        return begin(self._set_rules(request))

    def _set_rules(self, request: JobRules) -> SlicedWork[Applied]:
        """A job may show the new rules before the last slice. That is safe, because later requests follow this entry in the log."""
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
        if kind == "join" and request.job in self._jobs and admission.replaces_job(self._jobs[request.job], request):
            return begin(self._replace_and_join(request))
        if (room := self._room_for(kind, request)) is not None:
            return begin(self._change_after(room, kind, request))
        return begin(self._remove_in_slices(request)) if kind == "remove" else self._change(kind, request)

    def _room_for(self, kind: str, request: Any) -> SlicedWork[Sequence[Event]] | None:
        """The work that must precede a request which replaces many shards. The request cannot be rejected after it."""
        job = self._jobs.get(request.job)
        if job is None or job.rules < 4:
            return None
        if kind == "announce":
            return self._machine.checkpoints.room_for_shard(job, request)
        if kind == "hand_over" and handovers.completes_write(job, request):
            return self._machine.checkpoints.room_for_survivor(job, request)
        return None

    def _change_after(self, room: SlicedWork[Sequence[Event]], kind: str, request: Any) -> SlicedWork[Changed]:
        events = yield from room
        response, later = self._change(kind, request)
        return response, [*events, *later]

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
        self._changes.apply("remove", RemoveRequest(job=unneeded.name))
        response, later = self._change("join", request)
        return response, [*events, *later]

    def _replace_and_join(self, request: JoinRequest) -> SlicedWork[Changed]:
        if not self._lessor.exists(request.lease):
            raise LeaseNotFoundError
        if self._jobs[request.job].members:  # they may not have seen their outcome yet
            raise JobInUseError
        _, events = yield from self._remove_in_slices(RemoveRequest(job=request.job))
        response, later = self._change("join", request)
        return response, [*events, *later]

    def _remove_in_slices(self, request: RemoveRequest) -> SlicedWork[Changed]:
        events = yield from self._writer.empty_job(self._changes.removable(request.job).name)
        response, later = self._change("remove", request)
        assert not later, "a removal changes only the keys of its job"
        return response, events

    def _change(self, kind: str, request: Any) -> Changed:
        job = self._changes.apply(kind, request)
        if job is not None and job.phase == CLOSED:  # its checkpoints can change without its status
            self.groups.update(job)
        response = RendezvousResponse()
        self._fill(response.standing, job, request.job, getattr(request, "node", ""))
        response.standing.MergeFrom(self._changes.remark)
        self._changes.remark.Clear()
        events = self._flush()
        response.header.revision = self._writer.settled
        return response, events

    def apply_reports(self, reports: NodeReports) -> Reported | SlicedWork[Reported]:
        """Applies each report as if it had an entry of its own, and so with its own revision."""
        if self.rules.version < 4:
            raise InvalidArgumentError("raftkv: a change of a kind that this version does not know")
        return begin(self._apply_reports(reports))

    def _apply_reports(self, reports: NodeReports) -> SlicedWork[Reported]:
        result = NodeReportsResult()
        events: list[Event] = []
        for position, report in enumerate(reports.each):
            try:
                events += yield from self._apply_report(self._changes.job(reports.job), report, is_first=not position)
            except RequestError as error:
                result.rejections.add(position=position, code=error.code, error=str(error))
        return result, events

    def _apply_report(self, job: Job, report: NodeReportRequest, *, is_first: bool) -> SlicedWork[Sequence[Event]]:
        """Only the first report can take several slices, because an entry must change nothing before its last one."""
        kind, request = check_report(report)
        if request.job != job.name:  # the user's permission was checked for that one
            raise InvalidArgumentError("raftkv: the reports of an entry belong to one job")
        member = job.members.get(request.node)
        if member is not None and member.incarnation != report.incarnation:
            member = None
        if member is not None and report.sequence <= member.reported:
            return ()
        room = self._room_for(kind, request) if is_first else None
        events = () if room is None else (yield from room)
        self._changes.apply(kind, request)
        self._changes.remark.Clear()
        if job.phase == CLOSED:
            self.groups.update(job)
        events = [*events, *self._flush()]
        if member is not None and member.node in job.members and job.name in self._jobs:
            member.reported = report.sequence
            self._writer.put_row(member_key(job.name, member.node), member.encode())
        return events

    def rejoin(self, request: Rejoin) -> Applied:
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

    def time_out(self, request: JobTimeouts, term: int) -> Applied | SlicedWork[Applied]:
        """Applies expired timeouts and detected hangs. `term`: that of the log entry.

        Raises:
            NotLeaderError: the leader that proposed the entry was deposed before the entry was appended.
        """
        if request.term != term:
            raise NotLeaderError
        return begin(self._time_out(request))

    def _time_out(self, request: JobTimeouts) -> SlicedWork[Applied]:
        events: Sequence[Event] = ()
        drop = next((timer for timer in request.timers if timer.kind == JobTimer.DROP), None)
        if drop is not None and self.groups.may_drop(drop.job, drop.number):
            _, events = yield from self._remove_in_slices(RemoveRequest(job=drop.job))
        for measured in request.goodputs:
            if measured.job in self._jobs:
                self._jobs[measured.job].goodput = Goodput.FromString(encoded := measured.goodput.SerializeToString())
                self._writer.put_row(goodput_key(measured.job), encode(encoded.hex()))
                self.groups.update(self._jobs[measured.job])
                if self._jobs[measured.job].links:  # the first step withdraws their verdict
                    self.observer.changed([measured.job], ())
        for message in request.timers:
            timer = Timer(message.job, message.kind, message.subject, message.number)
            if timer in self.timers.running:
                timeouts.expire(self._machine, self._jobs[timer.job], timer)
            elif timer.kind == JobTimer.DISCONNECTED and timer.job in self._jobs:
                timeouts.drop_disconnected(self._machine, self._jobs[timer.job], timer)
        for found in request.hangs:
            if found.job in self._jobs:
                timeouts.record_hang(self._machine, self._jobs[found.job], found)
        return None, [*events, *self._flush()]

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
        if self.rules.version < 4 and any(job.phase == CLOSED for job in kept):
            for job in self.groups.surplus():
                self._changes.delete(job.name)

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
