"""The ports of a node besides the client port."""

import urllib.error
import urllib.request

import pytest

from raftkv.pb import rpc
from raftkv.testing.ports import Ports
from raftkv_chaos.rigs.calls import Caller, Failure
from tests.conftest import StartCluster
from tests.harness.raftkv import RaftkvCluster


def status_of(url: str, data: bytes | None = None) -> int:
    try:
        with urllib.request.urlopen(url, data=data, timeout=10) as response:
            return int(response.status)
    except urllib.error.HTTPError as error:
        with error:
            return error.code


def test_http_and_metrics_can_have_their_own_ports(start_cluster: StartCluster) -> None:
    with Ports() as ports:
        http, metrics = (f"127.0.0.1:{ports.take()}" for _ in range(2))
        options = {"listen-client-http-urls": f"http://{http}", "listen-metrics-urls": f"http://{metrics}"}
        cluster = start_cluster(RaftkvCluster, options=options)
        assert status_of(f"http://{http}/v3/kv/range", b'{"key": "YQ=="}') == 200
        assert status_of(f"http://{metrics}/v3/kv/range", b'{"key": "YQ=="}') == 404
        for path in ("/metrics", "/health", "/readyz"):
            assert [status_of(f"http://{address}{path}") for address in (http, metrics)] == [200, 200]
        with pytest.raises(OSError):  # gRPC alone is served here
            status_of(f"http://{cluster.endpoints[0]}/health")
        with Caller(metrics) as caller:
            assert isinstance(caller.call(rpc.RangeRequest(key=b"a"), timeout_s=5.0), Failure)


def test_the_json_gateway_can_be_disabled(start_cluster: StartCluster) -> None:
    cluster = start_cluster(RaftkvCluster, options={"enable-grpc-gateway": "false"})
    endpoint = cluster.endpoints[0]
    assert [status_of(f"http://{endpoint}{path}") for path in ("/health", "/v3/kv/range")] == [200, 404]
