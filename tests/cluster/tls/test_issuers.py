"""A member reports the CAs that its connections depend on, and no others."""

import os
import ssl

import pytest

from raftkv._runtime.clock import unix_time
from raftkv.server.metrics.certificates import Certificates
from tests.cluster.tls.chains import issue, write

ROOT = issue("root", 900)
BEFORE_RENEWAL = issue("root", 5, key=ROOT.key)
RETIRED = issue("root", -1)
MIDDLE = issue("middle", 800, ROOT)
OLD_MIDDLE = issue("middle", -1, ROOT, key=MIDDLE.key)
LEAF = issue("leaf", 365, MIDDLE)
CASES = {
    "root": ([LEAF, MIDDLE], [BEFORE_RENEWAL, issue("next", 999)], [5]),
    "intermediate": ([LEAF, issue("middle", 3, ROOT, key=MIDDLE.key)], [ROOT], [3]),
    "retired": ([LEAF, MIDDLE], [RETIRED, ROOT], [800]),
    "renewed": ([LEAF, MIDDLE], [BEFORE_RENEWAL, ROOT], [800]),
    "renewal not trusted yet": ([LEAF, MIDDLE, ROOT], [BEFORE_RENEWAL, issue("next", 999)], [5]),
    "cross-signed": ([LEAF, MIDDLE], [issue("root", 950, RETIRED, key=ROOT.key), RETIRED, ROOT], [800]),
    "cross-signed public root": ([LEAF, MIDDLE, issue("root", -1, RETIRED, key=ROOT.key)], [], [800]),
    "retired root in the chain": ([LEAF, MIDDLE, issue("root", -1, RETIRED, key=ROOT.key), RETIRED], [], [800]),
    "old copy of the root in the chain": ([issue("leaf", 365, ROOT), BEFORE_RENEWAL], [], []),
    "expired intermediate": ([LEAF, OLD_MIDDLE], [], [-1]),
    "expired intermediate below a valid root": ([LEAF, OLD_MIDDLE, ROOT], [], [-1]),
    "cross-signature of a retired root in the bundle": (
        [LEAF, MIDDLE, ROOT, issue("root", -1, RETIRED, key=ROOT.key)],
        [RETIRED, issue("clients", 999)],
        [800],
    ),
    "two copies of the intermediate": ([LEAF, OLD_MIDDLE, MIDDLE], [], [800]),
    "longer-lived copy of an untrusted root": (
        [LEAF, MIDDLE, issue("middle", 850, issue("other", 999), key=MIDDLE.key)],
        [ROOT],
        [800],
    ),
    "shorter-lived copy of an untrusted root": (
        [LEAF, MIDDLE, issue("middle", 5, issue("other", 999), key=MIDDLE.key)],
        [ROOT],
        [800],
    ),
    "two copies, and an old root": (
        [LEAF, issue("middle", -1, RETIRED, key=MIDDLE.key), MIDDLE, issue("root", -2, key=ROOT.key)],
        [],
        [800],
    ),
    "root and its cross-signed copy": ([issue("leaf", 365, ROOT), issue("root", -1, RETIRED, key=ROOT.key), ROOT], [], []),
    "separate CA for clients": ([LEAF], [RETIRED, issue("clients", 7)], [7]),
    "short-lived intermediate": ([LEAF, issue("middle", 1, ROOT, key=MIDDLE.key, age=0)], [ROOT], [900]),
    "short-lived CA for clients": ([LEAF, MIDDLE], [issue("clients", 1, age=0)], [800]),
    "self-signed": ([ROOT], [ROOT], []),
    "unknown": ([LEAF], [], []),
}


@pytest.mark.parametrize(("presented", "trusted", "days"), CASES.values(), ids=CASES)
def test_the_first_ca_in_use_to_expire_is_reported(presented, trusted, days, tmp_path):
    bundles = {"peer": write(tmp_path / "ca", *trusted)} if trusted else {}
    certificates = Certificates({"peer": write(tmp_path / "own", *presented)}, trusted=bundles)
    assert [round((issuer.ends - unix_time()) / 86_400) for _, issuer in certificates.issuers()] == days


def test_a_renewed_bundle_ends_the_warning_even_with_a_malformed_entry(tmp_path):
    bundle = write(tmp_path / "ca", BEFORE_RENEWAL)
    os.utime(bundle, (0, 0))
    certificates = Certificates({"peer": write(tmp_path / "own", LEAF, MIDDLE)}, trusted={"peer": bundle})
    assert [each.check for each in certificates.findings(unix_time())] == ["certificate-authority"]
    bundle.write_text("-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n" + write(bundle, ROOT).read_text())
    assert not list(certificates.findings(unix_time()))


@pytest.mark.parametrize("value", [b"\x03\x08\0unusual", b"\x30\x08\x0c\x06Street"], ids=["bit string", "sequence"])
def test_an_unused_ca_whose_name_only_openssl_parses_is_skipped(value, tmp_path):
    bundle = write(tmp_path / "ca", issue("an extra", 900))
    unusual = ssl.PEM_cert_to_DER_cert(bundle.read_text()).replace(b"\x0c\x08an extra", value)
    assert value in unusual
    bundle.write_text(ssl.DER_cert_to_PEM_cert(unusual) + write(bundle, BEFORE_RENEWAL).read_text())
    certificates = Certificates({"peer": write(tmp_path / "own", LEAF, MIDDLE)}, trusted={"peer": bundle})
    assert [each.check for each in certificates.findings(unix_time())] == ["certificate-authority"]
