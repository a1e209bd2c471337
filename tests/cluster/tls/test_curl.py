"""Pages and JSON over TLS with curl, which chooses HTTP/2 as browsers, the kubelet and Prometheus do."""

import json
import subprocess
from pathlib import Path

import pytest

from tests.cluster.tls.secure import SecureCluster
from tests.harness.certificates import Authority

pytestmark = pytest.mark.slow


def test_curl_gets_pages_and_json_over_http2_and_http1(tmp_path: Path, authority: Authority) -> None:
    with SecureCluster(tmp_path / "secure", authority) as cluster:
        url, pair = cluster.nodes[0].client_url, cluster.client

        def curl(path: str, *options: str) -> tuple[str, str]:
            """Returns the version and status of HTTP, and the content."""
            certificates = ["--cacert", str(authority.cert), "--cert", str(pair.cert), "--key", str(pair.key)]
            command = ["curl", "-s", "-w", "\n%{http_version} %{http_code}", *certificates, *options, url + path]
            content, _, status = subprocess.run(
                command, capture_output=True, text=True, timeout=30, check=True
            ).stdout.rpartition("\n")
            return status, content

        healthy = '{"health":"true","reason":""}'
        assert curl("/health") == ("2 200", healthy)
        assert curl("/health", "--http1.1") == ("1.1 200", healthy)
        assert curl("/health", "--http2-prior-knowledge") == ("2 200", healthy)
        assert "etcd_server_has_leader 1.0" in curl("/metrics")[1]
        assert curl("/ui/")[0] == "2 200"
        assert curl("/v3/kv/put", "-d", '{"key":"aw==","value":"dg=="}')[0] == "2 200"
        status, found = curl("/v3/kv/range", "-d", '{"key":"aw=="}')
        assert (status, json.loads(found)["kvs"][0]["value"]) == ("2 200", "dg==")
        assert curl("/v3/kv/range", "-d", "{")[0] == "2 400"
