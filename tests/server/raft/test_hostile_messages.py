"""No message from another node makes `step` raise an exception, or breaks the state of this node (etcd#21518)."""

import random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from raftkv.server.raft import Config, MemoryLog, Raft
from raftkv.server.raft import messages as m
from raftkv_chaos.rigs.raft_cluster import RaftCluster, log_of
from tests.campaigns import campaign

small = st.integers(0, 5)
terms = st.integers(0, 4)
kinds = st.sampled_from(m.EntryKind)
data = st.one_of(st.binary(max_size=4), st.just(b"\x08\x02\x10\x01"), st.just(b"\x10\x05"))
loose_entries = st.lists(st.builds(m.Entry, small, terms, kinds, data), max_size=3).map(tuple)
memberships = st.builds(m.Membership, st.lists(small, max_size=3).map(tuple), st.lists(small, max_size=2).map(tuple))


@st.composite
def entries_after(draw: st.DrawFn) -> tuple[int, int, tuple[m.Entry, ...]]:
    """Entries in good order, so that many get past the first look."""
    prev_index, prev_term = draw(small), draw(terms)
    columns = draw(st.lists(st.tuples(kinds, data), max_size=3))
    entries = [m.Entry(prev_index + 1 + i, prev_term, kind, item) for i, (kind, item) in enumerate(columns)]
    return prev_index, prev_term, tuple(entries)


sources = st.sampled_from([1, 2, 3, 4, 9])
targets = st.sampled_from([1, 1, 1, 1, 2])
head = (sources, targets, terms)
message = st.one_of(
    st.builds(m.Vote, *head, small, terms, st.booleans(), st.booleans()),
    st.builds(m.VoteReply, *head, st.booleans(), st.booleans()),
    st.builds(m.Append, *head, small, terms, small, loose_entries),
    st.tuples(*head, entries_after(), small).map(lambda t: m.Append(t[0], t[1], t[2], t[3][0], t[3][1], t[4], t[3][2])),
    st.builds(m.AppendReply, *head, small, st.booleans(), small, terms),
    st.builds(m.Heartbeat, *head, small, st.binary(max_size=9)),
    st.builds(m.HeartbeatReply, *head, st.one_of(st.binary(max_size=9), st.just(b"\x00" * 7 + b"\x01"))),
    st.builds(m.InstallSnapshot, *head, st.builds(m.SnapshotMetadata, small, terms, memberships)),
    st.builds(m.TimeoutNow, *head),
    st.builds(m.ReadIndex, *head, st.binary(max_size=3)),
    st.builds(m.ReadIndexReply, *head, st.sampled_from([b"r", b"s"]), small, st.booleans()),
    st.builds(m.Propose, *head, st.lists(st.tuples(kinds, data), max_size=3).map(tuple)),
)
event = st.one_of(message, message, message, st.sampled_from(["tick", "turn", "sync", "campaign"]))


@pytest.mark.slow
@settings(max_examples=campaign(150, 400), deadline=None, derandomize=True, database=None)
@given(st.lists(event, max_size=30), st.booleans())
def test_no_message_raises_an_exception_or_breaks_an_invariant(events: list[m.Message | str], leads: bool) -> None:  # noqa: FBT001 (hypothesis calls it by name)
    raft = Raft(
        Config(node_id=1, election_ticks=3, max_uncommitted_bytes=20),
        MemoryLog(),
        random.Random(0),
        hard_state=m.HardState(),
        membership=m.Membership((1, 2, 3), (4,)),
        applied=0,
    )
    if leads:
        raft.campaign()
        raft.step(m.VoteReply(2, 1, 1, granted=True, pre_vote=True))
        raft.step(m.VoteReply(2, 1, 1, granted=True))
    persist = None
    for item in events:
        term = raft.term
        if isinstance(item, m.Message):
            raft.step(item)
        elif item == "tick":
            raft.tick()
        elif item == "campaign":
            raft.campaign()
        elif item == "turn":
            ready = raft.ready()
            persist = ready.persist or persist
            if ready.committed:
                raft.applied_to(ready.committed[-1].index)
        elif persist is not None:
            raft.persisted(persist)
            persist = None
        raft.check()
        assert raft.term >= term


def leader() -> RaftCluster:
    cluster = RaftCluster([1, 2, 3])
    cluster.elect(1)
    return cluster


@pytest.mark.parametrize(
    ("hostile", "reason"),
    [
        (m.Heartbeat(2, 9, 1, 0), "message with an invalid source, target or term"),
        (m.Heartbeat(0, 1, 1, 0), "message with an invalid source, target or term"),
        (m.Heartbeat(1, 1, 1, 0), "message with an invalid source, target or term"),
        (m.Append(2, 1, 1, 0, 0, 0), "a second leader in one term"),
        (m.AppendReply(9, 1, 1, 1), "response from a node that is not a member"),
        (m.HeartbeatReply(9, 1, 1), "response from a node that is not a member"),
        (m.AppendReply(2, 1, 1, 99), "response for entries that were never sent"),
        (m.AppendReply(2, 1, 1, 1, True), "outdated rejection of an append"),
        (m.Propose(9, 1, 1, ((m.EntryKind.NORMAL, b""),)), "proposals from a node that is not a member"),
        (m.TimeoutNow(2, 1, 1), "TimeoutNow to a leader"),
    ],
)
def test_invalid_messages_to_a_leader_are_counted_and_ignored(hostile: m.Message, reason: str) -> None:
    cluster = leader()
    before = cluster[1].status()
    cluster[1].step(hostile)
    after = cluster[1].status()
    assert after.ignored.get(reason, 0) == before.ignored.get(reason, 0) + 1
    assert (after.role, after.term, after.commit_index) == (before.role, before.term, before.commit_index)


@pytest.mark.parametrize(
    ("hostile", "reason"),
    [
        (m.Append(1, 2, 1, 1, 1, 0, (m.Entry(3, 1, m.EntryKind.NORMAL, b""),)), "malformed append"),
        (m.Append(1, 2, 1, 1, 1, 0, (m.Entry(2, 9, m.EntryKind.NORMAL, b""),)), "malformed append"),
        (m.Append(1, 2, 1, 1, 1, 0, (m.Entry(2, 0, m.EntryKind.NORMAL, b""),)), "malformed append"),
        (m.Append(1, 2, 1, 1, 1, 0, (m.Entry(2, 1, m.EntryKind.MEMBERSHIP, b"?"),)), "malformed append"),
        (m.InstallSnapshot(1, 2, 1, m.SnapshotMetadata(9, 1, m.Membership())), "malformed snapshot"),
        (m.InstallSnapshot(1, 2, 1, m.SnapshotMetadata(9, 5, m.Membership((1,)))), "malformed snapshot"),
        (m.ReadIndexReply(1, 2, 1, b"?", 5), "response without a pending read"),
        (m.Propose(3, 2, 1, ()), "Propose to a follower"),
    ],
)
def test_invalid_messages_to_a_follower_are_counted_and_ignored(hostile: m.Message, reason: str) -> None:
    cluster = leader()
    before = log_of(cluster[2])
    cluster[2].step(hostile)
    assert cluster[2].status().ignored == {reason: 1}
    assert (log_of(cluster[2]), cluster[2].commit) == (before, 1)


def test_a_follower_without_an_entry_that_it_has_acknowledged_takes_no_further_part():
    follower = leader()[2]
    follower.step(m.Heartbeat(1, 2, 1, 99))
    follower.step(m.Vote(3, 2, 2, 1, 1, False, True))
    assert (follower.lost_index, follower.term, follower.ready().messages) == (99, 1, [])


def test_an_older_copy_does_not_commit_entries_that_were_replaced_since():
    follower = leader()[2]
    follower.step(m.Append(1, 2, 1, 1, 1, 1, (m.Entry(2, 1, m.EntryKind.NORMAL, b"replaced"),)))
    follower.step(m.Heartbeat(3, 2, 2, 2))
    assert follower.commit == 1
    follower.step(m.Append(3, 2, 2, 2, 2, 2))
    assert follower.lost_index == 2


def test_a_read_waits_for_an_entry_of_the_leaders_term_even_if_its_index_is_committed_here():
    follower = leader()[2]
    follower.step(m.Heartbeat(3, 2, 2, 0))
    follower.read_index(b"read")
    follower.step(m.ReadIndexReply(3, 2, 2, b"read", 1))
    assert (follower.commit, follower.ready().reads) == (1, [(b"read", 2)])


def test_a_read_index_below_the_commit_index_at_the_reads_start_exposes_another_history_in_the_same_term():
    follower = leader()[2]
    follower.step(m.Append(3, 2, 2, 1, 1, 3, (m.Entry(2, 2, m.EntryKind.NORMAL, b""), m.Entry(3, 2, m.EntryKind.NORMAL, b""))))
    follower.read_index(b"read")
    follower.step(m.ReadIndexReply(3, 2, 2, b"read", 2))
    assert (follower.lost_index, follower.ready().reads) == (3, [])


def test_a_read_index_that_later_commits_have_overtaken_is_served():
    follower = leader()[2]
    follower.step(m.Append(3, 2, 2, 1, 1, 2, (m.Entry(2, 2, m.EntryKind.NORMAL, b""), m.Entry(3, 2, m.EntryKind.NORMAL, b""))))
    follower.read_index(b"read")
    follower.step(m.Heartbeat(3, 2, 2, 3))
    follower.step(m.ReadIndexReply(3, 2, 2, b"read", 2))
    assert (follower.commit, follower.lost_index, follower.ready().reads) == (3, 0, [(b"read", 2)])


@pytest.mark.parametrize(("acknowledged", "reads"), [(1, [(b"read", 1)]), (0, [])])
def test_a_restarted_follower_serves_reads_at_once_if_its_leader_has_its_acknowledgement(acknowledged, reads):
    cluster = leader()
    cluster.propose(1, b"stores the commit index")
    cluster.settle()
    cluster.restart(2)
    follower = cluster[2]
    follower.step(m.Heartbeat(1, 2, 1, acknowledged))
    follower.read_index(b"read")
    follower.step(m.ReadIndexReply(1, 2, 1, b"read", 1))
    assert (follower.commit, follower.ready().reads) == (1, reads)
