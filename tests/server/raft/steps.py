"""Steps of a Raft core, and the messages that it sends."""

from raftkv.server.raft.messages import Entry, EntryKind, Message
from raftkv_chaos.rigs.raft_cluster import RaftCluster


def sent(cluster: RaftCluster, kind: type[Message]) -> list[Message]:
    return [message for message in cluster.network if isinstance(message, kind)]


def run(cluster: RaftCluster, node: int) -> None:
    """Runs one server until it is idle. Its messages are not delivered."""
    while cluster[node].has_ready() or cluster.servers[node].in_flight is not None:
        cluster.turn(node)
        cluster.sync(node)


def responses(cluster: RaftCluster, node: int, message: Message) -> list[Message]:
    cluster[node].step(message)
    run(cluster, node)
    return [cluster.network.popleft() for _ in range(len(cluster.network))]


def entry(index: int, term: int, data: bytes = b"x") -> Entry:
    return Entry(index, term, EntryKind.NORMAL, data)


def exchange(cluster: RaftCluster, source: int, target: int) -> None:
    """Delivers the messages between two servers, in both directions."""
    for message in cluster.take(source, target):
        cluster.deliver(message)
    run(cluster, target)
    for message in cluster.take(target, source):
        cluster.deliver(message)
