"""Removes, empties or replaces by an older version each file of a data directory in turn, and opens the result."""

import shutil
from contextlib import closing
from random import Random

from raftkv.errors import StorageError
from raftkv.server.storage.engine import Batch, Table
from raftkv.server.storage.rocks import RocksEngine

TABLES = (Table.META, Table.LOG, Table.STATE, Table.LIVE, Table.AUTH)


def rows_of(engine):
    return {table: list(engine.scan(table)) for table in Table}


def files_of(path):
    """The files at one moment, although RocksDB may be compacting."""
    previous = None
    while True:
        try:
            found = {file.name: file.read_bytes() for file in path.iterdir()}
        except FileNotFoundError:
            continue
        if found == previous:
            return found
        previous = found


def write_files(path, files):
    shutil.rmtree(path, ignore_errors=True)
    path.mkdir()
    for name, data in files.items():
        (path / name).write_bytes(data)
    return path


class Life:
    """A seeded history of writes, flushes of single tables, snapshots and restarts, which ends with a stop or a kill."""

    def __init__(self, path, seed):
        rng = Random(seed)
        self.copies, self.states = [], []
        engine = RocksEngine(path)
        for number in range(rng.randrange(3, 12)):
            step = rng.choice(("write", "flush", "flush", "flush", "restart", "snapshot"))
            if step == "flush":
                engine._families.tables[rng.choice(TABLES)].flush()
            elif step == "restart":
                engine.close()
                engine = RocksEngine(path)
            elif step == "snapshot":
                staging = engine.stage()
                staging.add(Table.AUTH, [(b"snapshot", b"%d" % number)])
                staging.commit(Batch())
            for _ in range(2):
                self.copies.append(files_of(path))
                self.states.append(rows_of(engine))
                rows = {rng.randbytes(4): rng.randbytes(rng.choice((10, 20_000)))}
                engine.write(Batch(dict.fromkeys(rng.sample(TABLES, 3), rows)), sync=True)
        self.rows = rows_of(engine)
        self.end = ("stopped", "killed", "killed after a quiet second")[seed % 3]
        if self.end == "stopped":
            engine.close()
        elif self.end != "killed":
            engine.check_files()
        self.files = files_of(path)
        engine.close()

    def damages(self):
        for name, data in sorted(self.files.items()):
            yield name, "removed", {other: each for other, each in self.files.items() if other != name}
            yield name, "emptied", self.files | {name: b""}
            for older in sorted({copy.get(name, data) for copy in self.copies} - {data, b""} if name != "LOG" else ()):
                yield name, "older", self.files | {name: older}

    def looks_like_a_power_loss(self, name, damage, rows):
        """The one exception: the newest log file ends earlier, within the second before a kill."""
        newest = max(each for each in self.files if each.endswith(".log"))
        return (self.end, name, damage) == ("killed", newest, "older") and rows in self.states


def open_files(path, files):
    """The rows, or the text of the refusal."""
    try:
        with closing(RocksEngine(write_files(path, files))) as engine:
            return rows_of(engine)
    except StorageError as error:
        return str(error)
