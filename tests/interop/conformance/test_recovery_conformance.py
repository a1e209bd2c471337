"""Like test_kv_conformance, but nodes are killed and restarted between the requests. After a recovery from disk, from the log or from a
snapshot, they must respond like an etcd that was never stopped.
"""

from raftkv.pb import rpc
from raftkv_chaos.rigs.etcd import EtcdCluster
from raftkv_chaos.rigs.server_cluster import ServerCluster, ServerNode
from tests.campaigns import campaign
from tests.conftest import StartCluster
from tests.harness.raftkv import RaftkvCluster
from tests.interop.conformance.comparison import Comparison

UNSYNCED = {"unsafe-no-fsync": "true"}
SHORT_LOG = {"snapshot-count": "40", "snapshot-catchup-entries": "100", "heartbeat-interval": "50", "election-timeout": "500"}
RESTARTS = campaign(2, 6)
REQUESTS_BETWEEN = 120
MORE_ENTRIES_THAN_THE_LOG_KEEPS = 300
IN_FLIGHT = 100


def write_repeatedly(cluster: ServerCluster, times: int) -> None:
    """Writes one key `times` times, with several requests at once. Their order does not affect the result."""
    caller = cluster.leader().caller
    for start in range(0, times, IN_FLIGHT):
        puts = [caller.future(rpc.PutRequest(key=b"same")) for _ in range(min(IN_FLIGHT, times - start))]
        for put in puts:
            put.result()


def restart(cluster: ServerCluster, node: ServerNode) -> None:
    node.start()
    cluster.wait_ready([node])


def test_node_responds_like_etcd_after_each_kill(start_cluster: StartCluster) -> None:
    etcd = start_cluster(EtcdCluster, options=UNSYNCED)
    raftkv = start_cluster(RaftkvCluster, options=SHORT_LOG)
    comparison = Comparison(etcd, raftkv, seed=31)
    for _ in range(RESTARTS):
        comparison.send(REQUESTS_BETWEEN)
        raftkv.nodes[0].kill()
        restart(raftkv, raftkv.nodes[0])
        comparison.read_history()


def test_nodes_that_missed_writes_respond_like_etcd_after_catching_up(start_cluster: StartCluster) -> None:
    etcd = start_cluster(EtcdCluster, options=UNSYNCED)
    raftkv = start_cluster(RaftkvCluster, size=3, options=SHORT_LOG)
    comparison = Comparison(etcd, raftkv, seed=32, serializable=False)
    for number in range(RESTARTS):
        node = raftkv.nodes[number % 3]
        node.kill()
        raftkv.wait_ready([other for other in raftkv.nodes if other is not node])
        comparison.send(REQUESTS_BETWEEN)
        restart(raftkv, node)
        comparison.read_history()


def test_node_that_needs_a_snapshot_responds_like_etcd(start_cluster: StartCluster) -> None:
    etcd = start_cluster(EtcdCluster, options=UNSYNCED)
    raftkv = start_cluster(RaftkvCluster, size=3, options=SHORT_LOG)
    comparison = Comparison(etcd, raftkv, seed=33, serializable=False)
    comparison.send(REQUESTS_BETWEEN)
    raftkv.nodes[0].kill()
    raftkv.wait_ready(raftkv.nodes[1:])
    for cluster in (etcd, raftkv):
        write_repeatedly(cluster, MORE_ENTRIES_THAN_THE_LOG_KEEPS)
    restart(raftkv, raftkv.nodes[0])
    assert "sending snapshot" in raftkv.logs()
    comparison.send(REQUESTS_BETWEEN)
    comparison.read_history()
