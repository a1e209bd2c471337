"""`first_row` returns what a scan begins with."""

import random
from contextlib import closing
from unittest.mock import Mock

import pytest

from raftkv.server.storage import rocks, rocks_reads
from raftkv.server.storage.engine import Batch, Table
from raftkv.server.storage.overlay import Overlay

KEYS = [b"%03d" % number for number in range(300)]


@pytest.mark.parametrize("reverse", [False, True])
def test_the_first_row_is_that_of_a_scan_among_tombstones_and_layers(engine, reverse):
    rng, overlay = random.Random(1), Overlay(engine)
    engine.write(Batch({Table.HISTORY: dict.fromkeys(KEYS, b"old")}), sync=False)
    engine.write(Batch({Table.HISTORY: dict.fromkeys(set(KEYS) - set(rng.sample(KEYS, 10)))}), sync=False)
    for layer in (b"sealed", b""):
        overlay.seal()
        overlay.merge({Table.HISTORY: {key: rng.choice([layer, None, None]) for key in rng.sample(KEYS, 40)}})
    for reader in (engine, engine.view(), overlay, overlay.view()):
        for _ in range(200):
            first, end = rng.choice(KEYS), rng.choice([*KEYS, *[None] * 20])
            expected = next(reader.scan(Table.HISTORY, first, end, reverse=reverse), None)
            assert reader.first_row(Table.HISTORY, first, end, reverse=reverse) == expected


def test_a_scan_of_a_view_continues_after_a_lookup(engine):
    engine.write(Batch({Table.HISTORY: dict.fromkeys(KEYS[:3], b"")}), sync=False)
    view = engine.view()
    rows = view.scan(Table.HISTORY)
    next(rows)
    view.first_row(Table.HISTORY, b"", None, reverse=True)
    assert [key for key, _ in rows] == KEYS[1:3]


def test_an_empty_range_is_not_read_backwards_through_the_tombstones_before_it(tmp_path, monkeypatch):
    engine = rocks.RocksEngine(tmp_path / "data")
    engine.write(Batch({Table.HISTORY: dict.fromkeys(KEYS)}), sync=False)
    monkeypatch.setattr(rocks_reads, "_backward", None)
    assert engine.first_row(Table.HISTORY, b"a", b"b", reverse=True) is None
    engine.close()


def test_lookups_of_absent_rows_in_a_view_do_not_each_pass_the_same_tombstones(tmp_path):
    with closing(rocks.RocksEngine(tmp_path / "data")) as engine:
        engine.write(Batch({Table.HISTORY: {**dict.fromkeys(KEYS), b"0": b"first", b"z": b"last"}}), sync=False)
        view = engine.view()
        cursor = view._cursors[Table.HISTORY]
        cursor._rows = Mock(wraps=cursor._rows)
        assert not any(view.first_row(Table.HISTORY, key, key + b"\0", reverse=True) for key in KEYS)
        assert cursor._rows.seek_for_prev.call_count + cursor._rows.seek.call_count <= 3
        assert view.first_row(Table.HISTORY, b"0", b"z", reverse=True) == (b"0", b"first")
        assert view.first_row(Table.HISTORY, b"1", b"z\0", reverse=True) == (b"z", b"last")
