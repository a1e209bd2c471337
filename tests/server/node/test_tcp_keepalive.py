"""The kernel's keepalive timers at both ends of the connections to a real member."""

from pathlib import Path

from raftkv.testing import Cluster

ESTABLISHED = "01"
NO_TIMER, KEEPALIVE_TIMER = "00", "02"


def timers(cluster):
    port = f":{int(cluster.endpoints[0].rpartition(':')[2]):04X}"
    rows = [line.split() for line in Path("/proc/net/tcp").read_text().splitlines()[1:]]
    return [row[5][:2] for row in rows if row[3] == ESTABLISHED and port in row[1] + row[2]]


def test_both_ends_probe_the_shared_and_the_direct_connection():
    with Cluster() as cluster:
        client = cluster.client()
        client.put("a", "b")
        client.put("a", "b")
        cluster.wait_until(lambda: timers(cluster) == 4 * [KEEPALIVE_TIMER], timeout_s=10)


def test_neither_end_probes_a_connection_with_a_bound_lease():
    with Cluster() as cluster, cluster.client().lease(60, disconnect_grace=1):
        cluster.wait_until(lambda: timers(cluster) == 2 * [NO_TIMER], timeout_s=10)
