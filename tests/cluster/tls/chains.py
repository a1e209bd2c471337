"""Chains with any expiry at each level: intermediate, renewed and cross-signed CAs."""

from datetime import UTC, datetime, timedelta
from typing import NamedTuple

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from tests.harness.certificates import _host, _named


class Issued(NamedTuple):
    certificate: x509.Certificate
    key: ec.EllipticCurvePrivateKey


def issue(name, days, issuer=None, *, key=None, age=100):
    key = key or ec.generate_private_key(ec.SECP256R1())
    now = datetime.now(UTC)
    builder = x509.CertificateBuilder().subject_name(_named(name)).public_key(key.public_key())
    builder = builder.issuer_name(issuer.certificate.subject if issuer else _named(name))
    builder = builder.not_valid_before(now - timedelta(age)).not_valid_after(now + timedelta(days))
    builder = builder.add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
    builder = builder.add_extension(x509.SubjectAlternativeName([_host("127.0.0.1")]), critical=False)
    return Issued(builder.serial_number(x509.random_serial_number()).sign(issuer.key if issuer else key, hashes.SHA256()), key)


def write(file, *chain):
    """Writes the key of the first certificate to `<file>.key`."""
    file.write_bytes(b"".join(each.certificate.public_bytes(Encoding.PEM) for each in chain))
    file.with_suffix(".key").write_bytes(chain[0].key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
    return file
