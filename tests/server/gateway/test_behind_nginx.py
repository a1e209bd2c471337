"""The gateway, the dashboard and `doctor` behind a real nginx."""

import json
from http.client import HTTPConnection
from urllib.parse import urljoin

import pytest

from raftkv.client import BlockingClient
from tests.harness.nginx import nginx
from tests.harness.preloaded import run_raftkv
from tests.harness.raftkv import RaftkvCluster

pytestmark = pytest.mark.slow

WATCH = json.dumps({"create_request": {"key": "d2F0Y2hlZA=="}})


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with RaftkvCluster(tmp_path_factory.mktemp("cluster"), size=3) as cluster:
        yield cluster


@pytest.fixture
def send(cluster, tmp_path):
    """Sends a request through nginx with its defaults: HTTP/1.0, buffering, and the upstream's name as `Host`."""
    connections = []

    def send(path, body=None, **headers):
        connections.append(HTTPConnection(proxy, timeout=30))
        connections[-1].request("GET" if body is None else "POST", path, body, headers)
        return connections[-1].getresponse()

    with nginx(tmp_path, f"location /kv/ {{ proxy_pass http://{cluster.endpoints[0]}/; }}") as proxy:
        yield send
    for connection in connections:
        connection.close()


@pytest.mark.slow
def test_watch_delivers_each_event_at_once(cluster, send):
    with send("/kv/v3/watch", WATCH) as stream, BlockingClient(cluster.endpoints, timeout=30) as client:
        assert (stream.status, json.loads(stream.readline())["result"]["created"]) == (200, True)
        client.put("watched", "new")
        assert json.loads(stream.readline())["result"]["events"][0]["kv"]["value"] == "bmV3"


def test_stream_that_ends_is_complete(send):
    with send("/kv/v3/lease/keepalive", '{"ID": 7}') as stream:
        assert json.loads(stream.read())["result"]["ID"] == "7"


def test_dashboard_sends_live_views(send):
    with send("/kv/ui/api/live?topic=leases") as stream:
        assert (stream.status, stream.readline()) == (200, b"event: node_status\n")


def test_redirect_stays_below_the_path(send):
    with send("/kv/ui") as moved:
        assert urljoin("http://proxy/kv/ui", moved.headers["Location"]) == "http://proxy/kv/ui/"


def test_dashboard_may_write_but_another_site_may_not(send):
    page = {"Origin": "http://proxy.example"}
    with send("/kv/v3/kv/put", '{"key": "YQ=="}', **page, **{"X-Raftkv-Dashboard": "1"}) as own:
        assert own.status == 200
    with send("/kv/v3/kv/put", '{"key": "YQ=="}', **page) as foreign:
        assert foreign.status == 403
    with send("/kv/v3/kv/put", '{"key": "YQ=="}', **page, **{"X-Requested-With": "org.example.app"}) as web_view:
        assert web_view.status == 403


def test_doctor_checks_each_member_through_a_balancer_without_metrics(cluster, tmp_path):
    members = f"upstream raftkv {{ {' '.join(f'server {endpoint};' for endpoint in cluster.endpoints)} }}"
    with nginx(tmp_path, "location / { grpc_pass grpc://raftkv; }", http=members, listen="http2") as proxy:
        done = run_raftkv("--endpoints", proxy, "--command-timeout=30s", "--dial-timeout=30s", "doctor")
    assert b"3 of 3 members responded" in done.stdout
    assert b"versions" not in done.stdout
    assert b"unread" not in done.stdout
