"""Tombstones do not stay in the table files, where every backup and snapshot would have to pass them."""

import time
from contextlib import closing

from raftkv._runtime.clock import SystemClock
from raftkv.server.storage.engine import Batch, Table
from raftkv.server.storage.rocks import RocksEngine


def test_table_file_of_tombstones_is_compacted_without_further_writes(tmp_path):
    with closing(RocksEngine(tmp_path / "data")) as engine:
        table = engine._families.tables[Table.HISTORY]
        for value in (b"v", None):
            engine.write(Batch(rows={Table.HISTORY: {b"%05d" % number: value for number in range(12_000)}}), sync=False)
            table.flush()
        clock = SystemClock()
        deadline = clock.now() + 30
        while table.property_int_value("rocksdb.live-sst-files-size"):
            assert clock.now() < deadline
            time.sleep(0.01)
