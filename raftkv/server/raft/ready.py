"""The work that a Raft node hands to its driver.

One turn of the driver:

    ready = raft.ready()
    send ready.messages                      at once: they do not depend on the disk
    write ready.persist on the storage thread; when it is synced:
        send persist.messages; raft.persisted(persist)
    apply ready.committed to the state machine; raft.applied_to(its last index)
    serve ready.reads                        each when its index is applied; retry ready.dropped_reads

At most one persist is in flight. Meanwhile the node goes on, and keeps what needs the disk for the next persist.
"""

from dataclasses import dataclass
from enum import IntEnum
from typing import NamedTuple

from raftkv.server.raft.messages import NO_NODE, Entry, HardState, Message, SnapshotMetadata


class RaftRole(IntEnum):
    """The role of a node (paper 5.1; thesis 9.6 for the pre-candidate). Learner is not a role but part of the membership."""

    FOLLOWER = 0
    PRE_CANDIDATE = 1
    CANDIDATE = 2
    LEADER = 3


class SoftState(NamedTuple):
    """State that is not persisted, for the driver's clients."""

    role: RaftRole
    term: int
    leader_id: int = NO_NODE


class ReadState(NamedTuple):
    """A read under `context` is linearizable once everything up to `index` is applied."""

    context: bytes
    index: int  # type: ignore[assignment] # hides tuple.index, which is not needed here


@dataclass(slots=True, eq=False)
class Persist:
    """Data to write to disk in one atomic batch, in this order: snapshot, entries, hard state."""

    hard_state: HardState | None
    """The new hard state; None if it is unchanged."""
    snapshot: SnapshotMetadata | None
    """Install the received state of this snapshot, and delete the whole log: it now starts after the snapshot's index."""
    entries: list[Entry]
    """Append these. Existing entries from the first index on are removed before."""
    messages: list[Message]
    """Send these when everything is synced."""
    must_sync: bool
    """False if only the commit index changed, which may be lost."""


@dataclass(slots=True)
class Ready:
    """The work to do now; see the module's docstring. Not frozen, because that makes the constructor several times slower."""

    messages: list[Message]
    persist: Persist | None
    committed: list[Entry]
    """Apply these in order. The next ones follow after `applied_to` the last of these."""
    reads: list[ReadState]
    dropped_reads: list[bytes]
    """Contexts of reads that got no read index: retry them under a new context."""
    soft_state: SoftState
