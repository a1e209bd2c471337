"""The members of the cluster, as the log defines them.

A node uses the latest membership in its log, committed or not (thesis 4.1): a change takes effect when it is appended, and is
undone when its entry is truncated. Each change adds or removes one member, and any majority of the old voters overlaps any
majority of the new ones. So changes need no joint consensus (thesis 4.3), provided that a leader starts none before it has
committed in its own term (raft-dev, July 2015).
"""

from bisect import bisect_right
from collections.abc import Sequence

from raftkv._net.wire import read_varint, varint
from raftkv.server.raft.messages import NO_NODE, ChangeKind, Entry, Membership, MembershipChange, SnapshotMetadata

# The tags of raftkv.raft.MembershipChange. Raft does not import protobuf; tests compare the bytes with protobuf's.
_KIND = 0x08
_NODE_ID = 0x10
_CONTEXT = 0x1A


class InvalidChangeError(ValueError):
    """A membership change that cannot be decoded, or that is not possible at its place in the log."""


def encode_change(change: MembershipChange) -> bytes:
    """Returns the data of a MEMBERSHIP entry: a serialized raftkv.raft.MembershipChange of proto/raftkv/raft.proto."""
    parts = bytearray()
    if change.kind:
        parts += varint(_KIND) + varint(change.kind)
    if change.node_id:
        parts += varint(_NODE_ID) + varint(change.node_id)
    if change.context:
        parts += varint(_CONTEXT) + varint(len(change.context)) + change.context
    return bytes(parts)


def decode_change(data: bytes) -> MembershipChange:
    """Decodes the data of a MEMBERSHIP entry.

    Raises:
        InvalidChangeError: `data` is not a membership change.
    """
    numbers = {_KIND: 0, _NODE_ID: 0}
    context = b""
    offset = 0
    while offset < len(data):
        try:
            tag, offset = read_varint(data, offset)
            value, offset = read_varint(data, offset)
        except IndexError as error:
            raise InvalidChangeError(f"membership change is truncated at byte {offset}") from error
        if tag == _CONTEXT and offset + value <= len(data):
            context = data[offset : offset + value]
            offset += value
        elif tag in numbers:
            numbers[tag] = value
        else:
            raise InvalidChangeError(f"membership change with tag {tag} at byte {offset}")
    if numbers[_KIND] > max(ChangeKind) or numbers[_NODE_ID] == NO_NODE:
        raise InvalidChangeError(f"membership change of kind {numbers[_KIND]} for node {numbers[_NODE_ID]}")
    return MembershipChange(ChangeKind(numbers[_KIND]), numbers[_NODE_ID], context)


def apply_change(membership: Membership, change: MembershipChange) -> Membership:
    """Returns the membership after the change. Adding an existing voter or removing an unknown node changes nothing.

    Raises:
        InvalidChangeError: the change would demote a voter or leave no voter.
    """
    voters, learners = set(membership.voters), set(membership.learners)
    if change.kind == ChangeKind.ADD_VOTER:
        voters.add(change.node_id)
        learners.discard(change.node_id)
    elif change.kind == ChangeKind.ADD_LEARNER:
        if change.node_id in voters:
            raise InvalidChangeError(f"node {change.node_id} is a voter: remove it before adding it as a learner")
        learners.add(change.node_id)
    else:
        voters.discard(change.node_id)
        learners.discard(change.node_id)
    if not voters:
        raise InvalidChangeError(f"removing node {change.node_id} would leave no voter")
    return Membership(tuple(sorted(voters)), tuple(sorted(learners)))


class MembershipHistory:
    """The memberships along the log, each with the index at which it took effect.

    Indexes increase strictly. The first is at or below the log's start or the index that was applied when the node started, so
    it is never truncated.
    """

    __slots__ = ("_indexes", "_memberships", "current")

    def __init__(self, index: int, membership: Membership) -> None:
        self._indexes = [index]
        self._memberships = [membership]
        self.current = membership

    @property
    def current_index(self) -> int:
        """The index at which the current membership took effect."""
        return self._indexes[-1]

    @property
    def previous(self) -> Membership:
        """The membership before the current one, if this node still has it."""
        return self._memberships[-2 if len(self._memberships) > 1 else -1]

    def at(self, index: int) -> Membership:
        """Returns the membership at an applied index."""
        return self._memberships[max(bisect_right(self._indexes, index) - 1, 0)]

    def append(self, entry: Entry) -> None:
        """Applies an appended MEMBERSHIP entry.

        Raises:
            InvalidChangeError: the change is not possible; nothing has changed.
        """
        self.current = apply_change(self.current, decode_change(entry.data))
        self._indexes.append(entry.index)
        self._memberships.append(self.current)

    def truncate(self, index: int) -> None:
        """Undoes the changes of entries from `index` on."""
        while len(self._indexes) > 1 and self._indexes[-1] >= index:
            self._indexes.pop()
            self._memberships.pop()
        self.current = self._memberships[-1]

    def forget_before(self, index: int) -> None:
        """Drops memberships that were replaced at or before `index`."""
        drop = max(bisect_right(self._indexes, index) - 1, 0)
        del self._indexes[:drop]
        del self._memberships[:drop]

    def reset(self, snapshot: SnapshotMetadata) -> None:
        """Replaces everything by the membership of a snapshot."""
        self._indexes = [snapshot.index]
        self._memberships = [snapshot.membership]
        self.current = snapshot.membership

    def can_apply(self, entries: Sequence[Entry], base: int) -> bool:
        """Returns whether the membership changes among `entries`, which follow index `base`, are possible there."""
        changes = [entry for entry in entries if entry[2]]
        membership = self.at(base)
        try:
            for entry in changes:
                membership = apply_change(membership, decode_change(entry.data))
        except InvalidChangeError:
            return False
        return True
