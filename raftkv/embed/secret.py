"""Certificates that follow from a shared secret, so that hosts trust each other without exchanging files.

The key of the authority is derived from the secret. Each process creates that authority for itself, and issues its own certificate.
"""

import hashlib
import socket
import ssl
import tempfile
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Literal

from raftkv.client import TLSConfig
from raftkv.client.transport.endpoint import ServerAddress
from raftkv.client.transport.http2 import NOT_TLS
from raftkv.errors import ConfigError

SECRET = "RAFTKV_EMBED_SECRET"  # noqa: S105 (its name)
"""Only a variable, because all users of a machine can read a command line."""
OPEN = "none"
"""In place of a secret: the members accept any client."""
ANY_HOST = "localhost"
"""In all certificates of a user's secret, for clients that know a member by another name than its endpoint."""
MIN_LENGTH = 16
"""A certificate, which any host can request, lets an attacker test guesses offline."""
VALIDITY = timedelta(days=3650)
_P256_ORDER = 0xFFFFFFFF00000000FFFFFFFFFFFFFFFFBCE6FAADA7179E84F3B9CAC2FC632551
"""SEC 2, 2.4.2."""


def check_secret(secret: str, label: str) -> None:
    """Raises ConfigError if the secret is too short."""
    if len(secret.strip()) < MIN_LENGTH:
        raise ConfigError(f"{label} needs at least {MIN_LENGTH} characters: use the output of `openssl rand -hex 16`")


def certificates_from(secret: str, cluster: str | None, hosts: Sequence[str], folder: Path) -> TLSConfig:
    """Writes a certificate for members and clients, its key, and the authority's certificate into `folder`.

    `cluster` None: `secret` is the user's, and the authority is that of all clusters.
    """
    from cryptography.hazmat.primitives.asymmetric import ec  # noqa: PLC0415 (slow to load, and not in raftkv-client)

    from raftkv._cluster.tls.authority import Authority  # noqa: PLC0415 (likewise)

    salt, hosts = ("raftkv", [*hosts, ANY_HOST]) if cluster is None else (f"raftkv {cluster}", hosts)
    derived = hashlib.scrypt(secret.strip().encode(), salt=salt.encode(), n=1 << 14, r=8, p=1, dklen=48)
    key = ec.derive_private_key(int.from_bytes(derived) % (_P256_ORDER - 1) + 1, ec.SECP256R1())
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=folder) as scratch:
        authority = Authority(Path(scratch), datetime.now(UTC), VALIDITY)
        authority.create(key)
        authority.issue_member("member", hosts)
        files = (authority.files("ca")[0], *authority.files("member"))
        ca_file, cert_file, key_file = (file.replace(folder / file.name) for file in files)
    return TLSConfig(ca_file=ca_file, cert_file=cert_file, key_file=key_file)


def probe(address: ServerAddress, tls: TLSConfig, timeout_s: float) -> Literal["trusted", "untrusted", "plain", "unreachable"]:
    """Whether the server has a certificate of this authority. Blocks."""
    context = tls.context()
    context.check_hostname = False
    try:
        with socket.create_connection((address.host, address.port), timeout_s) as plain, context.wrap_socket(plain):
            return "trusted"
    except ssl.SSLCertVerificationError:
        return "untrusted"
    except OSError as error:
        return "plain" if isinstance(error, ssl.SSLError) and error.reason in NOT_TLS else "unreachable"
