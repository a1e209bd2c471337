"""Claims of the Raft thesis, chapter 4, about membership; one change at a time."""

import pytest

from raftkv.errors import ProposalDroppedError
from raftkv.server.raft import RaftRole, encode_change
from raftkv.server.raft.messages import (
    Append,
    AppendReply,
    ChangeKind,
    Entry,
    EntryKind,
    InstallSnapshot,
    Membership,
    MembershipChange,
    Propose,
    Vote,
    VoteReply,
)
from raftkv_chaos.rigs.raft_cluster import RaftCluster, log_of
from tests.server.raft.steps import exchange, responses, run, sent

ADD_VOTER, ADD_LEARNER, REMOVE = ChangeKind
ELECTION_TICKS = 10


def test_a_change_takes_effect_when_it_is_appended() -> None:
    """Thesis 4.1: a server always uses the latest configuration in its log, committed or not."""
    cluster = RaftCluster([1, 2, 3])
    cluster.boot(4)
    cluster.elect(1)
    assert cluster.change(1, ADD_VOTER, 4)
    assert cluster[1].membership.voters == (1, 2, 3, 4)
    run(cluster, 1)
    exchange(cluster, 1, 2)
    assert cluster[2].membership.voters == (1, 2, 3, 4)
    assert cluster[1].commit == 1  # needs three of four now


def test_a_change_is_undone_when_its_entry_is_replaced() -> None:
    """Thesis 4.1: a server must be prepared to fall back to the previous configuration."""
    cluster = RaftCluster([1, 2, 3])
    cluster.boot(4)
    cluster.elect(1)
    cluster.cut([1], [2, 3, 4])
    cluster.change(1, ADD_VOTER, 4)
    cluster.settle()
    cluster.elect(2)
    cluster.heal()
    cluster.pass_time(2)
    assert [cluster[node].membership.voters for node in (1, 2, 3)] == [(1, 2, 3)] * 3


def test_an_uncommitted_change_is_read_from_the_log_at_the_start() -> None:
    """Thesis 4.1."""
    cluster = RaftCluster([1, 2, 3])
    cluster.elect(1)
    cluster.cut([1], [2, 3])
    cluster.change(1, REMOVE, 3)
    cluster.settle()
    cluster.crash(1)
    cluster.restart(1)
    assert cluster[1].membership.voters == (1, 2)


def test_second_change_is_rejected_before_the_first_is_committed() -> None:
    """Thesis 4.1."""
    cluster = RaftCluster([1, 2, 3])
    cluster.elect(1)
    assert cluster.change(1, REMOVE, 3)
    assert not cluster.change(1, REMOVE, 2)
    cluster.settle()
    assert cluster.change(1, REMOVE, 2)


def test_two_changes_in_one_proposal_are_rejected() -> None:
    """Thesis 4.1."""
    cluster = RaftCluster([1, 2, 3])
    cluster.elect(1)
    changes = [(EntryKind.MEMBERSHIP, encode_change(MembershipChange(REMOVE, node))) for node in (2, 3)]
    with pytest.raises(ProposalDroppedError):
        cluster[1].propose(changes)


def test_change_is_rejected_before_the_leader_has_committed_in_its_term() -> None:
    """raft-dev, July 2015: two leaders could otherwise commit changes that do not know of each other."""
    cluster = RaftCluster([1, 2, 3, 4])
    cluster[1].campaign()
    cluster[1].step(VoteReply(2, 1, 1, granted=True, pre_vote=True))
    cluster[1].step(VoteReply(3, 1, 1, granted=True, pre_vote=True))
    run(cluster, 1)
    cluster[1].step(VoteReply(2, 1, 1, granted=True))
    cluster[1].step(VoteReply(3, 1, 1, granted=True))
    assert cluster[1].status().role == RaftRole.LEADER
    assert not cluster.change(1, REMOVE, 4)
    cluster.network.clear()
    cluster.pass_time(1)
    assert cluster.change(1, REMOVE, 4)


def test_uncommitted_change_of_an_earlier_leader_blocks_another() -> None:
    """Thesis 4.1: a change in the log above the commit index is pending, whichever leader appended it."""
    cluster = RaftCluster([1, 2, 3])
    disk = cluster.servers[1].disk
    data = encode_change(MembershipChange(REMOVE, 3))
    disk.log.append([Entry(1, 1, EntryKind.MEMBERSHIP, data)])
    disk.hard_state = disk.hard_state._replace(term=1)
    cluster.restart(1)
    assert cluster[1].membership.voters == (1, 2)
    assert cluster[1].status().pending_membership
    cluster.elect(1)
    assert not cluster[1].status().pending_membership


@pytest.mark.parametrize(("kind", "node"), [(REMOVE, 1), (ADD_LEARNER, 1)], ids=["last voter removed", "voter demoted"])
def test_invalid_changes_are_rejected(kind: ChangeKind, node: int) -> None:
    cluster = RaftCluster([1])
    cluster.elect(1)
    assert not cluster.change(1, kind, node)


def test_malformed_change_is_rejected() -> None:
    cluster = RaftCluster([1])
    cluster.elect(1)
    for data in (b"", b"\x10", b"\xff", b"\x08\x09\x10\x02", b"\x1a\x05a"):
        with pytest.raises(ProposalDroppedError):
            cluster[1].propose([(EntryKind.MEMBERSHIP, data)])


def test_new_node_starts_from_a_snapshot_even_if_the_log_is_complete() -> None:
    """The first members are not in the log, so the log alone does not define the membership."""
    cluster = RaftCluster([1, 2, 3])
    cluster.boot(4)
    cluster.elect(1)
    cluster.change(1, ADD_LEARNER, 4)
    cluster.pass_time(3)
    assert cluster[4].membership == Membership((1, 2, 3), (4,))
    assert cluster[4].status().start_index > 0
    assert cluster.servers[4].applied == cluster[1].commit


def test_learner_gets_the_log_and_counts_for_no_quorum() -> None:
    """Thesis 4.2.1: non-voting members are not counted for commitment or votes."""
    cluster = RaftCluster([1, 2, 3], learners=[4, 5])
    cluster.elect(1)
    cluster.propose(1, b"x")
    cluster.settle()
    assert cluster.data(4) == [b"x"]
    cluster.cut([1, 4, 5], [2, 3])
    cluster.propose(1, b"y")
    cluster.settle()
    assert cluster.data(4) == [b"x", b"y"]
    assert cluster[1].commit == 2


def test_learner_reports_no_leader_only_while_it_is_partitioned() -> None:
    cluster = RaftCluster([1, 2], learners=[3])
    cluster.elect(1)
    for _ in range(30):
        cluster.pass_time(1)
        assert cluster[3].leader == 1
    cluster.cut([1, 2], [3])
    cluster.pass_time(20)
    assert cluster[3].leader == 0
    cluster.heal()
    cluster.pass_time(2)
    assert (cluster[3].leader, cluster[3].term) == (1, 1)


def test_learner_becomes_a_voter() -> None:
    """Thesis 4.2.1."""
    cluster = RaftCluster([1, 2], learners=[3])
    cluster.elect(1)
    assert cluster.change(1, ADD_VOTER, 3)
    cluster.settle()
    assert cluster[3].membership == Membership((1, 2, 3))
    cluster.crash(2)
    assert cluster.propose(1, b"x")
    cluster.settle()
    assert cluster[1].commit == 3


def test_learner_grants_a_vote_on_request() -> None:
    """Thesis 4.2.2: it may be a voter already, and not know it yet."""
    cluster = RaftCluster([1, 2], learners=[3])
    assert responses(cluster, 3, Vote(1, 3, 1, 0, 0)) == [VoteReply(3, 1, 1, granted=True)]


def test_node_accepts_leaders_and_candidates_outside_its_membership() -> None:
    """Thesis 4.1: the receiver does not look the sender up in its configuration."""
    cluster = RaftCluster([1, 2, 3])
    assert responses(cluster, 1, Vote(9, 1, 1, 0, 0)) == [VoteReply(1, 9, 1, granted=True)]
    (reply,) = responses(cluster, 1, Append(9, 1, 1, 0, 0, 0, (Entry(1, 1, EntryKind.NORMAL, b""),)))
    assert isinstance(reply, AppendReply)
    assert not reply.reject


def test_leader_that_removes_itself_does_not_count_itself_and_steps_down() -> None:
    """Thesis 4.2.2."""
    cluster = RaftCluster([1, 2, 3])
    cluster.elect(1)
    cluster.change(1, REMOVE, 1)
    run(cluster, 1)
    exchange(cluster, 1, 2)
    assert (cluster[1].commit, cluster[1].status().role) == (1, RaftRole.LEADER)
    exchange(cluster, 1, 3)
    assert (cluster[1].commit, cluster[1].status().role) == (2, RaftRole.FOLLOWER)
    cluster.settle()
    assert cluster.leader() in {2, 3}
    assert cluster[2].membership.voters == (2, 3)


def test_removed_leader_transfers_leadership_at_once() -> None:
    """Thesis 4.2.2: it may transfer leadership, instead of letting an election timeout pass."""
    cluster = RaftCluster([1, 2, 3])
    cluster.elect(1)
    cluster.change(1, REMOVE, 1)
    cluster.settle()  # no tick
    assert cluster.leader() in {2, 3}


def test_leader_that_is_being_removed_rejects_proposals() -> None:
    cluster = RaftCluster([1, 2, 3])
    cluster.elect(1)
    cluster.change(1, REMOVE, 1)
    assert not cluster.propose(1, b"x")


def test_node_whose_removal_is_not_committed_still_campaigns() -> None:
    """Thesis 4.2.2: it may be the only one that can be elected: here 2 lacks the entry, and 1 alone has it."""
    cluster = RaftCluster([1, 2])
    cluster.elect(1)
    cluster.change(1, REMOVE, 1)
    run(cluster, 1)
    cluster.crash(1)
    cluster.network.clear()
    cluster.restart(1)
    cluster.pass_time(6 * ELECTION_TICKS)
    assert cluster.leader() == 2
    assert cluster[2].membership.voters == (2,)


def test_removed_node_learns_of_its_removal_and_does_not_campaign() -> None:
    """Thesis 4.2.3: removed servers that do not know it disturb the rest."""
    cluster = RaftCluster([1, 2, 3])
    cluster.elect(1)
    cluster.change(1, REMOVE, 3)
    cluster.settle()
    assert cluster.servers[3].membership.voters == (1, 2)
    assert 3 not in cluster[1].status().peers
    cluster.pass_time(5 * ELECTION_TICKS)
    assert (cluster[3].status().role, cluster[3].term, cluster.leader()) == (RaftRole.FOLLOWER, 1, 1)


def test_removed_node_that_missed_its_removal_does_not_depose_the_leader() -> None:
    """Thesis 4.2.3."""
    cluster = RaftCluster([1, 2, 3, 4])
    cluster.elect(1)
    cluster.cut([4], [1, 2, 3])
    cluster.change(1, REMOVE, 4)
    cluster.pass_time(3 * ELECTION_TICKS)
    cluster.heal()
    cluster.pass_time(5 * ELECTION_TICKS)
    assert (cluster.leader(), cluster[1].term) == (1, 1)
    assert 4 not in cluster[1].status().peers


def test_removed_node_can_be_added_again() -> None:
    cluster = RaftCluster([1, 2, 3])
    cluster.elect(1)
    cluster.change(1, REMOVE, 3)
    cluster.settle()
    assert cluster.change(1, ADD_VOTER, 3)
    cluster.propose(1, b"x")
    cluster.settle()
    assert cluster.data(3) == [b"x"]
    assert cluster[3].membership.voters == (1, 2, 3)


def test_new_voter_counts_as_active_for_one_election_timeout() -> None:
    """A leader does not step down because a member that it has just added has not responded yet."""
    cluster = RaftCluster([1])
    cluster.elect(1)
    cluster.tick(1, ELECTION_TICKS - 1)
    cluster.change(1, ADD_VOTER, 2)
    cluster.tick(1)
    assert cluster[1].status().role == RaftRole.LEADER


def test_removing_a_voter_can_commit_pending_entries() -> None:
    """Thesis 4.1: the new majority decides as soon as the change is in the log."""
    cluster = RaftCluster([1, 2])
    cluster.elect(1)
    cluster.crash(2)
    cluster.propose(1, b"x")
    cluster.settle()
    assert cluster[1].commit == 1
    cluster.change(1, REMOVE, 2)
    cluster.settle()
    assert cluster[1].commit == 3


def test_change_is_rejected_during_a_leadership_transfer() -> None:
    """Thesis 3.10: the target cannot be removed under way."""
    cluster = RaftCluster([1, 2, 3])
    cluster.elect(1)
    cluster.cut([1, 3], [2])
    cluster[1].transfer_leadership(2)
    assert not cluster.change(1, REMOVE, 2)


def test_snapshot_has_the_membership_of_its_index() -> None:
    """Paper 7: the snapshot includes the latest configuration as of its last index."""
    cluster = RaftCluster([1, 2, 3, 4])
    cluster.elect(1)
    cluster.cut([4], [1, 2, 3])
    cluster.change(1, REMOVE, 3)
    cluster.settle()
    cluster.compact(1)
    cluster.cut([4, 1], [2, 3])
    cluster.change(1, ADD_LEARNER, 7)  # not committed
    snapshots: list[InstallSnapshot] = []
    for _ in range(4):
        cluster.tick(1)
        for node in (1, 4):
            run(cluster, node)
        snapshots += [m for m in sent(cluster, InstallSnapshot) if isinstance(m, InstallSnapshot)]
        for message in cluster.take(1, 4) + cluster.take(4, 1):
            cluster.deliver(message)
    assert snapshots[0].snapshot.membership == Membership((1, 2, 4))


def test_invalid_forwarded_change_is_dropped_without_the_other_proposals() -> None:
    cluster = RaftCluster([1, 2, 3])
    cluster.elect(1)
    change = (EntryKind.MEMBERSHIP, encode_change(MembershipChange(REMOVE, 3)))
    cluster[1].step(Propose(2, 1, 1, (change,)))
    cluster[1].step(Propose(2, 1, 1, ((EntryKind.NORMAL, b"x"), change)))
    assert [entry.kind for entry in log_of(cluster[1])][1:] == [EntryKind.MEMBERSHIP, EntryKind.NORMAL]
