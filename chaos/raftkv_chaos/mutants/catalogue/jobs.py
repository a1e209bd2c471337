"""Bugs of training jobs: rounds, worlds and ranks, stops, barriers, checkpoints, steps and hangs."""

from raftkv_chaos.mutants.mutant import Impossible, OneEdit

PREEMPTION = "raftkv.client.jobs.preemption"
WORKER = "raftkv.server.stragglers.worker"
BARRIERS = "raftkv.server.state.jobs.barriers"
CHECKPOINTS = "raftkv.server.state.jobs.checkpoints"
HANDOVERS = "raftkv.server.state.jobs.handovers"
STATE_MACHINE = "raftkv.server.state.jobs.state_machine"
STOPS = "raftkv.server.state.jobs.stops"
ROUNDS = "raftkv.server.state.jobs.rounds"
JOBS = "raftkv.server.state.jobs.store"

SIM = ("training",)
PROGRESS_TESTS = ("tests:tests/server/stragglers", "tests:tests/server/state/jobs/test_heartbeats.py")
"""These tests cover the progress of workers, which only the leader tracks and which is not in the log."""

_one = OneEdit(SIM)

MUTANTS = (
    _one(
        "J1",
        "a node has two ranks",
        ROUNDS,
        "Rounds.next_world",
        '"nodes": [candidate.node for candidate in ranked]',
        '"nodes": [candidate.node for candidate in [*ranked[:-1], ranked[0]]]',
    ),
    _one(
        "J2",
        "a round forms with one node too few",
        STATE_MACHINE,
        "_gather",
        "if count < job.config.min_nodes:",
        "if count < job.config.min_nodes - (job.config.min_nodes > 1):",
    ),
    _one(
        "J3",
        "a world has one node too many",
        STATE_MACHINE,
        "_begin_world",
        "job.trials.size_with(len(nodes.ready))",
        "job.trials.size_with(len(nodes.ready)) + 1",
    ),
    _one(
        "J4",
        "a round starts although its last call waits for surviving nodes",
        ROUNDS,
        "Rounds.form",
        "self.disarm()",
        """
        last_call, self.last_call = self.last_call, 0
        self.disarm()
        self.last_call = last_call
        """,
    ),
    _one(
        "J5",
        "a late node is added to the current world",
        STATE_MACHINE,
        "enter",
        "_touch(job, member.node)",
        """
        _touch(job, member.node)
        if job.rounds.token and len(job.rounds.world.nodes) < job.config.settings.max_nodes:
            job.rounds.world.nodes.append(member.node)
        """,
    ),
    _one(
        "J6",
        "a dead node stays in its world",
        JOBS,
        "JobStore.leases_ended",
        "state_machine.drop(job, job.ending.of_node(pb.End.DIED, node))",
        """
        if not self._jobs[name].works(node):
            state_machine.drop(job, job.ending.of_node(pb.End.DIED, node))
        """,
    ),
    _one(
        "J7",
        "reports for an ended world are accepted",
        "raftkv.server.state.jobs.changes",
        "_report_in_world",
        "if job.rounds.token != request.token or not job.works(node):",
        "if not job.works(node):",
    ),
    _one(
        "J8",
        "all workers stop after the lowest step that any had begun",
        STOPS,
        "Stop.step",
        "return max(self.acknowledged_steps, default=0) if self.agreed else 0",
        "return min(self.acknowledged_steps, default=0) if self.agreed else 0",
    ),
    _one(
        "J9",
        "the last step is agreed on before the last node has answered",
        STOPS,
        "Stop.agreed",
        ">= self._rounds.world_size - len(self._rounds.succeeded)",
        ">= max(1, self._rounds.world_size - len(self._rounds.succeeded) - 1)",
        ("tests:tests/server/state/jobs/test_state_machine.py", *SIM),
    ),
    _one(
        "J10",
        "a node counts as answered when one of its workers has",
        STOPS,
        "Stop._answer",
        "if len(answers) >= request.workers:",
        "if answers:",
        ("tests:tests/server/state/jobs/test_state_machine.py", *SIM),
    ),
    _one(
        "J11",
        "only nodes that poll later are notified of the last step",
        STOPS,
        "Stop.acknowledge",
        "self.publish_agreement()",
        "pass",
        ("tests:tests/server/state/jobs/test_state_machine.py",),
    ),
    _one(
        "J12",
        "a barrier opens before the last node has arrived",
        BARRIERS,
        "Barriers.arrive",
        "if len(barrier.arrived) == len(self._expected(barrier)):",
        "if len(barrier.arrived) >= max(1, len(self._expected(barrier)) - 1):",
    ),
    _one(
        "J13",
        "a restart loses the arrivals at a barrier",
        BARRIERS,
        "Barriers.__init__",
        "self.by_name[name].arrived[node] = None",
        "self.by_name[name].arrived.pop(node, None)",
        ("tests:tests/server/state/jobs/test_state_machine.py", *SIM),
    ),
    _one(
        "J14",
        "a checkpoint is complete when all but one part are saved",
        CHECKPOINTS,
        "Checkpoints.announce",
        "if len(partial.ranks) < self._rounds.world_size:",
        "if len(partial.ranks) < max(1, self._rounds.world_size - 1):",
    ),
    _one(
        "J15",
        "the next world completes an incomplete checkpoint of an ended one",
        "raftkv.server.state.jobs.job",
        "Job.end_world",
        "self.checkpoints.clear()",
        "pass",
        ("tests:tests/server/state/jobs/test_agreement.py", "tests:tests/server/state/jobs/test_state_machine.py"),
    ),
    _one(
        "J16",
        "a restart changes the order of the ready nodes",
        "raftkv.server.state.jobs.nodes",
        "Nodes.sort",
        "for member in sorted(self.members.values(), key=lambda member: member.sequence):",
        "for member in self.members.values():",
    ),
    _one(
        "J17",
        "a new leader does not continue the timers of last calls",
        "raftkv.server.replica.leader.job_timers",
        "JobTimers._begin",
        "if term:",
        "if term < 0:",
    ),
    _one(
        "J18",
        "timeouts proposed by a former leader are valid",
        JOBS,
        "JobStore.time_out",
        """
        if request.term != term:
            raise NotLeaderError
        """,
        "",
        ("tests:tests/server/state/jobs/test_state_machine.py",),
    ),
    _one(
        "J19",
        "a worker begins the step after the agreed last one",
        PREEMPTION,
        "StopAgreement.finished",
        "self.interrupted = step >= self.stop_step",
        "self.interrupted = step > self.stop_step",
    ),
    _one(
        "J20",
        "a worker begins the next step after it has answered a preemption notice",
        PREEMPTION,
        "StopAgreement.finished",
        "return False if step < self._begun else None",
        "return False if step <= self._begun else None",
    ),
    _one(
        "J21",
        "all workers stop too early if the one with the highest step has finished",
        STATE_MACHINE,
        "succeed",
        "if not agreed:",
        "if node:",
        ("tests:tests/server/state/jobs/test_state_machine.py",),
    ),
    _one(
        "J22",
        "a paused worker counts as hung as fast as a working one",
        "raftkv.server.stragglers.job",
        "JobHeartbeats._timeout_s",
        "if settings.hang_factor and worker.step_s and not worker.paused:",
        "if settings.hang_factor and worker.step_s:",
        PROGRESS_TESTS,
    ),
    _one(
        "J23",
        "a new leader counts its first observation of a worker as progress",
        WORKER,
        "WorkerHeartbeats.record",
        """
        if request.step != self.step or request.paused != self.paused:
            self.step_changed_at = now
        """,
        "",
        PROGRESS_TESTS,
    ),
    _one(
        "J24",
        "the fastest worker is reported as the straggler",
        WORKER,
        "WorkerHeartbeats.relative_score",
        "return min(1.0, median_s / self.work_s) if self.work_s else 1.0",
        "return min(1.0, self.work_s / median_s) if self.work_s and median_s else 1.0",
        PROGRESS_TESTS,
    ),
    _one(
        "J25",
        "heartbeats from the previous world are counted",
        "raftkv.server.replica.leader.straggler_monitor",
        "StragglerMonitor._take",
        "if job is None or job.rounds.token != first.token or not job.works(node):",
        "if job is None or not job.works(node):",
        PROGRESS_TESTS,
    ),
    _one(
        "J26",
        "a job whose workers have stopped for a notice has succeeded",
        STATE_MACHINE,
        "succeed",
        "if job.stop.stopping:",
        "if job.stop.stopped:",
    ),
    _one(
        "J27",
        "the first node that stops ends the world while others are saving",
        STOPS,
        "Stop.is_complete",
        "if len(self.stopped) + len(self._rounds.succeeded) == self._rounds.world_size:",
        "if self.stopped:",
    ),
    _one(
        "J28",
        "the shard of one worker counts for its whole node",
        CHECKPOINTS,
        "PartialCheckpoint.add",
        "len(self.workers[rank]) >= workers",
        "self.workers[rank]",
    ),
    _one(
        "J29",
        "a node gives its lease up by its own clock while the cluster is away (found in raftkv)",
        "raftkv.client.jobs.participant",
        "node_lease",
        "lease._ends_by_clock = False",
        "",
    ),
    _one(
        "J30",
        "the size of a world is not a multiple of node_multiple",
        "raftkv.server.state.jobs.config",
        "Config.admitted_size",
        "nodes - nodes % (self.settings.node_multiple or 1)",
        "nodes",
    ),
    _one(
        "J31",
        "a survivor that is behind the others hands its state over",
        HANDOVERS,
        "Handovers._furthest",
        "(each.origin, each.step, -each.rank, -each.worker)",
        "(each.origin, -each.rank, -each.worker)",
    ),
    _one(
        "J32",
        "a state from an earlier world is offered as a new one",
        HANDOVERS,
        "Handovers._answer",
        "request.origin or request.token",
        "request.token",
        ("tests:tests/server/state/jobs/test_handovers.py", *SIM),
    ),
    _one(
        "J33",
        "a world forms while the state is written for it",
        HANDOVERS,
        "Handovers.holds_round",
        "return handover.phase != IDLE",
        "return False",
    ),
    _one(
        "J34",
        "every survivor writes the state",
        "raftkv.client.jobs.handover",
        "Handover.granted",
        "(writer.node, writer.worker) != (about.node, about.worker)",
        "not writer.node",
    ),
    _one(
        "J35",
        "the agent stops the worker that writes the state",
        "raftkv.client.jobs.agent",
        "_needs_workers",
        "handover.writer.node == node or (handover.stay and unanswered)",
        "handover.stay and unanswered",
    ),
    _one(
        "J36",
        "a launcher exits with 0 when its round ends without a planned stop",
        "raftkv.client.jobs.agent",
        "NodeAgent.finish",
        "return status.outcome == pb.SUCCEEDED",
        "return status.outcome == pb.SUCCEEDED or not (status.planned_stop or status.paused)",
        ("tests:tests/client/jobs/test_node_agent.py", *SIM),
    ),
    _one(
        "J37",
        "a launcher reports success before the signal that has ended its workers can reach it",
        "raftkv.client.jobs.agent",
        "NodeAgent.finish",
        'seconds("delay", delay)',
        "0",
    ),
    _one(
        "J38",
        "without a verdict, a round counts for the node that has given up its wait",
        "raftkv.server.state.jobs.judgement",
        "counted_node",
        "job.counts_by_readings",
        "job.has_awaited_ranks",
    ),
    _one(
        "J39",
        "an agent enters a job beside those of another run",
        "raftkv.client.jobs.admission",
        "Admission.enter",
        "txn(alone,",
        "txn(alone[:1],",
    ),
    _one(
        "J40", "the success of a node counts for the next round, too", ROUNDS, "Rounds.form", "self._drop_successes()", "pass"
    ),
)
IMPOSSIBLE: tuple[Impossible, ...] = ()
