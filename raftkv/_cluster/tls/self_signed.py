"""Self-signed certificates (--auto-tls, --peer-auto-tls). They encrypt connections, but do not authenticate the server."""

import ipaddress
from collections.abc import Iterable
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from raftkv._runtime.atomic_file import replace_file
from raftkv.errors import ConfigError

CLOCK_SKEW = timedelta(hours=1)
"""The time by which a peer's clock may be behind."""
DAYS_OF_A_YEAR = 365


def ensure_certificate(cert_file: Path, key_file: Path, hosts: Iterable[str], *, years: int, now_s: float) -> None:
    """Ensures that the files contain a certificate that is valid for these hosts, and its key. Valid files are kept.

    `now_s` is Unix time. Only the current user can access the folder (0700) and the key (0600).

    Raises:
        ConfigError: the files cannot be written.
    """
    now = datetime.fromtimestamp(now_s, UTC)
    names = sorted(set(hosts))
    folder = cert_file.parent
    try:
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        with suppress(OSError):  # there is no key yet, or only the owner of the volume may change modes
            folder.chmod(0o700)
            key_file.chmod(0o600)
        if _is_valid(cert_file, key_file, names, now):
            return
        key = ec.generate_private_key(ec.SECP256R1())
        replace_file(key_file, key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()), mode=0o600)
        replace_file(cert_file, _certificate(key, names, now, years).public_bytes(Encoding.PEM), mode=0o600)
    except OSError as error:
        raise ConfigError(f"cannot write a certificate to {folder}: {error.strerror or error}") from error


def _certificate(key: ec.EllipticCurvePrivateKey, names: list[str], now: datetime, years: int) -> x509.Certificate:
    subject = x509.Name([x509.NameAttribute(NameOID.ORGANIZATION_NAME, "raftkv")])
    usage = x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH])
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(subject)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - CLOCK_SKEW)
        .not_valid_after(now + timedelta(days=DAYS_OF_A_YEAR * years))
        .add_extension(x509.SubjectAlternativeName([general_name(name) for name in names]), critical=False)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(usage, critical=False)
        .sign(key, hashes.SHA256())
    )


def general_name(host: str) -> x509.GeneralName:
    """Returns an address or a host name as a subject alternative name."""
    try:
        return x509.IPAddress(ipaddress.ip_address(host))
    except ValueError:
        return x509.DNSName(host)


def _is_valid(cert_file: Path, key_file: Path, names: list[str], now: datetime) -> bool:
    if not cert_file.exists() or not key_file.exists():
        return False
    try:
        certificate = x509.load_pem_x509_certificate(cert_file.read_bytes())
        found = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except ValueError, x509.ExtensionNotFound:
        return False
    return certificate.not_valid_after_utc > now and {general_name(name) for name in names} <= set(found)
