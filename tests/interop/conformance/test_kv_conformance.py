"""Random requests get the same responses from raftkv as from a real etcd 3.5.1.

`RAFTKV_CONFORMANCE_SEEDS=17,18 RAFTKV_CONFORMANCE_REQUESTS=5000` selects other seeds and longer runs.
"""

import os

import pytest

from raftkv.errors import Code
from raftkv.pb import rpc
from raftkv_chaos.rigs.calls import Failure
from raftkv_chaos.rigs.etcd import EtcdCluster
from raftkv_chaos.rigs.server_cluster import ServerCluster
from tests.campaigns import campaign
from tests.conftest import StartCluster
from tests.harness.raftkv import RaftkvCluster
from tests.interop.conformance.comparison import Comparison
from tests.interop.conformance.generator import MANY_KEYS

SEEDS = tuple(int(seed) for seed in os.environ.get("RAFTKV_CONFORMANCE_SEEDS", "1,2").split(","))
REQUESTS = int(os.environ.get("RAFTKV_CONFORMANCE_REQUESTS", campaign(400, 5_000)))
UNSYNCED = {"unsafe-no-fsync": "true"}


def test_etcd_agrees_with_itself(start_cluster: StartCluster) -> None:
    comparison = Comparison(start_cluster(EtcdCluster, options=UNSYNCED), start_cluster(EtcdCluster, options=UNSYNCED), seed=0)
    comparison.run(250)
    assert comparison.succeeded > 150


@pytest.mark.sampled(2)
@pytest.mark.parametrize("seed", SEEDS)
def test_one_node_responds_like_etcd(start_cluster: StartCluster, seed: int) -> None:
    etcd, raftkv = start_cluster(EtcdCluster, options=UNSYNCED), start_cluster(RaftkvCluster)
    Comparison(etcd, raftkv, seed=seed).run(REQUESTS)


def test_one_node_with_many_keys_responds_like_etcd(start_cluster: StartCluster) -> None:
    etcd, raftkv = start_cluster(EtcdCluster, options=UNSYNCED), start_cluster(RaftkvCluster)
    comparison = Comparison(etcd, raftkv, seed=SEEDS[0] + 2_000_000, keys=MANY_KEYS)
    comparison.fill(MANY_KEYS)
    comparison.run(REQUESTS // 5)


def test_three_nodes_respond_like_one_etcd(start_cluster: StartCluster) -> None:
    etcd, raftkv = start_cluster(EtcdCluster, options=UNSYNCED), start_cluster(RaftkvCluster, size=3)
    Comparison(etcd, raftkv, seed=SEEDS[0] + 1_000_000, serializable=False).run(REQUESTS // 2)


def test_unknown_sort_options_are_rejected(raftkv_node: ServerCluster) -> None:
    """etcd 3.5.1 crashes on an unknown target; the text is that of later releases."""
    caller = raftkv_node.nodes[0].caller
    order = rpc.RangeRequest(key=b"a", sort_order=3)  # type: ignore[arg-type]  # no such enum value, on purpose
    target = rpc.RangeRequest(key=b"a", sort_target=5)  # type: ignore[arg-type]  # as above
    rejected = Failure(Code.INVALID_ARGUMENT, "etcdserver: invalid sort option")
    assert caller.call(order) == rejected
    assert caller.call(target) == rejected
