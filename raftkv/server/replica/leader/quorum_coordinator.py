"""The leader's part in lighthouses: knows which groups are alive and which calls wait, computes quorums, and proposes them.

This state is not replicated: a new leader starts with the last quorum of each job, and every node soon sends it the calls that
wait there (raftkv.server.replica.pending_quorum_calls). Until its heartbeat timeout has passed it considers all groups of the
last quorum alive, because they may have sent heartbeats to the previous leader. So a change of leader never makes a quorum
smaller.

As with leases, an entry counts in the leader's own term only.

Limits: MAX_GROUPS of a job and MAX_ALL_GROUPS of all, in MAX_JOBS. Each call belongs to a group that counts for these. A job is
added with all groups of its last quorum or not at all, because otherwise its next quorum could be too small.
"""

from asyncio import AbstractEventLoop
from collections.abc import Callable, Mapping, Sequence

import structlog
from google.protobuf.message import DecodeError

from raftkv._runtime.clock import Clock
from raftkv.errors import InvalidArgumentError, NotLeaderError, RequestError, StoppedError, StorageError
from raftkv.pb.kv import KeyValue
from raftkv.pb.lighthouse import FormQuorum, LighthouseAnswers, LighthouseNews, WaitingCall
from raftkv.pb.rpc import RangeRequest
from raftkv.pb.torchft import QuorumMember
from raftkv.server.peer.rpc import PeerMethod
from raftkv.server.replica.leader.leader_task import LeaderTask
from raftkv.server.replica.replica import Replica
from raftkv.server.reply import Reply
from raftkv.server.state.command import FORM_QUORUM, body
from raftkv.server.state.lighthouse import QuorumOptions, QuorumRequest, compute_quorum, options_key, parse_options
from raftkv.server.state.lighthouse.quorums import MAX_JOBS
from raftkv.server.state.mvcc import finish

log = structlog.get_logger(__name__)

POLL_INTERVAL_S = 0.1
"""How often timeouts are checked, as in torchft's lighthouse."""
SILENCE_S = 3.0
"""Calls of a node without reports for this time are dropped. It reports them several times a second."""
MAX_GROUPS = 10_000
"""The limit of groups in a job. Heartbeats of more are ignored, and their calls rejected."""
MAX_ALL_GROUPS = 100_000
"""The limit for all jobs together."""
CLEANUP_INTERVAL_S = 1.0
"""How often dead groups are removed."""


class _Call:
    """A Quorum call that waits on some node."""

    __slots__ = ("committed", "member", "node", "requested_at", "since")

    def __init__(self, node: int, member: QuorumMember, requested_at: float, since: float, committed: int) -> None:
        self.node = node
        self.member = member
        self.requested_at = requested_at
        """If a group has several calls, the latest has its current state. The others have been abandoned, perhaps unnoticed."""
        self.since = since
        """The time at which it began to wait for the next quorum."""
        self.committed = committed
        """The commit index when it arrived. It counts when the leader has applied that: a group may have set the options before."""


class _Job:
    """The leader's state about a job."""

    __slots__ = (
        "answered",
        "calls",
        "chosen",
        "formed_at",
        "heartbeats",
        "options",
        "options_revision",
        "proposed",
        "response",
    )

    def __init__(self) -> None:
        self.calls: dict[int, _Call] = {}
        """By ticket."""
        self.heartbeats: dict[str, float] = {}
        self.chosen: dict[str, _Call] = {}
        """For each group of the last proposed quorum, the call that it was included by."""
        self.answered: frozenset[int] = frozenset()
        """The tickets of the last quorum of this term. A node that reports them again has not applied it yet."""
        self.response = b""
        self.formed_at = 0.0
        self.proposed = False
        """Whether a quorum is being committed. At most one at a time."""
        self.options = QuorumOptions()
        self.options_revision = 0


class QuorumCoordinator:
    """Coordinates the quorums of all jobs. Runs on every node; active only on the leader."""

    def __init__(self, replica: Replica, clock: Clock, loop: AbstractEventLoop, unix_time: Callable[[], float]) -> None:
        self._replica = replica
        self._task = LeaderTask(replica, clock, loop, interval_s=POLL_INTERVAL_S, begin=self._begin, tick=self._tick)
        self._unix_time = unix_time
        self._lighthouses = replica.machine.lighthouses
        self._jobs: dict[str, _Job] = {}
        self._last_report: dict[int, float] = {}
        """The time of the last message of each node."""
        self._began = 0.0
        self._cleaned_at = 0.0
        self.groups = 0
        """The number of known groups of all jobs: counted whenever dead groups are removed, and increased by new ones in
        between.
        """
        self.refused = 0
        """The number of calls rejected because of the limits, since the start."""

    def start(self) -> None:
        """Starts to coordinate, while this node leads."""
        self._lighthouses.observers.append(self)
        self._replica.peer_rpc.register(PeerMethod.LIGHTHOUSE, self._take)
        self._task.start()

    def stop(self) -> None:
        """Stops."""
        self._task.stop()

    # --- time and leadership ---------------------------------------------------------------------------------------

    def _begin(self, _term: int) -> None:
        self._jobs, self._last_report, self._began = {}, {}, self._task.now()
        self.groups = 0

    def _tick(self, now: float) -> None:
        for node in [node for node, seen_at in self._last_report.items() if now - seen_at > SILENCE_S]:
            self._drop_calls(node)
            del self._last_report[node]
        if now - self._cleaned_at >= CLEANUP_INTERVAL_S:
            self._cleaned_at = now
            for name, job in list(self._jobs.items()):
                self._remove_dead(name, job, now)
            self.groups = sum(len(job.heartbeats) for job in self._jobs.values())
        for name, job in list(self._jobs.items()):
            if job.calls:
                self._evaluate(name, job, now)

    # --- from the nodes --------------------------------------------------------------------------------------------------

    def _take(self, data: bytes, node: int) -> Reply[bytes]:
        """Handles a report of a node. Returns which of its calls are answered or rejected. Raises NotLeaderError,
        InvalidArgumentError.
        """
        now = self._task.now()
        if not self._task.leads():
            raise NotLeaderError
        try:
            report = LighthouseNews.FromString(data)
        except DecodeError as error:
            raise InvalidArgumentError("raftkv: malformed lighthouse report") from error
        self._last_report[node] = now
        if report.whole:
            self._drop_calls(node)
        for beats in report.heartbeats:
            job = self._job(beats.job)
            if job is not None:
                for group in beats.replica_ids:
                    self._record_heartbeat(job, group, now)
        answers = self._calls(node, report.waiting, now)
        reply: Reply[bytes] = Reply()
        reply.set_result(answers.SerializeToString())
        return reply

    def _calls(self, node: int, calls: Sequence[WaitingCall], now: float) -> LighthouseAnswers:
        answers = LighthouseAnswers()
        concerned: dict[str, _Job] = {}
        for call in calls:
            job = self._job(call.job)
            if job is not None and call.ticket in job.answered:
                answers.answers.add(tickets=(call.ticket,), response=job.response)
                continue
            since = now - call.age_ms / 1000
            if job is None or not self._record_heartbeat(job, call.member.replica_id, since):
                answers.refused.append(call.ticket)
                continue
            job.calls[call.ticket] = _Call(node, call.member, since, max(since, job.formed_at), self._replica.commit_index)
            concerned[call.job] = job
        self.refused += len(answers.refused)
        for name, job in concerned.items():
            last = self._lighthouses.jobs.get(name)
            if last is None or len(job.calls) >= len(last.groups):  # otherwise the next tick is soon enough
                self._evaluate(name, job, now)
        return answers

    def _job(self, name: str) -> _Job | None:
        """The state about a job; None if there are too many."""
        job = self._jobs.get(name)
        if job is None:
            last = self._lighthouses.jobs.get(name)
            groups = () if last is None else last.groups
            if len(self._jobs) >= MAX_JOBS or self.groups + len(groups) >= MAX_ALL_GROUPS:
                return None
            job = self._jobs[name] = _Job()
            job.heartbeats.update(dict.fromkeys(groups, self._began))
            self.groups += len(groups)
        return job

    def _record_heartbeat(self, job: _Job, group: str, when: float) -> bool:
        """Records a heartbeat. Returns False if there are too many groups."""
        if group not in job.heartbeats:
            if len(job.heartbeats) >= MAX_GROUPS or self.groups >= MAX_ALL_GROUPS:
                return False
            self.groups += 1
        job.heartbeats[group] = max(when, job.heartbeats.get(group, when))
        return True

    def _drop_calls(self, node: int) -> None:
        for job in self._jobs.values():
            for ticket in [ticket for ticket, call in job.calls.items() if call.node == node]:
                del job.calls[ticket]

    def _remove_dead(self, name: str, job: _Job, now: float) -> None:
        """Removes dead groups, and a job without any groups or calls.

        The options are only read if a group is dead according to those that are known: there may be MAX_JOBS jobs.
        """
        if job.heartbeats and min(job.heartbeats.values()) >= now - 2 * job.options.heartbeat_timeout_ms / 1000:
            return
        oldest = now - 2 * self._options(name, job).heartbeat_timeout_ms / 1000
        for group in [group for group, seen_at in job.heartbeats.items() if seen_at < oldest]:
            del job.heartbeats[group]
        if not (job.heartbeats or job.calls or job.proposed):
            del self._jobs[name]

    # --- quorums ---------------------------------------------------------------------------------------------------

    def _evaluate(self, name: str, job: _Job, now: float) -> None:
        if job.proposed:
            return
        applied = self._replica.machine.applied_index
        youngest: dict[str, _Call] = {}
        for call in [call for call in job.calls.values() if call.committed <= applied]:
            other = youngest.get(call.member.replica_id)
            if other is None or call.requested_at >= other.requested_at:
                youngest[call.member.replica_id] = call
        callers = {group: QuorumRequest(call.since, call.member.shrink_only) for group, call in youngest.items()}
        last = self._lighthouses.jobs.get(name)
        decision = compute_quorum(now, callers, job.heartbeats, () if last is None else last.groups, self._options(name, job))
        if decision.groups:
            self._propose(name, job, {group: youngest[group] for group in decision.groups})

    def _propose(self, name: str, job: _Job, chosen: dict[str, _Call]) -> None:
        request = FormQuorum(term=self._task.term, job=name, created_ns=int(self._unix_time() * 1_000_000_000))
        request.participants.extend(call.member for call in chosen.values())
        request.tickets.extend(ticket for ticket, call in job.calls.items() if call.member.replica_id in chosen)
        job.proposed, job.chosen = True, chosen
        self._replica.propose_internal(body(FORM_QUORUM, request.SerializeToString())).add_done_callback(
            lambda reply: self._proposed(name, job, reply)
        )

    def _proposed(self, name: str, job: _Job, reply: Reply[None]) -> None:
        """The next tick retries it if necessary."""
        job.proposed = False
        error = reply.exception()
        if isinstance(error, RequestError):
            log.warning("cannot form a quorum", job=name, error=str(error))

    def formed(self, job: str, tickets: Sequence[int], response: bytes) -> None:
        """See QuorumObserver."""
        known = self._jobs.get(job)
        if known is None:
            return
        late = [ticket for ticket, call in known.calls.items() if _is_in(known.chosen, call)]
        known.answered, known.response, known.formed_at = frozenset((*tickets, *late)), response, self._task.now()
        for ticket in late:
            del known.calls[ticket]
        for call in known.calls.values():  # groups that are not in the quorum begin to wait again, for others as long as any
            call.since = known.formed_at

    def _options(self, name: str, job: _Job) -> QuorumOptions:
        found = self._stored(options_key(name))
        revision = 0 if found is None else found.mod_revision
        if revision != job.options_revision:
            job.options_revision = revision
            try:
                job.options = QuorumOptions() if found is None else parse_options(found.value)
            except InvalidArgumentError as error:
                log.warning("invalid lighthouse options ignored", job=name, error=str(error))
        return job.options

    def _stored(self, key: str) -> KeyValue | None:
        """Stops the node and raises StoppedError if the row is damaged."""
        try:
            response = finish(self._replica.store.range(RangeRequest(key=key.encode())))
        except StorageError as error:
            self._replica.fail(error)
            raise StoppedError from error
        return next(iter(response.kvs), None)


def _is_in(chosen: Mapping[str, _Call], call: _Call) -> bool:
    """Whether a quorum includes a group with the state of this call or a later one. A group that calls again while its quorum
    is being committed is included; one whose state has changed, such as its step, waits for the next quorum.
    """
    known = chosen.get(call.member.replica_id)
    return known is not None and (call.member == known.member or call.requested_at < known.requested_at)
