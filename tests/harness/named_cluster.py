"""A cluster behind one name, as a headless service of Kubernetes gives it: one port, an address for each member, and mutual TLS."""

from datetime import UTC, datetime, timedelta

from raftkv.tls.authority import Authority
from tests.harness.namespaces import with_hosts
from tests.harness.raftkv import RaftkvCluster

NAME = "raftkv.test"
"""The only name in the members' certificate."""


class NamedCluster(RaftkvCluster):
    """Only programs that start with `inside` know the name. `endpoints` are further, plain ports for the test itself."""

    def __init__(self, directory, *, size=3):
        self.pki, self.hosts, self.port = directory / "pki", directory / "hosts", 0
        self.addresses = [f"127.0.0.{11 + number}" for number in range(size)]
        super().__init__(directory, size=size)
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

    def name_has(self, *addresses):
        self.hosts.write_text("127.0.0.1 localhost\n" + "".join(f"{address} {NAME}\n" for address in addresses))

    def renew_client(self, *, valid_for=timedelta(hours=1)):
        """What `raftkv cert renew app` does."""
        self._authority(valid_for).renew("app")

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
