"""Passwords take effect or are refused, no error shows one, and no command locks the operator out."""

import click
import pytest

from raftkv.errors import ConfigError
from raftkv_chaos.rigs.etcd import EtcdCluster
from raftkv_cli.options.password import read_passwords
from tests.cli.commands import commands, follow_advice, raftkv, restart
from tests.harness.raftkv import RaftkvCluster
from tests.interop.etcd_clients.programs import ETCDCTL_3_4

FAST = {"bcrypt-cost": "4"}
ETCD_3_4 = ETCDCTL_3_4.with_name("etcd")


class OldEtcdCluster(EtcdCluster):
    program = (str(ETCD_3_4),)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
@pytest.mark.parametrize("end", ["\n", "\r\n", "\r"])
def test_a_file_is_read_as_it_was_saved(tmp_path, encoding, end):
    (tmp_path / "file").write_bytes(end.join(["# users", "root:sé cret:#", "", " bob :x"]).encode(encoding))
    assert read_passwords(tmp_path / "file") == {"root": ("sé cret:#", 2), "bob": ("x", 4)}


@pytest.mark.parametrize(
    ("data", "cause"),
    [
        (b"a:secret\nb:secret\xe9", "line 2 is not UTF-8"),
        ("a:secret".encode("utf-16"), "save the file as UTF-8"),
        ("a:secret".encode("utf-16-le"), "save the file as UTF-8"),
        (b"\n\na secret", "line 3 is not NAME:PASSWORD"),
        (b"a: secret", "line 1 has blanks"),
        (b"a:secret\t", "line 1 has blanks"),
        (b'a:"secret"', "quotes"),
        (b"a:", "empty password"),
        (b"a:secret\na:secret2", "lines 1 and 2"),
    ],
)
def test_an_unclear_file_is_rejected_without_its_text(tmp_path, data, cause):
    (tmp_path / "file").write_bytes(data)
    with pytest.raises((click.UsageError, ConfigError), match=cause) as caught:
        read_passwords(tmp_path / "file")
    assert "secret" not in str(caught.value)


def test_unclear_arguments_are_rejected_without_their_text(raftkv_node):
    for arguments in (["a:secret", "--new-user-password", ""], [b"a:secret\xe9"], ["a", "--no-interactive"]):
        assert "secret" not in raftkv(raftkv_node.nodes, "user", "add", *arguments, text=b"secret\xe9\n", code=2)


@pytest.mark.slow
@pytest.mark.slow  # needs Debian's etcd
def test_passwords_can_be_given_after_a_migration_from_etcd_3_4(start_cluster):
    old, new = start_cluster(OldEtcdCluster, options=FAST).nodes, start_cluster(RaftkvCluster, options=FAST).nodes
    for command in ("user add root:old", "user add bob:old", "auth enable"):
        raftkv(old, *command.split())
    migrate = ("migrate", "--from", old[0].endpoint, "--from-user", "root:old", "--cut-over")
    assert "--allow-anonymous" in raftkv(new, *migrate, code=1)
    migrate += ("--allow-anonymous",)
    assert "Users without a password yet: bob, root" in raftkv(new, *migrate)
    raftkv(old, "--user", "root:old", "put", "k", "v")
    assert "line 2 of --passwords names no user" in raftkv(new, *migrate, "--passwords", "-", text=b"bob:new\nbbo:x")
    assert "Nothing was changed" in raftkv(new, *migrate, "--passwords", "-", text=b"bob:late", code=1)
    follow_advice(new, raftkv(new, "auth", "enable", code=1), text=b"new\nnew\n")
    raftkv(new, "auth", "enable")
    raftkv(new, "--user", "bob:new", "user", "get", "bob")
    assert raftkv(new, "--user", "root:new", "get", "k") == "k\nv\n"


def test_the_advice_of_auth_enable_gives_root_a_password(start_cluster):
    nodes = start_cluster(RaftkvCluster, options=FAST).nodes
    raftkv(nodes, "user", "add", "root", "--no-password")
    follow_advice(nodes, raftkv(nodes, "auth", "enable", code=1), text=b"new\nnew\n")
    raftkv(nodes, "auth", "enable")
    raftkv(nodes, "--user", "root:new", "put", "k", "v")


@pytest.mark.slow
def test_the_way_back_from_a_lockout(start_cluster, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    cluster = start_cluster(RaftkvCluster, options=FAST)
    (node,) = nodes = cluster.nodes
    raftkv(nodes, "user", "add", "root", "--no-password")
    assert "--force" in raftkv(nodes, "auth", "enable", code=1)
    raftkv(nodes, "auth", "enable", "--force")
    raftkv(nodes, "auth", "disable", code=1)
    *certificates, serve, disable = (
        [word.replace("127.0.0.1:2379", node.endpoint) for word in command[1:]] for command in commands("users", "Locked out")
    )
    for command in certificates:
        raftkv([], *command)
    restart(node, *serve[3:])
    cluster.wait_until(lambda: "clients=https" in node.log.read_text(), "the node serves with TLS")
    raftkv([], *disable)
    restart(node, "--listen-client-urls", node.client_url, "--client-cert-auth=false")
    cluster.wait_ready()
    follow_advice(nodes, raftkv(nodes, "user", "passwd", "root", text=b"new\nnew\n", code=1), text=b"new\nnew\n")
    raftkv(nodes, "auth", "enable")
    raftkv(nodes, "--user", "root:new", "put", "k", "v")
