"""Decides what is written to disk and when: one persist at a time, and the messages that wait for it."""

from raftkv.server.raft.messages import HardState, Message
from raftkv.server.raft.node import NodeState
from raftkv.server.raft.ready import Persist


class Persistence:
    """Hands entries, hard state and snapshots to the driver.

        nothing in flight --next_persist--> in flight --on_persisted--> nothing in flight

    The commit index is written together with other changes. Alone it is written at most once a tick and not synced, because a
    node that loses it learns it again (paper, Figure 2: volatile).
    """

    __slots__ = ("_commit_due", "_in_flight", "_last_hard_state", "_node")

    def __init__(self, node: NodeState, hard_state: HardState) -> None:
        self._node = node
        self._last_hard_state = hard_state
        self._in_flight: Persist | None = None
        self._commit_due = False

    def tick(self) -> None:
        """Allows the commit index to be written alone."""
        self._commit_due = self._last_hard_state.commit != self._node.log.commit

    def _must_sync(self) -> bool:
        node, log = self._node, self._node.log
        return (
            log.persisting < log.last_index
            or log.pending_snapshot is not None
            or node.term != self._last_hard_state.term
            or node.vote != self._last_hard_state.vote
        )

    def has_work(self) -> bool:
        """Returns whether `next_persist` would do something."""
        return self._in_flight is None and (bool(self._node.messages_after_persist) or self._commit_due or self._must_sync())

    def next_persist(self) -> Persist | None:
        """Returns the next persist, or None if there is nothing to write. Messages that wait for nothing more are sent at once."""
        if self._in_flight is not None:
            return None
        node, log = self._node, self._node.log
        must_sync = self._must_sync()
        messages_after_persist: list[Message] = []
        node.messages_after_persist, messages_after_persist = messages_after_persist, node.messages_after_persist
        if not must_sync:
            node.messages += messages_after_persist
            if not self._commit_due:
                return None
            messages_after_persist = []
        self._commit_due = False
        hard_state = HardState(node.term, node.vote, log.commit)
        new_hard_state = hard_state if hard_state != self._last_hard_state else None
        self._last_hard_state = hard_state
        self._in_flight = Persist(new_hard_state, log.pending_snapshot, log.take_unstable(), messages_after_persist, must_sync)
        return self._in_flight

    def on_persisted(self, persist: Persist) -> None:
        """The persist in flight is on disk."""
        assert persist is self._in_flight, "only the persist in flight can become durable"
        self._in_flight = None
        node, log = self._node, self._node.log
        if persist.hard_state is not None:
            node.durable_term = persist.hard_state.term
        if persist.snapshot is not None and persist.snapshot is log.pending_snapshot:
            log.pending_snapshot = None
        log.persisted()
