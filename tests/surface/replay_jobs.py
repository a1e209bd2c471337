"""Applies logs of jobs with whichever raftkv is on the path, and prints a digest of all that each entry has caused.

python replay_jobs.py LOGS [ROWS]

LOGS has pickled lists of entries. None among them stands for a restart, and a dictionary for a start from these rows.
ROWS gets the rows at the end of each log.
"""

import hashlib
import pickle
import sys
from pathlib import Path

from raftkv.pb.command import Command
from raftkv.server.raft.messages import Entry, EntryKind
from raftkv.server.state import StateMachine
from raftkv.server.state.mvcc import finish
from raftkv.server.storage.engine import Batch, Table
from raftkv.server.storage.memory import MemoryEngine
from raftkv.server.storage.overlay import Overlay

NODES = ["", *"abcd"]
LOW_LIMITS = {
    "MAX_OPEN": 2,
    "MAX_DECIDED": 2,
    "MAX_BEING_WRITTEN": 2,
    "MAX_WORLDS": 2,
    "MAX_CLOSED_JOBS": 1,
    "MAX_LISTED_SHARDS": 2,
    "MAX_SCHEDULER_JOBS": 1,
    "SWEPT_SHARDS": 2,
    "MAX_NAMED": 1,
}
"""A short log reaches these limits."""


def limits():
    """Yields the module, name and low value of each, wherever this version defines it."""
    for path, module in list(sys.modules.items()):
        if path.startswith("raftkv.server.state.jobs."):
            yield from ((module, name, value) for name, value in LOW_LIMITS.items() if hasattr(module, name))


def engine_with(rows):
    engine = MemoryEngine()
    engine.write(Batch(rows={Table[name]: dict(of_table) for name, of_table in rows.items()}), sync=True)
    return engine


class Replica:
    def __init__(self, engine):
        self.engine, self.state = engine, Overlay(engine)
        self.machine = StateMachine(self.state)
        finish(self.machine.load())
        self.machine.rendezvous.observer = self
        self.notified = []

    def changed(self, jobs, nodes):
        self.notified.append((list(jobs), list(nodes)))

    def apply(self, data):
        jobs, self.notified = self.machine.rendezvous, []
        result = finish(self.machine.apply(Entry(self.machine.applied_index + 1, 3, EntryKind.NORMAL, data)))
        if Command.FromString(data).HasField("set_job_rules_9"):
            self.notified = []  # 0.9 changes its rules there, and this version does not
        self.machine.record_progress()
        rows = self.state.seal()
        self.engine.write(Batch(rows=rows), sync=True)
        self.state.written()
        return (
            (result.response, result.error, list(result.events), self.notified, sorted(jobs.timers.running.items())),
            [sorted(rows.get(table, {}).items()) for table in Table if table.replicated],
            [jobs.standing(name, node).SerializeToString() for name in sorted(jobs.jobs) for node in NODES],
        )


def main(path, rows_path=None):
    for module, name, value in limits():
        setattr(module, name, value)
    rows = []
    for number, entries in enumerate(pickle.loads(Path(path).read_bytes())):
        replica = Replica(MemoryEngine())
        for data in entries:
            if data is None:
                replica = Replica(replica.engine)
            elif isinstance(data, dict):
                replica = Replica(engine_with(data))
            else:
                digest = hashlib.sha256(ascii(replica.apply(data)).encode()).hexdigest()[:16]
                sys.stdout.write(f"log {number}, entry {replica.machine.applied_index}: {digest}\n")
        rows.append({table.name: dict(replica.state.scan(table)) for table in Table if table.replicated})
    if rows_path:
        Path(rows_path).write_bytes(pickle.dumps(rows))


if __name__ == "__main__":
    main(*sys.argv[1:])
