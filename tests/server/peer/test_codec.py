"""Messages survive the wire; bytes that are no message are refused."""

from contextlib import suppress
from dataclasses import MISSING, fields

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftkv.pb import raft as pb
from raftkv.server.encoding.frames import decode_plain, encode_plain
from raftkv.server.peer.codec import (
    MalformedFrameError,
    PeerMessage,
    decode,
    decode_with_protobuf,
    encode,
    encode_with_protobuf,
)
from raftkv.server.peer.rpc import PeerRequest, PeerResponse
from raftkv.server.raft import messages as m

ids = st.integers(0, 2**64 - 1)
indexes = st.integers(0, 2**63)
head = {"source": ids, "target": ids, "term": indexes}
memberships = st.builds(
    m.Membership, st.lists(ids, unique=True).map(sorted).map(tuple), st.lists(ids, unique=True).map(sorted).map(tuple)
)
snapshots = st.builds(m.SnapshotMetadata, indexes, indexes, memberships)
kinds = st.sampled_from(m.EntryKind)


@st.composite
def appends(draw: st.DrawFn) -> m.Append:
    first = draw(st.integers(1, 2**60))
    rows = draw(st.lists(st.tuples(indexes, kinds, st.binary(max_size=20)), max_size=5))
    entries = tuple(m.Entry(first + i, term, kind, data) for i, (term, kind, data) in enumerate(rows))
    drawn = {name: draw(strategy) for name, strategy in head.items()}
    return m.Append(
        **drawn,
        prev_index=first - 1,
        prev_term=draw(indexes),
        commit=draw(indexes),
        entries=entries,
        quiet=draw(st.booleans()),
    )


messages = st.one_of(
    st.builds(m.Vote, **head, last_log_index=indexes, last_log_term=indexes, pre_vote=st.booleans(), transfer=st.booleans()),
    st.builds(m.VoteReply, **head, granted=st.booleans(), pre_vote=st.booleans()),
    appends(),
    st.builds(m.AppendReply, **head, index=indexes, reject=st.booleans(), hint_index=indexes, hint_term=indexes),
    st.builds(m.Heartbeat, **head, commit=indexes, context=st.binary(max_size=20)),
    st.builds(m.HeartbeatReply, **head, context=st.binary(max_size=20)),
    st.builds(m.InstallSnapshot, **head, snapshot=snapshots),
    st.builds(m.TimeoutNow, **head),
    st.builds(m.ReadIndex, **head, context=st.binary(max_size=20)),
    st.builds(m.ReadIndexReply, **head, context=st.binary(max_size=20), index=indexes, reject=st.booleans()),
    st.builds(PeerRequest, ids, ids, ids, st.integers(0, 2**32 - 1), st.binary(max_size=20)),
    st.builds(PeerResponse, ids, ids, ids, st.binary(max_size=20), st.integers(0, 16), st.text(max_size=20)),
    st.builds(m.Propose, **head, proposals=st.lists(st.tuples(kinds, st.binary(max_size=20)), max_size=5).map(tuple)),
)


@pytest.mark.parametrize("kind", [m.Vote, m.VoteReply, m.Append, m.AppendReply, m.ReadIndexReply])
def test_each_flag_of_a_message_survives_alone(kind: type[m.Message]) -> None:
    required = {each.name: b"c" if each.type is bytes else 1 for each in fields(kind) if each.default is MISSING}
    flags = {each.name: False for each in fields(kind) if each.type is bool}
    assert flags
    for flag in flags:
        message = kind(**required | flags | {flag: True})
        assert decode(encode(message)) == decode_with_protobuf(encode_with_protobuf(message)) == message


ordinary = st.builds(
    m.Append,
    **head,
    prev_index=st.integers(0, 2**40),
    prev_term=indexes,
    commit=indexes,
    quiet=st.booleans(),
    entries=st.just(()),
)


@given(messages | ordinary)
def test_plain_frames_have_the_bytes_of_protobuf(message: PeerMessage) -> None:
    assert encode(message) == encode_with_protobuf(message)


@given(messages, st.integers(0, 100), st.binary(max_size=12), st.integers(0, 4))
def test_damaged_frames_are_read_as_protobuf_reads_them(message: PeerMessage, cut: int, noise: bytes, skipped: int) -> None:
    frame = encode(message)
    for damaged in (frame[:cut], frame[:cut] + noise, frame[:cut] + noise + frame[cut + skipped :]):
        plain = decode_plain(damaged)
        if plain is not None:
            assert plain == decode_with_protobuf(damaged)


def test_frames_of_ordinary_writes_and_reads_need_no_protobuf() -> None:
    entries = tuple(m.Entry(index, 3, m.EntryKind.NORMAL, bytes(300)) for index in range(8, 200))
    for message in (
        m.Append(1, 2**64 - 1, 3, 7, 3, 6, entries),
        m.Append(1, 2, 3, 7, 3, 6, (), quiet=True),
        m.AppendReply(1, 2, 3, 9),
        m.Propose(1, 2, 3, ((m.EntryKind.NORMAL, b"data"),)),
        m.Heartbeat(1, 2, 3, 7, b"round"),
        m.HeartbeatReply(1, 2, 3, b"round"),
        m.ReadIndex(1, 2, 3, b"read"),
        m.ReadIndexReply(1, 2, 3, b"read", 7),
    ):
        frame = encode_plain(message)
        assert frame is not None
        assert decode_plain(frame) == message


@given(messages)
def test_every_message_survives_the_wire(message: PeerMessage) -> None:
    assert decode(encode(message)) == message


def test_messages_of_zeros_keep_their_class() -> None:
    for message in (
        m.VoteReply(0, 0, 0, granted=False),
        m.Heartbeat(0, 0, 0, 0),
        m.HeartbeatReply(0, 0, 0),
        m.Append(0, 0, 0, 0, 0, 0),
        m.TimeoutNow(0, 0, 0),
        m.Propose(0, 0, 0, ()),
    ):
        assert decode(encode(message)) == message


@given(st.binary(max_size=60))
def test_random_bytes_never_raise_anything_else(data: bytes) -> None:
    with suppress(MalformedFrameError):
        decode(data)


@pytest.mark.parametrize(
    "frame",
    [
        pb.Frame(source=1),
        pb.Frame(append=pb.Append(entries=pb.Entries(first_index=1, terms=[1, 2], data=[b"x"]))),
        pb.Frame(append=pb.Append(entries=pb.Entries(first_index=1, terms=[1], kinds=[0, 1], data=[b"x"]))),
        pb.Frame(append=pb.Append(entries=pb.Entries(first_index=1, terms=[1], kinds=[9], data=[b"x"]))),
        pb.Frame(append=pb.Append(prev_index=5, entries=pb.Entries(first_index=7, terms=[1], data=[b"x"]))),
        pb.Frame(propose=pb.Propose(kinds=[0, 1], data=[b"x"])),
        pb.Frame(propose=pb.Propose(kinds=[77], data=[b"x"])),
    ],
    ids=["no body", "too few data", "too few terms", "unknown kind", "gap", "too few proposals", "unknown proposal kind"],
)
def test_ill_formed_frames_are_refused(frame: pb.Frame) -> None:
    with pytest.raises(MalformedFrameError):
        decode(frame.SerializeToString())
