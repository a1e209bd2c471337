"""The client's frames, against the libraries hpack and hyperframe."""

from contextlib import suppress
from itertools import pairwise

import pytest
from hpack import Decoder, Encoder
from hyperframe.frame import ContinuationFrame, DataFrame, Frame, GoAwayFrame, HeadersFrame, PushPromiseFrame
from hypothesis import given, settings
from hypothesis import strategies as st

from raftkv.client.transport import framing
from raftkv.client.transport.endpoint import ServerAddress
from raftkv.client.transport.framing import FrameReader, FramingError, frame

pytestmark = pytest.mark.builtin_transport

FIELDS = st.lists(
    st.tuples(st.sampled_from([b"a", b"grpc-status"]), st.sampled_from([b"0", b"x" * 40])), min_size=1, max_size=3
)


def read(data, cuts=()):
    places = [0, *sorted(cut % (len(data) + 1) for cut in cuts), len(data)]
    reader = FrameReader()
    return [each for start, end in pairwise(places) for each in reader.feed(data[start:end])]


@pytest.mark.slow
@settings(max_examples=200)
@given(blocks=st.lists(FIELDS, max_size=8), table=st.sampled_from([0, 40, 4096]), cuts=st.lists(st.integers(0), max_size=8))
def test_headers_are_decoded_in_any_fragmentation_whether_or_not_the_server_uses_its_table(blocks, table, cuts):
    encoder = Encoder()
    encoder.header_table_size = table
    data = b""
    for fields in blocks:
        block = encoder.encode(fields)
        data += HeadersFrame(1, block[:2], flags=["END_STREAM", "PADDED", "PRIORITY"], pad_length=3).serialize()
        data += ContinuationFrame(1, block[2:], flags=["END_HEADERS"]).serialize()
    frames = read(data, cuts)
    assert [headers for *_, headers in frames] == blocks
    assert all(flags & framing.END_STREAM for _, flags, *_ in frames)


def test_frames_after_a_goaway_are_read():
    data = GoAwayFrame(0, last_stream_id=5).serialize() + DataFrame(5, b"late", flags=["PADDED"], pad_length=2).serialize()
    _, (kind, flags, stream, payload, _) = read(data)
    assert (kind, stream, framing.unpadded(payload, flags)) == (framing.DATA, 5, b"late")


@pytest.mark.parametrize(
    "data",
    [
        frame(framing.DATA, 0, 1, bytes(16_385))[:9],
        frame(framing.PING, 0, 0, b"short"),
        frame(framing.SETTINGS, 0, 0, bytes(5)),
        frame(framing.GOAWAY, 0, 0, bytes(4)),
        frame(framing.HEADERS, framing.END_HEADERS, 1, b"\xff\xff"),
        frame(framing.HEADERS, framing.PADDED, 1, b"\x05ab"),
        frame(framing.CONTINUATION, framing.END_HEADERS, 1),
        frame(framing.HEADERS, 0, 1) + frame(framing.DATA, 0, 1),
        frame(framing.HEADERS, 0, 1) + frame(framing.CONTINUATION, 0, 3),
        frame(framing.HEADERS, 0, 1) + frame(framing.CONTINUATION, 0, 1, bytes(16_000)) * 5,
        PushPromiseFrame(1, promised_stream_id=2).serialize(),
    ],
    ids=lambda data: data[:18].hex() + f"-{len(data)}",
)
def test_violation_of_the_protocol_is_an_error(data):
    with pytest.raises(FramingError):
        read(data)


@pytest.mark.slow
@settings(max_examples=200)
@given(st.lists(st.tuples(st.integers(0, 10), st.integers(0, 255), st.integers(0, 3), st.binary(max_size=12)), max_size=4))
def test_random_frames_raise_no_other_error(frames):
    with suppress(FramingError):
        assert len(read(b"".join(frame(*each) for each in frames))) <= len(frames)


@pytest.mark.parametrize("size", [0, 126, 127, 255, 40_000])
def test_request_headers_of_any_size_are_valid(size):
    data = framing.request_headers(3, ServerAddress("host", 1), "/a/b", ((b"token", b"t" * size), ("as", "text")), 1.5)
    block = b""
    while data:
        parsed, length = Frame.parse_frame_header(memoryview(data[:9]))
        assert length <= 16_384
        block, data = block + data[9 : 9 + length], data[9 + length :]
        assert ("END_HEADERS" in parsed.flags) == (not data)
    fields = dict(Decoder().decode(block))
    assert (fields[":path"], fields[":authority"], fields["grpc-timeout"]) == ("/a/b", "host:1", "1500m")
    assert (fields["token"], fields["as"]) == ("t" * size, "text")
