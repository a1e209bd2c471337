"""An entry of a job has the same effects on this version and the last release, also in jobs that began under older rules."""

import pickle

import pytest

from raftkv.pb import rendezvous as pb
from raftkv.pb.command import Command
from raftkv.server.state.jobs import rules
from tests.campaigns import campaign
from tests.server.state.jobs.jobs import Recorder
from tests.server.state.jobs.wide_log import WideLog
from tests.surface.releases import ROOT, python
from tests.surface.replay_jobs import engine_with, limits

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


def commands_of(data):
    command = Command.FromString(data)
    return {field.name for field, _ in command.ListFields()} | {command.rendezvous.WhichOneof("change")}


def replay(tree, logs, folder):
    """Returns the lines that replay_jobs.py prints, and the rows at the end of each log."""
    (folder / "logs").write_bytes(pickle.dumps(logs))
    lines = python(tree, ROOT / "tests/surface/replay_jobs.py", folder / "logs", folder / "rows").splitlines()
    return lines, pickle.loads((folder / "rows").read_bytes())


def under_rules(version, drawn):
    """The entries of a log, with one that sets this version in place of its marker."""
    first = Command(set_job_rules=pb.JobRules(version=version, max_jobs=drawn.max_jobs)).SerializeToString()
    return [first, *(entry.data for entry in drawn.log.fed[1:])]


def continued(drawn, rows):
    """Draws further entries for these rows, with restarts. The first one is the marker."""
    fed, drawn.log = drawn.log.fed, Recorder(engine_with(rows))
    drawn.log.fed = list(fed)  # its length numbers the leases and requests
    drawn.set_rules()
    drawn.run(150)
    return [data for entry in drawn.log.fed[len(fed) :] for data in [entry.data] + [None] * drawn.chance(0.05)]


@pytest.mark.timeout(1800)
@pytest.mark.parametrize("first_seed", range(0, campaign(1, 600), 15))
def test_random_logs_give_equal_rows_responses_events_timers_and_notifications(last_release, first_seed, tmp_path, monkeypatch):
    """The release applies the beginning of each log by some version of the rules. This version starts from its rows."""
    for limit in limits():
        monkeypatch.setattr(*limit)
    draws = [WidestLog(first_seed + number) for number in range(15)]
    for drawn in draws:
        drawn.run(drawn.rng.randrange(20, 80))
    beginnings = [under_rules(min(version, rules.VERSION), drawn) for version, drawn in enumerate(draws)]
    earlier, stored = replay(last_release, beginnings, tmp_path)
    logs = [continued(drawn, rows) for drawn, rows in zip(draws, stored, strict=True)]

    old, old_rows = replay(last_release, [[*first, *rest] for first, rest in zip(beginnings, logs, strict=True)], tmp_path)
    new, new_rows = replay(ROOT, [[rows, *rest] for rows, rest in zip(stored, logs, strict=True)], tmp_path)

    assert len(new) == len(old) - len(earlier) > 150 * len(logs)
    known = set(old)
    assert next((line for line in new if line not in known), None) is None
    assert new_rows == old_rows
    reached = set().union(*(commands_of(data) for entries in logs for data in entries if data))
    assert reached >= {
        "rejoin",
        "node_reports",
        "rendezvous_timeouts",
        "expire_leases",
        *pb.JobChange.DESCRIPTOR.fields_by_name,
    }
