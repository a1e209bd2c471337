"""Proxies in the environment are not used for the cluster."""

import json
import os

import pytest

from raftkv_chaos.rigs.server_cluster import ServerCluster
from tests.harness.preloaded import run_raftkv


@pytest.fixture
def behind_a_proxy() -> dict[str, str]:
    """An environment whose proxy does not reach the cluster."""
    environment = {name: value for name, value in os.environ.items() if name.lower() != "no_proxy"}
    return environment | dict.fromkeys(("http_proxy", "https_proxy", "HTTP_PROXY", "HTTPS_PROXY"), "http://127.0.0.1:1")


def test_requests_to_the_cluster_never_use_a_proxy(node: ServerCluster, behind_a_proxy: dict[str, str]) -> None:
    def raftkv(*words: str) -> str:
        return run_raftkv("--endpoints", node.endpoints[0], *words, env=behind_a_proxy).stdout.decode()

    assert "unread" not in {finding["check"] for finding in json.loads(raftkv("doctor", "-w", "json"))}
    row = next(line for line in raftkv("top", "--once", "--interval", "100ms").splitlines() if "leader" in line and "│" in line)
    assert all(cell.strip() for cell in row.strip("│").split("│"))
