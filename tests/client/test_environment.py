"""Endpoints, user and TLS files from environment variables."""

from copy import copy

import pytest

from raftkv.client import BlockingClient, Client, TLSConfig
from raftkv.client.environment import Access, access_from, complete
from raftkv.client.jobs.worker import Place, adopted_environment
from raftkv.errors import ConfigError
from tests.client.targets import at_raftkv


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
    assert complete(environment={}) == (["127.0.0.1:2379"], None, "", None, None)


def test_each_argument_overrides_its_variable() -> None:
    ca = TLSConfig(ca_file="/etc/ca.pem")
    assert complete(environment=ENVIRONMENT) == (["a:1,b:2"], "job", "secret", ca, None)
    assert complete(None, "me", "mine", environment=ENVIRONMENT) == (["a:1,b:2"], "me", "mine", ca, None)
    assert complete(None, "", environment=ENVIRONMENT) == (["a:1,b:2"], None, "", ca, None)
    assert complete(tls=TLSConfig(), environment=ENVIRONMENT).tls == TLSConfig()


def test_with_endpoints_given_the_environment_is_ignored() -> None:
    assert complete(["c:3"], environment=ENVIRONMENT) == (["c:3"], None, "", None, None)
    assert complete("c:3", "a:b", environment=ENVIRONMENT) == (["c:3"], "a:b", "", None, None)


@pytest.fixture
def etcdctl_names_a_cluster(monkeypatch):
    monkeypatch.delenv("RAFTKV_ENDPOINTS", raising=False)
    monkeypatch.setenv("ETCDCTL_ENDPOINTS", "a:2379,b:2379")


@pytest.mark.usefixtures("etcdctl_names_a_cluster")
@pytest.mark.parametrize("kind", [Client, BlockingClient])
@pytest.mark.parametrize("others", ["a:2379", "127.0.0.1:23790", "http://localhost:1,127.0.0.2", "unix:///run/etcd"])
def test_a_client_rejects_the_default_address_if_the_command_line_uses_another(monkeypatch, kind, others):
    monkeypatch.setenv("ETCDCTL_ENDPOINTS", others)
    monkeypatch.setenv("RAFTKV_ENDPOINTS", "")
    with pytest.raises(ConfigError, match="set RAFTKV_ENDPOINTS"):
        kind()


@pytest.mark.usefixtures("etcdctl_names_a_cluster")
@pytest.mark.parametrize(
    "value",
    [
        *("", " ", "127.0.0.1:2379", "http://127.0.0.1:2379/", "https://LOCALHOST:2379", "localhost", ":2379", "[::1]:2379"),
        *("0.0.0.0:2379", '"a:1, localhost:2379"\r', "unix:///run/etcd,127.0.0.1:2379"),
    ],
)
def test_etcdctls_variable_may_include_the_default_address(monkeypatch, value):
    monkeypatch.setenv("ETCDCTL_ENDPOINTS", value)
    assert Client().endpoints == ("127.0.0.1:2379",)


@pytest.mark.usefixtures("etcdctl_names_a_cluster")
def test_etcdctls_variable_does_not_matter_if_the_endpoints_are_given(monkeypatch):
    assert Client("127.0.0.1:2379").endpoints == ("127.0.0.1:2379",)
    assert access_from().user is None, "torchrun and raftkv:// addresses read the user, and have endpoints of their own"
    monkeypatch.setenv("RAFTKV_ENDPOINTS", "c:3")
    assert Client().endpoints == ("c:3",)


@at_raftkv
@pytest.mark.usefixtures("etcdctl_names_a_cluster")
async def test_a_worker_of_an_adopted_launch_reaches_its_job_but_not_the_default_address(monkeypatch, endpoint):
    place = Place("job", "node", 1)
    for name, value in adopted_environment(place.environment(), Access(endpoint)).items():
        monkeypatch.setenv(name, value)
    monkeypatch.setattr("raftkv.client.environment.DEFAULT_ENDPOINTS", endpoint.replace("127.0.0.1", "localhost"))
    async with Client() as client:
        assert await client._client_of_job(None).healthy(timeout=30.0)
        client.job()
        for each in (client, copy(client)):
            with pytest.raises(ConfigError, match="set RAFTKV_ENDPOINTS"):
                await each.get("key")
