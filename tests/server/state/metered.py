"""An in-memory engine that counts the work of its reads."""

from collections import defaultdict
from dataclasses import dataclass

from raftkv.server.storage.engine import Table
from raftkv.server.storage.memory import MemoryEngine, MemoryView

KEY_TABLES = {Table.LIVE, Table.HISTORY, Table.REVISIONS}


@dataclass
class Work:
    rows: int = 0
    bytes: int = 0
    tombstones: int = 0
    """Deleted rows that scans have stepped over, as RocksDB does until it has compacted them."""

    def count(self, table, value):
        if table in KEY_TABLES and value is not None:
            self.rows += 1
            self.bytes += len(value)
        return value


class MeteredEngine(MemoryEngine):
    def __init__(self):
        super().__init__()
        self.work = Work()
        self.deleted = defaultdict(set)

    def measure(self):
        """Starts to count from zero."""
        self.work = Work()
        return self.work

    def write(self, batch, *, sync):
        for table, rows in batch.rows.items():
            self.deleted[table].update(key for key, value in rows.items() if value is None)
        super().write(batch, sync=sync)

    def get(self, table, key):
        return self.work.count(table, super().get(table, key))

    def scan(self, table, first=b"", end=None, *, reverse=False):
        return self.view().scan(table, first, end, reverse=reverse)

    def view(self):
        view = _MeteredView(dict(self._tables))
        view.engine = self
        self._views.add(view)
        return view

    def _successor(self):
        successor = MeteredEngine()
        vars(successor).update(vars(super()._successor()))
        return successor


class _MeteredView(MemoryView):
    def get(self, table, key):
        return self.engine.work.count(table, super().get(table, key))

    def scan(self, table, first=b"", end=None, *, reverse=False):
        for key, value in super().scan(table, first, end, reverse=reverse):
            self._step_over(table, *((key, end) if reverse else (first, key)))
            first, end = (first, key) if reverse else (key, end)
            yield key, self.engine.work.count(table, value)
        self._step_over(table, first, end)

    def _step_over(self, table, first, end):
        self.engine.work.tombstones += sum(first <= key and (end is None or key < end) for key in self.engine.deleted[table])
