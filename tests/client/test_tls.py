"""TLS connections: trusted authorities, client certificates and error texts."""

import socket
import ssl
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.serialization import BestAvailableEncryption, Encoding, PrivateFormat, load_pem_private_key

from raftkv.client import BlockingClient, Client, TLSConfig
from raftkv.client.transport.channel import UnaryCall
from raftkv.client.transport.connection import ConnectionOptions
from raftkv.client.transport.endpoint import parse_endpoint
from raftkv.client.transport.http2 import DialOptions, Http2Channel
from raftkv.embed.process import Process
from raftkv.errors import ConfigError, ConnectError, ConnectionBrokenError
from raftkv.testing.ports import Ports
from raftkv_chaos.rigs.etcd import ETCD
from tests.client.scripted import Request, ScriptedServer

CERTIFICATES = Path(__file__).parent / "certificates"
CA, SERVER, CLIENT, STRANGER = (CERTIFICATES / f"{name}.pem" for name in ("ca", "server", "client", "stranger"))


def server_context(*protocols: str) -> ssl.SSLContext:
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(SERVER)
    context.set_alpn_protocols(protocols)
    return context


def echo(request: Request) -> None:
    request.respond(request.body)


async def ask(endpoint: str, tls: TLSConfig, body: bytes = b"hello") -> bytes:
    connection = ConnectionOptions(max_message_bytes=1 << 24, keepalive_after=60.0, keepalive_timeout=60.0)
    options = DialOptions(timeout=60.0, tls=tls.context(), server_name=tls.server_name, connection=connection)
    channel = Http2Channel(parse_endpoint(endpoint, tls=True), options)
    try:
        return (await channel.unary(UnaryCall("/test.Service/Method", body))).body
    finally:
        await channel.close()


async def refusal(endpoint: str, tls: TLSConfig) -> str:
    with pytest.raises(ConnectionBrokenError) as caught:
        await ask(endpoint, tls)
    assert not caught.value.sent
    return caught.value.reason


async def test_server_of_a_known_authority_is_trusted() -> None:
    async with ScriptedServer(echo, tls=server_context("h2")) as server:
        assert await ask(server.endpoint, TLSConfig(ca_file=CA), bytes(1 << 20)) == bytes(1 << 20)
        assert await ask(server.endpoint.replace("127.0.0.1", "localhost"), TLSConfig(ca_file=CA)) == b"hello"
        assert await ask(server.endpoint, TLSConfig(ca_file=CA, server_name="node.test")) == b"hello"


async def test_server_of_an_unknown_authority_is_rejected() -> None:
    async with ScriptedServer(echo, tls=server_context("h2")) as server:
        reason = await refusal(server.endpoint, TLSConfig(ca_file=STRANGER))
        assert reason.startswith("TLS: unable to get local issuer certificate: name its authority with --cacert")
        assert (await refusal(server.endpoint, TLSConfig())).startswith("TLS: ")
        assert await ask(server.endpoint, TLSConfig(verify=False)) == b"hello"


async def test_server_with_another_name_is_rejected() -> None:
    async with ScriptedServer(echo, tls=server_context("h2")) as server:
        reason = await refusal(server.endpoint, TLSConfig(ca_file=CA, server_name="other.test"))
    assert "Hostname mismatch, certificate is not valid for 'other.test'" in reason


async def test_server_without_http2_is_reported() -> None:
    async with ScriptedServer(echo, tls=server_context("http/1.1")) as server:
        assert (await refusal(server.endpoint, TLSConfig(ca_file=CA))).startswith("no gRPC server listens there")


async def test_server_in_plain_text_is_reported_with_the_correct_endpoint() -> None:
    async with ScriptedServer(echo) as server:
        reason = await refusal(server.endpoint, TLSConfig(ca_file=CA))
    assert reason == f"the server speaks plain text: write http://{server.endpoint} and leave the TLS options out"


@pytest.mark.builtin_transport
async def test_server_with_tls_is_reported_with_the_correct_endpoint() -> None:
    async with (
        ScriptedServer(echo, tls=server_context("h2")) as server,
        Client(server.endpoint, timeout=60.0, dial_timeout=60.0, wait_for_ready=False) as client,
    ):
        with pytest.raises(ConnectError) as caught:
            await client.status()
    assert caught.value.reasons == {server.endpoint: f"the server speaks TLS: write https://{server.endpoint}"}


async def test_required_client_certificate_is_reported() -> None:
    context = server_context("h2")
    context.verify_mode = ssl.CERT_REQUIRED
    context.load_verify_locations(CA)
    async with ScriptedServer(echo, tls=context) as server:
        assert await ask(server.endpoint, TLSConfig(ca_file=CA, cert_file=CLIENT)) == b"hello"
        assert "client certificate" in await refusal(server.endpoint, TLSConfig(ca_file=CA))


def test_endpoints_with_https_are_encrypted_without_further_options() -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor() as threads:
        endpoint = f"https://127.0.0.1:{listener.getsockname()[1]}"
        with BlockingClient(endpoint, timeout=60.0, dial_timeout=60.0) as client:
            threads.submit(client.status)
            connection, _ = listener.accept()
            with connection:
                assert connection.recv(1) == b"\x16"  # a TLS handshake


@pytest.mark.parametrize(
    "files", [{"ca_file": "absent.pem"}, {"cert_file": "absent.pem"}, {"ca_file": __file__}, {"cert_file": str(CA)}]
)
def test_invalid_file_is_reported_at_once(files: dict[str, str]) -> None:
    with pytest.raises(ConfigError, match=next(iter(files.values()))):
        Client(tls=TLSConfig(**files))  # type: ignore[arg-type]  # all of these options are file names


def test_invalid_file_is_named_with_its_option(tmp_path: Path) -> None:
    encrypted = tmp_path / "encrypted.pem"
    key = load_pem_private_key(CLIENT.read_bytes(), None)
    encrypted.write_bytes(key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, BestAvailableEncryption(b"abc")))
    for files, error_text in (
        (
            {"ca_file": CA, "cert_file": CLIENT, "key_file": "absent.pem"},
            "the key absent.pem (--key, RAFTKV_KEY): No such file",
        ),
        ({"ca_file": tmp_path, "cert_file": CLIENT}, f"the CA file {tmp_path} (--cacert, RAFTKV_CACERT): Is a directory"),
        ({"cert_file": CLIENT, "key_file": SERVER}, f"the certificate {CLIENT} (--cert, RAFTKV_CERT): it does not fit the key"),
        ({"cert_file": CLIENT, "key_file": __file__}, f"the key {__file__} (--key, RAFTKV_KEY): it contains no private key"),
        ({"cert_file": CLIENT, "key_file": encrypted}, f"the key {encrypted} is encrypted: decrypt it with openssl pkey"),
    ):
        with pytest.raises(ConfigError) as caught:
            TLSConfig(**files).context()  # type: ignore[arg-type]  # all of these options are file names
        assert error_text in str(caught.value)


def test_key_without_its_certificate_is_rejected() -> None:
    with pytest.raises(ConfigError, match="without its certificate"):
        TLSConfig(key_file=CLIENT)


@pytest.fixture
def guarded_etcd(tmp_path: Path) -> Iterator[str]:
    """An etcd that takes only clients whose certificate it can verify."""
    with Ports() as ports:
        port = ports.take()
        url, peer = f"https://127.0.0.1:{port}", f"http://127.0.0.1:{ports.take()}"
        options = {
            "data-dir": str(tmp_path / "data"),
            "listen-client-urls": url,
            "advertise-client-urls": url,
            "listen-peer-urls": peer,
            "initial-advertise-peer-urls": peer,
            "initial-cluster": f"default={peer}",
            "cert-file": str(SERVER),
            "key-file": str(SERVER),
            "trusted-ca-file": str(CA),
            "client-cert-auth": "true",
            "unsafe-no-fsync": "true",
        }
        process = Process("etcd", [str(ETCD), *(f"--{name}={value}" for name, value in options.items())], log=tmp_path / "log")
        process.start()
        try:
            yield f"127.0.0.1:{port}"
        finally:
            process.end()


@pytest.mark.slow
def test_client_needs_a_certificate(guarded_etcd: str) -> None:
    known = TLSConfig(ca_file=CA, cert_file=CLIENT)
    with BlockingClient(guarded_etcd, tls=known, timeout=30.0) as client:
        client.put("k", "v")
        assert client.get("k") is not None
        assert client.sync_endpoints() == (guarded_etcd,)
        assert client.get("k") is not None
    nobody = BlockingClient(guarded_etcd, tls=TLSConfig(ca_file=CA), wait_for_ready=False)
    with nobody, pytest.raises(ConnectError, match=r"TLS|closed"):
        nobody.get("k")
