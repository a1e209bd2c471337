"""A node that has too much to do says so, and does nothing for those who have gone (facts O1, O2, O8)."""

import asyncio
from types import SimpleNamespace

import pytest

from raftkv.errors import TooManyRequestsError
from raftkv.pb import rpc
from raftkv.pb.command import Command
from raftkv.server.raft.messages import Entry, EntryKind
from raftkv.server.replica.applier import Applier
from raftkv.server.replica.components import ReplicaSettings
from raftkv.server.replica.metrics import ReplicaMetrics
from raftkv.server.replica.proposals import Proposals
from raftkv.server.replica.request_tracer import RequestTracer
from raftkv.server.reply import Reply
from raftkv.server.state import StateMachine
from raftkv.server.state.mvcc import finish
from raftkv.server.storage.memory import MemoryEngine
from raftkv.server.storage.overlay import Overlay
from raftkv_chaos.rigs.replicas import ReplicaCluster, insist, simulate, until
from raftkv_chaos.sim.thresholds import lowered


def test_o1_a_flood_of_writes_is_counted_and_cut_off() -> None:
    async def scenario(cluster: ReplicaCluster) -> None:
        follower = await cluster.follower()
        cluster.network.isolate(follower.node_id)
        refused, taken = 0, []
        for number in range(500):
            try:
                taken.append(follower.put(f"k{number}", "v"))
            except TooManyRequestsError:
                refused += 1
            assert follower.replica.pending_proposals <= 100
        assert (len(taken), refused) == (100, 400)
        cluster.network.heal()
        await asyncio.gather(*(wait_for(reply) for reply in taken))
        assert follower.replica.pending_proposals == 0

    simulate(scenario, max_pending=100)


def test_o1_a_flood_of_reads_is_counted_and_cut_off() -> None:
    async def scenario(cluster: ReplicaCluster) -> None:
        follower = await cluster.follower()
        cluster.network.isolate(follower.node_id)
        taken = [follower.replica.read(lambda: "x") for _ in range(100)]
        with pytest.raises(TooManyRequestsError):
            follower.replica.read(lambda: "x")
        cluster.network.heal()
        assert [await reply for reply in taken] == ["x"] * 100

    simulate(scenario, max_pending=100)


def test_o2_a_node_that_is_behind_with_applying_takes_no_writes() -> None:
    async def scenario(cluster: ReplicaCluster) -> None:
        leader = await cluster.leader()
        await leader.put("a", "1")
        machine = leader.replica.machine
        machine.applied_index -= 6
        with pytest.raises(TooManyRequestsError):
            leader.put("b", "2")
        machine.applied_index += 6
        await leader.put("c", "3")
        assert (leader.look("b"), leader.look("c")) == (None, "3")

    simulate(scenario, max_apply_gap=5)


def test_o8_what_its_caller_gave_up_while_it_waited_is_never_proposed() -> None:
    async def scenario(cluster: ReplicaCluster) -> None:
        follower = await cluster.follower()
        for node_id in cluster.ids:
            cluster.network.isolate(node_id)
        await until(lambda: not follower.replica.leader)
        abandoned, patient = follower.put("abandoned", "v"), follower.put("patient", "v")
        abandoned.cancel()
        cluster.network.heal()
        await patient
        await insist(lambda: follower.put("last", "v"))
        await cluster.agree()
        assert (follower.look("abandoned"), follower.look("patient")) == (None, "v")
        assert follower.replica.pending_proposals == 0

    simulate(scenario)


async def wait_for(reply: Reply[object]) -> None:
    """Until it has its answer."""
    await reply


class SlowClock:
    """Each look at it takes as long as a few entries."""

    def __init__(self, step_s: float = 0.005) -> None:
        self.time = 1.0
        self.step_s = step_s

    def now(self) -> float:
        self.time += self.step_s
        return self.time


def new_applier(clock: SlowClock) -> tuple[Applier, StateMachine]:
    overlay = Overlay(MemoryEngine())
    machine = StateMachine(overlay)
    finish(machine.load())
    settings = ReplicaSettings(cluster_id=1, node_id=1)
    applier = Applier(
        SimpleNamespace(machine=machine, overlay=overlay, clock=clock),  # type: ignore[arg-type] # all that it uses
        Proposals(1, 0, limit=10, timeout_s=7.0),
        settings,
        answer=lambda *_: None,
        changed=lambda _: None,
        metrics=ReplicaMetrics(),
        request_tracer=RequestTracer(clock, node_id=1, slow_s=1.0),
    )
    return applier, machine


@pytest.mark.interpreted
def test_committed_entries_get_as_much_time_as_the_requests_that_are_rejected_for_them() -> None:
    clock = SlowClock()
    applier, machine = new_applier(clock)
    put = Command(proposer=2, proposal=1, put=rpc.PutRequest(key=b"k", value=b"v")).SerializeToString()
    applier.extend([Entry(index, 1, EntryKind.NORMAL, put) for index in range(1, 2001)])
    applier.run()
    at_first = machine.applied_index
    clock.time += 0.1  # a turn full of requests
    applier.run()
    assert machine.applied_index - at_first >= 15 * at_first
    clock.time += 9.0
    applier.run()
    assert applier.busy, "heartbeats wait no longer than this"


def long_deletion(clock: SlowClock, keys: int) -> tuple[Applier, StateMachine]:
    applier, machine = new_applier(clock)
    for number in range(keys):
        machine.store.put_plain(b"k%d" % number, b"")
    delete = Command(delete_range=rpc.DeleteRangeRequest(key=b"k", range_end=b"l"))
    applier.extend([Entry(1, 1, EntryKind.NORMAL, delete.SerializeToString())])
    return applier, machine


@pytest.mark.interpreted
def test_a_long_entry_gets_one_slice_in_each_turn_because_a_keepalive_needs_several_turns() -> None:
    clock = SlowClock(step_s=0.001)
    applier, _ = long_deletion(clock, 4000)
    applier.run()
    before = clock.time
    applier.run()
    assert applier.busy
    assert clock.time - before < 0.0035


@pytest.mark.interpreted
def test_the_events_of_a_long_entry_are_freed_in_slices() -> None:
    applier, machine = long_deletion(SlowClock(), 1000)
    with lowered({"replica.applier.FREED_EVENTS": 100}):
        while not machine.applied_index:
            applier.run()
        turns = 0
        while applier.busy:
            assert not applier.run()
            turns += 1
    assert 5 <= turns <= 10
