"""Large values are stored once, and no reader can tell. The oracle is the memory engine, whose rows are always whole."""

import time
from contextlib import closing
from itertools import count, islice
from random import Random

import pytest

from raftkv.errors import StorageError
from raftkv.pb.kv import KeyValue
from raftkv.pb.rpc import PutRequest
from raftkv.server.raft.messages import Entry, EntryKind
from raftkv.server.storage import journal, rocks_families, shared_values
from raftkv.server.storage.engine import Batch, Table
from raftkv.server.storage.log import encode_entry
from raftkv.server.storage.memory import MemoryEngine
from raftkv.server.storage.remains import Remains
from raftkv.server.storage.rocks import RocksEngine
from raftkv.server.storage.rocks_options import RocksOptions
from raftkv.server.storage.shared_values import MAGIC
from tests.campaigns import seeds
from tests.server.storage.damages import files_of, write_files

TINY = RocksOptions(large_row_bytes=100)
TABLES = (Table.LOG, Table.HISTORY, Table.LIVE)
KEYS = [b"key/%d" % number for number in range(12)]


def number(value):
    return value.to_bytes(8, "big")


def entry_row(index, puts):
    data = b"".join(PutRequest(key=key, value=value).SerializeToString() for key, value in puts)
    return encode_entry(Entry(index, 1, EntryKind.NORMAL, data))


def add_version(batch, key, value, revision, lease=0):
    row = KeyValue(key=key, create_revision=1, mod_revision=revision, version=1, value=value, lease=lease).SerializeToString()
    batch.put(Table.LIVE, key, row)
    batch.put(Table.HISTORY, key + b"\0\0" + number(revision), row)
    return row


def put(engine, index, key, value):
    """Writes an entry, and applies it in a later batch. Returns the KeyValue."""
    engine.write(Batch({Table.LOG: {number(index): entry_row(index, [(key, value)])}}), sync=False)
    row = add_version(batch := Batch(), key, value, index)
    engine.write(batch, sync=False)
    return row


def rows_of(reader):
    return {table: dict(reader.scan(table)) for table in TABLES}


def stored(engine, table):
    return dict(engine._scan(table, b"", None, reverse=False))


def sharing(path, options=TINY):
    engine = RocksEngine(path, options)
    engine.allow_shared_values()
    return engine


class Run:
    """Applies the same random steps to both engines."""

    def __init__(self, folder, seed):
        self.rng = Random(seed)
        self.paths = (folder / f"data-{each}" for each in count())
        self.memory = MemoryEngine()
        self.revisions = count(1)
        self.unapplied, self.readers = [], []
        self.last_number = 0
        self.open(next(self.paths))

    def open(self, path):
        self.path, self.rocks = path, RocksEngine(path, TINY)
        self.since_sync = [rows_of(self.rocks)]
        self.synced_sizes = self.log_sizes()
        self.values = stored(self.rocks, Table.VALUES)
        write_step, sync = self.rocks._write_step, self.rocks._sync

        def read_between_steps(*arguments, **options):
            write_step(*arguments, **options)
            rows_of(self.rocks)  # the overlay reads the rows that it hides, too

        def record_sync():
            sync()
            self.synced_sizes = self.log_sizes()

        self.rocks._write_step, self.rocks._sync = read_between_steps, record_sync

    def log_sizes(self):
        return {file.name: file.stat().st_size for file in sorted(self.path.glob("*.log"))[-1:]}

    def value(self):
        size = self.rng.choice((0, 20, 90, 100, 700, 700, 700, 701, 3000))
        return self.rng.choice(
            (self.rng.randbytes(size), b"\xff" * size, b"\xff" * (size // 2) + self.rng.randbytes(size // 2))
        )

    def some(self, items, most):
        return self.rng.sample(sorted(items), min(len(items), self.rng.randint(1, most)))

    def append(self, batch):
        for _ in range(self.rng.randint(1, 3)):
            index = next(self.revisions)
            puts = [(key, self.value()) for key in self.some(KEYS, self.rng.choice((1, 1, 3)))]
            batch.put(Table.LOG, number(index), entry_row(index, puts))
            if self.rng.random() < 0.8:  # otherwise its comparison fails
                self.unapplied += puts

    def apply(self, batch):
        puts, self.unapplied = self.unapplied[:4], self.unapplied[4:]
        for key, value in puts:
            add_version(batch, key, value, next(self.revisions), lease=self.rng.choice((0, 2**40)))

    def delete(self, batch):
        table = self.rng.choice((Table.LIVE, Table.LIVE, Table.HISTORY))
        for key in self.some(rows_of(self.memory)[table], 8):
            batch.delete(table, key)

    def truncate(self, batch):
        for key in self.some(rows_of(self.memory)[Table.LOG], 1):
            batch.truncate(Table.LOG, *self.rng.choice(((b"", key), (key, b"\xff"))))
            if self.rng.random() < 0.5:
                batch.put(Table.LOG, key, entry_row(int.from_bytes(key, "big"), [(KEYS[0], self.value())]))

    def write(self):
        batch = Batch()
        for change in self.rng.choices((self.append, self.apply, self.delete, self.truncate), (4, 4, 3, 1), k=3):
            change(batch)
        rows, sync = {table: dict(rows) for table, rows in batch.rows.items()}, self.rng.random() < 0.3
        for engine in (self.rocks, self.memory):
            engine.write(batch, sync=sync)
        assert batch.rows == rows
        self.since_sync = [*([] if sync else self.since_sync), rows_of(self.memory)]

    def install(self):
        state, batch = Batch(), Batch()
        for key in self.some(KEYS, 5):
            add_version(state, key, self.value(), next(self.revisions))
        batch.truncate(Table.LOG, b"", b"\xff")
        self.append(batch)
        for engine in (self.rocks, self.memory):
            staging = engine.stage()
            for table, rows in state.rows.items():
                staging.add(table, rows.items())
            staging.commit(batch)
        self.since_sync = [rows_of(self.memory)]

    def begin_reading(self):
        """Each reader is a function that reads on later, and what it must return."""
        table, reverse = self.rng.choice(TABLES), self.rng.random() < 0.5
        state = rows_of(self.memory)
        view = self.rocks.view()
        scan, expected = self.rng.choice((self.rocks, view)).scan(table, reverse=reverse), sorted(state[table].items())
        expected = expected[::-1] if reverse else expected
        assert list(islice(scan, 1)) == expected[:1]
        self.readers += [(lambda: list(scan), expected[1:]), (lambda: read_in_each_way(view), state)]

    def finish_reading(self):
        while self.readers:
            read, expected = self.readers.pop()
            assert read() == expected

    def flush(self):
        self.rocks._families.tables[self.rng.choice((*TABLES, Table.VALUES, Table.USES))].flush()

    def allow(self):
        self.rocks.allow_shared_values()

    def kill(self, *, power=False):
        self.finish_reading()
        files = files_of(self.path)
        self.rocks.close()
        if power:
            newest = max(name for name in files if name.endswith(".log"))
            files[newest] = files[newest][: self.rng.randint(self.synced_sizes.get(newest, 0), len(files[newest]))]
        outcomes = self.since_sync if power else self.since_sync[-1:]
        self.open(write_files(next(self.paths), files))
        assert rows_of(self.rocks) in outcomes
        if power:
            self.memory, self.last_number = MemoryEngine(), 0
            self.memory.write(Batch(rows_of(self.rocks)), sync=True)

    def lose_power(self):
        self.kill(power=True)

    def check(self):
        assert read_in_each_way(self.rocks) == rows_of(self.memory)
        references = {
            bytes((table,)) + key: row[len(MAGIC) :][:8]
            for table in TABLES
            for key, row in stored(self.rocks, table).items()
            if row.startswith(MAGIC)
        }
        uses, values = stored(self.rocks, Table.USES), stored(self.rocks, Table.VALUES)
        last = int.from_bytes(uses.pop(b"", b""), "big")
        assert uses == references
        assert values.keys() == set(references.values()), "a reference dangles, or a value is unused"
        assert all(key > number(self.last_number) for key, _ in values.items() - self.values.items()), "a number is reused"
        assert not last or self.rocks._database[b"format"] != b"1"
        self.values, self.last_number = values, max(last, self.last_number)


def read_in_each_way(reader):
    state = rows_of(reader)
    for table, rows in state.items():
        assert {key: reader.get(table, key) for key in rows} == rows
        assert dict(reader.first_row(table, key, None) for key in rows) == rows
        assert reader.first_row(table, b"", None, reverse=True) == max(rows.items(), default=None)
        if table is not Table.LOG:
            assert list(reader.get_many(table, list(rows))) == list(rows.values())
    return state


@pytest.mark.parametrize("seed", seeds(range(3), range(300)))
def test_all_reads_agree_no_reference_dangles_and_no_value_is_unused(tmp_path, monkeypatch, seed):
    monkeypatch.setattr(journal, "MAX_DELETED_KEYS", 2)
    monkeypatch.setattr(journal, "PART_ROWS", 3)
    monkeypatch.setattr(shared_values, "_UNAPPLIED_BYTES", (2000, 10**6)[seed % 2])
    run = Run(tmp_path, seed)
    weights = {"write": 60, "begin_reading": 6, "finish_reading": 2, "allow": 12, "flush": 3, "install": 2, "kill": 2}
    try:
        for step in run.rng.choices([*weights, "lose_power"], [*weights.values(), 6], k=120):
            getattr(run, step)()
            run.check()
        run.finish_reading()
        assert run.rocks._shared.ever_used()
    finally:
        run.readers.clear()
        run.rocks.close()


@pytest.mark.parametrize(
    "value", [Random(0).randbytes(100_000), bytes(100_000), b"\x8d\x06" * 50_000], ids=["random", "zeros", "lengths"]
)
def test_log_history_and_live_have_one_copy(tmp_path, value):
    with closing(sharing(tmp_path / "data", RocksOptions())) as engine:
        engine.write(Batch({Table.LOG: {number(1): entry_row(1, [(b"key", value[:-1] + b"!")])}}), sync=False)  # never applied
        row = put(engine, 2, b"key", value)
        assert list(stored(engine, Table.VALUES).values()) == list(rows_of(engine)[Table.LOG].values())
        assert all(len(row) < 100 for table in TABLES for row in stored(engine, table).values())
        assert engine.get(Table.LIVE, b"key") == row
        assert not engine._shared._unapplied


def test_a_value_does_not_keep_the_others_of_its_transaction_on_disk(tmp_path):
    kept, deleted = Random(0).randbytes(2000), Random(1).randbytes(500)
    with closing(sharing(tmp_path / "data")) as engine:
        engine.write(Batch({Table.LOG: {number(1): entry_row(1, [(b"kept", kept), (b"deleted", deleted)])}}), sync=False)
        add_version(batch := Batch(), b"kept", kept, 1)
        engine.write(batch, sync=False)
        engine.write(Batch({}, [(Table.LOG, b"", b"\xff")]), sync=False)
        assert list(stored(engine, Table.VALUES).values()) == [kept]


def test_a_long_key_is_not_kept_in_memory(tmp_path):
    with closing(sharing(tmp_path / "data")) as engine:
        row = add_version(batch := Batch(), key := b"k" * 5000, b"v" * 5000, 1)
        engine.write(batch, sync=False)
        assert stored(engine, Table.USES) == {}
        assert engine.get(Table.LIVE, key) == row


def test_format_2_begins_with_the_first_large_value_after_the_permission_and_lasts(tmp_path):
    formats = []
    for index, (allows, size) in enumerate([(False, 5000), (True, 10), (False, 5000), (True, 5000), (False, 5000)], 1):
        with closing((sharing if allows else RocksEngine)(tmp_path / "data", TINY)) as engine:
            put(engine, index, b"key", bytes(size))
            formats.append((engine._database[b"format"][:1], len(stored(engine, Table.VALUES))))
    assert formats == [(b"1", 0), (b"1", 0), (b"1", 0), (b"2", 1), (b"2", 2)]


@pytest.mark.parametrize("during_backup", [False, True])
def test_space_comes_back_after_deletion_and_compaction(tmp_path, during_backup):
    with closing(sharing(tmp_path / "data", RocksOptions())) as engine:
        for index in range(1, 41):
            put(engine, index, b"key/%d" % index, Random(index).randbytes(100_000))
        engine.compact()
        assert 4_000_000 < sum(file["size"] for file in engine._database.live_files()) < 4_400_000
        view = engine.view()
        engine.write(Batch({}, [(table, b"", b"\xff") for table in TABLES]), sync=False)
        if during_backup:
            engine.compact()
        view.release()
        engine.compact()
        assert sum(file["size"] for file in engine._database.live_files()) < 50_000


def test_the_end_of_a_view_rewrites_no_file_of_values(tmp_path):
    with closing(sharing(tmp_path / "data")) as engine:
        values = engine._families.tables[Table.VALUES]
        put(engine, 1, b"key", bytes(1000))
        values.compact_range(None, None)  # only moves the file to the last level
        files = rocks_families._files_by_level(values)
        put(engine, 5, b"small", b"")
        engine.view().release()
        time.sleep(0.3)
        assert rocks_families._files_by_level(values) == files


@pytest.mark.parametrize(("lost", "count", "kept"), [("MANIFEST", 30, 30), (".log", 30, 21), ("MANIFEST", 3, 3)])
def test_a_lost_file_costs_at_most_the_large_values_since_the_last_flush(tmp_path, lost, count, kept):
    with closing(sharing(tmp_path / "data", RocksOptions())) as engine:
        if count == 3:
            put(engine, 100, b"small", b"")
            engine.compact()  # only the tables of this value have files
        rows = [put(engine, index, b"key/%d" % index, Random(index).randbytes(1_000_000)) for index in range(count)]
        while any(table.property_int_value("rocksdb.num-immutable-mem-table") for table in engine._families.tables.values()):
            time.sleep(0.01)
        files = files_of(tmp_path / "data")
    left = write_files(tmp_path / "left", {name: data for name, data in files.items() if lost not in name})
    with closing(Remains(left, left)) as remains:
        found = {remains.whole(row) for _, row in remains.rows(Table.LIVE)}
    assert all(row in found for row in rows[:kept])


READS = {
    "get": lambda engine: engine.get(Table.LIVE, b"key"),
    "scan": lambda engine: next(engine.scan(Table.LIVE))[1],
    "first_row": lambda engine: engine.first_row(Table.LIVE, b"", None)[1],
    "get_many": lambda engine: next(engine.get_many(Table.LIVE, [b"key"])),
    "view": lambda engine: engine.view().get(Table.LIVE, b"key"),
}


class Interleaved:
    """A table whose methods call `between` before and after they run, as the storage thread may write then."""

    def __init__(self, table, between):
        self._table, self._between = table, between

    def __getattr__(self, name):
        def call(*arguments, **options):
            self._between()
            result = getattr(self._table, name)(*arguments, **options)
            self._between()
            return result

        return call


@pytest.mark.parametrize("read", READS)
@pytest.mark.parametrize("old_size", [10, 1000])
def test_a_read_gets_a_whole_value_whenever_it_is_replaced(tmp_path, read, old_size):
    for moment in range(6):
        with closing(sharing(tmp_path / f"data-{moment}")) as engine:
            old, new = Batch(), Batch({}, [(Table.HISTORY, b"", b"\xff")])
            rows = [add_version(old, b"key", b"o" * old_size, 1), add_version(new, b"key", b"n" * 1000, 2)]
            engine.write(old, sync=False)
            due = iter([None] * moment + [new])
            families = engine._families

            def between(due=due, engine=engine):
                if batch := next(due, None):
                    engine.write(batch, sync=False)

            tables = dict(families.tables)
            families.tables |= {table: Interleaved(tables[table], between) for table in (Table.LIVE, Table.VALUES)}
            families.getters[Table.LIVE] = families.tables[Table.LIVE].get
            assert READS[read](engine) in rows
            families.tables |= tables


def test_a_missing_value_is_an_error(tmp_path):
    with closing(sharing(tmp_path / "data")) as engine:
        put(engine, 1, b"key", bytes(1000))
        engine._families.tables[Table.VALUES].delete(number(1))
        for read in READS.values():
            with pytest.raises(StorageError, match="Corruption: value 0000000000000001 is missing"):
                read(engine)


def test_no_batch_follows_one_whose_values_were_not_written(tmp_path, monkeypatch):
    with closing(sharing(tmp_path / "data")) as engine:
        put(engine, 1, b"key", bytes(1000))
        with monkeypatch.context() as patch, pytest.raises(ZeroDivisionError):  # noqa: PT012
            patch.setattr(engine, "_encode", lambda *_: 1 / 0)
            put(engine, 2, b"key", b"v" * 1000)
        add_version(batch := Batch(), b"key", b"v" * 1000, 2)
        with pytest.raises(StorageError, match="no writes after a failed one"):
            engine.write(batch, sync=False)
