"""Clusters that use TLS for clients and members."""

import os
import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import Self

import grpc

from raftkv_chaos.rigs.calls import Caller
from raftkv_chaos.rigs.etcd import ETCDCTL
from raftkv_chaos.rigs.server_cluster import ServerNode
from tests.harness.certificates import Authority, Pair
from tests.harness.raftkv import RaftkvCluster


def credentials(authority: Authority, pair: Pair | None = None) -> grpc.ChannelCredentials:
    """The files in the form that grpcio needs."""
    if pair is None:
        return grpc.ssl_channel_credentials(authority.cert.read_bytes())
    return grpc.ssl_channel_credentials(authority.cert.read_bytes(), pair.key.read_bytes(), pair.cert.read_bytes())


class SecureNode(ServerNode):
    """A node with https:// URLs."""

    def secured(self, by: grpc.ChannelCredentials) -> Self:
        self.caller.close()
        self.caller = Caller(self.endpoint, by)
        self.peer_url = self.peer_url.replace("http://", "https://")
        return self

    @property
    def client_url(self) -> str:
        return f"https://{self.endpoint}"


class SecureCluster(RaftkvCluster):
    """Every node has a certificate of one authority. Members and clients must present one, too."""

    def __init__(self, directory: Path, authority: Authority, *, size: int = 1, options: dict[str, str] | None = None) -> None:
        self.authority = authority
        self.client = authority.issue("client", hosts=())
        self.pairs: dict[str, Pair] = {}
        super().__init__(directory, size=size, options=options)

    def _node(self, number: int, directory: Path) -> ServerNode:
        node = SecureNode(
            f"node{number}", directory=directory, client_port=self._ports.take(), peer_port=self._ports.take()
        ).secured(credentials(self.authority, self.client))
        self.pairs[node.name] = self.authority.issue(node.name)
        return node

    def _command(self, node: ServerNode) -> list[str]:
        pair, prefixes = self.pairs[node.name], ("", "peer-")
        flags = [f"--{prefix}cert-file={pair.cert}" for prefix in prefixes]
        flags += [f"--{prefix}key-file={pair.key}" for prefix in prefixes]
        flags += [f"--{prefix}trusted-ca-file={self.authority.cert}" for prefix in prefixes]
        flags += [f"--{prefix}client-cert-auth" for prefix in prefixes]
        return [*super()._command(node), *flags]


def etcdctl(endpoint: str, *arguments: str, flags: Sequence[str] = ()) -> subprocess.CompletedProcess[str]:
    """The real etcdctl."""
    return subprocess.run(
        [str(ETCDCTL), f"--endpoints={endpoint}", "--command-timeout=20s", "--dial-timeout=20s", *flags, *arguments],
        env={**os.environ, "ETCDCTL_API": "3"},
        capture_output=True,
        text=True,
        timeout=30,
        check=False,
    )
