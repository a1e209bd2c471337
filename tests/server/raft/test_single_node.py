"""One core against single messages: lost histories, limits and timers, which healthy clusters pass by."""

from random import Random

import pytest

from raftkv.errors import ProposalDroppedError
from raftkv.server.raft import Config, ProgressState, Raft, RaftRole, encode_change
from raftkv.server.raft.leader import MAX_DEFERRED_BYTES
from raftkv.server.raft.memory_log import MemoryLog
from raftkv.server.raft.messages import (
    NO_NODE,
    Append,
    AppendReply,
    ChangeKind,
    Entry,
    EntryKind,
    HardState,
    Heartbeat,
    HeartbeatReply,
    InstallSnapshot,
    Membership,
    MembershipChange,
    Propose,
    ReadIndex,
    ReadIndexReply,
    SnapshotMetadata,
    Vote,
    VoteReply,
)
from raftkv.server.raft.progress import Inflights
from tests.server.raft.steps import entry

THREE = Membership((1, 2, 3))
TERM = 5


def follower(*terms, commit=0, start=0, membership=THREE, **settings):
    """Node 1, one term before TERM. Its entries have these terms, and are compacted up to `start`."""
    log = MemoryLog()
    for index, term in enumerate(terms, start=1):
        log.append([entry(index, term)])
    log.compact(start)
    state = HardState(TERM - 1, NO_NODE, commit)
    return Raft(Config(1, pre_vote=False, **settings), log, Random(1), hard_state=state, membership=membership, applied=start)


def leader(*terms, **settings):
    """Node 1, which has committed an entry of TERM with all voters but the last."""
    raft = follower(*terms, **settings)
    raft.campaign()
    others = raft.membership.voters[1:-1]
    step(raft, *[VoteReply(each, 1, TERM, granted=True) for each in others])
    step(raft, *[AppendReply(each, 1, TERM, len(terms) + 1) for each in others])
    return raft


def step(raft, *messages):
    """Returns all that the node sends after these messages."""
    sent = []
    for message in messages:
        raft.step(message)
    while raft.has_ready():
        ready = raft.ready()
        sent += ready.messages
        if ready.persist is not None:
            raft.persisted(ready.persist)
            sent += ready.persist.messages
        if ready.committed:
            raft.applied_to(ready.committed[-1].index)
    raft.check()
    return sent


def append(prev_index, prev_term, *terms, commit=0):
    entries = tuple(entry(index, term) for index, term in enumerate(terms, start=prev_index + 1))
    return Append(2, 1, TERM, prev_index, prev_term, commit, entries)


def snapshot(index, term):
    return InstallSnapshot(2, 1, TERM, SnapshotMetadata(index, term, THREE))


def change(kind, member):
    return EntryKind.MEMBERSHIP, encode_change(MembershipChange(kind, member))


def proposal(size):
    return ((EntryKind.NORMAL, bytes(size)),)


# --- followers


@pytest.mark.parametrize(
    ("message", "lost"),
    [
        (append(4, 3), 4),
        (append(2, 1), 2),
        (append(1, 3), 1),
        (append(2, 2, 2, 3), 4),
        (append(2, 2, 3, 3), 3),
        (snapshot(4, 3), 4),
        (append(1, 2), 0),
        (append(2, 2, 2, 2, 3), 0),
        (append(2, 2, 3, 2), 0),  # malformed, which proves nothing
        (snapshot(5, 3), 0),
    ],
)
def test_follower_stops_only_if_the_leader_contradicts_a_committed_entry(message, lost):
    raft = follower(2, 2, 2, 2, 2, commit=4, start=2)
    sent = step(raft, message)
    assert (raft.lost_index, bool(sent)) == (lost, not lost)


def test_follower_keeps_each_new_entry_behind_known_ones():
    raft = follower(1, 1, 1)
    step(raft, append(0, 0, 1, 2, 2))
    assert raft.unapplied_after(1) == [entry(2, 2), entry(3, 2)]


def test_follower_checks_a_change_against_the_known_ones_before_it():
    raft = follower()
    entries = Entry(1, 1, *change(ChangeKind.REMOVE, 3)), Entry(2, 1, *change(ChangeKind.ADD_LEARNER, 3))
    step(raft, Append(2, 1, TERM, 0, 0, 0, entries[:1]), Append(2, 1, TERM, 0, 0, 0, entries))
    assert raft.membership == Membership((1, 2), (3,))


def test_follower_takes_nothing_from_a_second_leader_of_its_term():
    raft = follower()
    step(raft, Heartbeat(3, 1, TERM, 0))
    assert (step(raft, append(0, 0, 1)), raft.status().last_index) == ([], 0)


def test_only_a_later_success_replaces_a_response_that_waits_for_the_disk():
    sent = step(follower(), append(0, 0, 1), append(1, 1, 1), append(0, 0, 1), append(7, 1))
    assert [(each.index, each.reject) for each in sent] == [(2, False), (1, False), (7, True)]


def test_snapshot_that_arrives_during_the_write_of_another_is_written_too():
    raft = follower()
    raft.step(snapshot(3, 1))
    first = raft.ready().persist
    raft.step(snapshot(6, 1))
    raft.persisted(first)
    assert raft.ready().persist.snapshot.index == 6


@pytest.mark.parametrize("contact", [snapshot(1, TERM), append(0, 0, TERM, commit=1)])
def test_forwarded_read_is_served_within_an_election_timeout(contact):
    raft = follower()
    step(raft, contact)
    raft.read_index(b"r")
    for _ in range(9):
        raft.tick()
    raft.step(ReadIndexReply(2, 1, TERM, b"r", 1))
    assert raft.ready().reads == [(b"r", 1)]


def test_new_term_of_the_same_leader_is_reported():
    raft = follower()
    step(raft, Heartbeat(2, 1, TERM, 0))
    raft.step(Heartbeat(2, 1, TERM + 1, 0))
    assert raft.ready().soft_state.term == TERM + 1


def test_start_reads_all_unapplied_entries_in_parts():
    raft = follower(1, 1, 1, 1, start=1, max_cached_bytes=1)
    assert raft.unapplied_after(1) == [entry(index, 1) for index in (2, 3, 4)]


def test_uncommitted_entries_stay_in_memory_and_never_block_further_ones():
    raft = follower(1, 1, 1, 1, 1, max_cached_bytes=1, max_uncommitted_bytes=1)
    raft.applied_to(0)
    step(raft, append(5, 1, 1))
    assert raft.unapplied_after(0) == [entry(index, 1) for index in range(1, 7)]


def test_entries_that_have_left_the_memory_block_no_further_ones():
    raft = follower(*[1] * 10, commit=10, max_cached_bytes=2, max_uncommitted_bytes=1)
    step(raft)
    step(raft, append(10, 1, 1, commit=11), append(11, 1, 1))
    assert raft.status().last_index == 12


def test_compaction_keeps_unapplied_entries():
    assert follower(1, 1, 1, commit=1, start=1).compact(3) == 1


def test_pre_vote_is_granted_only_for_a_later_term():
    votes = [Vote(2, 1, term, 0, 0, pre_vote=True) for term in (TERM - 1, TERM)]
    assert [each.granted for each in step(follower(), *votes)] == [False, True]


def test_rejection_and_success_do_not_replace_each_other():
    assert [each.reject for each in step(follower(), append(1, 1), append(0, 0, 1))] == [True, False]


# --- leaders


def test_read_needs_no_round_only_at_the_leader_of_its_term():
    assert [leader().read_index_without_round(2, term) for term in (TERM - 1, TERM, TERM + 1)] == [None, 1, None]
    assert follower().read_index_without_round(2, TERM - 1) is None


def test_read_of_a_learner_is_answered_after_a_round_of_the_voters():
    raft = leader(membership=Membership((1, 2, 3), (4,)))
    beats = step(raft, ReadIndex(4, 1, TERM, b"r"))
    assert [each.target for each in beats] == [2, 3]
    assert step(raft, HeartbeatReply(2, 1, TERM, beats[0].context)) == [ReadIndexReply(1, 4, TERM, b"r", 1)]


def test_leader_beats_at_its_interval_and_falls_silent_without_a_quorum():
    raft = leader(heartbeat_ticks=4)
    beats = []
    for tick in range(1, 21):
        assert raft.leader == 1
        raft.tick()
        if step(raft):
            beats.append(tick)
    assert (beats, raft.leader, raft.status().role) == ([4, 8, 12, 16], NO_NODE, RaftRole.FOLLOWER)


def test_only_an_urgent_entry_passes_the_limit_of_uncommitted_bytes():
    raft = leader(max_uncommitted_bytes=10)
    for size in (4, 4, 2):
        raft.propose(proposal(size))
    with pytest.raises(ProposalDroppedError):
        raft.propose(proposal(1))
    assert raft.append_urgent(b"urgent") == TERM
    assert raft.unapplied_after(4) == [entry(5, TERM, b"urgent")]
    step(raft)
    step(raft, AppendReply(2, 1, TERM, 5))
    for size in (5, 5):
        raft.propose(proposal(size))


def test_forwarded_proposals_wait_up_to_their_limit_during_each_transfer():
    raft = leader()
    half = Propose(2, 1, TERM, proposal(MAX_DEFERRED_BYTES // 2))
    for last_index in (3, 5):
        raft.transfer_leadership(3)
        step(raft, half, half, half)
        raft.transfer_leadership(1)
        step(raft)
        assert raft.status().last_index == last_index


def test_leader_probes_a_follower_whose_connection_has_closed():
    raft = leader()
    raft.peer_disconnected(2)
    assert raft.status().peers[2].state == ProgressState.PROBE
    assert [each.target for each in step(raft)] == [2]


@pytest.mark.parametrize(("ok", "following"), [(True, Append), (False, InstallSnapshot)])
def test_only_a_failed_snapshot_is_sent_again(ok, following):
    raft = leader(1, 1, commit=2, start=2)
    assert [type(each) for each in step(raft, AppendReply(3, 1, TERM, 2, reject=True))] == [InstallSnapshot]
    for member in (2, 3, 9):  # the reports of the others are late
        raft.report_snapshot(member, ok=ok)
    assert raft.status().peers[2].state == ProgressState.REPLICATE
    assert [type(each) for each in step(raft, HeartbeatReply(3, 1, TERM))] == [following]


def test_first_applied_entry_is_enough_for_a_snapshot():
    assert [type(each) for each in step(leader(), AppendReply(3, 1, TERM, 0, reject=True))] == [InstallSnapshot]


def test_entries_that_are_compacted_during_replication_cost_one_snapshot():
    raft = leader(max_inflight_messages=1)
    step(raft, AppendReply(3, 1, TERM, 1))
    for index in (2, 3):
        raft.propose(proposal(1))
        step(raft)
        step(raft, AppendReply(2, 1, TERM, index))
    raft.compact(3)
    raft.propose(proposal(1))
    step(raft)
    assert [type(each) for each in step(raft, AppendReply(3, 1, TERM, 2))] == [InstallSnapshot]


def test_member_that_is_added_again_while_it_departs_stays():
    raft = leader()
    for index, kind in ((2, ChangeKind.REMOVE), (3, ChangeKind.ADD_VOTER)):
        raft.propose([change(kind, 3)])
        step(raft)
        step(raft, AppendReply(2, 1, TERM, index))
    step(raft, AppendReply(3, 1, TERM, 3))
    assert raft.status().peers.keys() == {2, 3}


def test_departing_member_stays_until_it_is_sent_the_commit_of_its_removal():
    raft = leader()
    raft.propose([change(ChangeKind.REMOVE, 3)])
    step(raft)
    step(raft, AppendReply(3, 1, TERM, 2))
    assert [each.commit for each in step(raft, AppendReply(2, 1, TERM, 2)) if each.target == 3] == [2]


def test_reads_of_all_roles_of_one_turn_are_reported_as_dropped():
    raft = follower()
    step(raft, Heartbeat(2, 1, TERM - 1, 0))
    raft.read_index(b"forwarded")
    raft.campaign()
    raft.step(VoteReply(2, 1, TERM, granted=True))
    raft.read_index(b"own")
    raft.step(Heartbeat(2, 1, TERM + 1, 0))
    assert raft.ready().dropped_reads == [b"forwarded", b"own"]


def test_removed_leader_knows_no_leader():
    raft = leader()
    raft.propose([change(ChangeKind.REMOVE, 1)])
    step(raft)
    step(raft, AppendReply(2, 1, TERM, 2), AppendReply(3, 1, TERM, 2))
    assert raft.leader == NO_NODE


def test_acknowledgement_frees_the_bytes_of_the_window():
    window = Inflights(10, 100)
    for index in (1, 3):
        window.add(index, 99)
        assert not window.full()
        window.add(index + 1, 1)
        assert window.full()
        window.free_to(index + 1)
