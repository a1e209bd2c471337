"""The TLS settings of one kind of port, validated on creation."""

import ssl
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from raftkv.errors import ConfigError

VERSIONS: Final[Mapping[str, ssl.TLSVersion]] = {"TLS1.2": ssl.TLSVersion.TLSv1_2, "TLS1.3": ssl.TLSVersion.TLSv1_3}
"""Older versions are insecure (RFC 8996)."""

CIPHERS: Final[Mapping[str, str]] = {
    "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256": "ECDHE-ECDSA-AES128-GCM-SHA256",
    "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256": "ECDHE-RSA-AES128-GCM-SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384": "ECDHE-ECDSA-AES256-GCM-SHA384",
    "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384": "ECDHE-RSA-AES256-GCM-SHA384",
    "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256": "ECDHE-ECDSA-CHACHA20-POLY1305",
    "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256": "ECDHE-RSA-CHACHA20-POLY1305",
    "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305": "ECDHE-ECDSA-CHACHA20-POLY1305",
    "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305": "ECDHE-RSA-CHACHA20-POLY1305",
}
"""IANA's names, as in etcd's flag, and OpenSSL's. Only suites that HTTP/2 allows (RFC 9113, appendix A)."""

TLS13_CIPHERS: Final = frozenset({"TLS_AES_128_GCM_SHA256", "TLS_AES_256_GCM_SHA384", "TLS_CHACHA20_POLY1305_SHA256"})
"""The suites of TLS 1.3, which are always offered with it: a list may name them, as in Go, and selects only those of TLS 1.2."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TLSSettings:
    """A node's certificate, and which peers it trusts."""

    cert_file: Path
    """The certificate chain, PEM."""
    key_file: Path
    """Its private key, PEM."""
    trusted_ca_file: Path | None = None
    """Certificate authorities of the peers, PEM. As in etcd, clients must present a certificate if this is set."""
    crl_file: Path | None = None
    """A revocation list of each authority in `trusted_ca_file`, PEM or DER."""
    client_cert_auth: bool = False
    """Clients must present a certificate."""
    allowed_names: tuple[str, ...] = ()
    """The peer's certificate must have one of these common names; empty: any."""
    allowed_hosts: tuple[str, ...] = ()
    """The peer's certificate must be valid for one of these host names or addresses; empty: any."""
    self_signed: bool = False
    """The certificate is self-signed, so it encrypts but does not authenticate."""
    min_version: str = "TLS1.2"
    max_version: str = ""
    """Empty: the newest."""
    ciphers: tuple[str, ...] = ()
    """IANA's names of the suites; empty: all of CIPHERS. They select suites for TLS 1.2, those of TLS 1.3 are always offered."""
    always: bool = False
    """Outgoing connections use TLS even for http:// URLs."""
    flags: str = ""
    """The prefix of the flags' names in error texts: empty, or `peer-`."""

    def __post_init__(self) -> None:
        """Raises ConfigError for invalid combinations. The text names the flag."""
        for flag, version in (("tls-min-version", self.min_version), ("tls-max-version", self.max_version or "TLS1.3")):
            if version not in VERSIONS:
                raise ConfigError(f"--{flag}: {version!r} is not one of {', '.join(VERSIONS)}")
        if VERSIONS[self.max_version or "TLS1.3"] < VERSIONS[self.min_version]:
            raise ConfigError(f"--tls-max-version: {self.max_version} is below --tls-min-version, {self.min_version}")
        self._check_ciphers()
        if self.trusted_ca_file is None:
            for flag, given in self._flags_that_need_ca:
                if given:
                    raise ConfigError(f"--{self.flags}{flag}: needs --{self.flags}trusted-ca-file")
        if self.allowed_names and self.allowed_hosts:
            raise ConfigError(f"--{self.flags}cert-allowed-cn and --{self.flags}cert-allowed-hostname are mutually exclusive")

    def _check_ciphers(self) -> None:
        if unknown := [name for name in self.ciphers if name not in CIPHERS and name not in TLS13_CIPHERS]:
            raise ConfigError(f"--cipher-suites: {', '.join(unknown)}: unknown, or not allowed by HTTP/2")
        if self.min_version == "TLS1.3" and not TLS13_CIPHERS.issuperset(self.ciphers):
            raise ConfigError("--cipher-suites: has no effect on TLS1.3, the only enabled version")
        if self.max_version == "TLS1.2" and self.ciphers and TLS13_CIPHERS.issuperset(self.ciphers):
            raise ConfigError("--cipher-suites: has no suite for --tls-max-version TLS1.2")

    @property
    def _flags_that_need_ca(self) -> tuple[tuple[str, bool], ...]:
        """Flags that need a trusted-ca-file, and whether they are set."""
        prefix = "" if self.flags else "client-"
        return (
            ("client-cert-auth", self.client_cert_auth),
            (f"{prefix}crl-file", self.crl_file is not None),
            ("cert-allowed-cn", bool(self.allowed_names)),
            (f"{prefix}cert-allowed-hostname", bool(self.allowed_hosts)),
        )

    @property
    def requires_client_cert(self) -> bool:
        """Whether clients must present a certificate."""
        return self.client_cert_auth or self.trusted_ca_file is not None

    @property
    def files(self) -> tuple[Path, ...]:
        """All files, for detecting changes."""
        named = (self.cert_file, self.key_file, self.trusted_ca_file, self.crl_file)
        return tuple(file for file in named if file is not None)
