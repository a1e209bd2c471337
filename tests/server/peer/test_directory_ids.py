"""Which ids of data directories a node records, and which Hellos contradict them."""

import pytest

from raftkv.pb import raft as pb
from raftkv.pb.rpc import Member
from raftkv.server.peer.directory_ids import DirectoryIds


@pytest.mark.parametrize(
    ("sent", "lost"),
    [({}, None), ({2: 20}, None), ({1: 10, 2: 20, 3: 31}, None), ({2: 21}, 2), ({1: 11, 2: 20}, 1)],
    ids=["earlier version", "first contact", "a third member differs", "the sender differs", "this node differs"],
)
def test_only_the_two_ends_of_a_connection_must_agree(sent, lost):
    conflict = DirectoryIds(1, {1: 10, 2: 20, 3: 30}, pytest.fail).conflict(pb.Hello(source=2, directory_ids=sent))
    assert conflict.startswith(f"member {lost} has lost") if lost else not conflict


def test_ids_of_started_members_are_recorded_once_and_kept_until_their_removal():
    saved = []
    ids = DirectoryIds(1, {1: 10}, saved.append)
    members = [*(Member(ID=member, clientURLs=["http://a"]) for member in (1, 2, 3)), Member(ID=4)]
    ids.learn([pb.Hello(source=2, directory_ids={2: 20, 3: 30}), pb.Hello(source=4, directory_ids={4: 40})], members, ())
    ids.learn([pb.Hello(source=2, directory_ids={2: 20, 3: 31})], members, ())
    ids.learn([], members[:2], {3})
    assert saved == [{1: 10, 2: 20, 3: 30}, {1: 10, 2: 20}]
