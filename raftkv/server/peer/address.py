"""The network address in a member's peer URL."""

from typing import NamedTuple

from raftkv._cluster.tls import ClientTLS
from raftkv._cluster.tls.names import is_host
from raftkv.errors import PeerError


class Address(NamedTuple):
    """The address in `https://host:port`, or in `http://host:port` for plain text."""

    host: str
    port: int
    secure: bool

    @classmethod
    def of(cls, url: str) -> Address:
        """Parses a URL, `host:port` or `[::1]:port`.

        Raises:
            PeerError: the URL is invalid. The log of a cluster may contain one that an earlier version accepted.
        """
        scheme, colon, rest = url.partition("://")
        host, _, port = (rest if colon else scheme).rpartition(":")
        host = host.strip("[]")
        if not is_host(host) or not port.isascii() or not port.isdecimal():
            raise PeerError(f"{url!r} is not a valid peer URL: change it with `raftkv member update`, or remove the member")
        return cls(host, int(port), bool(colon) and scheme == "https")

    def uses_tls(self, tls: ClientTLS | None) -> bool:
        """For a node with these settings."""
        return self.secure or (tls is not None and tls.settings.always)
