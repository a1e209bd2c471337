"""Prepares the commit of very many changes in slices, so that making them visible takes one short step.

    staged transactions --slices--> copies of the index and of the leases' keys, with the changes --one step--> replace the originals

No other entry is applied meanwhile, so the originals stay as they are. Reads see none of the changes before that step, and a snapshot
may end the work at any slice.
"""

from collections.abc import Callable, Sequence
from typing import NamedTuple

from raftkv.server.state.mvcc.index import LiveKeyIndex
from raftkv.server.state.mvcc.readable_store import stamp_of_row
from raftkv.server.state.mvcc.sliced_work import SLICE_ROWS, SlicedWork
from raftkv.server.state.mvcc.write_txn import LeaseAttachments, WriteTxn
from raftkv.server.storage.engine import Rows, Table
from raftkv.server.threshold import Threshold

MAX_DIRECT_CHANGES: Threshold = 4096
"""So many changes are committed without copies, in about 10 ms."""


class PreparedCommit(NamedTuple):
    """The result of `prepare_commit`."""

    live_keys: LiveKeyIndex
    versions: dict[Table, Rows]
    """The rows of HISTORY and REVISIONS."""
    attach: Callable[[], None]
    """Makes the changes of leases visible."""
    lowest: bytes
    """The lowest changed key."""
    highest: bytes


def prepare_commit(
    transactions: Sequence[WriteTxn], current: LiveKeyIndex, attachments: LeaseAttachments
) -> SlicedWork[PreparedCommit]:
    """Changes nothing in the store. Each transaction has changes."""
    index, work = current.fork(), 0
    lowest = highest = transactions[0].events[0].key
    for transaction in transactions:
        yield from transaction.move_index_changes(index)
        for key, encoded in transaction.staged.items():
            if encoded is not None:
                index.add(key, stamp_of_row(key, encoded))
            lowest, highest = min(lowest, key), max(highest, key)
            work += 1
            if work % SLICE_ROWS == 0:
                yield
    versions: dict[Table, Rows] = {}
    versions[Table.HISTORY] = yield from _collect(transactions, WriteTxn.history_rows)
    versions[Table.REVISIONS] = yield from _collect(transactions, WriteTxn.revision_rows)
    attach = yield from attachments.prepare([transaction.leases for transaction in transactions if transaction.leases])
    return PreparedCommit(index, versions, attach, lowest, highest)


def _collect(transactions: Sequence[WriteTxn], rows_of: Callable[[WriteTxn, int, int], Rows]) -> SlicedWork[Rows]:
    """Each table gets a pass of its own: a dict grows in one step, and dicts of equal length would all grow in the same slice."""
    rows: Rows = {}
    for transaction in transactions:
        for start in range(0, len(transaction.events), SLICE_ROWS):
            rows.update(rows_of(transaction, start, start + SLICE_ROWS))
            yield
    return rows
