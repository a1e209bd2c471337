"""Measures clusters as docs/operations/production.md sets them up: TLS for clients and members, and a user whom a certificate names."""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path

import grpc

from benchmarks.bench import NODES, Bench
from benchmarks.figures import TARGET, Quantity, Row
from benchmarks.load import LoadFailedError
from benchmarks.rounds import EtcdloadWorkload, measure, servers_cpu_seconds, warm_up, workloads
from raftkv._cluster.tls.authority import CA, Authority
from raftkv._runtime.clock import unix_time
from raftkv.client import BlockingClient, TLSConfig
from raftkv.pb import rpc
from raftkv.pb.auth import Permission, UserAddOptions
from raftkv.recipes.requests import prefix_end
from raftkv_chaos.rigs.calls import Caller
from raftkv_chaos.rigs.raftkv import RaftkvCluster
from raftkv_chaos.rigs.server_cluster import ServerCluster, ServerNode

ROOT, USER, MEMBER = "root", "bench", "member"
PREFIXES = (b"bench/", b"other/")
"""The user may read and write these keys."""
PLAN = (*workloads(("put", "txn"), (1, 100)), EtcdloadWorkload("range", 100))

TLS_ONLY = "TLS only"
COST = Quantity("CPU time of the three servers per 100,000 puts of 100 clients", "s", more_is_better=False, peer=TLS_ONLY)
SETTINGS = {
    TLS_ONLY: (False, b""),
    "TLS only again: the noise": (False, b""),
    "a user": (True, b""),
    "a user, and a quota for other keys": (True, PREFIXES[1]),
    "a user, and a quota for these keys": (True, PREFIXES[0]),
}
"""Each setting says whether authentication is on, and which prefix has a quota."""


class Certificates:
    """An authority with certificates for the members, for root and for the user."""

    def __init__(self, folder: Path) -> None:
        self._authority = Authority(folder, datetime.fromtimestamp(unix_time(), UTC), timedelta(days=1))
        self._authority.create()
        self._authority.issue_member(MEMBER, ["127.0.0.1"])
        for name in (ROOT, USER):
            self._authority.issue_client(name)

    def files(self, name: str) -> tuple[str, str, str]:
        """Returns the files of the authority, of a certificate and of its key."""
        certificate, key = self._authority.files(name)
        return str(self._authority.files(CA)[0]), str(certificate), str(key)

    def tls(self, name: str) -> TLSConfig:
        """Returns a user's credentials for raftkv's client."""
        ca, certificate, key = self.files(name)
        return TLSConfig(ca_file=ca, cert_file=certificate, key_file=key)

    def credentials(self, name: str) -> grpc.ChannelCredentials:
        """Returns a user's credentials for grpcio."""
        ca, certificate, key = (Path(file).read_bytes() for file in self.files(name))
        return grpc.ssl_channel_credentials(ca, key, certificate)


@contextmanager
def secured(
    bench: Bench, target: type[ServerCluster], purpose: str, *, size: int = NODES
) -> Iterator[tuple[ServerCluster, Certificates]]:
    """Runs a cluster with TLS and authentication. The callers of its nodes are root."""
    certificates = Certificates(bench.directory / f"{purpose}-{target.target}-pki")

    class SecuredNode(ServerNode):
        def __init__(self, name: str, *, directory: Path, client_port: int, peer_port: int) -> None:
            super().__init__(name, directory=directory, client_port=client_port, peer_port=peer_port)
            self.peer_url = self.peer_url.replace("http:", "https:")
            self.caller.close()
            self.caller = Caller(self.endpoint, certificates.credentials(ROOT))

        @property
        def client_url(self) -> str:
            return f"https://{self.endpoint}"

    files = dict(zip(("trusted-ca-file", "cert-file", "key-file"), certificates.files(MEMBER), strict=True))
    options = {**target.default_options, "client-cert-auth": "true", "auto-compaction-retention": "1h"}
    options |= files | {f"peer-{flag}": file for flag, file in files.items()}
    with_tls = type(target.__name__, (target,), {"node_type": SecuredNode, "default_options": options})
    with bench.cluster(with_tls, purpose, size=size) as cluster:
        _add_users(cluster.nodes[0].caller)
        cluster.wait_ready()
        yield cluster, certificates


def _add_users(root: Caller) -> None:
    for name in (ROOT, USER):
        root.ask(rpc.AuthUserAddRequest(name=name, options=UserAddOptions(no_password=True)))
        root.ask(rpc.AuthRoleAddRequest(name=name))
        root.ask(rpc.AuthUserGrantRoleRequest(user=name, role=name))
    for prefix in PREFIXES:
        permission = Permission(permType=Permission.READWRITE, key=prefix, range_end=prefix_end(prefix))
        root.ask(rpc.AuthRoleGrantPermissionRequest(name=USER, perm=permission))
    root.ask(rpc.AuthEnableRequest())


def _as_user(bench: Bench, certificates: Certificates) -> Bench:
    ca, certificate, key = certificates.files(USER)
    return replace(bench, load=replace(bench.load, access=(f"-cacert={ca}", f"-cert={certificate}", f"-key={key}")))


def run_production(bench: Bench, *, rounds: int, seconds: float) -> None:
    """Runs the user's workloads on new clusters of the targets in turn."""
    for number in range(1, rounds + 1):
        for target in bench.targets_of(number):
            bench.log(f"production {number} of {rounds}: {target.target}")
            with secured(bench, target, f"production{number}") as (cluster, certificates):
                user = _as_user(bench, certificates)
                warm_up(cluster, user.load)
                for workload in PLAN:
                    measure(user, cluster, workload, seconds=seconds, round_number=number)


def run_users(bench: Bench, *, rounds: int, seconds: float) -> None:
    """Measures what authentication and quotas cost. One cluster changes between the settings, because two clusters differ by more."""
    with (
        secured(bench, RaftkvCluster, "users") as (cluster, certificates),
        BlockingClient(cluster.endpoints, tls=certificates.tls(ROOT), timeout=60) as root,
    ):
        load, names = _as_user(bench, certificates).load, list(SETTINGS)
        warm_up(cluster, load)

        def cost(name: str) -> float:
            authenticates, prefix = SETTINGS[name]
            (root.auth_enable if authenticates else root.auth_disable)()
            if prefix:
                root.quota_set(prefix, max_bytes=2**40, max_keys=2**30)
            cluster.wait_ready()
            before_s = servers_cpu_seconds(cluster)
            stats = load.run("put", cluster.endpoints, clients=100, seconds=seconds)
            used_s = servers_cpu_seconds(cluster) - before_s
            if stats.errors:
                raise LoadFailedError(f"{name}: {stats.errors} errors")
            if prefix:
                root.quota_remove(prefix)
            return used_s / stats.requests * 100_000

        for number in range(1, rounds + 1):
            bench.log(f"users {number} of {rounds}")
            first = number % len(names)
            costs = {name: cost(name) for name in names[first:] + names[:first]}
            for name in names[1:]:
                bench.figures.add(Row(COST, name), TLS_ONLY, costs[TLS_ONLY], round_number=number)
                bench.figures.add(Row(COST, name), TARGET, costs[name], round_number=number)
