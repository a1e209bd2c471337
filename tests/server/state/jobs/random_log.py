"""Random logs of jobs, with every kind of entry and every field."""

import random

from raftkv.pb import rendezvous as pb
from raftkv.pb import rpc
from raftkv.pb.command import ExpireLeases
from raftkv.server.state.jobs import rules
from tests.server.state.jobs.jobs import Recorder


class RandomLog:
    """Draws each entry from the state so far, so that most of them have an effect."""

    max_jobs = 5

    def __init__(self, seed):
        self.rng = rng = random.Random(seed)
        self.log = Recorder()
        self.set_rules()
        self.name = "job"
        self.settings = pb.JobSettings(
            min_nodes=rng.randint(1, 2),
            max_nodes=rng.randint(2, 3),
            last_call_ms=5,
            max_restarts=rng.choice((0, 6)),
            max_node_failures=rng.choice((0, 1, 2)),
            gather_timeout_ms=rng.choice((0, 0, 9)),
            cool_down_ms=7,
            keep_checkpoints=2,
            restart_hung=self.chance(),
        )
        self.more = pb.JobSettings(grow_interval_ms=rng.choice((0, 8)), stop_timeout_ms=6)
        self.workers = rng.choice((0, 2))
        if self.chance():
            self.settings.min_nodes, self.settings.max_nodes, self.more.node_multiple = 2, 4, 2
        self.more.hang_factor_thousandths = 2500

    def set_rules(self):
        self.log.apply(set_job_rules_9=pb.JobRules(version=rules.VERSION, max_jobs=self.max_jobs))

    def chance(self, share=0.5):
        return self.rng.random() < share

    def step(self):
        job, node = self.log.machine.rendezvous.jobs.get(self.name), self.rng.choice("abcd")
        if self.chance(0.4 if job is not None and job.rounds.phase == pb.CLOSED else 0.01):
            self.change(reopen=pb.ReopenRequest(job=self.name, only_failed=self.chance(), succeeded=self.chance(0.8)))
        elif job is not None and job.rounds.phase == pb.CLOSED and self.chance(0.3):
            self.change(remove=pb.RemoveRequest(job=self.name))
        elif job is not None and self.chance(0.08):
            sizes = self.rng.sample(range(5), self.rng.randrange(3))
            self.change(
                report=pb.ReportRequest(job=self.name, node=node, token=job.rounds.last_token, kind="SIZES", sizes=sizes)
            )
        elif job is None or self.chance(0.15 if job.rounds.token else 0.6):
            self.join(job, node)
        else:
            self.rng.choice((self.go, self.report, self.stop, self.announce, self.announce, self.operate, self.lead))(job, node)

    def change(self, **change):
        self.log.apply(rendezvous=pb.JobChange(**change), request_id=(b"client", len(self.log.fed) + 1))

    def join(self, job, node):
        member = None if job is None or self.chance(0.1) else job.nodes.members.get(node)
        lease = len(self.log.fed) + 1 if member is None else member.lease
        if member is None:
            self.log.apply(lease_grant=rpc.LeaseGrantRequest(ID=lease, TTL=10))
        request = pb.JoinRequest(
            job=self.name,
            node=node,
            incarnation=str(lease),
            lease=lease,
            after_token=0 if member is None else job.rounds.last_token,
            settings=self.settings,
            more_settings=self.more,
            failure=self.rng.choice(("", "exit code 1")),
            failed_at_ms=self.rng.randrange(3),
            machine=f"host{ord(node) % 2}",
            temporary_name=node != "a",
            program=self.rng.choice(("a.py", "b.py")),
            keep_paused=self.chance(),
        )
        request.command = self.rng.choice(("", "x", f"7 {request.program} 1", f"7 {request.program} {node}"))
        request.reopen = self.chance(0.2)
        numbers = {name: self.rng.randrange(4) for name in ("requeues", "step", "nodes")}
        request.attempt.CopyFrom(pb.Attempt(**numbers, began_after_end=self.chance()))
        request.link, request.loopback = f"{node}:{lease}", "loopback" if node == "b" else ""
        self.add_error(request)
        request.submission, request.script = (self.rng.choice(("", "x", "x", "y")) for _ in range(2))
        request.settings.max_nodes += job is not None and self.chance(0.02)
        rank = self.log.machine.rendezvous.rank_if_unchanged(request)
        if rank is not None and self.chance():
            self.log.apply(rejoin=pb.Rejoin(job=self.name, token=job.rounds.last_token, ranks=[rank]))
        else:
            self.change(join=request)

    def go(self, job, node):
        if node in job.nodes.members and self.chance():
            self.log.apply(expire_leases=ExpireLeases(term=3, ids=[job.nodes.members[node].lease]))
        elif node in job.nodes.members:
            request = pb.LeaveRequest(job=self.name, node=node, incarnation=job.nodes.members[node].incarnation)
            request.preempted = self.chance(0.8)
            self.change(leave=request)

    def report(self, job, node):
        kind = self.rng.choice(("PROGRESS", "SUCCESS", "SUCCESS", "SUCCESS", "FAILURE", "FATAL", "STOPPABLE"))
        numbers = {"step": self.rng.randrange(5), "failed_at_ms": self.rng.randrange(3)}
        request = pb.ReportRequest(job=self.name, node=node, token=job.rounds.last_token, kind=kind, **numbers)
        request.going_back = request.step % 2 == 0
        self.add_error(request)
        self.report_links(job)
        sizes = {name: self.rng.sample(range(4), self.rng.randrange(3)) for name in ("sizes", "trained_sizes")}
        self.change(report=pb.ReportRequest(job=self.name, node=node, token=job.rounds.last_token, kind="TRAINING", **sizes))
        self.change(report=pb.ReportRequest(job=self.name, node=node, kind="STACKS", stacks_lease=len(self.log.fed)))
        request.exit_code = self.rng.choice((0, 0, 78))
        script = self.rng.choice(("", "x", "y"))
        self.change(
            report=pb.ReportRequest(job=self.name, node=node, token=job.rounds.last_token, kind="SCRIPT", script=script)
        )
        self.change(report=request)

    def add_error(self, request):
        request.error, request.error_on_all_workers = self.rng.choice(("", "A", "A", "A", "B")), self.chance()
        request.failed_at_ms += self.rng.choice((0, 2**41, 2**41 + 4_000_000, 2**41 + 2**40))
        if self.chance():
            evidence = self.rng.choice((0, 2, 5, 5))
            request.facts.CopyFrom(
                pb.Failure(rank=self.rng.randrange(2), evidence=evidence, exit_code=-6, gave_up=self.chance())
            )

    def report_links(self, job):
        for node in sorted(job.nodes.members):
            tests = self.log.machine.rendezvous.standing(self.name, node).link_tests
            for test in tests:
                test.error = self.rng.choice(("", "refused"))
            self.change(
                report=pb.ReportRequest(job=self.name, node=node, token=job.rounds.token, kind="LINKS", link_tests=tests)
            )

    def most_workers(self, job):
        for node in self.rng.sample(sorted(job.rounds.last.ranks), job.rounds.world_size):
            for worker in range(self.workers or 1):
                if self.chance(0.85):
                    yield {"job": self.name, "token": job.rounds.token, "node": node, "worker": worker, "workers": self.workers}

    def stop(self, job, node):
        name = self.rng.choice(("", "", node, "host0"))
        self.change(
            preempt=pb.PreemptRequest(job=self.name, node=name, grow=not name and self.chance(), token=job.rounds.token)
        )
        for worker in self.most_workers(job):
            answer = pb.AcknowledgePreemptionRequest(**worker, step=self.rng.randrange(3), leaving=self.chance(0.2))
            self.change(acknowledge_preemption=answer)

    def announce(self, job, node):
        step = self.rng.randrange(4)
        for worker in self.most_workers(job):
            self.change(announce=pb.AnnounceRequest(**worker, step=step, location=f"/{job.rounds.token}", data=node))

    def operate(self, _job, node):
        name = self.rng.choice((node, "host1"))
        changes = (
            {"exclude": pb.ExcludeRequest(job=self.name, node=name, cool_down_ms=5)},
            {"readmit": pb.ReadmitRequest(job=self.name, node=name)},
            {"discard": pb.DiscardRequest(job=self.name, step=self.rng.randrange(4))},
        )
        self.change(**self.rng.choice(changes))

    def lead(self, job, node):
        timers = sorted(self.log.machine.rendezvous.timers.running)
        entry = pb.JobTimeouts(term=3, timers=[timer._asdict() for timer in timers if self.chance(0.7)])
        if self.chance(0.3):
            hang = pb.Hang(nodes=[node], workers=self.rng.randrange(2), whole_job=self.chance(), suspects=1)
            entry.hangs.add(job=self.name, token=job.rounds.token, hang=hang, stacks=[pb.Stack(text="here")])
        if job.rounds.token:
            entry.goodputs.add(job=self.name, goodput=pb.Goodput(started_token=job.rounds.token))
        self.log.apply(rendezvous_timeouts=entry)
