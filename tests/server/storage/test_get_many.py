"""RocksDB reads given keys without walking the tombstones between them."""

import os
import subprocess
import sys

import pytest

from raftkv.errors import StorageError
from raftkv.server.storage import rocks, rocks_reads
from raftkv.server.storage.engine import Batch, Table
from raftkv.server.storage.overlay import Overlay

LIVE = [0, 1, 2, 10, 500, 501, 533, 534, 999]
KEYS = [b"%03d" % number for number in LIVE]


@pytest.fixture
def engine(tmp_path):
    engine = rocks.RocksEngine(tmp_path / "data")
    engine.write(Batch({Table.LIVE: {b"%03d" % number: b"old" for number in range(1000)}}), sync=False)
    engine.write(Batch({Table.LIVE: {b"%03d" % number: None for number in range(1000) if number not in LIVE}}), sync=False)
    for version in range(50, -1, -1):
        engine.write(Batch({Table.LIVE: {key: key + bytes(version) for key in KEYS}}), sync=False)
    yield engine
    engine.close()


@pytest.mark.parametrize("reverse", [False, True])
def test_values_are_those_of_the_keys_in_the_engine_a_view_and_an_overlay(engine, reverse):
    keys = sorted(KEYS, reverse=reverse)
    assert list(engine.get_many(Table.LIVE, keys, reverse=reverse)) == keys
    overlay = Overlay(engine)
    overlay.put(Table.LIVE, b"500", b"new")
    view = overlay.view()
    for _ in range(50):
        engine.write(Batch({Table.LIVE: dict.fromkeys(KEYS)}), sync=False)
    assert list(view.get_many(Table.LIVE, keys, reverse=reverse)) == [b"new" if key == b"500" else key for key in keys]
    view.release()


def test_the_iterator_gives_up_among_many_tombstones(engine):
    rows = engine._families.tables[Table.LIVE].iter(rocks_reads.SKIP_FEW)
    rows.seek(b"010")
    rows.next()
    assert rows.key() is None


def test_a_missing_row_is_damage(engine):
    with pytest.raises(StorageError, match="cannot read"):
        list(engine.get_many(Table.LIVE, [b"000", b"009"]))


SEEKS_AFTER_A_SNAPSHOT = """import sys
from raftkv.server.storage.rocks import Batch, RocksEngine, Table
engine, keys = RocksEngine(sys.argv[1]), [b"%03d" % number for number in range(100)]
engine.write(Batch({Table.LIVE: dict.fromkeys(keys, b"v")}), sync=False)
view = engine.view()
read = eval(sys.argv[2])
view.release()
engine.stage().commit(Batch())
print(len(list(read)))
"""


@pytest.mark.parametrize(
    "read", ["engine.get_many(Table.LIVE, keys[::2])", "view.get_many(Table.LIVE, keys[::2])", "view.scan(Table.LIVE, b'050')"]
)
def test_a_read_outlasts_the_tables_that_a_snapshot_replaces(tmp_path, read):
    command = [sys.executable, "-c", SEEKS_AFTER_A_SNAPSHOT, tmp_path / "data", read]
    assert (
        subprocess.check_output(command, env=os.environ | {"MALLOC_PERTURB_": "165"}) == b"50\n"
    )  # glibc overwrites freed memory
