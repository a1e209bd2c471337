"""Certificates, and OpenSSL's real handshake in memory. The data that follows is not encrypted."""

import atexit
import shutil
import ssl
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from functools import cache
from pathlib import Path
from tempfile import mkdtemp

from raftkv._cluster.tls.authority import Authority
from raftkv._cluster.tls.contexts import ServerTLS
from raftkv._cluster.tls.settings import TLSSettings

_FLIGHTS = 3


class Certificates:
    """`trusted/` and `other/` each have an authority `ca`, a `member` for the name `raftkv`, and a `user`."""

    def __init__(self) -> None:
        self.folder = Path(mkdtemp(prefix="raftkv-sim-"))
        atexit.register(shutil.rmtree, self.folder, ignore_errors=True)
        for name in ("trusted", "other"):
            authority = Authority(self.folder / name, datetime(2020, 1, 1, tzinfo=UTC), timedelta(days=36500))
            authority.create()
            authority.issue_member("member", ["raftkv"])
            authority.issue_client("user")
        cert, key, ca = (self.folder / "trusted" / name for name in ("member.pem", "member.key.pem", "ca.pem"))
        settings = TLSSettings(cert_file=cert, key_file=key, trusted_ca_file=ca)
        self.server, self.without_http2 = ServerTLS(settings).context("h2"), ServerTLS(settings).context("http/1.1")
        """Both require a client certificate."""


certificates = cache(Certificates)
"""Call it outside of a simulated process first, where it would take random numbers from the seed."""


def handshake(
    context: ssl.SSLContext, host: str | None, server: ssl.SSLContext | bytes
) -> tuple[ssl.SSLObject, ssl.SSLError | None]:
    """Returns the client's end, and the error of its first read: TLS 1.3 rejects a client's certificate after the handshake.

    `server`: its context, or the response of a server without TLS. Raises ssl.SSLError.
    """
    to_client, to_server = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = context.wrap_bio(to_client, to_server, server_hostname=host)
    accepted = None if isinstance(server, bytes) else server.wrap_bio(to_server, to_client, server_side=True)
    to_client.write(server if isinstance(server, bytes) else b"")
    for _ in range(_FLIGHTS):
        with suppress(ssl.SSLWantReadError):
            client.do_handshake()
        if accepted is not None:
            with suppress(ssl.SSLError):  # the client gets an alert
                accepted.do_handshake()
    try:
        with suppress(ssl.SSLWantReadError):
            client.read()
    except ssl.SSLError as alert:
        return client, alert
    return client, None
