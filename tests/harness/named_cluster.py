"""A cluster behind one name, as a headless service of Kubernetes gives it: one port, an address for each member, and mutual TLS."""

from datetime import UTC, datetime, timedelta

from raftkv._cluster.tls.authority import Authority
from raftkv.testing import Cluster
from tests.harness.namespaces import with_hosts
from tests.harness.preloaded import PreloadedProcess

NAME = "raftkv.test"
"""The only name in the members' certificate."""


class NamedCluster(Cluster):
    """Only programs that start with `inside` know the name. `endpoints` are further, plain ports for the test itself."""

    process_type = PreloadedProcess

    def __init__(self, nodes=3):
        self.addresses, self.port = [f"127.0.0.{11 + number}" for number in range(nodes)], 0
        super().__init__(nodes)
        self.hosts = self.directory / "hosts"
        authority = self._authority(timedelta(days=1))
        authority.create()
        authority.issue_member("member", [NAME])
        authority.issue_client("app")
        self.name_has(*self.addresses)
        self.inside = with_hosts(self.hosts)
        self.environment = {
            "RAFTKV_ENDPOINTS": f"{NAME}:{self.port}",
            "RAFTKV_CACERT": str(self.pki / "ca.pem"),
            "RAFTKV_CERT": str(self.pki / "app.pem"),
            "RAFTKV_KEY": str(self.pki / "app.key.pem"),
            "no_proxy": NAME,
        }

    @property
    def pki(self):
        return self.directory / "pki"

    def name_has(self, *addresses):
        self.hosts.write_text("127.0.0.1 localhost\n" + "".join(f"{address} {NAME}\n" for address in addresses))

    def renew(self, name="app", *, valid_for=timedelta(hours=1)):
        """Renews a certificate, as `raftkv cert renew` does."""
        self._authority(valid_for).renew(name)

    def expire_client(self):
        Authority(self.pki, datetime.now(UTC) - timedelta(minutes=2), timedelta(minutes=1)).renew("app")

    def _authority(self, validity):
        return Authority(self.pki, datetime.now(UTC), validity)

    def _command(self, node):
        self.port = self.port or self._ports.take()
        named = f"https://{self.addresses[self.nodes.index(node)]}:{self.port}"
        return [
            *(f"{flag},{named}" if flag.startswith("--listen-client-urls=") else flag for flag in super()._command(node)),
            f"--cert-file={self.pki / 'member.pem'}",
            f"--key-file={self.pki / 'member.key.pem'}",
            f"--trusted-ca-file={self.pki / 'ca.pem'}",
            "--client-cert-auth=true",
        ]
