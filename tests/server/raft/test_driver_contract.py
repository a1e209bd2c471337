"""The contract with the driver: the order of disk, network and state machine, and all limits."""

import random

import pytest

from raftkv.errors import ConfigError, ProposalDroppedError
from raftkv.server.raft import Config, MemoryLog, ProgressState, Raft, RaftRole
from raftkv.server.raft.leader import DISK_STALL_ELECTION_TIMEOUTS
from raftkv.server.raft.messages import Append, EntryKind, HardState, Heartbeat, Membership, Propose, Vote, VoteReply
from raftkv_chaos.rigs.raft_cluster import RaftCluster, log_of
from tests.server.raft.steps import run, sent

NORMAL = EntryKind.NORMAL


def leading(*voters: int) -> RaftCluster:
    cluster = RaftCluster(voters)
    cluster.elect(1)
    return cluster


def test_quiet_node_has_nothing_ready() -> None:
    cluster = leading(1, 2, 3)
    assert [cluster[node].has_ready() for node in (1, 2, 3)] == [False] * 3


def test_proposals_of_one_turn_make_one_append_per_follower_and_one_persist() -> None:
    cluster = leading(1, 2, 3)
    for number in range(20):
        cluster.propose(1, b"%d" % number)
    ready = cluster[1].ready()
    assert [(m.target, len(m.entries)) for m in ready.messages if isinstance(m, Append)] == [(2, 20), (3, 20)]
    assert ready.persist is not None
    assert len(ready.persist.entries) == 20
    assert ready.persist.must_sync


def test_followers_with_equal_progress_share_the_entries_object() -> None:
    cluster = leading(1, 2, 3)
    cluster.propose(1, b"x")
    first, second = (m.entries for m in cluster[1].ready().messages if isinstance(m, Append))
    assert first is second


def test_one_persist_at_a_time_and_messages_wait_for_the_right_one() -> None:
    cluster = RaftCluster([1, 2, 3])
    cluster[1].step(Vote(2, 1, 1, 0, 0))
    first = cluster[1].ready().persist
    assert first is not None
    assert first.messages == [VoteReply(1, 2, 1, granted=True)]
    cluster[1].step(Append(3, 1, 2, 0, 0, 0))
    assert cluster[1].ready().persist is None
    cluster[1].persisted(first)
    second = cluster[1].ready().persist
    assert second is not None
    assert second.hard_state == HardState(2, 0, 0)
    assert [m.term for m in second.messages] == [2]


def test_only_the_persist_in_flight_can_become_durable() -> None:
    cluster = leading(1)
    cluster.propose(1, b"x")
    persist = cluster[1].ready().persist
    assert persist is not None
    cluster[1].persisted(persist)
    with pytest.raises(AssertionError):
        cluster[1].persisted(persist)


def test_leader_sends_nothing_before_its_term_is_on_disk() -> None:
    cluster = RaftCluster([1], learners=[2])
    cluster[1].campaign()
    assert cluster[1].status().role == RaftRole.LEADER
    cluster.turn(1)
    assert not cluster.network
    cluster.sync(1)
    assert sent(cluster, Append)


def test_commit_index_alone_is_written_once_a_tick_and_not_synced() -> None:
    cluster = leading(1)
    assert cluster.servers[1].disk.hard_state.commit == 0
    assert not cluster[1].has_ready()
    cluster[1].tick()
    persist = cluster[1].ready().persist
    assert persist is not None
    assert (persist.must_sync, persist.hard_state, persist.entries) == (False, HardState(1, 1, 1), [])
    cluster[1].persisted(persist)
    cluster[1].tick()
    assert not cluster[1].has_ready()


def test_committed_entries_are_returned_in_batches_of_limited_size() -> None:
    cluster = RaftCluster([1], max_committed_bytes=10)
    cluster.elect(1)
    cluster.propose(1, *[b"12345"] * 5)
    cluster.turn(1)
    cluster.sync(1)
    portions = []
    while cluster[1].has_ready():
        committed = cluster[1].ready().committed
        assert not cluster[1].ready().committed, "nothing more before these are applied"
        portions.append(len(committed))
        cluster[1].applied_to(committed[-1].index)
    assert portions == [2, 2, 1]


def test_entry_that_a_quorum_has_is_applied_while_this_nodes_disk_still_syncs_it() -> None:
    cluster = leading(1, 2, 3)
    cluster.servers[1].disk_held = True
    cluster.propose(1, b"x")
    cluster.settle()
    assert (cluster[1].commit, cluster[1].status().stable_index, cluster.servers[1].applied) == (2, 1, 2)


def test_entry_is_applied_only_when_it_was_handed_to_this_nodes_disk() -> None:
    cluster = leading(1, 2, 3)
    cluster.servers[1].disk_held = True
    cluster.propose(1, b"x")
    cluster.settle()
    cluster.propose(1, b"y")  # while the disk syncs the entry before
    cluster.settle()
    assert (cluster[1].commit, cluster.servers[1].applied, cluster.servers[2].applied) == (3, 2, 3)


def test_applied_entries_that_are_not_on_this_nodes_disk_are_not_compacted() -> None:
    cluster = leading(1, 2, 3)
    cluster.servers[1].disk_held = True
    cluster.propose(1, b"x")
    cluster.settle()
    assert (cluster.servers[1].applied, cluster[1].compact(2)) == (2, 1)


def test_soft_state_has_role_term_and_leader() -> None:
    cluster = leading(1, 2, 3)
    assert tuple(cluster[1].ready().soft_state) == (RaftRole.LEADER, 1, 1)
    assert tuple(cluster[2].ready().soft_state) == (RaftRole.FOLLOWER, 1, 1)
    cluster[2].step(Vote(3, 2, 2, 9, 9, transfer=True))
    assert cluster[2].has_ready()
    assert tuple(cluster[2].ready().soft_state) == (RaftRole.FOLLOWER, 2, 0)


def test_restart_applies_entries_that_the_state_on_disk_lacks() -> None:
    cluster = leading(1, 2, 3)
    cluster.propose(1, b"a", b"b")
    cluster.settle()
    cluster.pass_time(1)
    cluster.crash(2)
    cluster.restart(2)
    run(cluster, 2)
    assert cluster.servers[2].applied == 3


def test_propose_returns_the_term_that_the_proposals_are_bound_to() -> None:
    cluster = leading(1, 2, 3)
    for node in (1, 2):
        assert cluster[node].propose([(NORMAL, b"x")]) == 1
    run(cluster, 2)
    assert sent(cluster, Propose) == [Propose(2, 1, 1, ((NORMAL, b"x"),))]


def test_forwarded_proposals_are_accepted_only_in_their_term() -> None:
    cluster = leading(1, 2, 3)
    cluster.elect(2)
    cluster.elect(1)
    before = len(log_of(cluster[1]))
    for term in (1, 2):
        cluster[1].step(Propose(3, 1, term, ((NORMAL, b"x"),)))
    assert len(log_of(cluster[1])) == before
    cluster[1].step(Propose(3, 1, 3, ((NORMAL, b"x"),)))
    assert len(log_of(cluster[1])) == before + 1


def test_proposals_without_a_leader_are_dropped() -> None:
    cluster = RaftCluster([1, 2, 3])
    for _ in range(2):
        with pytest.raises(ProposalDroppedError):
            cluster[1].propose([(NORMAL, b"x")])
        cluster[1].campaign()


def test_forwarded_proposals_over_the_limit_wait_and_go_before_later_ones() -> None:
    cluster = RaftCluster([1, 2, 3], max_uncommitted_bytes=10)
    cluster.elect(1)
    cluster.propose(1, b"own")
    cluster[1].step(Propose(2, 1, cluster[1].term, ((NORMAL, b"forwarded"),)))
    with pytest.raises(ProposalDroppedError):
        cluster[1].propose([(NORMAL, b"x")])
    cluster.settle()
    assert cluster.data(2) == [b"own", b"forwarded"]


def test_uncommitted_proposals_are_limited_in_bytes() -> None:
    cluster = RaftCluster([1, 2, 3], max_uncommitted_bytes=10)
    cluster.elect(1)
    assert cluster.propose(1, b"x" * 50), "a large one is taken when it is alone"
    assert not cluster.propose(1, b"y")
    cluster[1].step(Propose(2, 1, 1, ((NORMAL, b"z"),)))
    assert cluster[1].status().last_index == 2
    cluster.settle()
    assert cluster.data(1) == [b"x" * 50, b"z"]
    for _ in range(3):
        assert cluster.propose(1, b"12345", b"12345")
        cluster.settle()


def test_an_empty_list_of_proposals_changes_nothing() -> None:
    cluster = leading(1)
    cluster[1].propose([])
    assert not cluster[1].status().last_index > 1


def test_number_of_messages_that_wait_for_the_disk_is_limited() -> None:
    cluster = RaftCluster([1, 2, 3])
    cluster[1].step(Append(2, 1, 1, 0, 0, 0))
    cluster.turn(1)
    for _ in range(100):
        cluster[1].step(Append(2, 1, 1, 0, 0, 0))
    for _ in range(5000):
        cluster[1].step(Heartbeat(2, 1, 1, 0))
    cluster.sync(1)
    assert len(cluster.network) == 1
    assert len(cluster[1].ready().messages) <= 4096


def test_old_entries_are_evicted_from_memory_and_read_from_disk() -> None:
    cluster = RaftCluster([1, 2, 3], max_cached_entries=4)
    cluster.elect(1)
    cluster.cut([1, 2], [3])
    for number in range(40):
        cluster.propose(1, b"%d" % number)
        cluster.settle()
    assert len(cluster[1]._log._cache) <= 9
    cluster.heal()
    cluster.pass_time(2)
    assert cluster.servers[3].applied == 41


def test_large_entries_are_evicted_from_memory_sooner() -> None:
    cluster = RaftCluster([1], max_cached_bytes=100)
    cluster.elect(1)
    for _ in range(20):
        cluster.propose(1, b"x" * 50)
        cluster.settle()
    assert len(cluster[1]._log._cache) <= 5


def test_compaction_stops_at_the_applied_index() -> None:
    cluster = leading(1)
    cluster.propose(1, b"x")
    cluster[1].compact(99)
    assert cluster[1].status().start_index == 1


def test_status_has_the_progress_of_all_followers() -> None:
    cluster = leading(1, 2, 3)
    peer = cluster[1].status().peers[2]
    assert (peer.match_index, peer.next_index, peer.state, peer.active, peer.inflight_messages) == (
        1,
        2,
        ProgressState.REPLICATE,
        True,
        0,
    )
    assert cluster[2].status().peers == {}


def test_driver_reports_to_a_follower_change_nothing() -> None:
    cluster = leading(1, 2, 3)
    cluster[2].report_unreachable(3)
    cluster[2].report_snapshot(3, ok=True)
    cluster[1].report_snapshot(3, ok=True)
    cluster[1].report_unreachable(9)
    assert not cluster[2].has_ready()


@pytest.mark.parametrize(
    "wrong",
    [{"node_id": 0}, {"heartbeat_ticks": 0}, {"election_ticks": 1}, {"max_append_bytes": 0}, {"max_pending_reads": -1}],
)
def test_invalid_settings_are_rejected(wrong: dict[str, int]) -> None:
    with pytest.raises(ConfigError):
        Config(**{"node_id": 1, **wrong})  # type: ignore[arg-type] # all options given here are integers


def test_equal_seeds_give_equal_runs() -> None:
    def standing(seed: int) -> list[int]:
        raft = Raft(
            Config(node_id=1),
            MemoryLog(),
            random.Random(seed),
            hard_state=HardState(),
            membership=Membership((1, 2)),
            applied=0,
        )
        ticks = []
        for tick in range(100):
            raft.tick()
            if raft.ready().messages:
                ticks.append(tick)
        return ticks

    assert standing(7) == standing(7)
    assert standing(7) != standing(8)


def test_leader_with_a_stalled_disk_steps_down() -> None:
    cluster = leading(1, 2, 3)
    cluster.servers[1].disk_held = True
    cluster.propose(1, b"x")
    cluster.pass_time(9)
    assert cluster.leader() == 1
    assert cluster[2].commit == cluster[1].status().last_index, "two disks are a quorum"
    cluster.pass_time(2)
    assert cluster.leader() == 2
    assert cluster.propose(2, b"y")
    cluster.settle()
    assert cluster.data(3) == [b"x", b"y"]


@pytest.mark.parametrize(("slow", "ticks"), [((1,), 9), ((1, 2, 3), DISK_STALL_ELECTION_TIMEOUTS * 10 - 2)])
def test_leader_whose_disk_is_not_much_slower_than_the_others_keeps_leading(slow, ticks) -> None:
    cluster = leading(1, 2, 3)
    for node in slow:
        cluster.servers[node].disk_held = True
    for number in range(5):
        cluster.propose(1, b"%d" % number)
        cluster.pass_time(ticks)
        for node in slow:
            cluster.sync(node)
    assert cluster.leader() == 1


def test_sole_voter_keeps_leading_with_a_stalled_disk() -> None:
    cluster = leading(1)
    cluster.servers[1].disk_held = True
    cluster.propose(1, b"x")
    cluster.pass_time(DISK_STALL_ELECTION_TIMEOUTS * 20)
    assert cluster.leader() == 1
