"""Under each version of the rules that the last release knows, an entry of a job has the same effects on both versions."""

import pickle

import pytest

from raftkv.pb import rendezvous as pb
from raftkv.pb.command import Command
from raftkv.server.state.jobs import rules
from tests.campaigns import campaign
from tests.server.state.jobs.wide_log import WideLog
from tests.surface.releases import RELEASES, ROOT, python
from tests.surface.replay_jobs import limits

REPORTS = {"report", "preempt", "acknowledge_preemption", "announce", "hand_over"}


class WidestLog(WideLog):
    """Adds several jobs, the reports of whole nodes, common shards, and worlds that grow and fail."""

    def __init__(self, seed, version, followed):
        """`version`: of the rules whose fields are drawn; `followed`: the highest one that the cluster gets."""
        super().__init__(seed, max(1, version))
        self.followed = followed
        self.more.common_shards = version >= 4 and self.chance()
        self.more.same_program = self.chance(0.1)
        self.settings.max_rounds_without_progress = self.rng.choice((0, 0, 3))
        self.settings.max_nodes = self.rng.choice((self.settings.max_nodes, 4))
        self.is_troubled = self.chance(0.7)
        if self.is_troubled:
            self.settings.max_restarts = self.rng.choice((0, 1, 2))
            self.more.same_program = False

    def set_rules(self, version):
        if version := min(version, self.followed):
            field = "set_job_rules" if version == 1 else f"set_job_rules_{version}"
            self.log.apply(**{field: pb.JobRules(version=version, max_jobs=2)})

    def step(self):
        jobs = self.log.machine.rendezvous
        job = jobs.jobs.get(self.name)
        if self.chance(0.2 if job is not None and job.rounds.phase == pb.CLOSED else 0.005):
            self.name = self.rng.choice(("job", "second", "third"))
        elif surplus := jobs.surplus():
            self.log.apply(rendezvous_timeouts=pb.JobTimeouts(term=3, timers=[surplus[0]._asdict()]))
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
        if kind == "join" and self.version >= 4:
            request.local_world_size = self.workers
        if kind == "report" and request.kind == request.FATAL and self.version >= 7:
            request.exit_code = self.rng.choice((0, 78, 78, 256))
        if kind == "join" and self.is_troubled:
            request.command, request.attempt.requeues = "7 a.py", len(self.log.fed) // 20
        if self.version < 4 or kind not in REPORTS or self.chance(0.7):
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


def commands_of(data):
    command = Command.FromString(data)
    return {field.name for field, _ in command.ListFields()} | {command.rendezvous.WhichOneof("change")}


@pytest.mark.timeout(1800)
@pytest.mark.parametrize("release", RELEASES[-1:], indirect=True)
@pytest.mark.parametrize("first_seed", range(0, campaign(1, 280), 10))
def test_random_logs_give_equal_rows_responses_events_timers_and_notifications(release, first_seed, tmp_path, monkeypatch):
    known = int(python(release, "-c", "from raftkv.server.state.jobs.rules import VERSION; print(VERSION)"))
    for limit in limits():
        monkeypatch.setattr(*limit)
    logs = []
    for seed, version in enumerate([*range(known), *[known] * 2, *[rules.VERSION] * 4], start=first_seed):
        drawn = WidestLog(seed, version, followed=min(version, known))
        drawn.run(200)
        logs.append([data for entry in drawn.log.fed for data in ([None] * drawn.chance(0.05)) + [entry.data]])
    (tmp_path / "logs").write_bytes(pickle.dumps(logs))

    old, new = (python(tree, ROOT / "tests/surface/replay_jobs.py", tmp_path / "logs").splitlines() for tree in (release, ROOT))

    assert len(old) > 200 * len(logs)
    assert next((line for line, other in zip(old, new, strict=True) if line != other), None) is None
    reached = set().union(*(commands_of(data) for entries in logs for data in entries if data))
    assert reached >= {
        "rejoin",
        "node_reports",
        "rendezvous_timeouts",
        "expire_leases",
        *pb.JobChange.DESCRIPTOR.fields_by_name,
    }
