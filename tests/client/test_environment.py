"""Endpoints, user and TLS files from environment variables."""

import pytest

from raftkv.client import BlockingClient, Client, TLSConfig
from raftkv.client.environment import Access, access_from, complete
from raftkv.errors import ConfigError


def test_variables_are_those_of_the_command_line():
    assert access_from({}) == Access("127.0.0.1:2379")
    found = access_from({"RAFTKV_ENDPOINTS": "a,b:1\r\n", "RAFTKV_USER": "job:a:b", "RAFTKV_CACERT": '"/etc/ca.pem"'})
    assert (found.endpoints, found.user, found.password) == ("a,b:1", "job", "a:b")
    assert found.tls is not None
    assert found.tls.ca_file == "/etc/ca.pem"


def test_a_user_name_can_have_a_colon_if_the_password_is_separate():
    found = access_from({"RAFTKV_USER": "system:trainer", "RAFTKV_PASSWORD": "with,comma"})
    assert (found.user, found.password) == ("system:trainer", "with,comma")


def test_settings_for_a_child_process_are_read_unchanged():
    access = access_from(
        {"RAFTKV_ENDPOINTS": "a:1", "RAFTKV_USER": "x:y", "RAFTKV_PASSWORD": "z", "RAFTKV_CERT": "c", "RAFTKV_KEY": "k"}
    )
    assert access_from(access.environment()) == access


def test_a_path_may_begin_with_the_home_directory(monkeypatch):
    monkeypatch.setenv("HOME", "/people/me")
    assert access_from({"RAFTKV_CACERT": "~/ca.pem"}).tls == TLSConfig(ca_file="/people/me/ca.pem")


def test_a_key_without_a_certificate_is_rejected():
    with pytest.raises(ConfigError, match="without its certificate"):
        access_from({"RAFTKV_KEY": "k"})


ENVIRONMENT = {"RAFTKV_ENDPOINTS": "a:1,b:2", "RAFTKV_USER": "job:secret", "RAFTKV_CACERT": "/etc/ca.pem"}


async def test_a_client_without_arguments_reads_the_environment(endpoint: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RAFTKV_ENDPOINTS", endpoint)
    async with Client() as client:
        assert client.endpoints == (endpoint,)
        assert await client.healthy(timeout=30.0)


def test_a_blocking_client_without_arguments_reads_the_environment(endpoint: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RAFTKV_ENDPOINTS", endpoint)
    with BlockingClient() as client:
        assert client.endpoints == (endpoint,)
        assert client.healthy(timeout=30.0)


def test_without_variables_the_cluster_is_on_this_machine() -> None:
    assert complete(environment={}) == (["127.0.0.1:2379"], None, "", None)


def test_each_argument_overrides_its_variable() -> None:
    ca = TLSConfig(ca_file="/etc/ca.pem")
    assert complete(environment=ENVIRONMENT) == (["a:1,b:2"], "job", "secret", ca)
    assert complete(None, "me", "mine", environment=ENVIRONMENT) == (["a:1,b:2"], "me", "mine", ca)
    assert complete(None, "", environment=ENVIRONMENT) == (["a:1,b:2"], None, "", ca)
    assert complete(tls=TLSConfig(), environment=ENVIRONMENT).tls == TLSConfig()


def test_with_endpoints_given_the_environment_is_ignored() -> None:
    assert complete(["c:3"], environment=ENVIRONMENT) == (["c:3"], None, "", None)
    assert complete("c:3", "a:b", environment=ENVIRONMENT) == (["c:3"], "a:b", "", None)
