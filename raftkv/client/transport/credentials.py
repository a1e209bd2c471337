"""Authenticates a client: gets a token for a user and password, renews it, and repeats calls and streams that were rejected
because of it.

    no token --authenticate--> token --"invalid auth token", "revision of auth store is old", "user name is empty"--> no token

The server sends these three errors (TOKEN_ERRORS) before it does anything, so the call is repeated with a new token. If many calls
get them at the same time, only one authenticates. A cluster without authentication issues no token, and needs none.
A password file is read again only after a rejected login, so it may get a new password before the cluster does. If it gets it
later, a client that has logged in before retries as in an outage.

`TLSConfig` has the certificates of the client and of the authorities that it trusts.
"""

import asyncio
import os
import ssl
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from os import PathLike
from typing import Any, NoReturn

from raftkv._runtime.setting_text import MAX_PASSWORD_BYTES, has_stray_text
from raftkv.client.transport.channel import CallResult, Metadata, StreamCall, error_of
from raftkv.errors import (
    AuthFailedError,
    AuthOldRevisionError,
    ConfigError,
    ConnectError,
    ConnectionBrokenError,
    InvalidAuthTokenError,
    RaftKVError,
    RequestError,
    UserEmptyError,
)
from raftkv.recipes.log import ClientLogger

TOKEN_HEADER = b"token"
MAX_RENEWALS = 5
"""For one call. More rejections than this have another reason than an old token."""
TOKEN_ERRORS = (InvalidAuthTokenError, AuthOldRevisionError, UserEmptyError)


def read_password(path: str | PathLike[str], option: str) -> str:
    """Returns the only line of a file. Raises ConfigError, which begins with `option`."""
    try:
        with open(path, encoding="utf-8-sig") as file:  # noqa: PTH123 (pathlib loads slowly)
            password = file.read(1024).strip("\r\n")
    except OSError as error:
        raise ConfigError(f"{option}: cannot read {path}: {error.strerror}") from None
    except UnicodeError:
        raise ConfigError(f"{option}: cannot read {path}: save the file as UTF-8") from None
    if not 0 < len(password.encode()) <= MAX_PASSWORD_BYTES or not password.isprintable():
        raise ConfigError(f"{option}: {path} must have one line of 1 to {MAX_PASSWORD_BYTES} bytes")
    return password


class OutdatedPasswordError(AuthFailedError):
    """The password of a file is no longer valid. The file may get the new one at any moment."""

    retryable = True


class Credentials:
    """The user and the current token of one dispatcher."""

    def __init__(self, user: str, password: str, password_file: str | None = None) -> None:
        self.user = user
        self.password = password
        self._password_file = password_file
        self._has_logged_in = False
        self._token: str | None = None
        self._authenticating = asyncio.Lock()

    async def metadata(self, authenticate: Callable[[], Awaitable[str]]) -> Metadata:
        """Returns the authentication metadata of a call. `authenticate` returns a token, or "" if authentication is disabled."""
        if self._token is None:
            async with self._authenticating:
                if self._token is None:
                    self._token = await self._log_in(authenticate)
                    self._has_logged_in = True
        return _token_metadata(self._token)

    async def _log_in(self, authenticate: Callable[[], Awaitable[str]]) -> str:
        while True:
            try:
                return await authenticate()
            except AuthFailedError as rejection:
                if self._password_file is None:
                    raise
                rejected, cause = self.password, f"{self._password_file} lacks the current password of {self.user}"
                try:  # on the loop, as TLS files are, because executors accept no work after the main thread has ended
                    self.password = read_password(self._password_file, "password file")
                except ConfigError as error:  # as while a program rewrites it
                    cause = str(error)
                if self.password == rejected:
                    cause += "; its blanks, quotes and comments count" if has_stray_text(rejected) else ""
                    kind = OutdatedPasswordError if self._has_logged_in else AuthFailedError
                    raise kind(f"{rejection}: {cause}") from None

    @property
    def cached_metadata(self) -> Metadata | None:
        """The authentication metadata with the current token; None: there is no token yet."""
        return None if self._token is None else _token_metadata(self._token)

    def forget_rejected(self, failure: RaftKVError, sent: Metadata) -> bool:
        """Forgets the token if `failure` shows that it is invalid. Returns whether the call may succeed with a new one.

        `sent`: the authentication metadata of the call. If another call has already got a new token, that one stays.
        """
        if not isinstance(failure, TOKEN_ERRORS):
            return False
        if self._token is None or sent == _token_metadata(self._token):
            self._token = None
        return True

    def forget(self) -> None:
        """Forgets the token."""
        self._token = None


def _token_metadata(token: str) -> Metadata:
    return ((TOKEN_HEADER, token.encode()),) if token else ()


# --- streams


class AuthenticatedStream:
    """A `StreamCall` that is opened again if its token has expired. Call `open` first.

    The server rejects a stream with an invalid token before it does anything, but only after the stream was opened. So messages
    are kept until the first response, and sent again on another stream with a new token.

        opened --first response--> in use         later rejections go to the caller
          |  ^
          |  '-- opened again, all messages sent again
          '--"invalid auth token", ...--'

    Args:
        credentials: The credentials of the client.
        identify: Returns authentication metadata with the current token.
        connect: Opens a stream with this metadata, always at the same endpoint.
    """

    def __init__(
        self,
        credentials: Credentials,
        identify: Callable[[], Awaitable[Metadata]],
        connect: Callable[[Metadata], Awaitable[StreamCall]],
    ) -> None:
        self._credentials = credentials
        self._identify = identify
        self._connect = connect
        self._identity: Metadata = ()
        self._stream: StreamCall
        self._sent: list[bytes] | None = []
        """The messages to send again on another stream; None: the server has responded, so they are not needed."""
        self._renewals = 0
        self._ended = False
        self._cancelled = False

    async def open(self) -> None:
        """Opens the first stream. Raises ConnectError, ConnectionBrokenError, RequestError."""
        self._stream = await self._connected()

    async def send(self, body: bytes) -> None:
        if self._sent is None:
            await self._stream.send(body)
            return
        self._sent.append(body)
        await _send_until_rejected(self._stream, body)

    async def receive(self) -> bytes | None:
        while True:
            message = await self._stream.receive()
            if message is None and self._sent is not None and await self._renew(self._sent):
                continue
            self._sent = None
            return message

    @property
    def has_old_token(self) -> bool:
        """Whether the client has got another token since the stream was opened."""
        return self._credentials.cached_metadata not in (None, self._identity)

    @property
    def result(self) -> CallResult | None:
        return self._stream.result

    @property
    def headers(self) -> Sequence[tuple[bytes, bytes]]:
        return self._stream.headers

    def end(self) -> None:
        self._ended = True
        self._stream.end()

    def cancel(self) -> None:
        self._cancelled = True
        self._stream.cancel()

    async def _renew(self, sent: list[bytes]) -> bool:
        """Opens another stream with a new token, if that may help. Returns whether it did."""
        result = self._stream.result
        if result is None or not result.code or self._renewals == MAX_RENEWALS:
            return False
        if not self._credentials.forget_rejected(error_of(result), self._identity):
            return False
        self._renewals += 1
        try:
            stream = await self._connected()
        except RequestError:
            return False  # the user itself is rejected, so the first error stands
        except ConnectError as error:
            raise ConnectionBrokenError("authentication", str(error), sent=False) from error
        try:
            for body in sent:  # the list may grow meanwhile
                await _send_until_rejected(stream, body)
        except BaseException:
            stream.cancel()
            raise
        self._stream = stream
        if self._ended:
            stream.end()
        if self._cancelled:
            stream.cancel()
        return True

    async def _connected(self) -> StreamCall:
        self._identity = await self._identify()
        return await self._connect(self._identity)


async def _send_until_rejected(stream: StreamCall, body: bytes) -> None:
    """Sends a message. If the server has rejected the stream, does nothing: `receive` reports that. Raises ConnectionBrokenError."""
    try:
        await stream.send(body)
    except ConnectionBrokenError:
        if stream.result is None:
            raise


# --- TLS

UNKNOWN_AUTHORITY = {18, 19, 20, 21}
"""OpenSSL's X509_V_ERR codes for a certificate whose issuer is not trusted."""
_LOG = ClientLogger("connection")


@dataclass(frozen=True, slots=True, kw_only=True)
class TLSConfig:
    """The files for TLS connections. Without `ca_file`, the system's certificate authorities are trusted.

    A client reads the files again when they have changed, so new connections use a renewed certificate.
    """

    ca_file: str | PathLike[str] | None = None
    """PEM file with the trusted certificate authorities; None: the system's."""
    cert_file: str | PathLike[str] | None = None
    """PEM file with this client's certificate chain, for servers that request one."""
    key_file: str | PathLike[str] | None = None
    """PEM file with the private key of `cert_file`; None: the key is in `cert_file`."""
    server_name: str | None = None
    """The name that the server's certificate must contain; None: the host of the endpoint."""
    verify: bool = True
    """False accepts any certificate, so an attacker on the network can read and change all traffic."""

    def __post_init__(self) -> None:
        if self.key_file is not None and self.cert_file is None:
            raise ConfigError("a TLS key without its certificate: set cert_file (--cert, RAFTKV_CERT), too")

    def context(self) -> ssl.SSLContext:
        """Creates the SSL context for HTTP/2 (RFC 9113, 3.2: ALPN h2). Raises ConfigError if a file is invalid."""
        with _named("the CA file", "--cacert, RAFTKV_CACERT", self.ca_file):
            context = ssl.create_default_context(cafile=self.ca_file)
        # Python 3.13 sets this flag, and then rejects certificates without a key identifier, which etcd's clients accept.
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT
        if self.cert_file is not None:
            key_file = self.key_file or self.cert_file

            def reject_encrypted_key() -> NoReturn:  # otherwise OpenSSL would ask for a password at the terminal
                raise ConfigError(f"the key {key_file} is encrypted: decrypt it with openssl pkey -in {key_file} -out NEW_FILE")

            with _named("the key", "--key, RAFTKV_KEY", key_file), open(key_file, "rb") as key:  # noqa: PTH123   # pathlib loads slowly
                if b"PRIVATE KEY-----" not in key.read():  # OpenSSL's error does not name the file
                    raise OSError("it contains no private key in PEM format")
            with _named("the certificate", "--cert, RAFTKV_CERT", self.cert_file):
                context.load_cert_chain(self.cert_file, self.key_file, reject_encrypted_key)
        if not self.verify:
            context.check_hostname = False
            context.verify_mode = ssl.CERT_NONE
        context.set_alpn_protocols(["h2"])
        return context


class ReloadingTLS:
    """The SSL context for the current content of a TLSConfig's files. Any thread may use it.

    Invalid files leave the last valid context in use, so a certificate and its key can be replaced in any order. `raftkv._cluster.tls` does
    the same for servers; it is too slow to import for a client.
    """

    def __init__(self, config: TLSConfig) -> None:
        """Raises ConfigError if a file is invalid."""
        files = {"ca_file": config.ca_file, "cert_file": config.cert_file, "key_file": config.key_file}
        self._files: dict[str, Any] = {name: os.path.abspath(file) for name, file in files.items() if file}  # noqa: PTH100   # pathlib loads slowly
        self.config = replace(config, **self._files)
        """With absolute paths, because the program may change its directory."""
        self._marks = self._file_marks()
        self._context = config.context()

    def context(self) -> ssl.SSLContext:
        """The context for the next connection. Costs one stat() for each file."""
        if (marks := self._file_marks()) != self._marks:
            try:
                self._context = self.config.context()
            except ConfigError as error:
                _LOG.warning("changed TLS files are invalid, keeping the old ones: %s", error)
            else:
                _LOG.info("TLS files reloaded")
            self._marks = marks
        return self._context

    def _file_marks(self) -> dict[str, tuple[int, int, int]]:
        """A value that changes whenever a file changes."""
        marks = {}
        for name, file in self._files.items():
            with suppress(OSError):
                found = os.stat(file)  # noqa: PTH116   # as above
                marks[name] = found.st_ino, found.st_ctime_ns, found.st_size
        return marks


@contextmanager
def _named(kind: str, settings: str, file: str | PathLike[str] | None) -> Iterator[None]:
    """Turns errors of the block into a ConfigError that names the file."""
    try:
        yield
    except OSError as error:  # also ssl.SSLError
        reason = "it does not fit the key" if "KEY_VALUES_MISMATCH" in str(error) else error.strerror or error
        raise ConfigError(f"{kind} {file} ({settings}): {reason}") from error


def reason_of(error: ssl.SSLError) -> str:
    """The reason of a TLS failure in one line, with advice if possible. An ALERT is the server's last message."""
    if isinstance(error, ssl.SSLCertVerificationError):
        advice = (
            ": name its authority with --cacert, or TLSConfig(ca_file=...)" if error.verify_code in UNKNOWN_AUTHORITY else ""
        )
        return f"TLS: {error.verify_message}{advice}"
    _, alert, complaint = (error.reason or "").partition("ALERT_")
    complaint = complaint.lower().replace("_", " ")
    if complaint == "certificate required":
        return "TLS: the server requires a client certificate: give one with --cert and --key, or TLSConfig(cert_file=...)"
    if alert and ("certificate" in complaint or complaint == "unknown ca"):
        return f"TLS: the server does not accept this client's certificate: {complaint}"
    return f"TLS: {(error.reason or str(error) or 'the handshake failed').lower().replace('_', ' ')}"
