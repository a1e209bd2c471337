"""The real client in the simulator: its processes, and each check of what programs see, with a bug that the check must find."""

import asyncio
import re
from random import Random

import pytest

from raftkv.client.exit_handlers import HELD_LEASES
from raftkv.client.transport.retry import FailedAttempts
from raftkv.pb.rpc import RangeRequest
from raftkv.server.raft.reading import ReadOnly
from raftkv.server.state.mvcc.sliced_work import finish
from raftkv.server.state.mvcc.store import MvccStore
from raftkv.tcpstore.key_watches import KeyWatches
from raftkv_chaos.faults import CLIENTS, Crash, PacketFaults
from raftkv_chaos.schedule import Schedule
from raftkv_chaos.sim.clients.locks import Holder, Locker
from raftkv_chaos.sim.cluster import SimCluster
from raftkv_chaos.sim.knobs import TRAINING, draw_setup
from raftkv_chaos.sim.machine import process
from raftkv_chaos.sim.machine.logs import captured_logs
from raftkv_chaos.sim.machine.loop import run
from raftkv_chaos.sim.run import OK, run_seed


def seed_with(condition, workload="store", nodes=1):
    return next(seed for seed in range(1000) if condition(draw_setup(seed, workload=workload, nodes=nodes)))


@pytest.mark.parametrize(("suspend", "woken_at", "suspended_s"), [(False, 3.0, 0.0), (True, 4.0, 3.0)])
def test_a_timer_is_late_after_a_pause_and_later_after_a_suspension(suspend, woken_at, suspended_s):
    async def scenario():
        loop = asyncio.get_running_loop()
        cluster = SimCluster(loop, draw_setup(1, nodes=1, kinds=()), Random(0), pytest.fail)
        cluster.end(1, power=True)
        client, woken = process.ClientProcess(cluster, "client", Random(0)), []
        client.call_later(1.0, lambda: woken.extend((loop.time(), client.suspended_s())))
        client.pause(3.0, suspend=suspend)
        await asyncio.sleep(5.0)
        return woken

    with captured_logs(None):
        assert run(scenario()) == pytest.approx([woken_at, suspended_s])


@pytest.mark.exhaustive
def test_a_replay_has_the_same_trace_and_names_nodes_by_number_in_its_logs():
    schedule = Schedule((Crash(at_s=1.0, for_s=0.5, node=2), Crash(at_s=1.0, node=CLIENTS)), 2.0)
    seed = seed_with(lambda setup: setup.connected and setup.traffic.lockers and setup.traffic.think_s > 0.1, nodes=3)
    held = set(HELD_LEASES._held)
    plain, kept = (run_seed(seed, nodes=3, schedule=schedule, keep=keep) for keep in (False, True))
    assert (kept.verdict, kept.trace) == (OK, plain.trace), str(kept)
    assert re.search(r"1\.000000  node 2 +ends", kept.node_logs)
    assert re.search(r"node \d +info .*leader", kept.node_logs)
    assert re.search(r"Vote\(source=\d, target=\d,", kept.messages)
    assert held == HELD_LEASES._held


def test_an_error_that_denies_a_committed_write_is_found(monkeypatch):
    add = FailedAttempts.add

    def forget_the_doubt(self, failure, *, in_doubt):
        self._doubt = None
        add(self, failure, in_doubt=in_doubt)

    monkeypatch.setattr(FailedAttempts, "add", forget_the_doubt)
    crashes = tuple(Crash(at_s=at_s, for_s=0.5, node=1, point="raftAfterSave") for at_s in (0.5, 1.5, 2.5))
    seed = seed_with(lambda setup: setup.traffic.timeout_s < 0.5)
    assert (
        run_seed(seed, nodes=1, schedule=Schedule(crashes, 3.5), clients=frozenset({1, 2})).found_by == "store: false failure"
    )


@pytest.mark.parametrize(("counted", "found_by"), [(True, ""), (False, "two holders")])
def test_a_suspended_holder_is_safe_only_if_its_clock_counts_the_suspension(monkeypatch, counted, found_by):
    async def sleep_with_it(self, name, held, share=1.0):
        self.believe(name, lambda: held.remaining, share)
        self.loop.pause(3.0, suspend=True)
        await asyncio.sleep(0.1)

    monkeypatch.setattr(Holder, "use", sleep_with_it)
    monkeypatch.setattr(Locker, "hold", Locker._use_lock)
    if not counted:
        monkeypatch.setattr(process.ClientProcess, "suspended_s", lambda self: 0.0)
    seed = seed_with(lambda setup: setup.traffic.lockers == 3)
    traffic = draw_setup(seed, nodes=1).traffic
    first = traffic.key_clients + traffic.appenders + traffic.watchers + traffic.leaseholders + 1
    result = run_seed(seed, nodes=1, kinds=(), duration_s=4.0, clients=frozenset(range(first, first + 3)))
    assert result.found_by == found_by


def test_a_wait_that_misses_a_put_is_found(monkeypatch):
    wait_for_put = KeyWatches.wait_for_put

    def miss_a_put(self, key, end, seen, condition=None):
        """Only for the keys of hand-overs, so that no barrier or queue hangs first."""
        is_handover = condition is None and re.search(rb"/t\d+-\d+\Z", key) is not None
        return wait_for_put(self, key, end, seen + is_handover, condition)

    monkeypatch.setattr(KeyWatches, "wait_for_put", miss_a_put)
    seed = seed_with(
        lambda setup: (
            setup.training_traffic.store_users == 2
            and not setup.training_traffic.trainers
            and not setup.training_traffic.groups
        ),
        TRAINING,
    )
    result = run_seed(seed, workload=TRAINING, nodes=1, kinds=(), duration_s=3.0, keep=True)
    assert result.found_by == "program hangs", str(result)
    assert re.search(r"waits in StoreUser._wait_for_keys:\d+ > StoreConnection.wait:", result.node_logs)
    assert "waits for the keys" in result.text


def test_an_old_heartbeat_that_confirms_a_newer_read_is_found(monkeypatch):
    monkeypatch.setattr(ReadOnly, "acknowledged_round", lambda self, context: self.latest_round)
    slow = Schedule((PacketFaults(at_s=0.0, for_s=5.0, delay_s=0.05),), 5.0)
    assert run_seed(1, nodes=5, schedule=slow).found_by == "read round"


def test_a_range_that_reads_more_than_it_returns_is_found(monkeypatch):
    read = MvccStore.range

    def read_all_first(self, request, pieces=None):
        finish(read(self, RangeRequest(key=b"\0", range_end=b"\0")))
        return read(self, request, pieces)

    monkeypatch.setattr(MvccStore, "range", read_all_first)
    assert (
        run_seed(seed_with(lambda setup: setup.traffic.keys == 12), nodes=1, kinds=(), duration_s=5.0).found_by == "read cost"
    )
