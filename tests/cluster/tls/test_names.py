"""Host names and names in certificates."""

import pytest

from raftkv._cluster.tls.names import certificate_hosts, common_name, is_host, valid_for

CERTIFICATE = {
    "subject": ((("countryName", "x"),), (("commonName", "alice"),)),
    "subjectAltName": (("DNS", "a.test"), ("DNS", "*.b.test"), ("IP Address", "10.0.0.1"), ("IP Address", "0:0:0:0:0:0:0:1")),
}


def test_the_common_name_is_read_from_the_certificate() -> None:
    assert common_name(CERTIFICATE) == "alice"
    assert common_name({}) == common_name(None) == ""


@pytest.mark.parametrize("host", ["a.test", "A.TEST.", "x.b.test", "10.0.0.1", "::1"])
def test_a_certificate_is_valid_for_the_hosts_that_it_names(host: str) -> None:
    assert valid_for(CERTIFICATE, host)


@pytest.mark.parametrize("host", ["b.test", ".b.test", "x.y.b.test", "10.0.0.2", "alice", "", "*.b.test.c"])
def test_a_certificate_is_not_valid_for_other_hosts(host: str) -> None:
    assert not valid_for(CERTIFICATE, host)
    assert not valid_for(None, host)


def test_the_hosts_of_a_certificate_are_listed() -> None:
    assert certificate_hosts(CERTIFICATE) == ["a.test", "*.b.test", "10.0.0.1", "0:0:0:0:0:0:0:1"]


@pytest.mark.parametrize("host", ["a", "a.test.", "my_service_1", "10.0.0.1", "::1", "fe80::1%eth0", "bücher.test", "x" * 63])
def test_addresses_and_valid_names_are_hosts(host: str) -> None:
    assert is_host(host)


@pytest.mark.parametrize("host", ["", ".", ".example.org", "a..b", "x" * 64, "a b", "$host", "<ip>", "a\0b", "a." * 200 + "b"])
def test_other_texts_are_not_hosts(host: str) -> None:
    assert not is_host(host)
