"""--root-password-file: a member never serves without authentication."""

import pytest

from raftkv.client import BlockingClient
from raftkv.errors import ConfigError, RequestError
from raftkv.server.node.root_user import read_root_password
from tests.harness.raftkv import RaftkvCluster


def test_the_first_response_of_a_member_requires_a_user(tmp_path):
    (tmp_path / "password").write_text("two words\r\n")
    cluster = RaftkvCluster(tmp_path / "cluster", options={"root-password-file": str(tmp_path / "password")})
    cluster.wait_ready = lambda: None  # the client below is the first one
    with cluster:
        with BlockingClient(cluster.endpoints, timeout=30) as client, pytest.raises(RequestError, match="user name is empty"):
            client.put("key", "value")
        with BlockingClient(cluster.endpoints, user="root", password="two words", timeout=30) as client:
            client.put("key", "value")


@pytest.mark.parametrize(
    "content", [b"", b"\n", b"x" * 73, b"one\ntwo\n", "secret".encode("utf-16"), "secret".encode("utf-16-le")]
)
def test_a_file_without_one_password_is_refused(tmp_path, content):
    (tmp_path / "password").write_bytes(content)
    with pytest.raises(ConfigError, match="--root-password-file"):
        read_root_password(tmp_path / "password")


def test_a_member_that_has_missed_auth_disable_enables_authentication_at_its_start(tmp_path):
    (tmp_path / "password").write_text("secret")
    cluster = RaftkvCluster(tmp_path / "cluster", size=3, options={"root-password-file": str(tmp_path / "password")})
    cluster.wait_ready = lambda: None
    with cluster, BlockingClient(cluster.endpoints[1:], user="root", password="secret", timeout=60) as root:
        for endpoint in cluster.endpoints:
            with BlockingClient(endpoint, user="root", password="secret", timeout=60) as client:
                client.get("key")
        cluster.nodes[0].process.terminate()
        root.auth_disable()
        cluster.nodes[0].start()
        cluster.wait_until(lambda: root.auth_status().enabled, "authentication is enabled again")


def restart_with_password(node, path, text):
    path.write_text(text)
    node.process.terminate()
    node.process.command = [*node.process.command, f"--root-password-file={path}"]
    node.start()


def test_a_trailing_space_is_part_of_the_password_and_causes_a_warning(raftkv_node, tmp_path):
    (node,) = raftkv_node.nodes
    restart_with_password(node, tmp_path / "password", "secret \n")
    with BlockingClient(node.endpoint, user="root", password="secret ", timeout=60) as root:
        assert root.auth_status().enabled
    assert "are part of the password" in node.log.read_text()


def test_a_root_without_a_password_gets_that_of_the_file(raftkv_node, tmp_path):
    with BlockingClient(raftkv_node.endpoints, timeout=60) as client:
        client.user_add("root", None)
    restart_with_password(raftkv_node.nodes[0], tmp_path / "password", "secret")
    with BlockingClient(raftkv_node.endpoints, user="root", password="secret", timeout=60) as root:
        assert root.auth_status().enabled
