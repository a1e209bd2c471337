"""A batch that is written in parts is atomic, wherever the process ends or the power fails."""

import os
import shutil
from contextlib import closing
from itertools import count, groupby

import pytest

from raftkv.errors import StorageError
from raftkv.server.storage import journal
from raftkv.server.storage.engine import Batch, Table
from raftkv.server.storage.rocks import RocksEngine
from tests.campaigns import campaign
from tests.server.storage.conftest import image

KEYS = [b"a", b"b", b"c"]
BEFORE = {Table.LIVE: dict.fromkeys(KEYS, b"old"), Table.HISTORY: {}, Table.LOG: {b"1": b"entry"}}
AFTER = {Table.LIVE: {b"d": b"new"}, Table.HISTORY: dict.fromkeys(KEYS, b""), Table.LOG: {b"2": b"entry"}}
CHANGE = Batch(rows={**AFTER, Table.LIVE: {**dict.fromkeys(KEYS), b"d": b"new"}}, truncations=[(Table.LOG, b"1", b"2")])


def write_until(engine, last_step):
    """Returns whether the batch was written."""
    steps, append = count(), engine._append

    def interrupted(batch):
        assert batch.len() <= 6
        if next(steps) == last_step:
            raise MemoryError
        return append(batch)

    engine._append = interrupted
    try:
        engine.write(CHANGE, sync=True)
    except MemoryError:
        with pytest.raises(StorageError, match="no writes after"):
            engine.write(Batch(), sync=False)
        return False
    return True


@pytest.fixture(autouse=True)
def small_parts(monkeypatch):
    monkeypatch.setattr(journal, "MAX_DELETED_KEYS", 2)
    monkeypatch.setattr(journal, "PART_ROWS", 2)


def rows_after_start(path):
    engine = RocksEngine(path)
    rows = {table: dict(engine.scan(table)) for table in BEFORE}
    own_rows = dict(engine._database.items())
    engine.close()
    assert own_rows.keys() == {b"format", b"synced"}
    assert own_rows[b"format"] == b"1"
    return rows


def test_the_next_start_finds_all_of_the_batch_or_nothing(tmp_path):
    found, is_written = [], False
    while not is_written:
        path = tmp_path / str(len(found))
        engine = RocksEngine(path)
        engine.write(Batch(rows=BEFORE), sync=True)
        is_written = write_until(engine, len(found))
        engine.close()
        found.append(rows_after_start(path))
    assert found == [BEFORE] * 5 + [AFTER] * 6


def after_power_losses(path, synced_bytes):
    """Yields the rows that a start finds if the write-ahead log ends at each point after its synced part."""
    log = max(path.glob("*.log"))
    size = log.stat().st_size
    for end in [*range(synced_bytes, size, campaign(29, 1)), size]:
        copy = image(path, "copy")
        os.truncate(copy / log.name, end)
        (copy / "SYNCED").unlink()  # written after the sync that this power loss precedes
        yield rows_after_start(copy)
        shutil.rmtree(copy)


def test_a_power_loss_leaves_all_of_the_batch_or_nothing(tmp_path):
    path = tmp_path / "data"
    engine = RocksEngine(path)
    engine.write(Batch(rows=BEFORE), sync=True)
    synced_bytes = max(path.glob("*.log")).stat().st_size
    engine.write(CHANGE, sync=False)
    with closing(engine):
        assert [rows for rows, _ in groupby(after_power_losses(path, synced_bytes))] == [BEFORE, AFTER]


def test_a_power_loss_while_a_start_finishes_the_batch_leaves_all_of_it(tmp_path):
    path = tmp_path / "data"
    engine = RocksEngine(path)
    engine.write(Batch(rows=BEFORE), sync=True)
    assert not write_until(engine, 5)
    engine.close()
    with closing(RocksEngine(path)):
        found = list(after_power_losses(path, 0))
    assert len(found) > 5
    assert all(rows == AFTER for rows in found)
