"""Tracks the effects of the entries in the leader's log that are not applied yet.

    applied state ---unapplied entries---> the state in which the next entry will be applied

The leader decides with the first, and its decision takes effect in the second. So it checks the entries in between:

    an expiry or a checkpoint    whether they replace the lease by another one with its id
    a change of members          whether they change users or roles
    a renewal                    whether they concern its lease. If not, it need not wait for the deletion of a million keys
"""

from contextlib import suppress
from typing import Final

from google.protobuf.message import DecodeError

from raftkv._net.wire import read_varint
from raftkv.pb.command import Command
from raftkv.server.raft.messages import Entry, EntryKind
from raftkv.server.raft.raft import Raft
from raftkv.server.state.command import CHECKPOINT_LEASES, COMMANDS, EXPIRE_LEASES, LEASE_GRANT, LEASE_REVOKE
from raftkv.server.state.machine import StateMachine

_NAMES: Final = {Command.DESCRIPTOR.fields_by_name[name].number: name for name in COMMANDS}
_CHANGES_OF_USERS: Final = frozenset(name for name in COMMANDS if name.startswith(("auth_", "user_", "role_")))
_LENGTH_DELIMITED: Final = 2


class UnappliedEntries:
    """Reads the log ahead of the state machine, each entry once. Call `update` before the other methods, on the leader."""

    def __init__(self, raft: Raft, machine: StateMachine) -> None:
        self._raft = raft
        self._machine = machine
        self._term = 0
        self.last_index = 0
        """The last index that was read."""
        self._ends: dict[int, int] = {}
        """The last entry that revokes or expires each lease."""
        self._grants: dict[int, int] = {}
        """The last entry that grants each lease id."""
        self._checkpoints: dict[int, int] = {}
        """The last entry that stores the remaining time of each lease."""
        self._change_of_users = 0

    def update(self) -> None:
        """Reads the entries that were appended since the last call."""
        if self._term != self._raft.term:  # another leader may have replaced entries
            self._term, self.last_index, self._ends, self._grants, self._change_of_users = self._raft.term, 0, {}, {}, 0
            self._checkpoints = {}
        applied = self._machine.applied_index
        self.last_index = max(self.last_index, applied)
        self._ends = {lease_id: index for lease_id, index in self._ends.items() if index > applied}
        self._grants = {lease_id: index for lease_id, index in self._grants.items() if index > applied}
        self._checkpoints = {lease_id: index for lease_id, index in self._checkpoints.items() if index > applied}
        for entry in self._raft.unapplied_after(self.last_index):
            assert entry.index == self.last_index + 1, f"entry {entry.index} follows {self.last_index}"
            self.last_index = entry.index
            if entry.kind == EntryKind.NORMAL:
                with suppress(DecodeError, IndexError):  # the state machine skips such an entry
                    self._read(entry)

    def may_change(self, lease_id: int) -> bool:
        """Whether they grant or revoke a lease, or store its remaining time, unless they are rejected."""
        return lease_id in self._ends or lease_id in self._grants or lease_id in self._checkpoints

    def may_replace(self, lease_id: int) -> bool:
        """Whether they revoke a lease and grant its id again, unless they are rejected."""
        return lease_id in self._ends and lease_id in self._grants

    @property
    def may_change_users(self) -> bool:
        """Whether they change users or roles, or turn authentication on or off."""
        return self._change_of_users > self._machine.applied_index

    def _read(self, entry: Entry) -> None:
        name = _command_name(entry.data)
        if name == LEASE_GRANT.name:
            self._grants[Command.FromString(entry.data).lease_grant.ID] = entry.index
        elif name == LEASE_REVOKE.name:
            self._ends[Command.FromString(entry.data).lease_revoke.ID] = entry.index
        elif name == EXPIRE_LEASES.name:
            self._ends.update(dict.fromkeys(Command.FromString(entry.data).expire_leases.ids, entry.index))
        elif name == CHECKPOINT_LEASES.name:
            self._checkpoints.update(dict.fromkeys(Command.FromString(entry.data).checkpoint_leases.ids, entry.index))
        elif name in _CHANGES_OF_USERS:
            self._change_of_users = entry.index


def _command_name(data: bytes) -> str:
    """The name of an entry's command, or an empty string. Reads only the head, so the size of a value costs nothing."""
    at = 0
    while at < len(data):
        tag, at = read_varint(data, at)
        if tag >> 3 in _NAMES:
            return _NAMES[tag >> 3]
        value, at = read_varint(data, at)
        if tag & 7 == _LENGTH_DELIMITED:
            at += value
    return ""
