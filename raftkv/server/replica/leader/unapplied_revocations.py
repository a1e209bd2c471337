"""The leases that committed entries will revoke when they are applied here.

A renewal must not succeed after another member has acknowledged the revocation of its lease. The other unapplied entries do not matter to
it, so it need not wait for the deletion of a million keys, or for a slow disk.
"""

from contextlib import suppress

from google.protobuf.message import DecodeError

from raftkv.pb.command import Command
from raftkv.server.raft.messages import EntryKind
from raftkv.server.replica.replica import Replica
from raftkv.server.threshold import Threshold

SLICE_BYTES: Threshold = 1024 * 1024
"""Entries that one call of `update` reads."""


class UnappliedRevocations:
    """Reads the log ahead of the state machine, each entry once."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self.known_until = 0
        """The last index that was read."""
        self.leases: dict[int, int] = {}
        """With the index of the last entry that revokes each."""

    def update(self) -> None:
        """Reads a slice of the committed entries."""
        applied = self._replica.machine.applied_index
        self.known_until = max(self.known_until, applied)
        self.leases = {lease_id: index for lease_id, index in self.leases.items() if index > applied}
        for entry in self._replica.committed_after(self.known_until, SLICE_BYTES):
            self.known_until = entry.index
            with suppress(DecodeError):  # the state machine skips such an entry
                if entry.kind == EntryKind.NORMAL and (lease_id := Command.FromString(entry.data).lease_revoke.ID):
                    self.leases[lease_id] = entry.index
