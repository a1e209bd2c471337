"""A certificate authority in a folder, for `raftkv cert`: NAME.pem and NAME.key.pem for the authority, each member and each client.

No key is ever replaced. A renewal signs the same key and names again, so only the certificate has to be distributed.
"""

import os
import re
from collections.abc import Sequence
from datetime import datetime, timedelta
from pathlib import Path
from typing import NamedTuple

from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.asymmetric.types import CertificatePublicKeyTypes
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, load_pem_private_key
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from raftkv.atomic_file import replace_file
from raftkv.errors import ConfigError
from raftkv.tls.self_signed import CLOCK_SKEW, general_name

CA = "ca"
MEMBER_USER = "raftkv-member"
"""The common name of all members. A common name is a user, so the name of a member could give it the roles of a person."""
MAX_NAME_BYTES = 64
"""ub-common-name in RFC 5280, A.1."""


class _Issuer(NamedTuple):
    name: x509.Name
    key: ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey
    expiry: datetime
    """The expiry of the certificates that it signs now."""


class Authority:
    """Issues certificates that are valid from `now` for `validity`, but not longer than the authority. Methods raise ConfigError."""

    def __init__(self, folder: Path, now: datetime, validity: timedelta) -> None:
        self._folder = folder
        self._now = now
        self._expiry = now + validity

    def files(self, name: str) -> tuple[Path, Path]:
        """Returns the files of a certificate and of its key."""
        if not re.fullmatch(r"\w[^/]*", name) or name.endswith(".key") or len(name.encode()) > MAX_NAME_BYTES:
            raise ConfigError(
                f"{name!r} cannot name a certificate: begin with a letter or digit, use at most {MAX_NAME_BYTES} bytes, "
                "no slash, and no ending .key"
            )
        return self._folder / f"{name}.pem", self._folder / f"{name}.key.pem"

    def create(self, key: ec.EllipticCurvePrivateKey | None = None) -> x509.Certificate:
        """Creates the authority itself. Authorities with the same `key` accept each other's certificates."""
        key = key or ec.generate_private_key(ec.SECP256R1())
        identifier = x509.SubjectKeyIdentifier.from_public_key(key.public_key())
        name = _named(f"raftkv CA {identifier.digest[:4].hex()}")
        extensions = [x509.BasicConstraints(ca=True, path_length=0), _key_usage(ca=True), identifier]
        self._folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        return self._save(CA, key, self._sign(_Issuer(name, key, self._expiry), name, key.public_key(), extensions))

    def issue_member(self, name: str, hosts: Sequence[str]) -> x509.Certificate:
        """Issues a certificate with which a member serves clients and members, and connects to members."""
        usage = x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH])
        return self._issue(name, MEMBER_USER, usage, x509.SubjectAlternativeName(map(general_name, dict.fromkeys(hosts))))

    def issue_client(self, user: str) -> x509.Certificate:
        """Issues a certificate without hosts, so that its owner can act neither as a server nor as a member."""
        if user == MEMBER_USER:
            raise ConfigError(f"{MEMBER_USER} is the user of the members: choose another name")
        return self._issue(user, user, x509.ExtendedKeyUsage([ExtendedKeyUsageOID.CLIENT_AUTH]))

    def renew(self, name: str) -> x509.Certificate:
        """Replaces a certificate atomically by one with a new expiry. Its key need not be in the folder."""
        issuer = self._issuer(for_itself=name == CA)
        old, file = self._read(name), self.files(name)[0]
        try:
            old.verify_directly_issued_by(self._read(CA))
        except ValueError, InvalidSignature:
            raise ConfigError(f"{file} was not issued by {self.files(CA)[0]}") from None
        new = self._sign(issuer, old.subject, old.public_key(), [extension.value for extension in old.extensions])
        replace_file(file, new.public_bytes(Encoding.PEM), mode=0o644)
        return new

    def _issue(self, name: str, user: str, *particular: x509.ExtensionType) -> x509.Certificate:
        self.files(name)  # checks the name
        issuer = self._issuer()
        key = ec.generate_private_key(ec.SECP256R1())
        extensions = [
            x509.BasicConstraints(ca=False, path_length=None),
            _key_usage(ca=False),
            # From Python 3.13 on, clients verify with VERIFY_X509_STRICT, which requires the identifiers.
            x509.SubjectKeyIdentifier.from_public_key(key.public_key()),
            x509.AuthorityKeyIdentifier.from_issuer_public_key(issuer.key.public_key()),
            *particular,
        ]
        return self._save(name, key, self._sign(issuer, _named(user), key.public_key(), extensions))

    def _issuer(self, *, for_itself: bool = False) -> _Issuer:
        file, key_file = self.files(CA)
        if not file.exists():
            raise ConfigError(
                f"{file} does not exist: name its folder with --dir, or run `raftkv cert ca --dir {self._folder}`"
            )
        certificate = self._read(CA)
        try:
            key = load_pem_private_key(key_file.read_bytes(), None)
        except FileNotFoundError:
            raise ConfigError(f"{key_file} does not exist: run this where the authority's key is kept") from None
        except ValueError, TypeError:
            raise ConfigError(f"{key_file} is not an unencrypted key in PEM format") from None
        if not isinstance(key, ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey) or key.public_key() != certificate.public_key():
            raise ConfigError(f"{key_file} is not the ECDSA or RSA key of {file}")
        expiry = self._expiry if for_itself else min(self._expiry, certificate.not_valid_after_utc)
        if expiry <= self._now:
            raise ConfigError(f"{file} has expired: run `raftkv cert renew ca --dir {self._folder}`")
        return _Issuer(certificate.subject, key, expiry)

    def _read(self, name: str) -> x509.Certificate:
        file = self.files(name)[0]
        try:
            data = file.read_bytes()
        except OSError as error:
            raise ConfigError(f"cannot read {file}: {error.strerror}") from error
        if data.count(b"-----BEGIN") > 1:
            raise ConfigError(f"{file} must have one certificate, and neither a chain nor a key")
        try:
            return x509.load_pem_x509_certificate(data)
        except ValueError:
            raise ConfigError(f"{file} is not a certificate in PEM format") from None

    def _sign(
        self, issuer: _Issuer, subject: x509.Name, key: CertificatePublicKeyTypes, extensions: Sequence[x509.ExtensionType]
    ) -> x509.Certificate:
        builder = (
            x509.CertificateBuilder()
            .subject_name(subject)
            .issuer_name(issuer.name)
            .public_key(key)
            .serial_number(x509.random_serial_number())
            .not_valid_before(self._now - CLOCK_SKEW)
            .not_valid_after(issuer.expiry)
        )
        for extension in extensions:
            builder = builder.add_extension(extension, critical=isinstance(extension, x509.BasicConstraints | x509.KeyUsage))
        return builder.sign(issuer.key, hashes.SHA256())

    def _save(self, name: str, key: ec.EllipticCurvePrivateKey, certificate: x509.Certificate) -> x509.Certificate:
        file, key_file = self.files(name)
        if os.path.lexists(file):
            raise ConfigError(
                f"{file} exists: extend it with `raftkv cert renew {name} --dir {self._folder}`, or move it and its key away"
            )
        if os.path.lexists(key_file):
            raise ConfigError(f"{key_file} exists, and keys are never overwritten: move it away")
        _create(key_file, key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()), 0o600)
        _create(file, certificate.public_bytes(Encoding.PEM), 0o644)
        return certificate


def _create(file: Path, content: bytes, mode: int) -> None:
    with open(file, "xb", opener=lambda path, flags: os.open(path, flags | os.O_DSYNC, mode)) as opened:
        opened.write(content)


def _named(common_name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, common_name)])


def _key_usage(*, ca: bool) -> x509.KeyUsage:
    unused = ("content_commitment", "key_encipherment", "data_encipherment", "key_agreement", "encipher_only", "decipher_only")
    return x509.KeyUsage(digital_signature=True, key_cert_sign=ca, crl_sign=ca, **dict.fromkeys(unused, False))
