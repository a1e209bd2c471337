"""HTTP and gRPC on the client port of a real node."""

import json

import pytest

from raftkv.pb import rpc
from raftkv_chaos.rigs.server_cluster import ServerCluster
from tests.conftest import StartCluster
from tests.harness.raftkv import RaftkvCluster
from tests.server.gateway.plain import Plain


def test_keys_written_over_json_are_read_over_grpc_and_vice_versa(raftkv_node: ServerCluster) -> None:
    node = raftkv_node.nodes[0]
    with Plain(node.endpoint) as plain:
        assert plain.post("/v3/kv/put", b'{"key":"YQ==","value":"AP8="}').status == 200
        assert node.caller.ask(rpc.RangeRequest(key=b"a")).kvs[0].value == b"\x00\xff"
        node.caller.ask(rpc.PutRequest(key=b"b", value=b"B"))
        assert plain.post("/v3/kv/range", b'{"key":"Yg=="}').json["kvs"][0]["value"] == "Qg=="


def test_a_write_with_a_request_id_is_applied_once(raftkv_node: ServerCluster) -> None:
    with Plain(raftkv_node.endpoints[0]) as plain:
        headers = {"raftkv-request-id": "ab12-1"}
        responses = [plain.post("/v3/kv/put", b'{"key":"YQ=="}', headers).json for _ in range(3)]
        assert responses[0] == responses[1] == responses[2]
        assert plain.post("/v3/kv/range", b'{"key":"YQ=="}').json["kvs"][0]["version"] == "1"
        refused = plain.post("/v3/kv/put", b'{"key":"YQ=="}', {"raftkv-request-id": "nonsense"})
        assert (refused.status, refused.json["message"]) == (400, "raftkv: invalid request id")


def test_a_range_may_request_bounded_staleness(raftkv_node: ServerCluster) -> None:
    with Plain(raftkv_node.endpoints[0]) as plain:
        assert plain.post("/v3/kv/range", b'{"key":"YQ=="}', {"raftkv-max-staleness-ms": "60000"}).status == 200
        refused = plain.post("/v3/kv/range", b'{"key":"YQ=="}', {"raftkv-max-staleness-ms": "soon"})
        assert (refused.status, refused.json["message"]) == (400, "raftkv: invalid max staleness")


def test_too_deeply_nested_transactions_are_rejected_and_the_node_keeps_running(raftkv_node: ServerCluster) -> None:
    with Plain(raftkv_node.endpoints[0]) as plain:
        for levels in (40, 48, 49, 50, 400):
            body = b'{"success":[{"request_txn":' * levels + b"{}" + b"}]}" * levels
            assert plain.post("/v3/kv/txn", body).status == 400
        assert plain.post("/v3/kv/put", b'{"key":"YQ=="}').status == 200


@pytest.mark.slow
def test_a_node_without_a_quorum_returns_an_error(start_cluster: StartCluster) -> None:
    cluster = start_cluster(RaftkvCluster, size=2)
    survivor, other = cluster.nodes
    with Plain(survivor.endpoint) as plain:
        cluster.wait_until(lambda: plain.ask("GET", "/health").status == 200, "the node is healthy")
        cluster.wait_until(lambda: plain.ask("GET", "/readyz").body == "ok\n", "the node is ready")
        other.kill()
        no_leader = {"health": "false", "reason": "RAFT NO LEADER"}
        cluster.wait_until(lambda: json.loads(plain.ask("GET", "/health").body) == no_leader, "the leader is missed")
        assert plain.ask("GET", "/health").status == 503
        assert plain.ask("GET", "/health?serializable=true").status == 200
        assert plain.ask("GET", "/livez").body == "ok\n"


def test_a_node_stops_while_an_http_connection_is_idle(raftkv_node: ServerCluster) -> None:
    (node,) = raftkv_node.nodes
    with Plain(node.endpoint) as plain:
        assert plain.ask("GET", "/health").status == 200
        assert node.process.terminate() == 0
