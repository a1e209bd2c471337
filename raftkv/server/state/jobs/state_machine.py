"""State transitions of jobs: one method for each event.

    a member leaves the world        the next round opens in the same entry of the log
    a member leaves an open round    the round may form, if it waited for this node
    a node joins an open round       the round may form
    a node joins during a world      it waits for the next round, or is a spare if the world cannot grow
    an open round                    forms when max_nodes have joined, or when all survivors are back (at least one);
                                     otherwise min_nodes start the last call, and it forms when that ends
    a planned stop is complete       the next round opens, or the job pauses until a node joins
    a closed job is reopened         it pauses until a node joins

A handover delays both until its write has ended. Until the last call ends, no newcomer takes the place of a survivor.
"""

from collections.abc import Sequence

from raftkv.pb.rendezvous import (
    CLOSED,
    FORMED,
    GATHERING,
    AcknowledgePreemptionRequest,
    Hang,
    Outcome,
    PreemptRequest,
    RankOrder,
    Stack,
)
from raftkv.server.state.jobs import admission, failures, history, links, stops, trials
from raftkv.server.state.jobs.barriers import Barriers
from raftkv.server.state.jobs.checkpoints import Checkpoints
from raftkv.server.state.jobs.exclusions import Exclusions
from raftkv.server.state.jobs.handovers import Handovers
from raftkv.server.state.jobs.history import MAX_WORLDS
from raftkv.server.state.jobs.job import DIED, REPORTED, WORKER_FAILED, Cause, Job, JobNode, encode, world_of
from raftkv.server.state.jobs.keys import head_key, member_key, run_key, succeeded_key, world_key
from raftkv.server.state.jobs.ranks import assign, choose
from raftkv.server.state.jobs.round_timers import RoundTimers
from raftkv.server.state.jobs.runs import Run
from raftkv.server.state.jobs.timers import Timers
from raftkv.server.state.jobs.writer import JobWriter

MAX_NAMED = 3
"""Nodes that the reason of a round's end names."""


class JobStateMachine:
    """Changes jobs, and collects whose status has changed."""

    def __init__(self, writer: JobWriter, timers: Timers, by_lease: dict[int, dict[tuple[str, str], None]]) -> None:
        """`by_lease`: the members attached to each lease; kept up to date here."""
        self._writer = writer
        self._round_timers = RoundTimers(writer, timers)
        self._by_lease = by_lease
        self.checkpoints = Checkpoints(writer, timers)
        self.stops = stops.Stops(writer, timers)
        self.trials = trials.Trials(writer, timers)
        self.moved: dict[str, Job] = {}
        """Jobs whose status has changed for all of their nodes."""
        self.affected: dict[tuple[str, str], None] = {}
        """Single nodes whose status has changed. An empty name stands for watches without a node, barrier_topic for waits at a barrier."""
        self.barriers = Barriers(writer, timers, self.affected)
        self.exclusions = Exclusions(writer, timers, self.affected)
        self.handovers = Handovers(writer, timers, self.checkpoints, self.moved, self.affected)

    # --- members ---------------------------------------------------------------------------------------------------

    def enter(self, job: Job, member: JobNode) -> None:
        """Adds a node: to the open round, or to the nodes that wait outside the world."""
        node = member.node
        before = job.members.get(node)
        if before is not None:
            self._detach(job, before)
        job.awaited.pop(node, None)
        self.handovers.stop_awaiting(job, node)
        job.members[node] = job.ready[node] = member
        job.returned += member.survivor
        if member.link != ("" if before is None else before.link):
            self._notify_testers(job, node)
        self._attach(job, member)
        self._touch(job, node)
        if job.phase == GATHERING:
            self.consider(job)

    def reenter(self, job: Job, members: Sequence[JobNode]) -> None:
        """As `enter` for survivors that join the open round with everything as in their last join. Their keys do not change."""
        for member in members:
            node = member.node
            member.sequence, member.round, member.survivor = self._writer.revision, job.round, True
            job.ready[node] = job.awaited.pop(node)
            self.handovers.stop_awaiting(job, node)
            self._writer.put_row(member_key(job.name, node), member.encode())
            self.affected[job.name, node] = None
        job.returned += len(members)
        self._save(job)
        self.consider(job)

    def drop(self, job: Job, node: str, why: str, *, failed: bool) -> None:
        """Removes a node. `failed`: this counts as a failure of the round."""
        worked = job.works(node) and node not in job.ready
        survived = node in job.awaited or job.members[node].survivor
        stopped = node in job.stopped or (worked and job.stopping and not failed)
        failed = failed and node not in job.preempted and not job.paused
        limit = failures.deferred_limit(job) if failed and survived and job.phase == GATHERING else ""
        if not job.legacy and job.phase == GATHERING and job.cause is not None and job.cause.kind == WORKER_FAILED:
            self._count_before_leaving(job, node, job.cause)
        self._forget(job, node)
        self._touch(job, node)
        if stopped:
            self.stop(job, node, gone=True)
            return
        if worked:
            self.open_round(job, f"{node} {why}", Cause(DIED) if failed else None)
            return
        if job.phase == CLOSED and failed and failures.explain_by_death(job, node, why):
            self._correct_reason(job)
        if limit:
            self._exceed(job, f"{limit}: {node} {why}", Cause(DIED))
        if job.phase == GATHERING and survived:
            self._lose(job, node, why, failed=failed)
        if job.phase == GATHERING:
            self.consider(job)

    def _count_before_leaving(self, job: Job, node: str, cause: Cause) -> None:
        """Counts the failure of a node that does not stay until the next world forms, while its machine is still known."""
        if cause.node == node:
            job.cause = cause._replace(kind=REPORTED)
            self.exclusions.count_failure(job, node)
            self._save(job)

    def _lose(self, job: Job, node: str, why: str, *, failed: bool) -> None:
        """A member of the last world is lost before the next one forms, which explains failed workers on other nodes."""
        cause = job.cause
        if failed:
            if cause is not None and cause.kind == DIED:
                job.deaths += 1
                if job.deaths <= MAX_NAMED:
                    job.reason += f", {node} {why}"
                elif job.deaths == MAX_NAMED + 1:
                    job.reason += ", and others"
                else:
                    self._save(job)  # the reason stays: if a rack fails, its nodes must not cost a message to all others each
                    return
            else:
                self.blame(job, f"{node} {why}", Cause(DIED))
        elif cause is not None and cause.kind == WORKER_FAILED and cause.node != node:
            failures.forgive_round(job)  # workers that lost their connections to a node that leaves count for no limit
            job.reason = f"{node} {why}"
        else:
            return
        if job.phase == GATHERING:
            self.write(job)

    def blame(self, job: Job, reason: str, cause: Cause) -> None:
        """A failure in the last world becomes known after its end. Of all failures in a world one counts, and the likeliest cause is named."""
        if job.cause is None and (stopped := failures.count_round(job, cause)):
            self._exceed(job, f"{stopped}: {reason}", cause)
        elif job.cause is None or cause < job.cause:
            job.cause, job.reason, job.deaths = cause, reason, int(cause.kind == DIED)
            self._save(job)

    def count_error(self, job: Job, node: str, error: str, *, on_all_workers: bool) -> None:
        """As `failures.count_error`."""
        member, reason = job.members[node], job.reason
        if failures.count_error(job, member, error, on_all_workers=on_all_workers):
            self._attach(job, member)
            self._save(job)
        if job.reason != reason:
            self._correct_reason(job)

    def _correct_reason(self, job: Job) -> None:
        if job.rules >= 6:
            history.record(self._writer, job, job.reason)
        self.write(job)

    def _forget(self, job: Job, node: str) -> None:
        member = job.members.pop(node)
        if job.ready.pop(node, None) is not None:
            job.returned -= member.survivor
        job.awaited.pop(node, None)
        self._detach(job, member)
        self._writer.delete(member_key(job.name, node))
        self.handovers.forget(job, node)
        if member.link:
            self._notify_testers(job, node)
        if node in job.links and job.phase != CLOSED:
            job.links = {}
            self.write(job)

    def _notify_testers(self, job: Job, node: str) -> None:
        for tester in links.testers(job, node):
            self.affected[job.name, tester] = None

    def move(self, job: Job, member: JobNode, lease: int) -> None:
        """Attaches a member to another lease."""
        self._detach(job, member)
        member.lease = lease
        self._attach(job, member)

    def forget(self, job: Job) -> None:
        """Detaches leases and timers of a job that is being removed."""
        for member in job.members.values():
            self._detach(job, member)
        self._round_timers.disarm(job)
        self.stops.disarm(job)
        self.handovers.disarm(job)
        self.stops.allow_growth(job)
        self.barriers.clear(job)
        self.exclusions.disarm(job)
        self.trials.clear(job)
        self.checkpoints.disarm(job)

    def _attach(self, job: Job, member: JobNode) -> None:
        self._by_lease.setdefault(member.lease, {})[job.name, member.node] = None
        self._writer.put(member_key(job.name, member.node), member.encode(), member.lease)

    def _detach(self, job: Job, member: JobNode) -> None:
        held = self._by_lease[member.lease]
        del held[job.name, member.node]
        if not held:
            del self._by_lease[member.lease]

    def _touch(self, job: Job, node: str) -> None:
        self.affected[job.name, node] = None
        skips_sizes = job.sizes or job.failed_sizes
        if job.phase == FORMED and len(job.ready) <= (job.max_nodes if skips_sizes else job.settings.node_multiple or 1):
            self.moved[job.name] = job  # all agents watch whether nodes are waiting

    # --- rounds ----------------------------------------------------------------------------------------------------

    def begin(self, job: Job) -> None:
        """Opens the first round of a new job."""
        self._round_timers.arm_gather(job)
        self.write(job)

    def gather_anew(self, job: Job) -> None:
        """Starts the open round anew: the job was paused, or has new settings."""
        job.paused = False
        self._round_timers.disarm(job)
        self.begin(job)

    def pause(self, job: Job) -> None:
        """Pauses an open round that has no nodes."""
        job.paused = True
        self._round_timers.disarm(job)
        self.write(job)

    def limit_sizes(self, job: Job, sizes: list[int]) -> None:
        """Sets `Job.sizes`. A world of another size ends without a failure."""
        if sizes == job.sizes:
            return
        job.sizes = sizes
        self.write(job)
        if job.phase == GATHERING:
            self.consider(job)
        elif sizes and job.world_size not in sizes:
            self.open_round(job, f"the workers cannot train with {job.world_size} nodes", None)

    def consider(self, job: Job) -> None:
        """Forms the open round if it is complete; otherwise starts or stops its last call."""
        if self.handovers.holds_round(job) or job.paused:
            return
        count = len(job.ready)
        if count < job.min_nodes:
            self.exclusions.return_early(job)
            if job.last_call:
                self._round_timers.disarm_last_call(job)
                self._save(job)
        elif not job.awaited and (count >= job.max_nodes or job.returned):
            self.form(job)
        elif not job.last_call:
            self._round_timers.arm_last_call(job)
            self._save(job)

    def form(self, job: Job) -> None:
        """Makes a world of the ready nodes, at most max_nodes of them. The others become spares."""
        if not self._still_enough(job) or self._turn_away_other_scripts(job):
            return
        ready = [member.eligible() for member in job.ready.values()]
        chosen = choose(ready, job.last, job.size_with(len(ready)))
        has_agent = any(job.members[each.node].command for each in chosen)  # other launchers keep the order of arrival
        if has_agent and not any(each.node in job.last.ranks for each in chosen):
            chosen = assign(chosen, job.last, RankOrder.NATURAL)  # rank 0 returns to the host that has its local files
        ranked = assign(chosen, job.last, job.settings.rank_order)
        world = world_of(job, ranked, self._writer.revision)
        missing = sorted(job.awaited)
        if missing:
            others = ", and others" if len(missing) > MAX_NAMED else ""
            job.reason += f"; {', '.join(missing[:MAX_NAMED])}{others} did not join again"
        for node in missing:  # if it joins later, it is a newcomer
            self._forget(job, node)
        history.record(self._writer, job, job.reason)
        self.handovers.begin_world(job, world)
        if job.failed_sizes:
            self._make_newcomers(job, world.nodes)
        proven = max(job.proven_token, job.goodput.started_token)
        if all(job.members[node].since > proven for node in world.nodes):
            job.proven_token = world.token
        self._record_run(job, [job.members[node] for node in world.nodes])
        job.phase, job.world = FORMED, world
        job.master_data = job.members[world.nodes[0]].data
        kinds = {(job.members[node].workers, job.members[node].role) for node in world.nodes}
        job.identical_workers = len(kinds) == 1 and job.members[world.nodes[0]].workers > 0
        job.step_at_forming = job.step
        job.cause, job.deaths = None, 0
        job.same_error = {}
        job.stacks_lease = 0
        job.loopback = links.loopback_of([job.members[node] for node in world.nodes])
        for node in world.nodes:
            member = job.ready.pop(node)
            job.returned -= member.survivor
        if job.returned and (job.settings.node_multiple or job.sizes or job.failed_sizes):
            self._make_spares(job)
        self._clear(job)
        self._round_timers.disarm(job)
        self._writer.put(world_key(job.name, world.round), encode(world.row()))
        if world.round > MAX_WORLDS:
            self.checkpoints.release_world(job, world.round - MAX_WORLDS)
        self.write(job)

    def _turn_away_other_scripts(self, job: Job) -> bool:
        """Removes the nodes if only spares with other scripts are left. They join again, and that is checked as a takeover."""
        if any(each.survivor or not admission.has_foreign_checkpoints(job, each.launcher) for each in job.members.values()):
            return False
        for node in sorted(job.members):
            self._forget(job, node)
            self._touch(job, node)
        self._round_timers.disarm_last_call(job)
        self.write(job)
        return True

    def _record_run(self, job: Job, members: Sequence[JobNode]) -> None:
        """Adds the nodes of a new world to the job's run. A world without any node of that run begins another one."""
        run = job.run
        if run is not None and not any(member.survivor or run.includes(member.launcher) for member in members):
            run = None
        launchers = [member.launcher for member in members if member.command and (run is None or not member.survivor)]
        if launchers:
            job.warning = job.warning or admission.warning_about_runs(job, [each.launcher for each in members if each.command])
            run = (run or Run({})).with_launchers(launchers)
        self.set_run(job, run)

    def set_run(self, job: Job, run: Run | None) -> None:
        """None: the next world begins a run, whatever its script."""
        if run is job.run:
            return
        job.run = run
        if run is None:
            self._writer.delete_row(run_key(job.name))
        else:
            self._writer.put_row(run_key(job.name), encode(run.row()))

    def _make_newcomers(self, job: Job, nodes: Sequence[str]) -> None:
        """A spare that a failed trial has left over may be broken, and the steps of the others have shown nothing about it."""
        for node in nodes:
            if not job.members[node].survivor:
                job.members[node].since = self._writer.revision
                self._attach(job, job.members[node])

    def _make_spares(self, job: Job) -> None:
        """Survivors that the new world has no place for are spares like any other: their death is no failure of a round."""
        for node in sorted(node for node, member in job.ready.items() if member.survivor):
            job.ready[node].survivor = False
            self._attach(job, job.ready[node])
        job.returned = 0

    def _still_enough(self, job: Job) -> bool:
        """Excludes the node whose worker ended the last world if its workers fail too often, or have never started. False: the
        round cannot form without it, or has formed already.
        """
        cause = job.cause
        if cause is not None and trials.has_failed(job, cause):
            self._end_trial(job, cause)
        elif cause is not None and job.awaited and (limit := failures.deferred_limit(job)):
            self._exceed(job, f"{limit}: {job.reason}", cause)
        elif cause is None or cause.kind != WORKER_FAILED:
            return True
        elif failures.failed_at_start(job, cause):
            self._dismiss(job, cause.node, "failed before its first step")
        elif name := self.exclusions.count(job, cause.node):
            if not job.legacy:
                job.cause = cause._replace(kind=REPORTED)  # it is counted
                self._save(job)
            self.exclude_failing(job, name, cause.node)
        else:
            return True
        return job.phase == GATHERING and len(job.ready) >= job.min_nodes

    def _end_trial(self, job: Job, cause: Cause) -> None:
        """Counts a failed trial for its size, unless it excludes a node."""
        failures.forgive_round(job)
        is_newcomer = failures.is_dispensable(job, cause.node)
        suspect = trials.suspect_of(job, cause, is_newcomer=is_newcomer)
        is_charged = bool(suspect) and not (is_newcomer and trials.stays_a_spare(job, cause))
        if is_charged and is_newcomer and trials.follows_node(job, suspect):
            self._dismiss(job, suspect, "failed before its first step")
        elif is_charged and (name := self.exclusions.count(job, suspect)):
            self.exclude_failing(job, name, suspect)
        else:
            self.trials.count_failure(job, suspect)
        self.write(job)

    def _dismiss(self, job: Job, node: str, why: str) -> None:
        """Excludes a newcomer that has failed. That counts for its machine, and for no limit of the job."""
        if job.cause is not None and job.cause.kind == WORKER_FAILED:
            failures.forgive_round(job)
        self.exclusions.count_failure(job, node)
        if node not in job.excluded:
            cool_down_ms = job.settings.cool_down_ms or failures.NEWCOMER_COOL_DOWN_MS
            self.exclusions.add(job, node, why, cool_down_ms, failing=job.lasting_name(node))
        self.trials.retry_without(job, node)
        self._save(job)
        self.drop(job, node, f"is excluded: {why}", failed=False)

    def restart(self, job: Job, reason: str, failure: Cause | None) -> None:
        """A member ends its world. Its failed worker does not count if other nodes are stopping theirs to let waiting nodes in."""
        growing = job.can_grow and not job.stoppable and not job.grow_timer
        self.open_round(job, reason, None if growing else failure)

    def go_back(self, job: Job, node: str, reason: str) -> None:
        """Ends a world whose training goes back to an earlier checkpoint. Only a repetition without progress counts for the limits."""
        is_repeated = job.went_back
        job.went_back = True
        self.open_round(job, reason, Cause(REPORTED, node=node), counts=is_repeated)

    def open_round(self, job: Job, reason: str, cause: Cause | None, *, counts: bool = True) -> None:
        """Ends the world. `cause`: the failure that ended it, if there was one. `counts`: that failure counts for the limits."""
        assert job.phase == FORMED, "a round ended that was not formed"
        assert job.world is not None, "a formed round has a world"
        paused = stops.pauses(job)
        if paused:
            cause = None
        if cause is not None and counts and (stopped := failures.count_round(job, cause)):
            self._exceed(job, f"{stopped}: {reason}", cause)
            return
        job.cause, job.deaths = cause, int(cause is not None and cause.kind == DIED)
        for node in sorted(job.succeeded):  # nodes that have finished do not take part
            if node in job.members and node not in job.ready and not job.stopping:
                self._forget(job, node)
        there = [node for node in job.world.nodes if node in job.members and node not in job.ready]
        job.awaited = {node: job.members[node] for node in there}
        self._end_world(job)
        job.phase, job.paused = GATHERING, paused
        job.round += 1
        job.reason = reason
        history.record(self._writer, job, reason)
        self.handovers.end_world(job)
        if not paused:
            self._round_timers.arm_gather(job)
        self.write(job)
        self.consider(job)

    def close(self, job: Job, outcome: Outcome, reason: str, cause: Cause | None = None) -> None:
        """Ends a job. `cause`: the failure that `reason` describes; an earlier one replaces it."""
        history.record(self._writer, job, reason if job.phase == FORMED else job.reason)
        self._end_world(job)
        self.handovers.clear(job)
        self.trials.clear(job)
        job.paused = False
        job.phase, job.outcome, job.reason, job.cause = CLOSED, outcome, reason, cause
        job.ready, job.awaited, job.returned = {}, {}, 0
        job.closed_at = self._writer.revision
        self._round_timers.disarm(job)
        for node in sorted(job.excluded):
            self.exclusions.readmit(job, node)
        self.write(job)

    def _exceed(self, job: Job, reason: str, cause: Cause) -> None:
        """Fails a job whose failed rounds have exceeded a limit."""
        if cause.node:
            job.warning = failures.advice(job) or job.warning
        if job.rules >= 6 and cause.kind == WORKER_FAILED:  # a likelier cause may still be reported
            job.exceeded = reason.partition(": ")[0]
        self.close(job, Outcome.FAILED, reason, cause if job.exceeded else None)

    def reopen(self, job: Job, *, same_run: bool) -> None:
        """Pauses a closed job, so that the next node resumes it. Checkpoints, configuration and history stay; the limits count
        from 0. Nodes that have not left yet join like new ones.
        """
        assert job.phase == CLOSED, "an open job was reopened"
        for node in sorted(job.members):
            self._forget(job, node)
        self._clear(job)
        self.stops.allow_growth(job)
        if job.world is not None:
            job.round = job.world.round + 1
        job.phase, job.paused, job.planned_stop = GATHERING, True, False
        job.outcome, job.closed_at, job.cause, job.warning = Outcome.UNDECIDED, 0, None, ""
        job.restarts = job.idle_rounds = job.hangs = job.deaths = 0
        job.failures, job.sizes = {}, []
        job.backoff = {}
        job.returned_early = job.went_back = False
        job.exceeded, job.links = "", {}
        if not same_run:
            self.set_run(job, None)
        job.reason = f"{job.reason}; reopened" if job.reason else "reopened"
        self.write(job)

    def fail(self, job: Job, reason: str, cause: Cause) -> None:
        """A node of the last world has no restarts left, which ends the job. If several report that, the earliest failure is the reason.

        A node that was about to leave anyway, and a newcomer that the job does not need, leave alone.
        """
        if job.paused or (job.phase != CLOSED and cause.node in job.preempted and (job.stopping or not job.token)):
            self.drop(job, cause.node, "failed after its notice", failed=True)
        elif job.phase != CLOSED and failures.is_dispensable(job, cause.node):
            self._dismiss(job, cause.node, reason)
        elif job.phase != CLOSED:
            died = job.phase == GATHERING and job.cause is not None and job.cause.kind == DIED
            reason = f"{job.reason}; {reason}" if died else reason
            job.warning = failures.advice(job) or job.warning
            self.close(job, Outcome.FAILED, reason, Cause(DIED) if died else cause)
        elif job.cause is not None and cause < job.cause:
            job.cause, job.reason = cause, failures.with_limit(job, reason)
            self._correct_reason(job)

    # --- in a world ------------------------------------------------------------------------------------------------

    def succeed(self, job: Job, node: str) -> None:
        """A node reports success. If all nodes have answered a notice of preemption, its answer stays: the stop step has been announced."""
        if job.stopping:
            self.stop(job, node, gone=False)
            return
        agreed = job.agreed
        job.succeeded[node] = None
        self._writer.put(succeeded_key(job.name, node), encode({"round": job.round, "token": job.token}))
        self.affected[job.name, node] = None
        if not agreed:
            self.stops.withdraw(job, node)
        if len(job.succeeded) == job.world_size:
            self.close(job, Outcome.SUCCEEDED, "all nodes succeeded")
        elif job.agreed:
            self.stops.disarm(job)
            self.write(job)

    def progress(self, job: Job, step: int) -> None:
        """Records a reported step."""
        if step > job.step:
            job.step, job.hangs = step, 0
            failures.record_progress(job)
            if job.links:  # progress withdraws their verdict
                self.moved[job.name] = job
            if not job.legacy:
                job.proven_token = job.token
            self._save(job)

    def exclude(self, job: Job, name: str, nodes: Sequence[str], reason: str, cool_down_ms: int, *, failing: str = "") -> None:
        """Excludes a node or a machine, and removes these nodes."""
        self.exclusions.add(job, name, reason, cool_down_ms, failing=failing)
        for node in sorted(nodes, key=lambda node: node not in job.ready):  # or a round could form with the ready ones
            if node in job.members:
                self.drop(job, node, f"is excluded: {reason}", failed=False)

    def exclude_failing(self, job: Job, name: str, node: str) -> None:
        """Excludes a node that has reached max_node_failures under this name."""
        self.exclude(job, name, [node, name], failures.exclusion_reason(job), job.settings.cool_down_ms, failing=name)

    def preempt(self, job: Job, request: PreemptRequest, nodes: Sequence[str]) -> None:
        """Records a notice of preemption for these nodes. The first one in a world starts the stop, and gives its reason."""
        pausing = not (job.legacy or job.pausing or request.node or request.grow)
        job.pausing |= pausing
        for node in nodes:
            self.stops.notify(job, node)
            self.affected[job.name, node] = None
        if job.preemption is None or pausing:
            job.preemption = (request.node, request.reason)
            if request.grow and not job.agreed:
                self.stops.arm(job)  # the waiting nodes get in even if a worker never answers
            self.write(job)

    def acknowledge(self, job: Job, request: AcknowledgePreemptionRequest) -> None:
        """Records a worker's answer to the notice. A node has answered when all of its workers have."""
        if request.returning:
            agreed = job.agreed
            self.stops.take_back(job, request)
            self.affected[job.name, ""] = None
            if agreed != job.agreed:
                self.write(job)
            return
        stopping = job.stopping
        if not self.stops.answer(job, request):
            if stopping != job.stopping:  # the last interrupted loop has ended by itself, which changes no field of the head
                self.moved[job.name] = job
            return
        self.affected[job.name, ""] = None
        if job.agreed:
            self.stops.disarm(job)
            self.write(job)

    def stop(self, job: Job, node: str, *, gone: bool) -> None:
        """A node has stopped at the agreed step. `gone`: it has left or joined again."""
        changes_head = not job.stop_timer
        self.stops.stop(job, node, gone=gone)
        if changes_head or job.rules < 4:
            self._save(job)
        self.affected[job.name, ""] = None
        self.consider_stop(job)

    def consider_stop(self, job: Job) -> None:
        """Ends the world if its planned stop is complete."""
        if job.stopped and stops.is_complete(job):
            self.open_round(job, stops.reason(job), None)

    def hang(self, job: Job, hang: Hang, stacks: Sequence[Stack]) -> None:
        """Records hung workers, or the end of a hang if `hang` has no workers."""
        if hang.workers and not job.legacy:
            history.record(self._writer, job, failures.reason_of(job, hang), stacks)
        if hang.workers and job.settings.restart_hung:
            job.hangs += not job.legacy and not trials.fallback_size(job)
            self.open_round(job, failures.reason_of(job, hang), Cause(REPORTED))
        elif hang.workers:
            job.hang = hang
            self.write(job)
        elif job.hang is not None:
            job.hang = None
            self.write(job)

    # --- inside ----------------------------------------------------------------------------------------------------

    def _save(self, job: Job) -> None:
        """Writes the job's head, without a message to its nodes, of which there may be thousands: only observers of the job get one."""
        self._writer.put(head_key(job.name), encode(job.row()))
        self.affected[job.name, ""] = None

    def write(self, job: Job) -> None:
        """Writes the job's head, and notifies all of its nodes."""
        self._writer.put(head_key(job.name), encode(job.row()))
        self.moved[job.name] = job

    def _clear(self, job: Job) -> None:
        """Drops what belonged to the last world's members."""
        for node in sorted(job.succeeded):
            self._writer.delete(succeeded_key(job.name, node))
        job.succeeded = {}
        self.stops.begin_world(job)

    def _end_world(self, job: Job) -> None:
        """Drops what ends with a world."""
        job.hang = None
        self.stops.end_world(job)
        self.barriers.clear(job)
        self.checkpoints.clear(job)

    def resume(self, job: Job) -> None:
        """Starts the timers of a job that was read from the storage."""
        self.stops.resume(job)
        self.handovers.resume(job)
        self._round_timers.resume(job)
        for name, barrier in job.barriers.items():
            self.barriers.resume(job, name, barrier)
        self.exclusions.resume(job)
        self.trials.resume(job)
        self.checkpoints.resume(job)
