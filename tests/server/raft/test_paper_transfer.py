"""Claims of the Raft thesis, 3.10, about leadership transfer."""

import pytest

from raftkv.errors import ProposalDroppedError, TransferDroppedError
from raftkv.server.raft import RaftRole
from raftkv.server.raft.messages import EntryKind, TimeoutNow, Vote
from raftkv_chaos.rigs.raft_cluster import RaftCluster
from tests.server.raft.steps import run, sent

ELECTION_TICKS = 10


def leading() -> RaftCluster:
    cluster = RaftCluster([1, 2, 3])
    cluster.elect(1)
    return cluster


def test_leadership_transfer_needs_no_election_timeout() -> None:
    """Thesis 3.10, steps 3 and 4; voters accept the candidate even in a leader's lease (4.2.3)."""
    cluster = leading()
    cluster[1].transfer_leadership(2)
    cluster.settle()
    assert (cluster.leader(), cluster[2].term) == (2, 2)


def test_target_gets_timeout_now_only_when_it_has_the_whole_log() -> None:
    """Thesis 3.10, step 2."""
    cluster = leading()
    cluster.propose(1, b"x")
    cluster[1].transfer_leadership(2)
    run(cluster, 1)
    assert not sent(cluster, TimeoutNow)
    cluster.settle()
    assert cluster.leader() == 2
    assert cluster.data(2) == [b"x"]


def test_proposals_are_rejected_during_a_transfer() -> None:
    """Thesis 3.10, step 1."""
    cluster = leading()
    cluster[1].transfer_leadership(2)
    with pytest.raises(ProposalDroppedError):
        cluster[1].propose([(EntryKind.NORMAL, b"x")])


def test_forwarded_proposals_wait_until_a_transfer_is_aborted() -> None:
    cluster = leading()
    cluster.cut([1, 3], [2])
    cluster[1].transfer_leadership(2)
    cluster.propose(3, b"x")
    cluster.settle()
    assert cluster[1].status().last_index == 1
    cluster.pass_time(ELECTION_TICKS)
    assert cluster.data(3) == [b"x"]


def test_transfer_is_aborted_after_an_election_timeout() -> None:
    """Thesis 3.10: the prior leader resumes if the transfer does not complete."""
    cluster = leading()
    cluster.cut([1, 3], [2])
    cluster[1].transfer_leadership(2)
    cluster.pass_time(ELECTION_TICKS - 1)
    assert cluster[1].status().transfer_target == 2
    cluster.pass_time(1)
    assert cluster[1].status().transfer_target == 0
    assert cluster.propose(1, b"x")
    cluster.settle()
    assert cluster[1].commit == 2


def test_second_transfer_replaces_the_target_of_the_first() -> None:
    cluster = leading()
    cluster.cut([1, 3], [2])
    cluster[1].transfer_leadership(2)
    cluster[1].transfer_leadership(3)
    cluster.settle()
    assert cluster.leader() == 3


def test_transfer_to_the_leader_itself_aborts_a_transfer() -> None:
    cluster = leading()
    cluster.cut([1, 3], [2])
    cluster[1].transfer_leadership(2)
    cluster[1].transfer_leadership(1)
    assert cluster.propose(1, b"x")


@pytest.mark.parametrize("target", [4, 9])
def test_leadership_is_transferred_only_to_voters(target: int) -> None:
    cluster = RaftCluster([1, 2, 3], learners=[4])
    cluster.elect(1)
    with pytest.raises(TransferDroppedError):
        cluster[1].transfer_leadership(target)


def test_only_the_leader_can_transfer_leadership() -> None:
    cluster = leading()
    with pytest.raises(TransferDroppedError):
        cluster[2].transfer_leadership(3)


def test_target_campaigns_in_the_next_term_with_the_transfer_flag() -> None:
    """Thesis 4.2.3: the flag distinguishes it from a candidate that returns from a partition."""
    cluster = leading()
    cluster[2].step(TimeoutNow(1, 2, 1))
    run(cluster, 2)
    votes = [m for m in sent(cluster, Vote) if isinstance(m, Vote)]
    assert [(v.term, v.transfer, v.pre_vote) for v in votes] == [(2, True, False)] * 2


def test_outdated_timeout_now_is_ignored() -> None:
    cluster = leading()
    cluster.elect(3)
    cluster[2].step(TimeoutNow(1, 2, 1))
    assert cluster[2].status().role == RaftRole.FOLLOWER


def test_target_with_a_shorter_log_is_not_elected() -> None:
    """Paper 5.4.1 holds for transfers too."""
    cluster = leading()
    cluster.cut([1, 3], [2])
    cluster.propose(1, b"x")
    cluster.settle()
    cluster.heal()
    cluster[2].step(TimeoutNow(1, 2, 1))
    cluster.settle()
    assert cluster[2].status().role != RaftRole.LEADER
