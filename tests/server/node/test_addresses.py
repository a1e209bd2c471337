"""The addresses that a node listens on, and those that it advertises."""

from pathlib import Path

import pytest

from raftkv._cluster.config import ServerConfig
from raftkv.errors import ConfigError
from raftkv.pb import rpc
from raftkv.server.node.addresses import check_peer_urls, listening_urls, own_address, with_reachable_urls
from raftkv_chaos.rigs.calls import Caller
from tests.harness.raftkv import RaftkvCluster


def advertised(**settings: str) -> tuple[list[str], list[str]]:
    config = with_reachable_urls(ServerConfig(**settings))
    return [str(url) for url in config.client_urls], [str(url) for url in config.peer_urls]


@pytest.mark.parametrize("wildcard", ["http://0.0.0.0:2379", "http://[::]:2379", "http://0.0.0.0:2379,http://[::]:2379"])
def test_a_node_that_listens_on_a_wildcard_advertises_its_own_address(wildcard: str) -> None:
    clients, peers = advertised(listen_client_urls=wildcard, listen_peer_urls=wildcard.replace("2379", "2380"))
    assert clients == [f"http://{own_address()}:2379"]
    assert peers == [f"http://{own_address()}:2380"]


def test_clients_get_the_host_of_the_peer_urls() -> None:
    settings = {"initial_advertise_peer_urls": "http://a.example.org:2380", "listen_client_urls": "http://0.0.0.0:2379"}
    assert advertised(**settings)[0] == ["http://a.example.org:2379"]


def test_reachable_urls_are_unchanged() -> None:
    assert advertised() == (["http://127.0.0.1:2379"], ["http://127.0.0.1:2380"])


def test_a_wildcard_peer_url_is_rejected_in_a_cluster_of_several() -> None:
    wildcard = "http://0.0.0.0:2380"
    config = ServerConfig(listen_peer_urls=wildcard, initial_cluster=f"default={wildcard},b=http://h:2380")
    with pytest.raises(ConfigError, match="other members cannot connect to http://0"):
        check_peer_urls(with_reachable_urls(config))


def test_an_ipv6_wildcard_excludes_ipv4_if_another_url_has_its_port() -> None:
    assert [url.host for url in listening_urls("http://[::]:1,http://127.0.0.1:1,http://[::]:2", "x")] == [
        "::",
        "127.0.0.1",
        "::",
        "0.0.0.0",
    ]


def test_an_ipv6_wildcard_includes_ipv4(tmp_path: Path) -> None:
    cluster = RaftkvCluster(tmp_path)
    (node,) = cluster.nodes
    port = node.endpoint.rpartition(":")[2]
    command = node.process.command
    command[:] = [
        part.replace(f"listen-client-urls={node.client_url}", f"listen-client-urls=http://[::]:{port}") for part in command
    ]
    with cluster, Caller(f"[::1]:{port}") as over_ipv6:
        node.caller.ask(rpc.PutRequest(key=b"k"))
        over_ipv6.ask(rpc.PutRequest(key=b"k"))
