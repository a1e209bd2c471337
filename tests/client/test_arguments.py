"""Validation of arguments: one set of rules, and errors that name the problem."""

from fractions import Fraction
from math import inf, nan
from types import SimpleNamespace

import pytest

from raftkv.client import BlockingClient, Client
from raftkv.client.request import as_bytes
from raftkv.errors import ArgumentError, ConfigError
from raftkv.pb import rpc
from raftkv.recipes.arguments import data, lease_id, seconds, text, ttl, whole, whole_ttl


def test_valid_numbers_are_accepted():
    assert [seconds("timeout", value) for value in (0, 2, 2.5, inf, Fraction(1, 2))] == [0, 2, 2.5, inf, 0.5]
    assert [whole_ttl("ttl", value) for value in (1, 2.5, 0.1)] == [1, 3, 1]
    assert [whole("limit", value) for value in (0, 10, 10.0)] == [0, 10, 10]


@pytest.mark.parametrize("value", [-1, -0.5, nan, "5", None, True, b"five"])
def test_anything_but_a_number_from_0_on_is_an_argument_error(value: object):
    for check in (seconds, ttl, whole, whole_ttl):
        with pytest.raises(ArgumentError, match=r"^the name must be .* number .*not "):
            check("the name", value)


def test_ttl_is_finite_and_not_0():
    for value in (0, inf):
        with pytest.raises(ArgumentError, match="ttl must be a finite number of seconds above 0"):
            ttl("ttl", value)


def test_counts_are_whole_numbers_of_64_bits():
    for value in (2.5, inf, 2**63):
        with pytest.raises(ArgumentError, match="limit must be a whole number from 0 on"):
            whole("limit", value)


def test_argument_errors_are_also_value_errors_and_type_errors():
    for known in (ConfigError, ValueError, TypeError):
        with pytest.raises(known):
            seconds("timeout", -1)


def test_a_lease_is_given_by_its_id_or_an_object_with_an_id():
    assert [lease_id(lease) for lease in (0, 7, SimpleNamespace(id=7), rpc.LeaseGrantResponse(ID=7))] == [0, 7, 7, 7]
    with pytest.raises(ArgumentError, match="not granted yet: use it inside its `with` block"):
        lease_id(SimpleNamespace(id=0))
    with pytest.raises(ArgumentError, match="lease must be a lease or the id of one, not '7'"):
        lease_id("7")


def test_names_are_text_or_utf8():
    assert (text("jobs"), text("jöbs".encode())) == ("jobs", "jöbs")
    with pytest.raises(ArgumentError, match="UTF-8"):
        text(b"\xff")
    with pytest.raises(ArgumentError, match="str or bytes, not int"):
        text(7)


async def test_methods_reject_invalid_numbers_with_the_same_error():
    client = Client("127.0.0.1:1")
    for call in (
        client.compact(-1),
        client.get("k", revision=-1),
        client.get("k", max_staleness_ms=0.5),
        client.hash_kv(revision=nan),
        client.quota_set("p/", max_keys=-1),
        client.replace("k", "v", revision="1"),
        client.put("k", "v", lease="1"),
        client.user_add(5, "secret"),
        client.role_grant_permission("r", "rw", "k"),
        client.rendezvous("j").exclude("n", cool_down=nan),
    ):
        with pytest.raises(ArgumentError):
            await call
    for options in ({"timeout": nan}, {"dial_timeout": 0}, {"keepalive_after": -1}, {"max_message_bytes": "1"}):
        with pytest.raises(ArgumentError, match=f"^{next(iter(options))} must be a "):
            Client("127.0.0.1:1", **options)
    for make in (lambda: client.watch("k", timeout=-1), lambda: client.watch("k", start_revision=-1)):
        with pytest.raises(ArgumentError):
            make()


def test_a_client_without_a_timeout_waits_forever():
    assert BlockingClient("127.0.0.1:1", timeout=None)._inner._timeout == inf


def test_invalid_unicode_is_rejected_with_the_name_of_the_argument() -> None:
    for refused in (lambda: text("\udcff"), lambda: data("\udcff"), lambda: as_bytes("\udcff")):
        with pytest.raises(ArgumentError, match="cannot be written in UTF-8"):
            refused()


@pytest.mark.parametrize("kind", [Client, BlockingClient])
def test_leader_only_without_a_name_fails_where_it_is_applied(kind):
    with pytest.raises(ArgumentError, match="a name must be"):
        kind("127.0.0.1:1").leader_only(print)
