"""Opens connections to members, in plain text or with TLS, as their URLs specify."""

import asyncio
import ssl
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from ipaddress import ip_address
from socket import gaierror

import structlog

from raftkv._cluster.tls import ClientTLS
from raftkv._net import dns
from raftkv.errors import PeerError
from raftkv.server.peer.address import Address
from raftkv.server.peer.greeting import HELLO_TIMEOUT_S, tune

log = structlog.get_logger(__name__)

SLOW_DNS_S = 1.0
SLOW_DNS_REMEDY = "check the name servers in /etc/resolv.conf"
NO_TLS = frozenset({"WRONG_VERSION_NUMBER", "HTTP_REQUEST", "PACKET_LENGTH_TOO_LONG"})
"""OpenSSL's reasons for a response in plain text."""


class PeerNotListeningError(PeerError):
    """Nothing accepts connections at a URL. Its node may not have started yet."""


class Dialler:
    """Opens connections. Every method raises PeerError, and nothing else, if a member cannot be reached."""

    def __init__(self, client_tls: ClientTLS | None) -> None:
        """`client_tls`: for https:// URLs; None if there are no certificates."""
        self._tls = client_tls

    async def connect(self, url: str, protocol: asyncio.Protocol) -> asyncio.Transport:
        """Connects `protocol` to the member at a URL, and checks the member's certificate."""
        address = Address.of(url)
        context = self._context(url) if address.uses_tls(self._tls) else None
        try:
            transport = await connect(address, context, protocol)
        except Exception as error:  # resolvers, sockets and OpenSSL raise more than OSError
            raise _unreachable(url, error) from error
        try:
            self._check(transport)
            tune(transport)
        except (OSError, PeerError) as error:
            transport.abort()
            raise PeerError(str(error)) from error
        return transport

    async def open(self, url: str) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        """As `connect`, but returns a reader and a writer."""
        return await open_streams(partial(self.connect, url))

    def _context(self, url: str) -> ssl.SSLContext:
        if self._tls is None:
            raise PeerError(f"{url} needs TLS, and this node has no --peer-cert-file")
        return self._tls.context()

    def _check(self, transport: asyncio.BaseTransport) -> None:
        if transport.get_extra_info("ssl_object") is not None and self._tls is not None:
            reason = self._tls.refusal(transport.get_extra_info("peercert"))
            if reason:
                raise PeerError(f"it shows a {reason}")


async def connect(address: Address, context: ssl.SSLContext | None, protocol: asyncio.Protocol) -> asyncio.Transport:
    """Connects to the first IP address that accepts. DNS does not count towards the timeout. Raises OSError, ValueError."""
    loop = asyncio.get_running_loop()
    *preferred, last = await _resolve(address)
    name = address.host if context else None

    async def attempt(host: str) -> asyncio.Transport:
        transport, _ = await loop.create_connection(lambda: protocol, host, address.port, ssl=context, server_hostname=name)
        return transport

    async with asyncio.timeout(HELLO_TIMEOUT_S):
        for host in preferred:
            try:
                return await attempt(host)
            except ssl.SSLError:
                raise
            except OSError:
                continue
        return await attempt(last)


async def open_streams(
    connect_protocol: Callable[[asyncio.Protocol], Awaitable[asyncio.Transport]],
) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """Returns a reader and a writer for the connection that the function opens."""
    loop = asyncio.get_running_loop()
    reader = asyncio.StreamReader(loop=loop)
    protocol = asyncio.StreamReaderProtocol(reader, loop=loop)
    return reader, asyncio.StreamWriter(await connect_protocol(protocol), protocol, reader, loop)


async def _resolve(address: Address) -> list[str]:
    with suppress(ValueError):
        return [str(ip_address(address.host))]
    began_here = not dns.is_unresolved(address.host, address.port)  # one warning for each lookup
    warn = partial(log.warning, "slow DNS lookup of a peer", host=address.host, remedy=SLOW_DNS_REMEDY)
    warning = asyncio.get_running_loop().call_later(SLOW_DNS_S, warn if began_here else lambda: None)
    try:
        return [dns.host_of(family, found) for family, found in await dns.look_up(address.host, address.port)]
    finally:
        warning.cancel()


def _unreachable(url: str, error: Exception) -> PeerError:
    """Describes the error so that an operator can act on it."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return PeerError(f"its certificate was rejected: {error.verify_message}")
    if isinstance(error, ssl.SSLError):
        if error.reason in NO_TLS:
            return PeerError("it does not speak TLS, but its peer URL begins with https://")
        return PeerError((error.reason or str(error)).lower().replace("_", " "))
    if isinstance(error, gaierror):
        return PeerError(f"cannot reach {url}: DNS lookup failed: {error}")
    if isinstance(error, OSError):  # TimeoutError is an OSError
        return PeerNotListeningError(f"cannot reach {url}: {str(error) or 'no response'}")
    return PeerError(f"cannot reach {url}: {str(error) or type(error).__name__}")
