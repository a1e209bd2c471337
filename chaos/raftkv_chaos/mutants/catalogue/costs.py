"""Bugs that waste work or memory and return correct results. Release d2c8063 had each of them."""

from raftkv_chaos.mutants.mutant import Impossible, OneEdit

_one = OneEdit(("all",))

MUTANTS = (
    _one("T1", "every member builds the response to a transaction",
         "raftkv.server.replica.applier", "Applier._response_limit",
         "if proposer == self._node_id and self._proposals.is_awaited(proposal) else 0", ""),
    _one("T2", "a transaction that only reads builds a response of any size",
         "raftkv.server.state.mvcc.store", "MvccStore.read_txn",
         "ResponseData(limit)", "ResponseData()"),
    _one("T3", "a scan of history goes on when all its streams are blocked",
         "raftkv.server.watch.catch_up", "CatchUp._read",
         "if not self._is_needed(event.revision):", "if False:"),
    _one("T4", "a range steps over the tombstones of deleted keys",
         "raftkv.server.state.mvcc.read_view", "live_batches",
         "values: list[bytes] = []", "values: list[bytes] = []\nnext(read_view.reader().scan(Table.LIVE, first, end), None)"),
    _one("T5", "a large change makes all watchers fall behind",
         "raftkv.server.watch.synced_groups", "SyncedIndex.assign",
         "size > MAX_SEND_BYTES: return self._assign_by_filter(events)",
         "size > MAX_SEND_BYTES:\n    return list(self.by_filter.values())"),
    _one("T6", "a range at a recent revision reads the versions of its keys",
         "raftkv.server.state.mvcc.old_revision", "read_changes",
         "if read_view.base_revision - revision > left:", "if True:"),
    _one("T7", "recorded responses are bounded by their number only",
         "raftkv.server.state.request_ids", "RequestTable.drop",
         "self._drop(row)", "self._discard_large(row)"),
)  # fmt: skip
IMPOSSIBLE: tuple[Impossible, ...] = ()
