"""A leader that was paused and replaced meanwhile revokes no lease that others have renewed, and renews none that has expired."""

from raftkv.pb import rpc
from raftkv_chaos.rigs.calls import Failure
from raftkv_chaos.rigs.server_cluster import ServerCluster, ServerNode
from tests.conftest import StartCluster
from tests.harness.raftkv import RaftkvCluster
from tests.interop.conformance.keepalives import RawKeepAlive

FAST_ELECTIONS = {"heartbeat-interval": "50", "election-timeout": "500"}
RENEWED, EXPIRING = 1, 2
TTL_S = 5


def ttl(node: ServerNode, lease_id: int) -> int:
    """Returns the remaining TTL in whole seconds; -1: the lease has ended; -2: there was no response."""
    response = node.caller.call(rpc.LeaseTimeToLiveRequest(ID=lease_id), timeout_s=5.0)
    return -2 if isinstance(response, Failure) else response.TTL


def keys(node: ServerNode) -> list[bytes]:
    request = rpc.RangeRequest(key=b"\0", range_end=b"\0", serializable=True)
    return [kv.key for kv in node.caller.ask(request).kvs]


def renew_until_the_other_has_expired(cluster: ServerCluster, node: ServerNode) -> None:
    """Renews one lease through a follower until the other one has expired under the new leader."""
    stream = RawKeepAlive(node.caller.endpoint)

    def has_expired() -> bool:
        assert stream.ask(RENEWED) == [(RENEWED, TTL_S)]
        return ttl(node, EXPIRING) == -1

    cluster.wait_until(has_expired, "the lease that is not renewed expires", watched=node)
    stream.close()


def test_a_paused_leader_neither_revokes_nor_renews_a_lease(start_cluster: StartCluster) -> None:
    cluster = start_cluster(RaftkvCluster, size=3, options=FAST_ELECTIONS)
    leader = cluster.leader()
    others = [node for node in cluster.nodes if node is not leader]
    for lease_id in (RENEWED, EXPIRING):
        leader.caller.ask(rpc.LeaseGrantRequest(ID=lease_id, TTL=TTL_S))
        leader.caller.ask(rpc.PutRequest(key=b"%d" % lease_id, lease=lease_id))
    late = RawKeepAlive(leader.caller.endpoint)
    assert late.ask(EXPIRING) == [(EXPIRING, TTL_S)]
    leader.process.pause()
    late.send(EXPIRING)  # arrives when the leader resumes and does not know yet that it was replaced
    renew_until_the_other_has_expired(cluster, others[0])
    leader.process.resume()
    response = late.take()
    assert isinstance(response, Failure) or (isinstance(response, rpc.LeaseKeepAliveResponse) and response.TTL == 0)
    cluster.wait_ready()
    stream = RawKeepAlive(leader.caller.endpoint)
    assert stream.ask(RENEWED, EXPIRING) == [(RENEWED, TTL_S), (EXPIRING, 0)]
    cluster.wait_until(lambda: all(keys(node) == [b"%d" % RENEWED] for node in cluster.nodes), "all agree", watched=leader)
    for end in (late, stream):
        end.close()
