"""Checks that need no expected values run after every entry of random logs. Without a cluster, an entry costs little."""

import pytest

from raftkv.pb.rendezvous import GATHERING, End
from raftkv.server.state.jobs import job
from raftkv.server.state.mvcc import finish
from raftkv_chaos.sim.checks.job_invariants import check_jobs
from raftkv_chaos.sim.checks.memory import differences
from raftkv_chaos.sim.checks.owners import check_owners
from raftkv_chaos.sim.thresholds import lowered
from tests.campaigns import campaign
from tests.server.state.commands import Machine
from tests.server.state.jobs.jobs import JOB, Jobs, settings
from tests.server.state.jobs.random_log import RandomLog
from tests.server.state.jobs.wide_log import LOW_LIMITS, WideLog

pytestmark = pytest.mark.slow

NODES = "abcd"


@pytest.fixture(autouse=True)
def _low_limits():
    with lowered(LOW_LIMITS):
        yield


def log_of(seed):
    drawn = WideLog(seed)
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
    for entry in log_of(seed).fed:
        steady.apply_entry(entry)
        steady.write()
        finish(other.load())  # over its earlier state, as after a snapshot
        check_jobs(store)
        check_owners(steady.machine)
        for observer in observers:
            observer.check()
        assert not list(differences("jobs", store, other, {id(steady.machine.store), id(steady.machine.lessor)}))


@pytest.mark.parametrize("seed", range(campaign(2, 100)))
def test_a_replica_that_restarts_after_each_entry_writes_the_same_rows(seed):
    steady, restless = log_of(seed), Machine()
    for entry in steady.fed:
        restless.apply_entry(entry)
        restless = restless.restarted()
    assert restless.rows() == steady.rows()


@pytest.mark.parametrize("seed", range(campaign(5, 220)))
def test_worlds_have_admitted_sizes_and_each_checkpoint_has_the_shards_of_one_world(seed):
    drawn = RandomLog(seed)
    store = drawn.log.machine.rendezvous
    for _ in range(200):
        drawn.step()
        for each in store.jobs.values():
            assert each.rounds.world_size % (each.config.settings.node_multiple or 1) == 0
            assert not each.config.sizes or each.rounds.world_size in {0, *each.config.sizes}
            assert all(node in each.nodes.members for node in each.rounds.last.ranks if each.works(node))
            for step, checkpoint in each.checkpoints.complete.items():
                shards = {(shard.rank, shard.location) for shard in store.shards(each, step)}
                assert shards == {(rank, f"/{checkpoint.token}") for rank in range(checkpoint.world_size)}


def test_a_load_yields_between_the_rows_of_one_job(monkeypatch):
    monkeypatch.setattr(job, "SLICE_ROWS", 4)
    jobs = Jobs(settings(50, 50))
    jobs.join_all(*map(str, range(40)))
    assert len(list(jobs.rendezvous.load())) in {10, 11}
