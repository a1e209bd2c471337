"""A batch that is written in parts is atomic, wherever the process ends."""

from itertools import count

import pytest

from raftkv.errors import StorageError
from raftkv.server.storage import journal
from raftkv.server.storage.engine import Batch, Table
from raftkv.server.storage.rocks import RocksEngine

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


def test_the_next_start_finds_all_of_the_batch_or_nothing(tmp_path, monkeypatch):
    monkeypatch.setattr(journal, "MAX_DELETED_KEYS", 2)
    monkeypatch.setattr(journal, "PART_ROWS", 2)
    found, is_written = [], False
    while not is_written:
        path = tmp_path / str(len(found))
        engine = RocksEngine(path)
        engine.write(Batch(rows=BEFORE), sync=True)
        is_written = write_until(engine, len(found))
        engine.close()

        engine = RocksEngine(path)
        found.append({table: dict(engine.scan(table)) for table in BEFORE})
        own_rows = dict(engine._database.items())
        engine.close()
        assert own_rows.keys() == {b"format", b"synced"}
        assert own_rows[b"format"] == b"1"
    assert found == [BEFORE] * 5 + [AFTER] * 6
