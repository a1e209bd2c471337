"""Adds handovers, barriers and rarer requests to RandomLog."""

from raftkv.pb import rendezvous as pb
from tests.server.state.jobs.random_log import RandomLog

LOW_LIMITS = {
    "state.jobs.barriers.MAX_OPEN": 2,
    "state.jobs.barriers.MAX_DECIDED": 2,
    "state.jobs.checkpoints.MAX_BEING_WRITTEN": 1,
    "state.jobs.exclusions.MAX_FAILURES": 1,
    "state.jobs.history.MAX_WORLDS": 2,
    "state.jobs.failures.MAX_NAMED": 1,
}
"""A short log reaches these limits."""


class WideLog(RandomLog):
    def run(self, steps):
        for _ in range(steps):
            self.step()

    def step(self):
        job = self.log.machine.rendezvous.jobs.get(self.name)
        if self.chance(0.015):
            max_hangs = self.rng.randrange(2)
            self.change(close=pb.CloseRequest(job=self.name, outcome=self.rng.choice(pb.Outcome.values()), max_hangs=max_hangs))
        elif job is not None and self.chance(0.05):
            sizes = [size for size in range(5) if self.chance(0.7)]
            self.change(
                report=pb.ReportRequest(job=self.name, node="a", token=job.rounds.last_token, kind="SIZES", sizes=sizes)
            )
        elif job is not None and job.rounds.world is not None and self.chance(0.1):
            self.read_collectives(job)
        elif job is None or not (job.rounds.token or job.handovers.current) or self.chance(0.35):
            super().step()
        elif not job.rounds.token or self.chance(0.3):
            self.hand_over(job)
        else:
            self.rng.choice((self.arrive, self.arrive, self.answer, self.answer, self.adopt, self.time_out))(job)

    def change(self, **change):
        if "join" in change:
            change["join"].rerun = self.chance(0.3)
        for _ in range(1 + self.chance(0.15)):  # a client may repeat a request under another id
            super().change(**change)

    def add_error(self, request):
        super().add_error(request)
        if request.error == "A":
            request.error = f"OutOfMemoryError: {self.rng.randrange(2)} GiB (a.py:1 in f)"

    def worker(self, job):
        node, worker = self.rng.choice(job.rounds.world.nodes), self.rng.randrange(self.workers or 1)
        return {"job": self.name, "token": job.rounds.last_token, "node": node, "worker": worker, "workers": self.workers}

    def read_collectives(self, job):
        final = self.chance()
        for node in job.rounds.world.nodes[self.chance(0.2) :]:
            request = pb.ReportRequest(job=self.name, node=node, token=job.rounds.last_token, kind="READINGS")
            request.readings.final = final
            if final or self.chance(0.8):
                state = self.rng.choice(("RUNNING", "LOST_PEER", self.rng.choice(pb.WorkerReading.State.keys())))
                worker = request.readings.workers.add(state=state, current=True, gave_up=state == "LOST_PEER")
                worker.groups.add(name="0", sequence=7 + (state == "LOST_PEER"))
                self.add_details(request.readings)
            self.change(report=request)

    def add_details(self, readings):
        (worker,) = readings.workers
        readings.overdue = self.chance(0.8)
        worker.groups[0].sequence, worker.groups[0].lowest_rank = 7 + self.chance(0.7), self.chance(0.1) * 2
        worker.activity, worker.pid, worker.still_ms, worker.place = self.rng.randrange(12), 77, 9000, "a.py:1 in f"
        for flag in ("on_device", "on_host", "stood_still", "steady"):
            setattr(worker, flag, self.chance())
        worker.groups[0].gloo = self.chance(0.8)
        for flag in ("initializing", "may_wait", "moving"):
            setattr(worker, flag, self.chance())
        if self.chance(0.2):
            worker.ClearField("groups")

    def hand_over(self, job):
        kind = (
            self.rng.choice((*["OFFER"] * 4, "DECLINE", "OPT_IN", "COLLECTIVE_FAILED")) if job.handovers.current else "OPT_IN"
        )
        request = pb.HandOverRequest(**self.worker(job), kind=kind, stay=self.chance(), origin=int(self.chance(0.2)))
        request.timeout_ms, request.step = self.rng.choice((0, 9, 20_000)), self.rng.randrange(6)
        if job.handovers.current and (writer := job.handovers.current.writer) and self.chance():
            request.kind, request.node, request.worker, request.step = "SAVED", writer.node, writer.worker, writer.step
        self.change(hand_over=request)

    def arrive(self, job):
        for name in self.rng.sample("wxyz", 2):
            barrier = {"job": self.name, "token": job.rounds.token, "name": name}
            if self.chance(0.15):
                self.change(cancel_barrier=pb.CancelBarrierRequest(**barrier, reason="canceled"))
            else:
                nodes = self.rng.sample("abcd", self.rng.choice((0, 0, 0, 2)))
                node, timeout_ms = self.rng.choice(job.rounds.world.nodes), self.rng.choice((0, 4, 4))
                self.change(barrier=pb.BarrierRequest(**barrier, node=node, nodes=nodes, timeout_ms=timeout_ms))

    def answer(self, job):
        flags = self.rng.choice(({}, {"leaving": True}, {"returning": True}))
        request = pb.AcknowledgePreemptionRequest(**self.worker(job), step=self.rng.randrange(3), **flags)
        self.change(acknowledge_preemption=request)

    def adopt(self, job):
        request = pb.AnnounceRequest(**self.worker(job))
        request.earlier.step, request.earlier.world_size = self.rng.randrange(6), 2
        for number in range(self.rng.randrange(4)):
            request.earlier.shards.add(rank=number % 2, worker=number // 2, location="/earlier")
        self.change(announce=request)

    def time_out(self, job):
        entry, worker = pb.JobTimeouts(term=3), self.worker(job)
        if self.chance():
            hang = entry.hangs.add(
                job=self.name, token=job.rounds.token, hang=pb.Hang(nodes=[worker["node"]], workers=1, still_ms=9)
            )
            hang.suspects.add(rank=self.rng.randint(0, job.rounds.world_size), worker=worker["worker"])
            if self.chance():
                hang.doubtful_nodes.append(worker["node"])
        else:
            entry.timers.add(job=self.name, kind="DISCONNECTED", subject=worker["node"], number=job.rounds.token)
        self.log.apply(rendezvous_timeouts=entry)
