"""Which machines the histories of all jobs show as failed."""

import pytest

from raftkv.pb import rendezvous as pb
from raftkv.server.state.jobs.machines import failed_machines
from raftkv.server.state.mvcc import finish
from tests.server.state.jobs.jobs import JOB, LOST, Jobs, settings


def counts(jobs, may_read=bool):
    return [(each.machine, each.jobs, each.rounds, each.deaths) for each in finish(failed_machines(jobs.rendezvous, may_read))]


def test_machine_that_kills_workers_is_first_and_the_one_that_waits_has_no_failure(monkeypatch):
    jobs = Jobs(settings(3, 3))
    for number in range(20):
        monkeypatch.setattr("tests.server.state.jobs.jobs.JOB", f"job{number}")
        jobs.leases.clear()
        for node, machine in (("a", "waiter"), ("b", "killer"), ("c", f"gpu-{number % 8}")):
            token = jobs.join(node, machine=machine).token
        jobs.join("a", machine="waiter", after=token, **LOST)
        if number:
            jobs.join("b", machine="killer", after=token, failure="SIGKILL", failed_at_ms=1, facts=pb.Failure(exit_code=-9))
        else:
            jobs.die("c")
    assert counts(jobs.restarted()) == [("killer", 19, 19, 0), ("gpu-0", 1, 0, 1)]
    assert counts(jobs, "job7".__eq__) == [("killer", 1, 1, 0)]


@pytest.mark.parametrize(("notified", "expected"), [("a", []), ("", []), ("b", [("a", 1, 0, 1)])])
def test_death_after_a_notice_is_no_failure(notified, expected):
    jobs = Jobs(settings(2, 2))
    jobs.join_all("a", "b")
    jobs.change(preempt=pb.PreemptRequest(job=JOB, node=notified))
    jobs.die("a")
    assert counts(jobs) == expected


@pytest.mark.parametrize(
    ("facts", "first"),
    [
        ({"exit_code": -7}, "bad"),
        ({"exit_code": 135}, "bad"),
        ({"exit_code": 255}, "healthy"),
        ({"exit_code": -6, "gave_up": True}, "healthy"),
    ],
)
def test_one_signal_ranks_before_the_exceptions_of_two_jobs(monkeypatch, facts, first):
    jobs = Jobs(settings(1, 1))
    for name, machine, failure in (("x", "healthy", {"exit_code": 1}), ("y", "healthy", {"exit_code": 1}), ("z", "bad", facts)):
        monkeypatch.setattr("tests.server.state.jobs.jobs.JOB", name)
        jobs.join("a", machine=machine)
        jobs.report("a", "FATAL", facts=failure)
    assert counts(jobs)[0][0] == first
