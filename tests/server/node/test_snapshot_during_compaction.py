"""Real processes with default flags: a follower that stopped while it deleted compacted versions catches up by snapshot."""

import pytest

from raftkv.pb import rpc
from tests.harness.raftkv import RaftkvCluster

LEASES = 3_000
"""So many that loading the snapshot takes several turns of the event loop."""
TRANSACTIONS, KEYS = 1_600, 125
"""200,000 versions."""
LATER_PUTS = 16_000
"""More entries than the leader's log keeps."""
IN_FLIGHT = 200


def ask_all(node, requests):
    for first in range(0, len(requests), IN_FLIGHT):
        for call in [node.caller.future(request, timeout_s=60) for request in requests[first : first + IN_FLIGHT]]:
            call.result()


def revision(node):
    return node.caller.ask(rpc.RangeRequest(key=b"later")).header.revision


@pytest.mark.exhaustive  # writes 200,000 versions; tests/server/replica/test_state_work.py is its short form
def test_a_follower_that_stopped_while_it_deleted_versions_gets_the_revision_of_the_snapshot(tmp_path):
    with RaftkvCluster(tmp_path, size=3) as cluster:
        leader = cluster.leader()
        follower = next(node for node in cluster.nodes if node is not leader)
        ask_all(leader, [rpc.LeaseGrantRequest(ID=lease, TTL=3600) for lease in range(1, LEASES + 1)])
        puts = [rpc.RequestOp(request_put=rpc.PutRequest(key=b"key%d" % number, value=b"v")) for number in range(KEYS)]
        ask_all(leader, [rpc.TxnRequest(success=puts)] * TRANSACTIONS)
        before = revision(follower)
        size = follower.status().dbSizeInUse
        leader.caller.ask(rpc.CompactionRequest(revision=before))
        cluster.wait_until(lambda: follower.status().dbSizeInUse < size, "the follower deletes versions")
        assert follower.process.terminate() == 0

        ask_all(leader, [rpc.PutRequest(key=b"later", value=b"v")] * LATER_PUTS)
        leader.caller.ask(rpc.CompactionRequest(revision=before + LATER_PUTS, physical=True), timeout_s=120)
        follower.start()
        cluster.wait_ready([follower])

        assert "snapshot installed" in follower.log.read_text()
        assert [revision(node) for node in cluster.nodes] == [before + LATER_PUTS] * 3
        assert len({node.caller.ask(rpc.HashKVRequest()).hash for node in cluster.nodes}) == 1
