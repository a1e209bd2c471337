"""A certificate authority in a folder, for `raftkv cert`: NAME.pem and NAME.key.pem for the authority, each member and each client.

A renewal signs the same key and names again, so only the certificate has to be distributed. It replaces the key only on request.

A replaced certificate stays valid, so .issued/NAME/ keeps each one. A revocation adds their serial numbers to the revocation list,
ca.crl. Other tools, raftkv 0.9 and copies of the folder add nothing to this record, so it may be incomplete.
"""

import fcntl
import os
import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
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

from raftkv._cluster.tls.self_signed import CLOCK_SKEW, general_name
from raftkv._runtime.atomic_file import replace_file
from raftkv.errors import ConfigError

CA = "ca"
_RECORD = ".issued"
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
        self.revocation_list = folder / f"{CA}.crl"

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

    def renew(self, name: str, *, new_key: bool = False) -> x509.Certificate:
        """Replaces a certificate atomically by one with a new expiry. Its key need not be in the folder.

        A renewal of the authority also extends its revocation list.
        """
        if name == CA and new_key:
            raise ConfigError(
                "a new key of the authority would invalidate all certificates: create another with `raftkv cert ca --dir NEW`"
            )
        issuer = self._issuer(for_itself=name == CA)
        file, key_file = self.files(name)
        with self._locked():
            old = self._issued(file)
            known = [*self._recorded(name), old]
            revoked = self._revoked()
            if not new_key and any(each.serial_number in revoked and each.public_key() == old.public_key() for each in known):
                raise ConfigError(
                    f"the key of {file} is revoked: run `raftkv cert renew {name} --new-key --dir {self._folder}`"
                )
            extensions = [extension.value for extension in old.extensions]
            key = ec.generate_private_key(ec.SECP256R1()) if new_key else None
            if key is not None:
                extensions = [each for each in extensions if not isinstance(each, x509.SubjectKeyIdentifier)]
                extensions.append(x509.SubjectKeyIdentifier.from_public_key(key.public_key()))
            new = self._sign(issuer, old.subject, (key or old).public_key(), extensions)
            if name != CA:
                self._record(name, old)
                self._record(name, new)
            elif self.revocation_list.exists():
                self._write_list(issuer, revoked)
            if key is not None:
                replace_file(key_file, key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()), mode=0o600)
            replace_file(file, new.public_bytes(Encoding.PEM), mode=0o644)
        return new

    def revoke(
        self, names: Sequence[str], copies: Sequence[Path] = (), *, old_keys: bool = False
    ) -> tuple[int, x509.CertificateRevocationList]:
        """Revokes the recorded certificates of the names, and those in the files `copies`, or none after an error.

        `old_keys`: spare the certificates of each name's current key.
        Returns how many were not revoked before, and the list, which is valid as long as the authority.
        """
        issuer = self._issuer()
        with self._locked():
            certificates = [self._issued(file) for file in copies]
            for name in names:
                certificates += self._to_revoke(name, old_keys=old_keys)
            if any(each.public_key() == issuer.key.public_key() for each in certificates):
                raise ConfigError("an authority cannot revoke itself: replace it by one from `raftkv cert ca --dir NEW`")
            before = self._revoked()
            revoked = {each.serial_number: self._now for each in certificates} | before
            written = self._write_list(issuer._replace(expiry=self._read(CA).not_valid_after_utc), revoked)
        return len(revoked) - len(before), written

    @contextmanager
    def _locked(self) -> Iterator[None]:
        """Concurrent commands must not lose each other's revocations."""
        with self.files(CA)[1].open("rb") as key_file:
            with suppress(OSError):  # on a file system without locks
                fcntl.flock(key_file, fcntl.LOCK_EX)
            yield

    def _issued(self, file: Path) -> x509.Certificate:
        certificate = _read_certificate(file)
        try:
            certificate.verify_directly_issued_by(self._read(CA))
        except ValueError, InvalidSignature:
            raise ConfigError(f"{file} was not issued by {self.files(CA)[0]}") from None
        return certificate

    def _record(self, name: str, certificate: x509.Certificate) -> None:
        folder = self._folder / _RECORD / name
        folder.mkdir(parents=True, exist_ok=True)
        replace_file(folder / f"{certificate.serial_number:x}.crt", certificate.public_bytes(Encoding.PEM), mode=0o644)

    def _recorded(self, name: str) -> list[x509.Certificate]:
        return [_read_certificate(file) for file in (self._folder / _RECORD / name).glob("*.crt")]

    def _to_revoke(self, name: str, *, old_keys: bool) -> list[x509.Certificate]:
        file, recorded = self.files(name)[0], self._recorded(name)
        if recorded and not old_keys and not file.exists():  # its owner has the only copy
            return recorded
        if not file.exists():
            raise ConfigError(f"{file} does not exist: correct the name, or leave it out and pass a copy with --file")
        current = self._issued(file)
        chosen = [each for each in (*recorded, current) if not old_keys or each.public_key() != current.public_key()]
        if not chosen:
            raise ConfigError(
                f"{name} has no certificate with an old key: first run `raftkv cert renew {name} --new-key --dir {self._folder}`"
            )
        return chosen

    def _revoked(self) -> dict[int, datetime]:
        """Returns the serial numbers in the revocation list, with the times of their revocation."""
        file = self.revocation_list
        if not file.exists():
            return {}
        with suppress(ValueError):
            revoked = x509.load_pem_x509_crl(file.read_bytes())
            if revoked.is_signature_valid(self._read(CA).public_key()):  # type: ignore[arg-type]  # _issuer has checked its type
                return {each.serial_number: each.revocation_date_utc for each in revoked}
        raise ConfigError(f"{file} is not a revocation list of {self.files(CA)[0]} in PEM format: copy it back from a member")

    def _write_list(self, issuer: _Issuer, revoked: Mapping[int, datetime]) -> x509.CertificateRevocationList:
        if any(isinstance(each.value, x509.KeyUsage) and not each.value.crl_sign for each in self._read(CA).extensions):
            raise ConfigError(
                f"the key usage of {self.files(CA)[0]} lacks cRLSign, so members would reject all clients: replace the authority"
            )
        builder = (
            x509.CertificateRevocationListBuilder()
            .issuer_name(issuer.name)
            .last_update(self._now - CLOCK_SKEW)
            .next_update(issuer.expiry)
            .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(issuer.key.public_key()), critical=False)
            .add_extension(x509.CRLNumber(int(self._now.timestamp() * 1e6)), critical=False)  # must grow: RFC 5280, 5.2.3
        )
        for serial, time in revoked.items():
            entry = x509.RevokedCertificateBuilder().serial_number(serial).revocation_date(time)
            builder = builder.add_revoked_certificate(entry.build())
        signed = builder.sign(issuer.key, hashes.SHA256())
        replace_file(self.revocation_list, signed.public_bytes(Encoding.PEM), mode=0o644)
        return signed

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
        return _read_certificate(self.files(name)[0])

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
                f"{file} exists: extend it with `raftkv cert renew {name} --dir {self._folder}`, and add --new-key for another key"
            )
        if os.path.lexists(key_file):
            raise ConfigError(f"{key_file} exists, and keys are never overwritten: move it away")
        self._record(name, certificate)
        _create(key_file, key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()), 0o600)
        _create(file, certificate.public_bytes(Encoding.PEM), 0o644)
        return certificate


def _read_certificate(file: Path) -> x509.Certificate:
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


def _create(file: Path, content: bytes, mode: int) -> None:
    with open(file, "xb", opener=lambda path, flags: os.open(path, flags | os.O_DSYNC, mode)) as opened:
        opened.write(content)


def _named(common_name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, common_name)])


def _key_usage(*, ca: bool) -> x509.KeyUsage:
    unused = ("content_commitment", "key_encipherment", "data_encipherment", "key_agreement", "encipher_only", "decipher_only")
    return x509.KeyUsage(digital_signature=True, key_cert_sign=ca, crl_sign=ca, **dict.fromkeys(unused, False))
