"""Host names, and the names in a verified certificate (RFC 5280) as `SSLSocket.getpeercert` returns it."""

import ipaddress
import re
from collections.abc import Iterator, Mapping
from typing import Any

Certificate = Mapping[str, Any]
MAX_HOST_CHARACTERS = 253
_LABEL = re.compile(r"[A-Za-z0-9_-]{1,63}")
"""A label of a host name (RFC 1123). Names of containers may contain `_`, too."""


def is_host(text: str) -> bool:
    """Whether the text is an IP address or a valid host name. `.example.org` is neither, because its first label is empty."""
    if _address(text) is not None:
        return True
    try:
        name = text.encode("idna").decode().removesuffix(".")
    except UnicodeError:
        return False
    return len(name) <= MAX_HOST_CHARACTERS and all(_LABEL.fullmatch(label) for label in name.split("."))


def common_name(certificate: Certificate | None) -> str:
    """The subject's common name; empty if there is none."""
    for part in (certificate or {}).get("subject", ()):
        for name, value in part:
            if name == "commonName":
                return str(value)
    return ""


def valid_for(certificate: Certificate | None, host: str) -> bool:
    """Whether the host or address is among the certificate's alternative names (RFC 9525; the common name does not count)."""
    address = _address(host)
    return any(
        _address(value) == address if address is not None else kind == "DNS" and _matches(value, host)
        for kind, value in _alternative_names(certificate)
        if (kind == "IP Address") == (address is not None)
    )


def certificate_hosts(certificate: Certificate | None) -> list[str]:
    """All host names and addresses of the certificate."""
    return [value for kind, value in _alternative_names(certificate) if kind in {"DNS", "IP Address"}]


def _alternative_names(certificate: Certificate | None) -> Iterator[tuple[str, str]]:
    for kind, value in (certificate or {}).get("subjectAltName", ()):
        yield str(kind), str(value)


def _matches(pattern: str, host: str) -> bool:
    """`*` matches exactly the first label."""
    pattern, host = pattern.lower().rstrip("."), host.lower().rstrip(".")
    if pattern.startswith("*."):
        label, dot, rest = host.partition(".")
        return bool(label and dot) and rest == pattern[2:]
    return pattern == host


def _address(text: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    try:
        return ipaddress.ip_address(text.strip())
    except ValueError:
        return None
