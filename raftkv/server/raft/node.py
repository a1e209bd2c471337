"""The state that a node keeps in every role, and the interfaces between the roles.

A role (follower, candidate, leader) is an object that lives as long as the node has that role: a follower has no progress table
and a leader no election timeout. The roles share a `NodeState` and use `RoleTransitions` to change the role.
"""

import random
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Protocol

from raftkv.server.raft.config import Config
from raftkv.server.raft.election_timer import ElectionTimer
from raftkv.server.raft.log import Log
from raftkv.server.raft.membership import MembershipHistory
from raftkv.server.raft.messages import NO_NODE, AppendReply, EntryKind, Message
from raftkv.server.raft.ready import RaftRole, ReadState

MAX_MESSAGES_AFTER_PERSIST = 4096
"""Messages that wait for the disk. More are dropped, as a network may drop them."""

Handlers = Mapping[type[Message], Callable[[Any], None]]
"""The handler for each type of message. A role ignores messages of other types."""

Proposals = Sequence[tuple[EntryKind, bytes]]


class RoleTransitions(Protocol):
    """The transitions between roles."""

    def become_follower(self, term: int, leader_id: int) -> None:
        """Becomes a follower in `term`, which must not be lower than the current one."""
        ...

    def become_candidate(self, *, pre_vote: bool, transfer: bool = False) -> None:
        """Becomes a candidate: of the next term, or of the current one for a pre-vote."""
        ...

    def become_leader(self) -> None:
        """The candidate becomes the leader of its term."""
        ...


class RoleBehaviour(Protocol):
    """The interface of a role."""

    role: RaftRole
    handlers: Handlers
    needs_flush: bool
    """Whether `flush` has something to send."""

    def tick(self) -> None:
        """One tick has passed."""
        ...

    def in_leader_lease(self) -> bool:
        """Returns whether a leader was heard from within the minimum election timeout; if so, vote requests are rejected (thesis
        4.2.3, 6.2).
        """
        ...

    def propose(self, proposals: Proposals) -> None: ...

    def read_index(self, context: bytes) -> None: ...

    def peer_disconnected(self, node_id: int) -> None: ...

    def flush(self) -> None:
        """Sends what was batched since the last `Ready`: one message per peer for any number of requests."""
        ...

    def on_exit(self) -> None:
        """Called when the role ends."""
        ...


class NodeState:
    """The state that outlives roles."""

    __slots__ = (
        "config",
        "disk_resignations",
        "dropped_reads",
        "durable_term",
        "ignored",
        "leader_id",
        "log",
        "lost_index",
        "memberships",
        "messages",
        "messages_after_persist",
        "node_id",
        "reads",
        "term",
        "timer",
        "vote",
    )

    def __init__(self, config: Config, log: Log, memberships: MembershipHistory, rng: random.Random) -> None:
        self.config = config
        self.node_id = config.node_id
        self.log = log
        self.memberships = memberships
        self.timer = ElectionTimer(config.election_ticks, rng)
        self.term = 0
        self.vote = NO_NODE
        self.leader_id = NO_NODE
        self.durable_term = 0
        """The term on disk. Messages of a later term wait until that is synced."""
        self.lost_index = 0
        """An entry that this node has acknowledged and does not have; 0: none is known."""
        self.disk_resignations = 0
        self.messages: list[Message] = []
        self.messages_after_persist: list[Message] = []
        """Messages that wait until everything up to now is on disk."""
        self.reads: list[ReadState] = []
        self.dropped_reads: list[bytes] = []
        self.ignored: Counter[str] = Counter()

    def send(self, message: Message) -> None:
        """Sends a message that depends on nothing on this node's disk but its term."""
        if self.term == self.durable_term:
            self.messages.append(message)
        else:
            self.send_after_persist(message)

    def send_after_persist(self, message: Message) -> None:
        """Sends a message after everything up to now is on disk: votes, and responses to appends."""
        if self.messages_after_persist and _supersedes(message, self.messages_after_persist[-1]):
            self.messages_after_persist[-1] = message
        elif len(self.messages_after_persist) < MAX_MESSAGES_AFTER_PERSIST:
            self.messages_after_persist.append(message)
        else:
            self.ignore("too many messages wait for the disk")

    def ignore(self, reason: str) -> None:
        """Counts an ignored message by reason."""
        self.ignored[reason] += 1

    def may_campaign(self) -> bool:
        """Returns whether this node may campaign.

        Only voters may. A voter whose removal is not known to be committed still may, because the removal might never be
        committed without it (thesis 4.2.2).
        """
        if self.log.pending_snapshot is not None:
            return False
        memberships = self.memberships
        return self.node_id in memberships.current.voters or (
            memberships.current_index > self.log.commit and self.node_id in memberships.previous.voters
        )


def _supersedes(new: Message, old: Message) -> bool:
    """Returns whether `new` makes `old` unnecessary: a later success in the same term."""
    return (
        isinstance(new, AppendReply)
        and isinstance(old, AppendReply)
        and not (new.reject or old.reject)
        and (new.term, new.target) == (old.term, old.target)
        and new.index >= old.index
    )
