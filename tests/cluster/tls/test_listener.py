"""Handshakes with the gRPC server: accepted clients, certificates and deadlines."""

import asyncio
import ssl
import warnings
from collections.abc import AsyncIterator
from datetime import timedelta
from pathlib import Path
from typing import Any, Self

import pytest
from cryptography.hazmat.primitives.serialization import Encoding
from cryptography.x509 import load_pem_x509_crl

from raftkv._cluster.tls import ServerTLS, TLSListener, TLSSettings
from raftkv._net.wire import frame_message
from raftkv.pb.rpc import PutRequest
from raftkv.server.http2 import ServerOptions
from tests.harness.certificates import Authority, Pair, trusting
from tests.server.http2.echo import Echo
from tests.server.http2.raw import RawClient, request_headers
from tests.server.http2.running import LOOPBACK, SECONDS, Running

BODY = frame_message(PutRequest(value=b"hello").SerializeToString())


class RunningServer:
    """A running server with the TLS settings of a test."""

    def __init__(self, authority: Authority, *, options: dict[str, Any] | None = None, **rules: Any) -> None:
        self.pair = authority.issue("server")
        rules.setdefault("trusted_ca_file", authority.cert)
        self.tls = ServerTLS(TLSSettings(cert_file=self.pair.cert, key_file=self.pair.key, **rules))
        self.running = Running(Echo(), tls=self.tls, **(options or {}))

    async def __aenter__(self) -> Self:
        await self.running.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.running.stop()

    async def accepts(self, context: ssl.SSLContext) -> bool:
        """Whether a call succeeds."""
        try:
            async with RawClient(self.running.port, context) as client:
                return (await client.ask(request_headers(), BODY)).status == (0, "")
        except OSError, KeyError:  # the server closes the connection at once, so there is no status
            return False

    async def shown(self, authority: Authority) -> int:
        """Returns the serial number of the server's certificate."""
        context = client_context(authority, authority.issue("viewer"))
        _, writer = await asyncio.open_connection(LOOPBACK, self.running.port, ssl=context)
        certificate = writer.get_extra_info("peercert")
        writer.close()
        return int(certificate["serialNumber"], 16)


def client_context(authority: Authority, pair: Pair | None = None) -> ssl.SSLContext:
    context = trusting(authority.cert)
    context.set_alpn_protocols(["h2"])
    if pair is not None:
        context.load_cert_chain(pair.cert, pair.key)
    return context


async def test_a_client_certificate_of_the_trusted_authority_is_accepted(authority: Authority) -> None:
    async with RunningServer(authority) as server:
        assert await server.accepts(client_context(authority, authority.issue("alice", hosts=())))
        assert server.running.echo.calls[0].identity == "alice"


async def test_a_missing_or_invalid_client_certificate_is_rejected(authority: Authority, other_authority: Authority) -> None:
    expired = authority.issue("expired", valid=-timedelta(minutes=1))
    async with RunningServer(authority) as server:
        assert not await server.accepts(client_context(authority))
        assert not await server.accepts(client_context(authority, other_authority.issue("mallory")))
        assert not await server.accepts(client_context(authority, expired))
        assert await server.accepts(client_context(authority, authority.issue("alice")))
    assert server.running.server.connections == 0


async def test_common_names_are_users_only_if_the_server_trusts_them(authority: Authority) -> None:
    async with RunningServer(authority, options={"trust_common_names": False}) as server:
        assert await server.accepts(client_context(authority, authority.issue("alice")))
        assert server.running.echo.calls[0].identity == ""


@pytest.mark.parametrize("encoding", [Encoding.PEM, Encoding.DER])
async def test_a_revoked_certificate_is_rejected_from_the_next_connection_on(authority: Authority, encoding: Encoding) -> None:
    alice, bob = authority.issue("alice"), authority.issue("bob")

    def revoke(*pairs: Pair) -> Path:
        file = authority.revoke(*pairs)
        file.write_bytes(load_pem_x509_crl(file.read_bytes()).public_bytes(encoding))
        return file

    async with RunningServer(authority, crl_file=revoke(bob)) as server:
        assert await server.accepts(client_context(authority, alice))
        assert not await server.accepts(client_context(authority, bob))
        revoke(alice, bob)
        assert not await server.accepts(client_context(authority, alice))


@pytest.mark.parametrize(
    ("rule", "name", "hosts", "welcome"),
    [
        ({"allowed_names": ("a", "b")}, "b", ("x.test",), True),
        ({"allowed_names": ("a", "b")}, "c", ("a",), False),
        ({"allowed_hosts": ("x.test", "10.0.0.1")}, "c", ("10.0.0.1",), True),
        ({"allowed_hosts": ("x.test",)}, "x.test", ("y.test",), False),
    ],
)
async def test_only_allowed_names_are_accepted(
    authority: Authority, rule: dict[str, Any], name: str, hosts: tuple[str, ...], *, welcome: bool
) -> None:
    async with RunningServer(authority, **rule) as server:
        assert await server.accepts(client_context(authority, authority.issue(name, hosts=hosts))) is welcome


async def test_a_new_certificate_is_used_without_a_restart(authority: Authority) -> None:
    async with RunningServer(authority) as server:
        old = await server.shown(authority)
        fresh = authority.issue("fresh")
        server.pair.cert.write_bytes(fresh.cert.read_bytes())  # the key is not replaced yet
        assert await server.shown(authority) == old
        server.pair.key.write_bytes(fresh.key.read_bytes())
        assert await server.shown(authority) != old
        server.pair.cert.unlink()
        assert await server.shown(authority) != old


async def test_a_new_authority_replaces_the_old_one(authority: Authority, other_authority: Authority) -> None:
    async with RunningServer(authority) as server:
        ours, theirs = authority.issue("ours"), other_authority.issue("theirs")
        both = authority.cert.read_bytes()
        clients = client_context(authority, ours), client_context(authority, theirs)
        assert [await server.accepts(client) for client in clients] == [True, False]
        authority.cert.write_bytes(both + other_authority.cert.read_bytes())
        assert [await server.accepts(client) for client in clients] == [True, True]
        authority.cert.write_bytes(other_authority.cert.read_bytes())
        assert [await server.accepts(client) for client in clients] == [False, True]


async def test_old_versions_of_tls_are_rejected(authority: Authority) -> None:
    context = client_context(authority, authority.issue("alice"))
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", DeprecationWarning)
        context.minimum_version = context.maximum_version = ssl.TLSVersion.TLSv1_1
    context.set_ciphers("ALL:@SECLEVEL=0")
    async with RunningServer(authority) as server:
        assert not await server.accepts(context)


@pytest.mark.parametrize("newest", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
async def test_the_oldest_version_can_be_chosen(authority: Authority, newest: ssl.TLSVersion) -> None:
    context = client_context(authority, authority.issue("alice"))
    context.maximum_version = newest
    async with RunningServer(authority, min_version="TLS1.3") as server:
        assert await server.accepts(context) is (newest is ssl.TLSVersion.TLSv1_3)


async def test_ciphers_can_be_chosen(authority: Authority) -> None:
    context = client_context(authority, authority.issue("alice"))
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    async with RunningServer(authority, ciphers=("TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384",)) as server:
        assert await server.accepts(context)
        context.set_ciphers("ECDHE-ECDSA-AES128-GCM-SHA256")
        assert not await server.accepts(context)


async def test_sessions_are_not_resumed_so_that_no_ticket_outlives_a_revocation(authority: Authority) -> None:
    context = client_context(authority, authority.issue("alice"))
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    async with RunningServer(authority) as server:
        _, writer = await asyncio.open_connection(LOOPBACK, server.running.port, ssl=context)
        session = writer.get_extra_info("ssl_object").session
        assert session is None or not session.has_ticket
        writer.close()


@pytest.fixture
async def stalled(authority: Authority) -> AsyncIterator[RunningServer]:
    async with RunningServer(authority, options={"handshake_seconds": 1.0, "max_handshakes": 3}) as server:
        yield server


@pytest.mark.slow
async def test_stalled_handshakes_are_counted_and_end(authority: Authority, stalled: RunningServer) -> None:
    limiter = stalled.running.server._limiter
    connections = [await asyncio.open_connection(LOOPBACK, stalled.running.port) for _ in range(5)]
    async with asyncio.timeout(SECONDS):
        ends = await asyncio.gather(*(reader.read() for reader, _ in connections), return_exceptions=True)
    assert all(end == b"" or isinstance(end, ConnectionError) for end in ends)
    assert limiter.handshakes == len(limiter) == 0
    assert await stalled.accepts(client_context(authority, authority.issue("alice")))
    for _, writer in connections:
        writer.close()


def test_the_number_of_concurrent_handshakes_is_limited() -> None:
    async def scenario() -> None:
        running = Running(Echo(), max_handshakes=2)
        limiter = running.server._limiter
        tls: Any = object()
        first, second = limiter.new_connection(tls), limiter.new_connection(tls)
        assert first is not None
        assert second is not None
        assert limiter.new_connection(tls) is None
        first.release()
        first.release()
        assert limiter.handshakes == len(limiter) == 1
        assert limiter.new_connection(tls) is not None

    asyncio.run(scenario())


def test_limits_of_the_server_are_positive() -> None:
    assert ServerOptions().max_handshakes < ServerOptions().max_connections


async def test_an_unforeseen_error_in_a_handshake_ends_one_connection(authority: Authority) -> None:
    pair = authority.issue("server")
    tls = ServerTLS(TLSSettings(cert_file=pair.cert, key_file=pair.key))
    released: asyncio.Queue[None] = asyncio.Queue()

    class Visitor(asyncio.Protocol):
        handshake: asyncio.Task[None] | None = None

        def connection_made(self, _: asyncio.BaseTransport) -> None:
            """The connection is accepted."""

        def release(self) -> None:
            released.put_nowait(None)

    async with asyncio.TaskGroup() as tasks, asyncio.timeout(SECONDS):
        # ALPN names must be ASCII: this raises UnicodeError when a connection gets its context
        listener = TLSListener(tls, Visitor, tasks.create_task, handshake_seconds=SECONDS, protocols=("é",))
        port = await listener.open(LOOPBACK, 0)
        reader, writer = await asyncio.open_connection(LOOPBACK, port)
        await released.get()
        assert await reader.read() == b""
        writer.close()
        await listener.close()
