"""Test clusters with users and TLS, and the clients that an application creates at import."""

import os
import subprocess
import sys

import pytest

from raftkv.client import BlockingClient, TLSConfig
from raftkv.errors import UserEmptyError
from raftkv.testing import Cluster
from tests.harness.certificates import Authority

pytestmark = pytest.mark.slow


def enable_authentication(client):
    client.user_add("root", "secret")
    client.role_add("root")
    client.user_grant_role("root", "root")
    client.auth_enable()


def test_faults_work_with_a_password_and_client_certificates(tmp_path):
    authority = Authority(tmp_path)
    server, own = authority.issue("server"), authority.issue("application")
    options = {"cert-file": server.cert, "key-file": server.key, "trusted-ca-file": tmp_path / "ca.pem"}
    tls = TLSConfig(ca_file=tmp_path / "ca.pem", cert_file=own.cert, key_file=own.key)
    with Cluster(options=options, user="root", password="secret", tls=tls) as cluster:
        client = cluster.client(cluster.link(), timeout=60)
        enable_authentication(client)
        cluster.kill_leader()
        cluster.heal()
        held = client.lock("x", ttl=600).acquire()
        cluster.end_lease("x")
        cluster.wait_until(held.lost.is_set)
        with pytest.raises(UserEmptyError):
            cluster.client(user=None, timeout=60).get("x")


def test_only_the_end_of_a_lease_needs_a_user():
    with Cluster() as cluster:
        enable_authentication(cluster.client(timeout=60))
        cluster.kill_leader()
        cluster.heal()
        assert cluster.leader() is cluster.nodes[0]
        with pytest.raises(UserEmptyError, match="user="):
            cluster.end_lease("x")


APPLICATION = """
from raftkv.client import BlockingClient
client = BlockingClient(timeout=60)
client.get("connects")
"""
PLUGIN = """
def pytest_load_initial_conftests():
    import application  # as pytest-django does
"""
TESTS = """
from application import client

def test_clean_up(raftkv_cluster):
    client.delete("precious")

def test_own_clients(raftkv_cluster):
    raftkv_cluster.client(raftkv_cluster.link()).lock("x", ttl=600).acquire()
    raftkv_cluster.client().put("of the test", "")
"""
SHARED = """
def test_fault(raftkv_cluster):
    raftkv_cluster.kill_leader()

def test_next(raftkv_client):
    assert client.endpoints == raftkv_client.endpoints
    assert not client.lock("x").locked()
"""


@pytest.mark.parametrize("has_setting", [False, True])
def test_client_from_an_import_uses_the_cluster_of_the_session_or_raises(raftkv_node, tmp_path, has_setting):
    project = tmp_path / "project"
    project.mkdir()
    (project / "application.py").write_text(APPLICATION)
    (project / "framework.py").write_text(PLUGIN)
    (project / "test_app.py").write_text(TESTS + SHARED * has_setting)
    (project / "pyproject.toml").write_text("[tool.pytest.ini_options]\n" + "raftkv_session_cluster = true" * has_setting)
    (of_shell,) = raftkv_node.endpoints
    environment = os.environ | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "RAFTKV_ENDPOINTS": of_shell}
    command = [sys.executable, "-m", "pytest", "-p", "raftkv.testing.fixtures", "-p", "framework", "-W", "error"]
    with BlockingClient(of_shell, timeout=60) as real:
        real.put("precious", "")
        done = subprocess.run(command, cwd=project, env=environment, capture_output=True, text=True, check=False, timeout=100)
        assert real.delete("precious").deleted == 1
    assert ("4 passed" if has_setting else "1 failed, 1 passed") in done.stdout, done.stdout + done.stderr
    assert (f"would call {of_shell} instead of raftkv_cluster" in done.stdout) != has_setting


STRAY_CALLS = """
import asyncio, time
import pytest
from raftkv.client import BlockingClient, Client
from raftkv.errors import ConfigError
from raftkv.testing import Cluster

client, async_client = BlockingClient(timeout=60), Client(timeout=60)
held = client.lock("early", ttl=3).acquire()
revision = client.put("key", "").header.revision

@pytest.fixture(scope="module")
def of_second_cluster():
    with Cluster() as cluster:
        yield cluster.client(timeout=60)

def test_stray_calls(of_second_cluster, raftkv_cluster):
    for call in (
        lambda: client.put("key", ""),
        lambda: client.lock("x", ttl=3).acquire(),
        lambda: client.lock("x", ttl=600).acquire(),
        lambda: client.queue("x").put("item"),
        lambda: client.lease(60).__enter__(),
        lambda: client.lease_keep_alive(held.lease),
        lambda: client.watch("key").__enter__(),
        lambda: list(client.range_stream("key")),
        lambda: asyncio.run(async_client.delete("key")),
    ):
        with pytest.raises(ConfigError, match="raftkv_session_cluster"):
            call()
    of_second_cluster.put("key", "")
    time.sleep(3.5)  # longer than the lease

class TestCleanUp:
    @pytest.fixture(autouse=True)
    def clean(self):
        with pytest.raises(ConfigError):
            client.delete("key")
        yield
        with pytest.raises(ConfigError):
            client.delete("key")

    def test_with_clean_up(self, raftkv_client):
        raftkv_client.put("key", "")

@pytest.fixture(scope="module")
def of_shell():
    yield client
    client.get("key")  # after the last test, which has the cluster

def test_without_the_fixture(of_shell):
    assert held.verify()
    assert client.range("key").header.revision == revision

def test_last(raftkv_cluster):
    pass
"""


def test_no_kind_of_call_reaches_another_cluster_and_an_earlier_hold_lasts(tmp_path):
    (tmp_path / "test_app.py").write_text(STRAY_CALLS)
    command = [sys.executable, "-m", "pytest", "-p", "raftkv.testing.fixtures"]
    with Cluster() as real:
        environment = os.environ | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"} | real.environment()
        done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False, timeout=100)
    assert done.returncode == 0, done.stdout + done.stderr


PATCHES = "import gevent.monkey; gevent.monkey.patch_all()"
WITH_FAULT = """
def test_fault(raftkv_cluster):
    with raftkv_cluster.client(raftkv_cluster.link(), timeout=30).lock("x"):
        pass
    raftkv_cluster.kill_leader()

def test_next(raftkv_client):
    raftkv_client.put("a", "", timeout=30)
"""
EARLY_HOLDER = """
from raftkv.client import BlockingClient

held = BlockingClient(timeout=30).lock("early holder").acquire()

def pytest_runtest_logfinish():
    assert held.verify()
"""


@pytest.mark.parametrize(("plugin", "conftest"), [("", PATCHES), (EARLY_HOLDER, "")], ids=["gevent", "earlier client"])
def test_cluster_of_the_session_disturbs_neither_gevent_nor_an_earlier_client(raftkv_node, tmp_path, plugin, conftest):
    project = tmp_path / "project"
    project.mkdir()
    (project / "early.py").write_text(plugin)
    (project / "conftest.py").write_text(conftest)
    (project / "test_app.py").write_text(WITH_FAULT)
    (project / "pytest.ini").write_text("[pytest]\nraftkv_session_cluster = true")
    environment = os.environ | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "RAFTKV_ENDPOINTS": raftkv_node.endpoints[0]}
    command = [sys.executable, "-m", "pytest", "-p", "raftkv.testing.fixtures", "-p", "early"]
    done = subprocess.run(command, cwd=project, env=environment, capture_output=True, text=True, check=False, timeout=100)
    assert (done.returncode, done.stderr) == (0, ""), done.stdout
