"""The servers that the client is tested against."""

import re
import urllib.request

import pytest

from raftkv_chaos.rigs.etcd import EtcdCluster
from raftkv_chaos.rigs.server_cluster import ServerCluster
from tests.harness.raftkv import RaftkvCluster

TARGETS: dict[str, type[ServerCluster]] = {"etcd": EtcdCluster, "raftkv": RaftkvCluster}
OPTIONS = {"etcd": {"unsafe-no-fsync": "true"}}

at_raftkv = pytest.mark.parametrize("cluster", ["raftkv"], indirect=True)
"""For tests of what only raftkv does."""
at_etcd = pytest.mark.parametrize("cluster", ["etcd"], indirect=True)
"""For tests of the client that need leases or watches of a server."""


def calls(etcd, method):
    with urllib.request.urlopen(f"http://{etcd.endpoints[0]}/metrics", timeout=30) as page:
        return int(re.search(rf'grpc_server_started_total{{grpc_method="{method}".* (\d+)', page.read().decode())[1])
