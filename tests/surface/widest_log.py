"""A random log with every request of jobs."""

from raftkv.pb import rendezvous as pb
from tests.server.state.jobs.wide_log import WideLog

REPORTS = {"report", "preempt", "acknowledge_preemption", "announce", "hand_over"}


class WidestLog(WideLog):
    """Adds several jobs, the reports of whole nodes, common shards, and worlds that grow and fail."""

    max_jobs = 2

    def __init__(self, seed):
        super().__init__(seed)
        self.more.common_shards = self.chance()
        self.more.same_program = self.chance(0.1)
        self.settings.max_rounds_without_progress = self.rng.choice((0, 0, 3))
        self.settings.max_nodes = self.rng.choice((self.settings.max_nodes, 4))
        self.is_troubled = self.chance(0.7)
        if self.is_troubled:
            self.settings.max_restarts = self.rng.choice((0, 1, 2))
            self.more.same_program = False

    def step(self):
        jobs = self.log.machine.rendezvous
        job = jobs.jobs.get(self.name)
        if self.chance(0.2 if job is not None and job.rounds.phase == pb.CLOSED else 0.005):
            self.name = self.rng.choice(("job", "second", "third"))
        elif surplus := jobs.surplus():
            self.log.apply(rendezvous_timeouts=pb.JobTimeouts(term=3, timers=[surplus[0]._asdict()]))
        elif job is not None and job.nodes.awaited and self.chance(0.1):
            self.log.apply(rejoin=pb.Rejoin(job=self.name, token=job.rounds.last_token, ranks=[self.rng.randrange(2)]))
        elif self.is_troubled and job is not None and job.rounds.token and self.chance(0.3):
            self.fail_world(job)
        elif self.is_troubled and job is not None and job.rounds.phase == pb.CLOSED and self.chance(0.8):
            self.end_attempt(job)
        else:
            super().step()

    def fail_world(self, job):
        trained = {"sizes": self.rng.sample(range(1, 5), 1), "trained_sizes": [self.rng.choice((1, 1, 2))]}
        self.change(report=pb.ReportRequest(job=self.name, node="a", token=job.rounds.token, kind="TRAINING", **trained))
        for node in self.rng.sample("abcd", 4):
            self.rng.choice((*[self.join] * 6, self.go))(job, node)

    def end_attempt(self, job):
        for node in self.rng.sample(sorted(job.nodes.members), len(job.nodes.members)):
            fatal = pb.ReportRequest(job=self.name, node=node, token=job.rounds.last_token, kind="FATAL")
            self.add_error(fatal)
            self.change(report=fatal)
        for node in self.rng.sample("abcd", 4):
            self.go(job, node)
        self.join(job, "a")

    def change(self, **change):
        ((kind, request),) = change.items()
        if kind == "join":
            request.local_world_size = self.workers
        if kind == "report" and request.kind == request.FATAL:
            request.exit_code = self.rng.choice((0, 78, 78, 256))
        if kind == "join" and self.is_troubled:
            request.command, request.attempt.requeues = "7 a.py", len(self.log.fed) // 20
        if kind not in REPORTS or self.chance(0.7):
            super().change(**change)
            return
        if getattr(request, "workers", 0) and self.chance():
            request.others.append(1 - request.worker)
        if kind == "announce" and self.chance(0.8):
            request.data = ""
        job = self.log.machine.rendezvous.jobs.get(self.name)
        member = job and job.nodes.members.get(request.node)
        report = pb.NodeReportRequest(change=change, sequence=len(self.log.fed), incarnation=member and member.incarnation)
        self.log.apply(node_reports=pb.NodeReports(job=self.name, each=[report] * self.rng.randint(1, 2)))
