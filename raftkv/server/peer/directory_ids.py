"""Recognizes a member that comes back with another data directory.

The ids of a cluster and of its first members follow from the flags. So members that lose their data together, and start while the
others are down, form a second cluster with the same ids, and Raft would merge two logs that only look alike. Therefore each data
directory has a random id. Members record each other's, pass them on in every Hello, and reject a member whose id has changed.

The ids are not in the log: the second cluster must be recognized before it has committed anything.
"""

from collections.abc import Callable, Collection, Iterable, Mapping

from raftkv.pb import raft as pb
from raftkv.pb.rpc import Member

REMEDY = (
    "to keep the earlier data: stop the members that lost it and move their data directories away; if the others have no quorum, "
    "start one of them once with --force-new-cluster and move the directories of the rest away too; then start each member without "
    "data with --initial-cluster-state auto. To keep the later data: move the earlier directories away instead"
)


class DirectoryIds:
    """The id of each member's data directory, as far as this node knows it."""

    def __init__(self, node_id: int, known: Mapping[int, int], save: Callable[[Mapping[int, int]], None]) -> None:
        """`known`: by member, this node included; empty if it has no data yet. `save` is called with each later value."""
        self.known = known
        self._node_id = node_id
        self._save = save

    def conflict(self, hello: pb.Hello) -> str:
        """Why this node and the sender of `hello` have different histories; empty if nothing shows that."""
        for member, witness in ((hello.source, self._node_id), (self._node_id, hello.source)):
            ours, theirs = self.known.get(member), hello.directory_ids.get(member)
            if ours and theirs and ours != theirs:
                return f"member {member:x} has lost the data that it shared with member {witness:x}, and has another history"
        return ""

    def learn(self, hellos: Iterable[pb.Hello], members: Iterable[Member], removed: Collection[int]) -> None:
        """Records the ids that connected members have sent. A member without client URLs is left out, because it may repeat its
        first start (raftkv.server.node.formation).
        """
        started = {member.ID for member in members if member.clientURLs}
        sent = {member: sent for hello in hellos for member, sent in hello.directory_ids.items() if member in started}
        known = {member: each for member, each in {**sent, **self.known}.items() if member not in removed}
        if self.known and known != self.known:
            self.known = known
            self._save(known)
