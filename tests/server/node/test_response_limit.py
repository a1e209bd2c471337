"""--max-response-bytes and --max-range-bytes on a real process."""

import json
from base64 import b64encode
from urllib.error import HTTPError
from urllib.request import urlopen

import pytest

from raftkv._cluster.config import ServerConfig
from raftkv.client.request import Get, Put
from raftkv.errors import AppliedResponseTooLargeError, ResponseTooLargeError
from raftkv.server.node import component_settings
from raftkv.testing import Cluster
from raftkv_chaos.rigs.requests import get, op, put, txn
from tests.harness.preloaded import run_raftkv

VALUE = bytes(1_000_000)


def test_a_client_can_tell_a_refused_read_from_an_applied_write():
    with Cluster(options={"max_response_bytes": "8MiB"}) as cluster:
        client = cluster.client(timeout=30)
        client.put("large", VALUE)
        response = client.txn(success=[op(put(b"first")), *[op(get(b"large"))] * 8])
        assert [each.response_range.kvs[0].value for each in response.responses[1:]] == [VALUE] * 8

        with pytest.raises(ResponseTooLargeError):
            client.txn(success=[op(txn(*[get(b"large")] * 60))] * 20)
        with pytest.raises(AppliedResponseTooLargeError) as raised:
            client.txn(success=[op(put(b"second")), *[op(get(b"large"))] * 9])
        assert client.get("second").mod_revision == raised.value.revision


def test_a_range_above_its_limit_is_refused_and_can_be_read_in_other_ways():
    value = b"v" * 100_000
    with Cluster(options={"max_range_bytes": "800KiB"}) as cluster:
        client = cluster.client(timeout=30)
        for number in range(9):
            client.put(f"k/{number}", value)
        for options in ({}, {"sort_by": "value"}, {"limit": 9}, {"revision": 10, "order": "descend"}):
            with pytest.raises(ResponseTooLargeError, match=r"in pages.*--max-range-bytes"):
                client.range("k/", prefix=True, **options)
        with pytest.raises(ResponseTooLargeError, match="--max-range-bytes"):
            client.txn(success=[Get("k/", prefix=True)])
        command = ("--endpoints", cluster.endpoints[0], "get", "k/", "--prefix")
        assert b"omit --sort-by" in run_raftkv(*command, "--sort-by", "MODIFY").stderr
        with pytest.raises(HTTPError) as raised:
            through_gateway(cluster, limit=2)
        with raised.value as response:
            assert b"in pages" in response.read()

        assert len(through_gateway(cluster, limit=1)["kvs"]) == 1
        assert [each.value for each in client.range("k/", prefix=True, limit=8).kvs] == [value] * 8
        assert len(client.range("k/", prefix=True, keys_only=True).kvs) == 9
        assert sum(len(part.kvs) for part in client.range_stream("k/", prefix=True)) == 9
        assert len(client.txn(success=[Put("written"), Get("k/", prefix=True)]).responses[1].response_range.kvs) == 9
        assert run_raftkv("--endpoints", cluster.endpoints[0], "get", "k/", "--prefix").stdout.count(value) == 9


def through_gateway(cluster, *, limit):
    request = {"key": b64encode(b"k/").decode(), "range_end": b64encode(b"k0").decode(), "limit": limit}
    with urlopen(f"http://{cluster.endpoints[0]}/v3/kv/range", json.dumps(request).encode(), timeout=30) as response:
        return json.load(response)


@pytest.mark.parametrize(("available_mib", "limit_mib"), [(4096, 2048), (0, 256)])
def test_the_default_limit_of_a_range_follows_the_memory_of_the_member(monkeypatch, available_mib, limit_mib):
    monkeypatch.setattr(component_settings, "available_bytes", lambda: available_mib << 20)
    assert component_settings.limits(ServerConfig()).max_range_bytes == limit_mib << 20
