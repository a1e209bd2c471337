"""Valid and invalid TLS settings, and the flags in the error texts."""

from datetime import timedelta
from pathlib import Path
from ssl import TLSVersion
from typing import Any

import pytest
from cryptography.hazmat.primitives.serialization import BestAvailableEncryption, Encoding, PrivateFormat, load_pem_private_key
from structlog.testing import capture_logs

from raftkv._cluster.config import ServerConfig
from raftkv._cluster.tls import ClientTLS, ServerTLS, TLSSettings
from raftkv.errors import ConfigError
from tests.harness.certificates import Authority

FILES: dict[str, Any] = {"cert_file": Path("c.pem"), "key_file": Path("k.pem")}


@pytest.mark.parametrize(
    ("settings", "error_text"),
    [
        ({"min_version": "TLS1.1"}, "--tls-min-version: 'TLS1.1' is not one of TLS1.2, TLS1.3"),
        ({"min_version": "TLS1.3", "max_version": "TLS1.2"}, "--tls-max-version: TLS1.2 is below --tls-min-version, TLS1.3"),
        (
            {"ciphers": ("TLS_RSA_WITH_RC4_128_SHA",)},
            "--cipher-suites: TLS_RSA_WITH_RC4_128_SHA: unknown, or not allowed by HTTP/2",
        ),
        (
            {"ciphers": ("TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",), "min_version": "TLS1.3"},
            "--cipher-suites: has no effect on TLS1.3, the only enabled version",
        ),
        (
            {"ciphers": ("TLS_AES_128_GCM_SHA256",), "max_version": "TLS1.2"},
            "--cipher-suites: has no suite for --tls-max-version TLS1.2",
        ),
        ({"client_cert_auth": True}, "--client-cert-auth: needs --trusted-ca-file"),
        ({"client_cert_auth": True, "flags": "peer-"}, "--peer-client-cert-auth: needs --peer-trusted-ca-file"),
        ({"crl_file": Path("r.pem")}, "--client-crl-file: needs --trusted-ca-file"),
        ({"allowed_hosts": ("h",), "flags": "peer-"}, "--peer-cert-allowed-hostname: needs --peer-trusted-ca-file"),
        (
            {"allowed_hosts": ("h",), "allowed_names": ("n",), "trusted_ca_file": Path("a.pem"), "flags": "peer-"},
            "--peer-cert-allowed-cn and --peer-cert-allowed-hostname are mutually exclusive",
        ),
    ],
)
def test_invalid_settings_are_rejected_with_their_flag(settings: dict[str, Any], error_text: str) -> None:
    with pytest.raises(ConfigError) as caught:
        TLSSettings(**{**FILES, **settings})
    assert error_text in str(caught.value)


@pytest.mark.parametrize(
    ("settings", "error_text"),
    [
        ({"listen_client_urls": "https://127.0.0.1:2379"}, "--listen-client-urls: https:// needs --cert-file and --key-file"),
        ({"listen_peer_urls": "https://127.0.0.1:2380"}, "--listen-peer-urls: https:// needs --peer-cert-file and"),
        (
            {"initial_cluster": "default=http://127.0.0.1:2380,b=https://h:1"},
            "--initial-cluster: https://h:1 needs --peer-cert",
        ),
        ({"cert_file": Path("c.pem")}, "--cert-file and --key-file must be given together"),
        ({"peer_key_file": Path("c.pem")}, "--peer-cert-file and --peer-key-file must be given together"),
        ({"self_signed_cert_validity": 0}, "--self-signed-cert-validity: must be positive"),
        ({"grpc_keepalive_min_time": "-1s"}, "--grpc-keepalive-min-time: '-1s' is not a duration"),
        ({"max_connections": 0}, "--max-connections: must be positive"),
    ],
)
def test_contradictory_settings_are_rejected_in_one_line(settings: dict[str, Any], error_text: str) -> None:
    with pytest.raises(ConfigError) as caught:
        ServerConfig(**settings).check_initial_cluster()
    assert error_text in str(caught.value)


def test_flags_become_settings_of_each_side() -> None:
    config = ServerConfig(
        auto_tls=True,
        peer_cert_file=Path("p.pem"),
        peer_key_file=Path("p.key"),
        peer_trusted_ca_file=Path("ca.pem"),
        peer_cert_allowed_cn="a, b",
        cipher_suites="TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
        data_dir=Path("d"),
    )
    clients, peers = config.client_tls, config.peer_tls
    assert clients is not None
    assert peers is not None
    assert (clients.self_signed, clients.cert_file) == (True, Path("d/auto-tls/client.pem"))
    assert (peers.self_signed, peers.cert_file, peers.requires_client_cert) == (False, Path("p.pem"), True)
    assert peers.allowed_names == ("a", "b")
    assert peers.ciphers == clients.ciphers == ("TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",)


@pytest.mark.parametrize(
    ("ciphers", "offered", "oldest"),
    [
        (
            ("TLS_AES_128_GCM_SHA256", "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384"),
            "ECDHE-RSA-AES256-GCM-SHA384",
            TLSVersion.TLSv1_2,
        ),
        (("TLS_AES_128_GCM_SHA256",), "", TLSVersion.TLSv1_3),
    ],
    ids=["for both versions", "for TLS 1.3 alone"],
)
def test_a_list_of_ciphers_may_name_those_of_tls_1_3(
    authority: Authority, ciphers: tuple[str, ...], offered: str, oldest: TLSVersion
) -> None:
    pair = authority.issue("node")
    context = ServerTLS(TLSSettings(cert_file=pair.cert, key_file=pair.key, ciphers=ciphers)).context()
    assert context.minimum_version == oldest
    if offered:
        assert [cipher["name"] for cipher in context.get_ciphers() if cipher["protocol"] == "TLSv1.2"] == [offered]


@pytest.mark.parametrize(
    ("broken", "error_text"),
    [
        ("cert_file", "--peer-cert-file: "),
        ("key_file", "--peer-key-file: "),
        ("trusted_ca_file", "--peer-trusted-ca-file: "),
        ("crl_file", "--peer-crl-file: "),
    ],
)
def test_the_error_names_a_missing_file(authority: Authority, tmp_path: Path, broken: str, error_text: str) -> None:
    pair = authority.issue("node")
    files: dict[str, Any] = {"cert_file": pair.cert, "key_file": pair.key, "trusted_ca_file": authority.cert}
    absent = tmp_path / "absent.pem"
    with pytest.raises(ConfigError) as caught:
        ServerTLS(TLSSettings(**{**files, broken: absent}, flags="peer-"))
    assert str(caught.value) == f"{error_text}{absent} does not exist"


def test_the_error_names_an_invalid_file(authority: Authority, tmp_path: Path) -> None:
    pair, other = authority.issue("node"), authority.issue("other")
    text = tmp_path / "text.pem"
    text.write_text("hello")
    with pytest.raises(ConfigError, match=r"--cert-file: .*node.pem: does not match the key in the key file"):
        ClientTLS(TLSSettings(cert_file=pair.cert, key_file=other.key))
    encrypted = tmp_path / "encrypted.pem"
    key = load_pem_private_key(pair.key.read_bytes(), None)
    encrypted.write_bytes(key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, BestAvailableEncryption(b"abc")))
    with pytest.raises(ConfigError, match=r"--key-file: .*encrypted.pem is encrypted: decrypt it"):
        ServerTLS(TLSSettings(cert_file=pair.cert, key_file=encrypted))
    with pytest.raises(ConfigError, match=r"--cert-file: .*text.pem: .*not in PEM format"):
        ServerTLS(TLSSettings(cert_file=text, key_file=pair.key))
    with pytest.raises(ConfigError, match=r"--trusted-ca-file: .*text.pem: has no certificate in PEM format"):
        ServerTLS(TLSSettings(cert_file=pair.cert, key_file=pair.key, trusted_ca_file=text))


def test_an_expired_certificate_is_reported_when_it_is_loaded(authority: Authority) -> None:
    expired, valid = authority.issue("old", valid=timedelta(hours=-1)), authority.issue("new")
    with capture_logs() as logs:
        tls = ServerTLS(TLSSettings(cert_file=expired.cert, key_file=expired.key))
        expired.replace_by(valid)
        tls.context()
    assert [(line["event"].partition(":")[0], line.get("file")) for line in logs] == [
        ("certificate has expired", str(expired.cert)),
        ("TLS files reloaded", None),
    ]
