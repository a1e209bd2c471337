"""gRPC's message framing and protobuf's varints."""

import gzip

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from raftkv._net.wire import GZIP, MessageReader, decompress, frame_message, read_varint, varint
from raftkv.errors import MalformedRequestError, MessageTooLargeError
from raftkv.pb.command import RequestId


@given(st.integers(0, (1 << 64) - 1))
def test_varint_is_encoded_as_protobuf_does(value: int) -> None:
    encoded = varint(value)
    assert read_varint(encoded + b"\xff", 0) == (value, len(encoded))
    assert (b"\x08" + encoded if value else b"") == RequestId(sequence=value).SerializeToString().replace(b"\x10", b"\x08", 1)


def test_negative_varint_has_ten_bytes() -> None:
    assert varint(-1) == b"\xff" * 9 + b"\x01"


@pytest.mark.parametrize("data", [b"", b"\x80", b"\x80" * 9, b"\x80" * 10 + b"\x01"])
def test_incomplete_or_endless_varint_is_rejected(data: bytes) -> None:
    with pytest.raises(IndexError):
        read_varint(data, 0)


@settings(max_examples=100, deadline=None, derandomize=True)
@given(st.lists(st.binary(max_size=40), max_size=6), st.lists(st.integers(0, 300), max_size=8), st.booleans())
def test_messages_come_out_however_the_data_is_cut(messages: list[bytes], cuts: list[int], packed: bool) -> None:  # noqa: FBT001 - hypothesis fills it in
    sent = b"".join(
        b"\1" + frame_message(gzip.compress(message))[1:] if packed else frame_message(message) for message in messages
    )
    reader = MessageReader(1000, GZIP)
    found, at = [], 0
    for cut in [*sorted(cuts), len(sent)]:
        found += reader.feed(sent[at : max(at, cut)])
        at = max(at, min(cut, len(sent)))
    reader.finish()
    assert found == messages
    assert reader.buffered == 0


def test_a_message_is_refused_by_its_length_before_it_comes() -> None:
    with pytest.raises(MessageTooLargeError, match=r"\(1001 vs\. 1000\)"):
        MessageReader(1000).feed(b"\0\0\0\x03\xe9")


def test_a_stream_may_not_end_inside_a_message() -> None:
    reader = MessageReader(1000)
    reader.feed(b"\0\0\0\0\2x")
    with pytest.raises(MalformedRequestError):
        reader.finish()


@pytest.mark.parametrize("size", [0, 1, 999, 1000])
def test_decompression_up_to_the_limit_is_whole(size: int) -> None:
    assert decompress(gzip.compress(bytes(size)), 1000) == bytes(size)


def test_decompression_stops_at_the_limit() -> None:
    with pytest.raises(MessageTooLargeError):
        decompress(gzip.compress(bytes(1 << 24)), 1000)
    with pytest.raises(MessageTooLargeError):
        decompress(gzip.compress(bytes(600)) * 2, 1000)
