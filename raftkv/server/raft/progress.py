"""The leader's view of one follower.

PROBE      the match index is unknown: one Append at a time, and the next only after a response
REPLICATE  it is known: Appends are sent ahead of the responses, up to the limits of `Inflights`
SNAPSHOT   the entries that the follower needs are compacted: a snapshot is being sent, and nothing else

           success                         lost, rejected
PROBE ---------------> REPLICATE       REPLICATE ---------> PROBE
PROBE --needs compacted entries--> SNAPSHOT --received or failed--> PROBE

match < next; entries in (match, next) are in flight.
"""

from collections import deque
from enum import IntEnum

from raftkv.server.raft.messages import SnapshotMetadata

BULK_BYTES = 64 * 1024
"""The limit on messages exists to form batches. A batch of this size is large enough, so each such amount allows one more message."""


class ProgressState(IntEnum):
    """See the module's docstring."""

    PROBE = 0
    REPLICATE = 1
    SNAPSHOT = 2


class Inflights:
    """The unacknowledged Appends to a follower, limited in number and in bytes."""

    __slots__ = ("_bytes", "_max_bytes", "_max_messages", "_sent", "_wide_bytes", "_wide_messages")

    def __init__(self, max_messages: int, max_bytes: int) -> None:
        self._max_messages = max_messages
        self._max_bytes = max_bytes
        self._wide_messages = max_messages
        self._wide_bytes = max_bytes
        self._sent: deque[tuple[int, int]] = deque()  # (last index, bytes) of each message
        self._bytes = 0

    def __len__(self) -> int:
        return len(self._sent)

    @property
    def size(self) -> int:
        """The bytes in flight."""
        return self._bytes

    def widen(self, *, messages: int, size: int) -> None:
        """Sets the limits for a slow link. They never fall below the configured ones."""
        self._wide_messages = max(messages, self._max_messages)
        self._wide_bytes = max(size, self._max_bytes)

    def add(self, last_index: int, size: int) -> None:
        """Adds a message whose entries end at `last_index`."""
        self._sent.append((last_index, size))
        self._bytes += size

    def full(self) -> bool:
        """Returns whether no more messages may be sent."""
        return len(self._sent) >= self._wide_messages + self._bytes // BULK_BYTES or self._bytes >= self._wide_bytes

    def free_to(self, index: int) -> None:
        """The follower has acknowledged everything up to `index`."""
        while self._sent and self._sent[0][0] <= index:
            self._bytes -= self._sent.popleft()[1]

    def clear(self) -> None:
        """Forgets all messages in flight."""
        self._sent.clear()
        self._bytes = 0


class Progress:
    """The leader's state about one follower, or about itself."""

    __slots__ = (
        "active",
        "inflights",
        "match",
        "needs_empty_append",
        "next",
        "paused",
        "pending_snapshot",
        "read_round",
        "sent_commit",
        "state",
    )

    def __init__(self, next_index: int, inflights: Inflights, *, active: bool) -> None:
        self.match = 0
        """The last entry that is known to be on the follower's disk and equal to the leader's."""
        self.next = next_index
        """The index of the next entry to send."""
        self.state = ProgressState.PROBE
        self.paused = False
        """In PROBE: an Append was sent; wait for its response, or for that to a heartbeat."""
        self.needs_empty_append = False
        """In REPLICATE: send an Append even if there are no new entries, to find out whether messages were lost."""
        self.inflights = inflights
        self.pending_snapshot = 0
        """In SNAPSHOT: the index of the snapshot."""
        self.active = active
        """Whether it was heard from since the leader last checked its quorum."""
        self.sent_commit = 0
        """The highest commit index sent in an Append."""
        self.read_round = 0
        """The latest read round to which it has responded."""

    def become_probe(self) -> None:
        """Searches for the match index again, from the last confirmed one."""
        arrived = self.pending_snapshot if self.state == ProgressState.SNAPSHOT else 0
        self.state = ProgressState.PROBE
        self.next = max(self.match, arrived) + 1
        self.sent_commit = 0
        self._reset()

    def become_replicate(self) -> None:
        """The match index is known: sends entries ahead of responses."""
        self.state = ProgressState.REPLICATE
        self.next = self.match + 1
        self._reset()

    def become_snapshot(self, snapshot: SnapshotMetadata) -> None:
        """A snapshot is being sent."""
        self.state = ProgressState.SNAPSHOT
        self.next = snapshot.index + 1
        self._reset()
        self.pending_snapshot = snapshot.index

    def _reset(self) -> None:
        self.paused = self.needs_empty_append = False
        self.pending_snapshot = 0
        self.inflights.clear()

    def on_append_sent(self, last_index: int, size: int, commit: int) -> None:
        """An Append was sent whose entries, of `size` bytes, end at `last_index`."""
        self.sent_commit = max(self.sent_commit, commit)
        self.needs_empty_append = False
        if self.state == ProgressState.PROBE:
            self.paused = True
        elif last_index >= self.next:
            self.next = last_index + 1
            self.inflights.add(last_index, size)

    def maybe_update(self, index: int) -> bool:
        """The follower has everything up to `index` on disk. Returns whether this is new; False for an outdated response."""
        advanced = index > self.match
        self.match = max(self.match, index)
        self.next = max(self.next, self.match + 1)
        self.inflights.free_to(index)
        return advanced

    def maybe_decrease(self, index: int, match_hint: int) -> bool:
        """The follower rejected an Append after entry `index`; the logs may match at `match_hint`.

        Returns False for an outdated response, which must change nothing: acknowledged entries stay acknowledged (R13).
        """
        if self.state == ProgressState.SNAPSHOT or index <= self.match:
            return False
        if self.state == ProgressState.PROBE and index != self.next - 1:
            return False
        if self.state == ProgressState.REPLICATE:
            self.become_probe()
        self.next = max(self.match, min(index - 1, match_hint)) + 1
        self.paused = False
        return True

    def check(self) -> None:
        """Asserts the invariants."""
        assert self.match < self.next, self
        assert self.state == ProgressState.REPLICATE or len(self.inflights) == 0, self
        assert (self.state == ProgressState.SNAPSHOT) == (self.pending_snapshot > 0), self

    def __repr__(self) -> str:
        return (
            f"Progress({self.state.name} match={self.match} next={self.next} paused={self.paused} window={len(self.inflights)})"
        )
