"""OpenSSL contexts that reload their files: a connection made after a file has changed uses the new content.

    context requested --files unchanged--> the same context
                      --files changed--> load --valid----> the new context from now on
                                              --invalid--> the old context; one warning for each change

So certificates are renewed by replacing their files in any order: until its key has been replaced too, a new certificate is
invalid. The check costs one stat() for each file and connection. Sessions are never resumed, because a ticket would outlive the
revocation of the certificate that it was issued for.
"""

import ssl
from collections.abc import Callable, Sequence
from datetime import UTC, datetime
from pathlib import Path
from tempfile import NamedTemporaryFile
from typing import NoReturn

import structlog

from raftkv._cluster.tls.names import Certificate, common_name, valid_for
from raftkv._cluster.tls.settings import CIPHERS, VERSIONS, TLSSettings
from raftkv.errors import ConfigError

log = structlog.get_logger(__name__)

_OTHER_USERS = 0o077
DER_SEQUENCE = b"\x30"
"""The first byte of a revocation list in DER (X.690, 8.9). No PEM file begins with it."""


class _ReloadingContext:
    """A context that is created again when one of its files changes."""

    def __init__(self, files: Sequence[Path], create: Callable[[], ssl.SSLContext]) -> None:
        """Raises ConfigError if a file is invalid at the start."""
        self._files = files
        self._create = create
        self._marks = self._file_marks()
        self._context = create()

    def context(self) -> ssl.SSLContext:
        marks = self._file_marks()
        if marks != self._marks:
            self._marks = marks
            try:
                self._context = self._create()
            except ConfigError as error:
                log.warning("changed TLS files are invalid, keeping the old ones", reason=str(error))
            else:
                log.info("TLS files reloaded", files=[str(file) for file in self._files])
        return self._context

    def _file_marks(self) -> list[tuple[int, int, int] | None]:
        return [_mark(file) for file in self._files]


class _TLSBase:
    """Common to ServerTLS and ClientTLS: settings, context, and the check of the peer's certificate."""

    def __init__(self, settings: TLSSettings, create: Callable[[TLSSettings], ssl.SSLContext]) -> None:
        self.settings = settings
        self._reloading = _ReloadingContext(settings.files, lambda: create(settings))

    def refusal(self, certificate: Certificate | None) -> str:
        """Why the peer is rejected, although its certificate is verified, as "certificate ..."; empty if it is accepted."""
        settings = self.settings
        if settings.allowed_names and common_name(certificate) not in settings.allowed_names:
            return f"certificate with the common name {common_name(certificate)!r}, which is not allowed"
        if settings.allowed_hosts and not any(valid_for(certificate, host) for host in settings.allowed_hosts):
            return "certificate that is not valid for an allowed host name"
        return ""


class ServerTLS(_TLSBase):
    """TLS for listeners."""

    def __init__(self, settings: TLSSettings) -> None:
        """Raises ConfigError if a file is unusable."""
        super().__init__(settings, _server_context)
        _warn_if_accessible(settings.key_file)
        self._alpn: tuple[ssl.SSLContext, tuple[str, ...]] | None = None

    def context(self, *protocols: str) -> ssl.SSLContext:
        """The context for the next connection, which offers `protocols` by ALPN."""
        context = self._reloading.context()
        if self._alpn != (context, protocols):
            self._alpn = (context, protocols)
            context.set_alpn_protocols(protocols)
        return context


class ClientTLS(_TLSBase):
    """TLS for outgoing connections. It presents the same certificate if the server requests one."""

    def __init__(self, settings: TLSSettings) -> None:
        """Raises ConfigError if a file is unusable."""
        super().__init__(settings, _client_context)

    def context(self) -> ssl.SSLContext:
        """The context for the next connection."""
        return self._reloading.context()


def _server_context(settings: TLSSettings) -> ssl.SSLContext:
    context = _common(ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), settings)
    context.options |= ssl.OP_NO_TICKET | ssl.OP_NO_RENEGOTIATION | ssl.OP_CIPHER_SERVER_PREFERENCE
    context.num_tickets = 0
    _warn_if_expired(settings.cert_file)  # not in clients' contexts: a node presents the same certificate there
    if settings.requires_client_cert:
        context.verify_mode = ssl.CERT_REQUIRED
        if settings.trusted_ca_file is not None:
            _load(settings, "trusted-ca-file", settings.trusted_ca_file, context.load_verify_locations)
        if settings.crl_file is not None:
            flag = "crl-file" if settings.flags else "client-crl-file"
            _load(settings, flag, settings.crl_file, lambda file: _load_crl(context, file))
            context.verify_flags |= ssl.VERIFY_CRL_CHECK_LEAF
    return context


def _load_crl(context: ssl.SSLContext, file: Path) -> None:
    """Loads a revocation list, PEM or DER. Python passes only files to OpenSSL, which reads only PEM, so DER is converted."""
    data = file.read_bytes()
    if not data.startswith(DER_SEQUENCE):
        context.load_verify_locations(file)
        return
    with NamedTemporaryFile("w", suffix=".pem") as converted:
        converted.write(ssl.DER_cert_to_PEM_cert(data).replace(" CERTIFICATE-", " X509 CRL-"))
        converted.flush()
        context.load_verify_locations(converted.name)


def _client_context(settings: TLSSettings) -> ssl.SSLContext:
    context = _common(ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), settings)
    if settings.self_signed:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    elif settings.trusted_ca_file is not None:
        _load(settings, "trusted-ca-file", settings.trusted_ca_file, context.load_verify_locations)
    else:
        context.load_default_certs(ssl.Purpose.SERVER_AUTH)
    return context


def _common(context: ssl.SSLContext, settings: TLSSettings) -> ssl.SSLContext:
    context.minimum_version = VERSIONS[settings.min_version]
    context.maximum_version = VERSIONS[settings.max_version or "TLS1.3"]
    chosen = dict.fromkeys(CIPHERS[name] for name in settings.ciphers or CIPHERS if name in CIPHERS)
    if chosen:
        context.set_ciphers(":".join(chosen))
    else:  # a list with suites of TLS 1.3 alone
        context.minimum_version = ssl.TLSVersion.TLSv1_3

    def ask_for_password() -> NoReturn:  # OpenSSL would ask at the terminal
        key = settings.key_file
        raise ConfigError(
            f"--{settings.flags}key-file: {key} is encrypted: decrypt it with openssl pkey -in {key} -out NEW_FILE"
        )

    _load(
        settings,
        "cert-file",
        settings.cert_file,
        lambda file: context.load_cert_chain(file, settings.key_file, ask_for_password),
    )
    return context


def _load(settings: TLSSettings, flag: str, file: Path, load: Callable[[Path], None]) -> None:
    """Loads a file. The error names the flag."""
    try:
        load(file)
    except FileNotFoundError as error:
        absent = file if not file.exists() else settings.key_file
        flag = flag if absent is file else "key-file"
        raise ConfigError(f"--{settings.flags}{flag}: {absent} does not exist") from error
    except ssl.SSLError as error:
        raise ConfigError(f"--{settings.flags}{flag}: {file}: {_reason(error)}") from error
    except OSError as error:
        raise ConfigError(f"--{settings.flags}{flag}: {file}: {error.strerror or error}") from error


def _reason(error: ssl.SSLError) -> str:
    """An operator's explanation for OpenSSL's reason code."""
    reason = error.reason or ("PEM_LIB" if "PEM lib" in str(error) else "")
    known = {
        "KEY_VALUES_MISMATCH": "does not match the key in the key file",
        "PEM_LIB": "the file or its key file is not in PEM format",
        "NO_START_LINE": "is not in PEM format",
        "NO_CERTIFICATE_OR_CRL_FOUND": "has no certificate in PEM format",
    }
    return known.get(reason, reason.lower().replace("_", " ") or str(error))


def _mark(file: Path) -> tuple[int, int, int] | None:
    """A value that changes whenever the file changes; None: there is no file."""
    try:
        found = file.stat()
    except OSError:
        return None
    return found.st_ino, found.st_mtime_ns, found.st_size


def _warn_if_expired(file: Path) -> None:
    """OpenSSL also loads certificates that every peer will reject."""
    from cryptography import x509  # noqa: PLC0415 (slow to import, only needed with certificates)

    try:
        end = x509.load_pem_x509_certificate(file.read_bytes()).not_valid_after_utc
    except ValueError:  # OpenSSL takes some certificates that this parser rejects
        return
    if end < datetime.now(UTC):
        log.warning("certificate has expired: replace the file, no restart is needed", file=str(file), expired=end.isoformat())


def _warn_if_accessible(file: Path) -> None:
    if file.stat().st_mode & _OTHER_USERS:
        log.warning("private key is accessible to other users", file=str(file))
