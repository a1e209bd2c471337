"""Boundaries that are off by one key, and rows that outlive their owner. All members make the same mistake, in memory and on disk."""

from raftkv_chaos.mutants.mutant import Impossible, OneEdit

_one = OneEdit(("sim", "swarm"))

MUTANTS = (
    _one("N1", "two permissions are merged across a gap of one key",
         "raftkv.server.state.auth.permissions", "KeyRanges.__init__",
         "first <= self._ends[-1]", "first <= self._ends[-1] + bytes(1)", ("users",)),
    _one("N2", "a watch gets the events of the key at which its range ends",
         "raftkv.server.watch.interval_tree", "_find",
         "key < node.end", "key <= node.end"),
    _one("N3", "a transaction may not delete a key and put the next one",
         "raftkv.server.state.mvcc.checks", "_changed_keys",
         r'request.key + b"\0"', "request.key + bytes(2)"),
    _one("N4", "the check of a lease's keys skips the key at which a permission ends",
         "raftkv.server.state.auth.permissions", "_Union.cover_all",
         "position = end", r'position = end + b"\0"', ("users",)),
    _one("G1", "a change stays in the table of revisions after its version is deleted",
         "raftkv.server.state.mvcc.compaction", "_delete_version",
         "state.delete(_REVISIONS, row[-REVISION_BYTES:])", "pass"),
    _one("G2", "the key of a job outlives its row",
         "raftkv.server.state.jobs.writer", "JobWriter.flush",
         "request.success.add().request_delete_range.key = key.encode()", "pass", ("training",)),
    _one("G3", "the reason for the end of a round outlives its world",
         "raftkv.server.state.jobs.history", "record",
         "if before is None and number > MAX_WORLDS:", "if False:", ("training",)),
    _one("G4", "the staged shards of a step that is saved again outlive their world",
         "raftkv.server.state.jobs.checkpoints", "Checkpoints.clear",
         "staged=self._end_writing(step).staged", "staged=self._end_writing(step) is None", ("client",)),
)  # fmt: skip
IMPOSSIBLE: tuple[Impossible, ...] = ()
