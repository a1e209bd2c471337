"""Unit tests of the small modules."""

from urllib.parse import unquote

import pytest

from raftkv.errors import Code
from raftkv.server.http2 import hpack
from raftkv.server.http2.frames import ConnectionProtocolError
from raftkv.server.http2.limits import PingGuard
from raftkv.server.http2.metadata import parse_timeout
from raftkv.server.http2.status import MAX_TEXT, StatusBlocks, encode_text, trailers
from raftkv.server.http2.stream_ids import MAX_REMEMBERED, StreamIds

# --- words and numbers ----------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("text", "seconds"),
    [("1H", 3600.0), ("2M", 120.0), ("99999999S", 99_999_999.0), ("250m", 0.25), ("100u", 1e-4), ("1000n", 1e-6), ("0S", 0.0)],
)
def test_grpc_timeout_is_a_number_with_a_unit(text: str, seconds: float) -> None:
    assert parse_timeout(text) == pytest.approx(seconds)


def test_error_texts_are_percent_encoded() -> None:
    assert encode_text("100 % für\n~") == "100 %25 f%C3%BCr%0A~"
    assert len(encode_text("x" * 10_000)) == MAX_TEXT
    for text in ["x" * count + "€" * 2000 for count in range(9)]:
        assert MAX_TEXT - 9 < len(encode_text(text)) <= MAX_TEXT
        assert text.startswith(unquote(encode_text(text)))


def test_the_header_block_of_an_error_is_cached() -> None:
    blocks = StatusBlocks((("raftkv-version", "1"),))
    block = blocks.error(Code.NOT_FOUND, "gone")
    assert block is blocks.error(Code.NOT_FOUND, "gone")
    assert hpack.Decoder().decode(block) == [
        (":status", "200"),
        ("content-type", "application/grpc"),
        ("raftkv-version", "1"),
        ("grpc-status", "5"),
        ("grpc-message", "gone"),
    ]
    assert hpack.Decoder().decode(trailers(Code.OK, "")) == [("grpc-status", "0")]


# --- limits ---------------------------------------------------------------------------------------------------------


def test_the_third_ping_strike_ends_the_connection() -> None:
    guard = PingGuard(interval=5.0, permit_without_calls=True)
    assert [guard.allow(traffic=False, calls=1, now=now) for now in (0.0, 1.0, 2.0, 3.0)] == [True, True, True, False]


def test_traffic_resets_the_ping_strikes() -> None:
    guard = PingGuard(interval=5.0, permit_without_calls=True)
    for now in (0.0, 1.0, 2.0):
        guard.allow(traffic=False, calls=1, now=now)
    assert guard.allow(traffic=True, calls=1, now=3.0)
    assert [guard.allow(traffic=False, calls=1, now=now) for now in (4.0, 5.0, 6.0)] == [True, True, False]


def test_late_frames_are_distinguished_from_frames_on_idle_streams() -> None:
    ids = StreamIds()
    ids.open(1)
    ids.open(7)
    assert ids.end_early(1)
    assert not ids.end_early(1)
    ids.check_late(1)
    ids.check_used(7)
    for stream_id in (0, 2, 3, 5, 9):
        with pytest.raises(ConnectionProtocolError, match="not open"):
            ids.check_used(stream_id)
    with pytest.raises(ConnectionProtocolError, match="closed"):
        ids.check_late(7)


def test_the_number_of_remembered_stream_ids_is_limited() -> None:
    ids = StreamIds()
    ids.open((1 << 31) - 1)
    assert len(ids._skipped) == MAX_REMEMBERED
    for stream_id in range(1, 4 * MAX_REMEMBERED, 2):
        ids.end_early(stream_id)
    assert len(ids._ended_early) == MAX_REMEMBERED
