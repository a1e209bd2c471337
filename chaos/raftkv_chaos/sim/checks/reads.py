"""Invariants of reads that histories check too weakly, because a wrong read seldom returns a wrong value.

read index   it is at least the last entry that any node knew to be committed when the read was requested
read round   a leader ends a round only after a quorum has responded to the heartbeats of that round or a later one
"""

from raftkv.server.raft.leader import Leader
from raftkv.server.raft.messages import HeartbeatReply, Message, ReadIndexReply
from raftkv_chaos.sim.checks.violation import ViolationError
from raftkv_chaos.sim.machine.node import NodeInstance


class ReadIndexes:
    """Follows the rounds of all nodes."""

    def __init__(self) -> None:
        self._by_context: dict[bytes, int] = {}
        self._by_start: dict[tuple[NodeInstance, float], int] = {}
        """Both: the last committed index when a node began a round."""
        self._responded: dict[tuple[int, int], int] = {}
        """(term, member): the latest round to which it has sent a response."""
        self._ended: dict[Leader, tuple[int, tuple[int, ...]]] = {}
        """The latest round that a leader has ended, and its voters after its last step."""

    def sent(self, message: Message) -> None:
        """Called when a node sends a message."""
        if isinstance(message, HeartbeatReply) and message.context:
            key = message.term, message.source
            self._responded[key] = max(self._responded.get(key, 0), int.from_bytes(message.context))
        elif isinstance(message, ReadIndexReply):
            committed = self._by_context.get(message.context, 0)
            if not message.reject and message.index < committed:
                raise ViolationError("read index", f"{message}, but entry {committed} was committed before the request")

    def check(self, node: NodeInstance, committed: int) -> None:
        """Called after each step of a node, with the last index that was committed before it."""
        waiters = node.replica.read_index_waiters
        for context, began in waiters._rounds.items():
            self._by_context.setdefault(context, committed)
            if began > waiters.fresh_at:  # two rounds may begin at one reading of the clock
                self._by_start.setdefault((node, began), committed)
        if node.machine.applied_index < (needed := self._by_start.pop((node, waiters.fresh_at), 0)):
            text = f"node {node.number} reads at entry {node.machine.applied_index}, but {needed} was committed before"
            raise ViolationError("read index", text)
        if isinstance(role := node.raft._role, Leader):
            self._check_round(node, role)

    def _check_round(self, node: NodeInstance, leader: Leader) -> None:
        rounds, voters, term = leader._read_only, node.raft.membership.voters, node.raft.term
        ended = rounds._rounds[0].number - 1 if rounds._rounds else rounds.latest_round
        ended_before, voters_before = self._ended.get(leader, (0, voters))
        self._ended[leader] = ended, voters
        if ended > ended_before:
            responded = {each for each in (*voters, *voters_before) if self._responded.get((term, each), 0) >= ended}
            if not any(
                2 * len({node.member_id, *responded}.intersection(each)) > len(each) for each in (voters, voters_before)
            ):
                text = f"node {node.number} ends round {ended} of term {term}, to which only {sorted(responded)} have responded"
                raise ViolationError("read round", text)
