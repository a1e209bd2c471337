"""`raftkv cert`, and the expiry of revocation lists."""

import subprocess
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, load_pem_private_key
from structlog.testing import capture_logs

from raftkv.server.metrics.certificates import Certificates
from raftkv_cli.root import invoke
from tests.cli.commands import raftkv, restart


def cert(command):
    return invoke(["cert", *command.split()])


def read(name):
    return x509.load_pem_x509_certificate(Path(f"pki/{name}.pem").read_bytes())


def contents(pattern):
    return {file: file.read_bytes() for file in Path().rglob(pattern) if file.is_file()}


def verifies(options):
    return subprocess.call(["openssl", "verify", "-x509_strict", *options.split()]) == 0


def write_crl(hours, encoding=Encoding.PEM):
    expiry = datetime.now(UTC) + timedelta(hours=hours)
    builder = x509.CertificateRevocationListBuilder().issuer_name(read("ca").subject)
    builder = builder.last_update(expiry - timedelta(days=30)).next_update(expiry)
    key = load_pem_private_key(Path("pki/ca.key.pem").read_bytes(), None)
    Path("crl").write_bytes(builder.sign(key, SHA256()).public_bytes(encoding))
    return expiry.timestamp()


@pytest.fixture(autouse=True)
def pki(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    assert [cert("ca --valid-for 90d"), cert("member a --host a.example.org,127.0.0.1"), cert("client root")] == [0, 0, 0]


@pytest.mark.slow
def test_a_client_cannot_act_as_a_server():
    assert verifies("-CAfile pki/ca.pem -purpose sslclient pki/a.pem pki/root.pem")
    assert not verifies("-CAfile pki/ca.pem -purpose sslserver pki/root.pem")


@pytest.mark.slow
def test_a_renewal_keeps_keys_and_hosts_and_works_with_the_old_authority():
    keys, expiry = contents("*.key.pem"), read("a").not_valid_after_utc
    assert expiry == read("ca").not_valid_after_utc
    Path("old.pem").write_bytes(Path("pki/ca.pem").read_bytes())
    assert cert("renew a ca") == 0
    assert (read("a").not_valid_after_utc - expiry).days == 365 - 90
    assert contents("*.key.pem") == keys
    assert {file.stat().st_mode & 0o777 for file in keys} == {0o600}
    assert verifies("-CAfile old.pem -purpose sslserver -verify_hostname a.example.org -verify_ip 127.0.0.1 pki/a.pem")
    assert verifies("-CAfile pki/ca.pem pki/root.pem")


@pytest.mark.parametrize(
    "command",
    [
        "ca",
        "member a",
        "client root",
        "client ca",
        "renew a.key",
        "client ../x",
        "client raftkv-member",
        "member b --host b:2379",
    ],
)
def test_mistakes_change_no_file(command):
    Path("pki/root.pem").unlink()
    before = contents("*.pem")
    assert cert(command) == 2
    assert contents("*.pem") == before


def test_a_misspelt_name_does_not_stop_the_other_renewals(capsys):
    before = read("root")
    assert cert("renew nobody root") == 2
    assert "cannot read pki/nobody.pem" in capsys.readouterr().err
    assert read("root") != before


def test_a_validity_without_a_unit_is_probably_days(capsys):
    assert cert("client bob --valid-for 365") == 2
    assert "write 365d" in capsys.readouterr().err


@pytest.mark.parametrize("encoding", [Encoding.PEM, Encoding.DER])
def test_the_log_warns_before_and_at_the_expiry_of_a_revocation_list(encoding):
    expiry = write_crl(1, encoding)
    certificates = Certificates({}, {"client": Path("crl")})
    with capture_logs() as logs:
        for offset_s in (-4 * 86_400, -20, -10, 1, 11):
            certificates.warn(expiry + offset_s)
    assert ["expired" in line["problem"] for line in logs] == [False, True]


@pytest.mark.slow
def test_doctor_reports_a_revocation_list_before_and_after_its_expiry(raftkv_node):
    (node,) = raftkv_node.nodes
    write_crl(24)
    files = ("--cert-file=pki/a.pem", "--key-file=pki/a.key.pem", "--trusted-ca-file=pki/ca.pem", "--client-crl-file=crl")
    restart(node, f"--listen-client-urls=https://{node.endpoint}", *files)
    raftkv_node.wait_until(lambda: "revocation list for clients expires" in node.log.read_text(), "the node warns")
    tls = ("--cacert=pki/ca.pem", "--cert=pki/root.pem", "--key=pki/root.key.pem")
    assert "WARNING revocation-list" in raftkv([node], *tls, "doctor", code=1)
    assert "cert member --host" in raftkv(
        [], *tls, "--endpoints", node.endpoint.replace("127.0.0.1", "localhost"), "doctor", code=1
    )
    assert "Give --cacert" in raftkv([node], *tls[1:], "doctor", code=1)
    write_crl(-1)
    assert "--client-crl-file" in raftkv([node], *tls, "doctor", code=1)
    write_crl(240)
    raftkv([node], *tls, "put", "k", "v")


def revoked():
    return {entry.serial_number for entry in x509.load_pem_x509_crl(Path("pki/ca.crl").read_bytes())}


def test_a_revocation_includes_the_certificates_that_renewals_have_replaced(capsys):
    serials = {read("root").serial_number}
    for command in ("renew root", "renew root --new-key"):
        assert cert(command) == 0
        serials.add(read("root").serial_number)
    assert cert("revoke root --old-keys --recorded-only") == 0
    assert revoked() == serials - {read("root").serial_number}
    assert cert("revoke root --recorded-only") == cert("revoke --file pki/a.pem") == 0
    assert revoked() == serials | {read("a").serial_number}
    assert cert("renew root") == 2
    assert "raftkv cert renew root --new-key" in capsys.readouterr().err


def test_a_revocation_includes_certificates_that_were_moved_away():
    serials = set()
    for name in ("laptop", "desktop"):
        assert cert("client alice") == 0
        serials.add(read("alice").serial_number)
        Path(name).mkdir()
        for file in Path("pki").glob("alice.*"):
            file.move_into(name)
    assert cert("revoke alice --recorded-only") == 0
    assert revoked() == serials


def test_a_name_is_revoked_only_with_consent_to_the_limit_of_the_record(capsys):
    assert cert("revoke") == 0
    assert cert("revoke root") == 2
    assert (revoked(), "Pass --recorded-only" in capsys.readouterr().err) == (set(), True)


def test_a_renewal_records_a_certificate_that_was_issued_without_a_record():
    Path("pki/.issued").rename("lost")
    old = read("root")
    assert cert("renew root --new-key") == cert("revoke root --old-keys --recorded-only") == 0
    assert revoked() == {old.serial_number}


def test_the_revocation_list_is_valid_as_long_as_the_authority():
    for command in ("revoke root --recorded-only", "renew ca"):
        assert cert(command) == 0
        assert x509.load_pem_x509_crl(Path("pki/ca.crl").read_bytes()).next_update_utc == read("ca").not_valid_after_utc
        assert revoked() == {read("root").serial_number}


def test_a_new_key_is_private_and_keeps_the_hosts():
    old = read("a")
    assert cert("renew a --new-key") == 0
    key, hosts = Path("pki/a.key.pem"), x509.SubjectAlternativeName
    assert load_pem_private_key(key.read_bytes(), None).public_key() == read("a").public_key() != old.public_key()
    assert key.stat().st_mode & 0o777 == 0o600
    assert read("a").extensions.get_extension_for_class(hosts) == old.extensions.get_extension_for_class(hosts)


@pytest.mark.parametrize(
    "command",
    [
        "revoke root nobody --recorded-only",
        "revoke ca --recorded-only",
        "revoke root --old-keys --recorded-only",
        "revoke --file other/ca.pem",
        "revoke --dir other",
        "renew ca --new-key",
    ],
)
def test_mistakes_revoke_nothing(command):
    assert cert("ca --dir other") == cert("revoke a --recorded-only") == 0
    Path("other/ca.crl").write_bytes(Path("pki/ca.crl").read_bytes())
    before = contents("*.*")
    assert cert(command) == 2
    assert contents("*.*") == before


@pytest.mark.slow
def test_a_running_member_rejects_revoked_keys_and_accepts_new_ones(raftkv_node):
    (node,) = raftkv_node.nodes
    assert cert("revoke") == 0
    files = ("--cert-file=pki/a.pem", "--key-file=pki/a.key.pem", "--trusted-ca-file=pki/ca.pem")
    restart(node, f"--listen-client-urls=https://{node.endpoint}", *files, "--client-crl-file=pki/ca.crl")

    def accepts(name):
        tls = ("--cacert=pki/ca.pem", f"--cert={name}.pem", f"--key={name}.key.pem")
        return raftkv([node], *tls, "put", "k", "v", code=None) == "OK\n"

    raftkv_node.wait_until(lambda: accepts("pki/root"), "the member serves TLS")
    for ending in ("pem", "key.pem"):
        Path(f"pki/root.{ending}").copy(f"stolen.{ending}")
    assert cert("renew root") == cert("renew root a --new-key") == 0
    assert [accepts("stolen"), accepts("pki/root")] == [True, True]
    assert cert("revoke root --old-keys --recorded-only") == cert("renew ca") == 0
    assert [accepts("stolen"), accepts("pki/root")] == [False, True]
    assert cert("revoke root --recorded-only") == 0
    assert not accepts("pki/root")
    assert cert("renew root --new-key") == 0
    assert accepts("pki/root")
