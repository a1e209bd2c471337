"""Parses endpoints as users write them. Everything that accepts endpoints uses `parse_endpoints`.

    parse_endpoints("a:2379,b:2379")                    -> ServerAddress("a", 2379), ServerAddress("b", 2379)
    parse_endpoints(["http://a", "https://[::1]:1"])    -> ServerAddress("a", 2379), ServerAddress("::1", 1, tls=True)
    split_endpoints('["a:1", "b:2"]')                   -> ["a:1", "b:2"]   for output that repeats what the user wrote

Endpoints come from shells, environment files, YAML, JSON and printed lists. Text with only one possible meaning is accepted:
commas, semicolons, blanks or line breaks between endpoints, quotes and brackets around them, an upper-case scheme, gRPC's
`dns:///`, a trailing slash, no port. Anything else raises a ConfigError of one line that names the correct form.
"""

import re
import socket
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, NoReturn

from raftkv.errors import ConfigError

DEFAULT_PORT = 2379
MAX_PORT = 65_535

_QUOTES = "\"'`\u2018\u2019\u201c\u201d"
_INVISIBLE = dict.fromkeys(map(ord, "\ufeff\u200b\u200c\u200d\u2060"))
"""Byte order marks and zero-width characters, which copied text may contain."""
_SEPARATORS = re.compile(r"[,;\s]+")
_BLANK_BEFORE_PORT = re.compile(r"(?<=[\w.\]])\s*:\s+(?=\d)|(?<=[\w.\]])\s+:(?=\d)")
_SCHEME = re.compile(r"(?i)(https?)(?::/+|//)(.*)")
_GRPC_TARGET = re.compile(r"(?i)(?:dns|passthrough):///")
_HOST = re.compile(r"[\w-]{1,63}(\.[\w-]{1,63})*\.?")
"""A host name: labels with at most 63 characters (RFC 1123). Names of containers may contain `_`, too."""
_BRACKETED = re.compile(r"\[([^\[\]]*)\](?::(.*))?")
_CLOSING = {"[": "]", "(": ")"}


@dataclass(frozen=True, slots=True)
class ServerAddress:
    """The address of a server. `tls`: whether the connection is encrypted."""

    host: str
    port: int
    tls: bool = False
    others: "tuple[ServerAddress, ...]" = field(default=(), compare=False, repr=False)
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
    """Splits a list into single endpoints, as the user wrote them, without quotes and brackets. Raises ConfigError for a wrong
    type.
    """
    given: Any = endpoints
    if given is None:
        return []
    if isinstance(given, str):
        return _split(given)
    if isinstance(given, ServerAddress):
        return [f"{'https://' if given.tls else ''}{given}"]
    if isinstance(given, tuple) and len(given) == 2 and isinstance(given[1], int):
        return split_endpoints(f"[{given[0]}]:{given[1]}" if ":" in str(given[0]) else f"{given[0]}:{given[1]}")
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
    scheme, address = match.groups() if (match := _SCHEME.fullmatch(text)) else ("", _GRPC_TARGET.sub("", text, count=1))
    encrypted = tls or scheme.lower() == "https"
    endpoint = _parse_address(text, address, tls=encrypted)
    if scheme.lower() == "http" and tls:
        raise ConfigError(f"endpoint {text!r}: http contradicts the TLS options: write https://{endpoint}, or leave them out")
    return endpoint


def _split(text: str) -> list[str]:
    """Splits a list as shells, files and programs print it: `a,b`, `a;b`, `a b`, `["a", "b"]`, `('a', 'b')`."""
    text = _BLANK_BEFORE_PORT.sub(":", _unwrapped(text.translate(_INVISIBLE)))
    return [piece for item in _SEPARATORS.split(text) if (piece := _unwrapped(item))]


def _unwrapped(text: str) -> str:
    """Removes blanks, quotes, and brackets around the whole text, but not the brackets of an IPv6 address."""
    text = text.strip().strip(_QUOTES).strip()
    while text and text[-1] == _CLOSING.get(text[0]) and not _is_ipv6(text[1:-1]) and _encloses_all(text):
        text = text[1:-1].strip().strip(_QUOTES).strip()
    return text


def _encloses_all(text: str) -> bool:
    """Whether the last character closes the first bracket: true for `[a,b]`, false for `[::1]:1,[::2]`."""
    depth = 0
    for position, character in enumerate(text):
        depth += (character == text[0]) - (character == text[-1])
        if depth == 0:
            return position == len(text) - 1
    return False


def _parse_address(text: str, address: str, *, tls: bool) -> ServerAddress:
    """Parses what follows the scheme. `text` is the whole endpoint, for error texts."""
    if address.lower().startswith("unix:"):
        _reject(text, "the client speaks TCP only", f"HOST:{DEFAULT_PORT}")
    name, equals, url = address.partition("=")
    if equals and _HOST.fullmatch(name):
        _reject(text, "this is the form of --initial-cluster", f"{url.rpartition('/')[2].partition(':')[0]}:{DEFAULT_PORT}")
    if "://" in address:
        _reject(text, "the scheme is http or https", address.rpartition("://")[2].lstrip("/"))
    if "@" in address:  # the part before it may contain a password, which must not appear in messages
        address = address.rpartition("@")[2]
        _reject(f"...@{address}", "user and password are separate options", address)
    authority, more = (match[1], match[2]) if (match := re.fullmatch(r"([^/?#\\]*)(.*)", address)) else (address, "")
    if more.strip("/\\"):
        _reject(text, "nothing may follow the port", authority)
    host, port = _split_port(text, authority)
    return ServerAddress(_parse_host(text, host, port), _parse_port(text, host, port), tls=tls)


def _split_port(text: str, authority: str) -> tuple[str, str]:
    """Splits host and port. An IPv6 address may lack its brackets if there is only one possible reading."""
    if match := _BRACKETED.fullmatch(authority):
        return match[1], match[2] or ""
    host, _, port = authority.rpartition(":")
    if ":" not in host:
        return (host, port) if ":" in authority else (authority, "")
    with_port, without = _is_ipv6(host) and port.isdigit(), _is_ipv6(authority)
    if with_port and without:  # because ::1:2379 is also an address
        _reject(text, "an IPv6 address with a port stands in brackets", f"[{host}]:{port}")
    if not with_port and not without:
        _reject(text, "there are too many colons", "HOST:PORT, several with commas")
    return (host, port) if with_port else (authority, "")


def _parse_host(text: str, host: str, port: str) -> str:
    if not host and port:
        return "localhost"  # as Go programs read :2379
    if _is_ipv6(host):
        address, percent, zone = host.partition("%")
        return address.lower() + percent + zone
    if host.isdigit():
        _reject(text, "the host is missing", f"HOST:{host}")
    if not _HOST.fullmatch(host) or (host.replace(".", "").isdigit() and not _is_ipv4(host)):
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
    except (OSError, ValueError):  # ValueError: an invalid character
        return None
    return family


def peer_of(connection: socket.socket) -> tuple[int, Any] | None:
    """The address family and the socket address of the other end; None if the socket is not connected."""
    try:
        return connection.family, connection.getpeername()
    except OSError:
        return None


def _is_ipv6(text: str) -> bool:
    return address_family(text) is socket.AF_INET6


def _is_ipv4(text: str) -> bool:
    return address_family(text) is socket.AF_INET


def _reject(text: str, why: str, write: str) -> NoReturn:
    raise ConfigError(f"endpoint {text!r}: {why}: write {write}")
