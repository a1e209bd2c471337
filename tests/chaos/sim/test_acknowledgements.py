"""The invariant `acknowledgement`. Its case, a follower with the last entries of an earlier leader, is too rare for a short run."""

from types import SimpleNamespace

import pytest

from raftkv.server.raft.messages import AppendReply, Entry, EntryKind
from raftkv_chaos.rigs.raft_cluster import RaftCluster
from raftkv_chaos.sim.checks.invariants import SimInvariants, _Seen
from raftkv_chaos.sim.checks.violation import ViolationError


def acknowledge(index):
    """Member 1 leads in term 3, with entries of the terms 1, 2 and 3. Member 2 has four entries of term 1 on disk."""
    cluster = RaftCluster([1, 2, 3])
    for number, terms in ((1, (1, 2)), (2, (1, 1, 1, 1)), (3, (1, 2))):
        disk = cluster.servers[number].disk
        disk.log.append([Entry(at, term, EntryKind.NORMAL, b"") for at, term in enumerate(terms, 1)])
        disk.hard_state = disk.hard_state._replace(term=3 if number == 2 else 2)
        cluster.restart(number)
    cluster.cuts |= {frozenset({1, 2}), frozenset({2, 3})}
    cluster.elect(1)
    invariants = SimInvariants()
    invariants._seen[1] = _Seen(cluster[1])
    durable = SimpleNamespace(hard_state=cluster.servers[2].disk.hard_state, start=0, last=4, holds=lambda *_: True)
    invariants.sent(AppendReply(2, 1, 3, index), SimpleNamespace(raft=cluster[2], engine=SimpleNamespace(durable=durable)))


@pytest.mark.parametrize("index", [2, 4], ids=["of another term", "beyond the leader's log"])
def test_a_follower_may_acknowledge_only_entries_that_its_leader_has(index):
    acknowledge(1)
    with pytest.raises(ViolationError) as raised:
        acknowledge(index)
    assert raised.value.found_by == "acknowledgement"
