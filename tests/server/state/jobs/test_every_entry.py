"""Checks that need no expected values run after every entry of random logs. Without a cluster, an entry costs little."""

import pytest

from raftkv.pb.rendezvous import GATHERING, End
from raftkv.server.state.jobs import job, rules
from raftkv.server.state.mvcc import finish
from raftkv_chaos.sim.checks.job_invariants import check_jobs
from raftkv_chaos.sim.checks.memory import differences
from raftkv_chaos.sim.checks.owners import check_owners
from raftkv_chaos.sim.thresholds import lowered
from tests.campaigns import campaign
from tests.server.state.commands import Machine
from tests.server.state.jobs.jobs import JOB, Jobs, settings
from tests.server.state.jobs.test_legacy_rules import digest_of
from tests.server.state.jobs.wide_log import LOW_LIMITS, WideLog

pytestmark = pytest.mark.slow

RELEASED_2 = "42acfe02ec0c17a8ca141f82c9440ba617da18d74ecb5ef8aac58f2bc96a581b"
"""The digest after 892d42ce has applied the same entries. If WideLog changes, feed its entries to that release again."""
NODES = "abcd"


@pytest.fixture(autouse=True)
def _low_limits():
    with lowered(LOW_LIMITS):
        yield


def log_of(seed, version):
    drawn = WideLog(seed, version)
    drawn.run(150)
    return drawn.log


class Observer:
    """Knows only what notifications report, as the leader's timers and the watches of nodes do."""

    def __init__(self, store):
        self.store, self.timers = store, {}
        store.observer = store.timers.observer = self
        self.reloaded()

    def status(self, node):
        status = self.store.standing(JOB, node)
        for counter in ("ready", "awaited", "waiting", "spares", "step", "hangs", "reason", "restarts"):
            status.ClearField(counter)  # these are not worth a message to every node
        if status.HasField("preemption"):
            status.preemption.answers = status.preemption.stopped = 0
        status.loopback, status.places, status.needs_readings = "", "", False  # they go with the reason
        if status.phase == GATHERING and status.end.kind in {End.WORKER_FAILED, End.HANG}:
            status.ClearField("end")  # like the reason, it changes if an earlier failure is reported
        status.answered = False  # the node learns it from the response
        return status

    def armed(self, timer, duration_ms):
        self.timers[timer] = duration_ms

    def disarmed(self, timer):
        del self.timers[timer]

    def changed(self, jobs, nodes):
        self.statuses |= {node: self.status(node) for node in NODES if JOB in jobs or (JOB, node) in nodes}

    def reloaded(self):
        self.statuses = {node: self.status(node) for node in NODES}

    def check(self):
        assert self.timers == self.store.timers.running
        for node, status in self.statuses.items():
            assert status == self.status(node), node


@pytest.mark.sampled(2)
@pytest.mark.parametrize("seed", range(campaign(6, 200)))
def test_invariants_hold_and_observers_and_a_replica_that_loads_the_rows_are_up_to_date(seed):
    steady = Machine()
    loaded = Machine(steady.engine)
    store, other = steady.machine.rendezvous, loaded.machine.rendezvous
    observers = Observer(store), Observer(other)
    for entry in log_of(seed, rules.VERSION).fed:
        steady.apply_entry(entry)
        steady.write()
        finish(other.load())  # over its earlier state, as after a snapshot
        check_jobs(store)
        check_owners(steady.machine)
        for observer in observers:
            observer.check()
        if store.rules.version:  # the legacy rules do not store everything
            assert not list(differences("jobs", store, other, {id(steady.machine.store), id(steady.machine.lessor)}))


@pytest.mark.parametrize("seed", range(campaign(2, 100)))
def test_a_replica_that_restarts_after_each_entry_writes_the_same_rows(seed):
    steady, restless = log_of(seed, rules.VERSION), Machine()
    for entry in steady.fed:
        restless.apply_entry(entry)
        if restless.machine.rendezvous.rules.version:
            restless = restless.restarted()
    assert restless.rows() == steady.rows()


def test_under_version_2_rows_keys_and_responses_are_those_of_the_release():
    assert digest_of(log_of(seed, 2) for seed in range(20)) == RELEASED_2


def test_a_load_yields_between_the_rows_of_one_job(monkeypatch):
    monkeypatch.setattr(job, "SLICE_ROWS", 4)
    jobs = Jobs(settings(50, 50))
    jobs.join_all(*map(str, range(40)))
    assert len(list(jobs.rendezvous.load())) in {10, 11}
