"""Separates a restored cluster from the history that its backup lacks, in which clients have got later revisions and tokens.

    `begin`     by `snapshot restore`, alike for each member: raises the revision, ends the worlds of jobs, freezes the leases,
                renumbers their keys, and compacts
    `finish`    by the first entry of the first leader: raises the revision to its clock, and compacts again

No cluster keeps up REVISIONS_PER_S. So the clock is ahead of every earlier history, also of another restore of that backup.
"""

from collections.abc import Iterator

from raftkv.pb.rpc import CompactionRequest
from raftkv.server.state.jobs import JobStore
from raftkv.server.state.lease import Lessor
from raftkv.server.state.mvcc import MvccStore
from raftkv.server.storage.engine import Table
from raftkv.server.storage.overlay import Overlay

REVISIONS_PER_S = 100_000
EPOCH_UNIX_S = 1_735_689_600
"""The start of 2025. Until 2056 revisions then have at most 14 digits, which is all that Lua's JSON encoder keeps."""
_ROW = b"restored"
"""Row of STATE from `begin` to `finish`: the applied index of the backup."""


class Restoration:
    """The part of the state that a restore changes."""

    def __init__(self, state: Overlay, store: MvccStore, lessor: Lessor, jobs: JobStore) -> None:
        self._state = state
        self._store = store
        self._lessor = lessor
        self._jobs = jobs

    def begin(self, applied_index: int, bump: int) -> Iterator[None]:
        """Adds at least `bump` to the revision. The caller may write the overlay between two steps."""
        store, lessor = self._store, self._lessor
        store.bump_revision(bump)
        self._jobs.end_worlds()
        for lease_id in lessor.leases:
            lessor.freeze(lease_id)
            yield
        for key in sorted(lessor.by_key, key=lambda key: (store.create_revision(key), key)):
            store.renumber(key)
            yield
        store.compact(CompactionRequest(revision=store.revision))
        if lessor.by_key:  # their former versions could exceed the quota
            yield from store.collect_garbage()
        self._state.put(Table.STATE, _ROW, b"%d" % applied_index)

    def is_unfinished(self, applied_index: int) -> bool:
        """Whether the next entry is the first one after `begin`."""
        return self._state.get(Table.STATE, _ROW) == b"%d" % applied_index

    def finish(self, applied_index: int, revision: int) -> None:
        """Has no effect except as that entry."""
        if self.is_unfinished(applied_index):
            self._state.delete(Table.STATE, _ROW)
            if revision > self._store.revision:
                self._store.bump_revision(revision - self._store.revision)
                self._store.compact(CompactionRequest(revision=revision))
