"""Parses endpoints as users write them. Everything that accepts endpoints uses `parse_endpoints`.

    parse_endpoints("a:2379,b:2379")                    -> ServerAddress("a", 2379), ServerAddress("b", 2379)
    parse_endpoints(["http://a", "https://[::1]:1"])    -> ServerAddress("a", 2379), ServerAddress("::1", 1, tls=True)
    split_endpoints("a:1, http://B")                    -> ["a:1", "http://B"]   for output that repeats what the user wrote

Anything else raises a ConfigError of one line that names the correct form. `urlsplit` would drop line breaks inside a host, and its
import is slow.
"""

import re
import socket
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, NoReturn

from raftkv.errors import ConfigError

DEFAULT_PORT = 2379
MAX_PORT = 65_535

_ENDPOINT = re.compile(r"(?i)(?:(https?)://)?(\[[^\[\]]*\]|[^:/]*)(?::([^:/]*))?/?")
"""Scheme, host and port."""
_HOST = re.compile(r"[\w-]{1,63}(\.[\w-]{1,63})*\.?")
"""A host name: labels with at most 63 characters (RFC 1123). Names of containers may contain `_`, too."""


@dataclass(frozen=True, slots=True)
class ServerAddress:
    """The address of a server. `tls`: whether the connection is encrypted."""

    host: str
    port: int
    tls: bool = False
    others: tuple[ServerAddress, ...] = field(default=(), compare=False, repr=False)
    """The client's other endpoints, which are tried if this one is slow to connect."""
    address: str = field(default="", repr=False)
    """One of several IP addresses of `host`, to which connections go (`resolver`). TLS still verifies `host`."""

    @property
    def authority(self) -> str:
        """`host:port`, as in a URL."""
        return _host_and_port(self.host, self.port)

    @property
    def target(self) -> str:
        """As `authority`, with `address` in place of the name if there is one."""
        return _host_and_port(self.address or self.host, self.port)

    def __str__(self) -> str:
        return f"{self.authority} ({self.address})" if self.address else self.authority


def _host_and_port(host: str, port: int) -> str:
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def with_others(endpoints: Sequence[ServerAddress]) -> tuple[ServerAddress, ...]:
    """The endpoints, each with the rest as its `others`."""
    bare = [replace(endpoint, others=()) for endpoint in endpoints]
    return tuple(replace(one, others=tuple(other for other in bare if other != one)) for one in bare)


def parse_endpoints(endpoints: str | Iterable[str], *, tls: bool = False) -> tuple[ServerAddress, ...]:
    """Parses a string, or an iterable of strings. Returns each endpoint once, in the given order.

    `tls` applies to endpoints without a scheme. Raises ConfigError, also if there is no endpoint.
    """
    parsed = tuple(dict.fromkeys(parse_endpoint(text, tls=tls) for text in split_endpoints(endpoints)))
    if not parsed:
        raise ConfigError("no endpoint given: write HOST:PORT, several with commas")
    return with_others(parsed)


def split_endpoints(endpoints: str | Iterable[str]) -> list[str]:
    """Splits at commas, and removes blanks and quotes around each endpoint. Raises ConfigError for a wrong type."""
    given: Any = endpoints
    if isinstance(given, str):
        return [text for item in given.split(",") if (text := item.strip().strip("\"'"))]
    if isinstance(given, Iterable) and not isinstance(given, bytes):
        return [text for item in given for text in split_endpoints(item)]
    raise ConfigError(f"endpoint {given!r}: write a string such as 'HOST:{DEFAULT_PORT}', or a list of such strings")


def parse_endpoint(text: str, *, tls: bool) -> ServerAddress:
    """Parses one endpoint. `tls` applies if it has no scheme. Raises ConfigError.

    A client with TLS options never falls back to plain text, so `http://` together with `tls` is an error.
    """
    texts = split_endpoints(text)
    if len(texts) != 1:
        raise ConfigError(f"endpoint {text!r}: write one HOST:PORT")
    text = texts[0]
    if "@" in text:  # the part before it may contain a password, which must not appear in messages
        address = text.rpartition("@")[2]
        _reject(f"...@{address}", "user and password are separate options", address)
    if re.search(r"[;\s\"'()]", text):
        _reject(text, "it has blanks, semicolons, quotes or parentheses", "HOST:PORT, several with commas")
    if "=http" in text:
        _reject(text, "this is the form of --initial-cluster", f"HOST:{DEFAULT_PORT}, with the port for clients")
    if (match := _ENDPOINT.fullmatch(text)) is None:
        _reject(text, "it has a scheme other than http and https, a path or too many colons", "HOST:PORT, or [IPV6]:PORT")
    scheme, host, port = match.groups("")
    endpoint = ServerAddress(_parse_host(text, host, port), _parse_port(text, host, port), tls=tls or scheme.lower() == "https")
    if scheme.lower() == "http" and tls:
        raise ConfigError(f"endpoint {text!r}: http contradicts the TLS options: write https://{endpoint}, or leave them out")
    return endpoint


def _parse_host(text: str, host: str, port: str) -> str:
    if not host and port:
        return "localhost"  # as Go programs read :2379
    if host.startswith("[") and host.endswith("]"):  # etcdctl accepts brackets around any host
        host = host[1:-1]
    if address_family(host):
        address, percent, zone = host.partition("%")
        return address.lower() + percent + zone
    if host.isdigit():
        _reject(text, "the host is missing", f"HOST:{host}")
    if not _HOST.fullmatch(host) or host.replace(".", "").isdigit():
        _reject(text, f"{host!r} is neither a host name nor an IP address" if host else "the host is missing", "HOST:PORT")
    return host.lower()


def _parse_port(text: str, host: str, port: str) -> int:
    if not port:
        return DEFAULT_PORT
    if not (port.isascii() and port.isdigit()) or not 0 < int(port) <= MAX_PORT:
        _reject(text, f"a port is a number from 1 to {MAX_PORT}", f"{host}:{DEFAULT_PORT}")
    return int(port)


def address_family(host: str) -> socket.AddressFamily | None:
    """The address family if the host is an IP address; None if it is a name."""
    address, percent, zone = host.partition("%")
    if percent and (not zone or "%" in zone or ":" not in address):
        return None
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    try:
        socket.inet_pton(family, address)
    except OSError, ValueError:  # ValueError: an invalid character
        return None
    return family


def peer_of(connection: socket.socket) -> tuple[int, Any] | None:
    """The address family and the socket address of the other end; None if the socket is not connected."""
    try:
        return connection.family, connection.getpeername()
    except OSError:
        return None


def _reject(text: str, why: str, write: str) -> NoReturn:
    raise ConfigError(f"endpoint {text!r}: {why}: write {write}")
