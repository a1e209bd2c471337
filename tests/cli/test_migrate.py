"""A live etcd, moved to raftkv."""

import signal
from pathlib import Path

import pytest

from raftkv.client import Client
from raftkv.pb import auth, kv, rpc
from raftkv_chaos.rigs.etcd import EtcdCluster
from raftkv_chaos.rigs.server_cluster import ServerNode
from raftkv_cli.migration.plan import MAX_OPERATIONS, KeyChange, KeyRevisions, PutStep, put_order, split_changes
from raftkv_cli.migration.run import Migration
from raftkv_cli.migration.source import SourceCluster
from raftkv_cli.root import invoke
from tests.cli.commands import follow_advice, raftkv
from tests.cli.interactive_process import RAFTKV, Conversation
from tests.cli.migrations import migrate, orders
from tests.client.targets import calls
from tests.cluster.tls.secure import SecureCluster
from tests.conftest import StartCluster
from tests.harness.certificates import Authority
from tests.harness.preloaded import run_raftkv
from tests.harness.raftkv import RaftkvCluster

pytestmark = pytest.mark.slow

EVERYTHING = rpc.RangeRequest(key=b"\0", range_end=b"\0")


def put(node: ServerNode, key: bytes, value: bytes = b"v", lease: int = 0) -> None:
    node.caller.ask(rpc.PutRequest(key=key, value=value, lease=lease))


def everything(node: ServerNode) -> list[kv.KeyValue]:
    return list(node.caller.ask(EVERYTHING).kvs)


def test_a_key_is_put_at_its_create_and_its_mod_revision() -> None:
    keys = [KeyRevisions(b"lock/1", 5, 9), KeyRevisions(b"lock/2", 6, 6), KeyRevisions(b"pair", 6, 6)]
    assert list(put_order(keys)) == [PutStep(5, [b"lock/1"]), PutStep(6, [b"lock/2", b"pair"]), PutStep(9, [b"lock/1"])]
    assert list(put_order(keys, after=5)) == [PutStep(6, [b"lock/2", b"pair"]), PutStep(9, [b"lock/1"])]


def test_large_revisions_are_split_into_transactions() -> None:
    assert [
        len(piece) for piece in split_changes([KeyChange(b"%d" % number, None) for number in range(MAX_OPERATIONS + 1)])
    ] == [
        100,
        1,
    ]
    large = KeyChange(b"k", kv.KeyValue(value=bytes(700_000)))
    assert [len(piece) for piece in split_changes([large, large, large])] == [1, 1, 1]
    assert list(split_changes([])) == []


def fill(old: ServerNode) -> None:
    put(old, b"lock/a")
    put(old, b"lock/b")
    put(old, b"lock/a", b"again")
    both = [rpc.RequestOp(request_put=rpc.PutRequest(key=key, value=b"together")) for key in (b"x/1", b"x/2")]
    old.caller.ask(rpc.TxnRequest(success=both))
    for number in range(300):
        put(old, b"many/%d" % (number * 7 % 300))
    old.caller.ask(rpc.LeaseGrantRequest(TTL=600, ID=77))
    put(old, b"leased", lease=77)
    old.caller.ask(rpc.AuthRoleAddRequest(name="reader"))
    permission = auth.Permission(permType=auth.Permission.READ, key=b"a", range_end=b"c")
    old.caller.ask(rpc.AuthRoleGrantPermissionRequest(name="reader", perm=permission))
    for user in ("alice", "bob"):
        old.caller.ask(rpc.AuthUserAddRequest(name=user, password="old"))
        old.caller.ask(rpc.AuthUserGrantRoleRequest(user=user, role="reader"))


def test_a_live_etcd_is_copied_followed_and_cut_over(start_cluster: StartCluster, tmp_path: Path) -> None:
    source, target = start_cluster(EtcdCluster), start_cluster(RaftkvCluster)
    old, new = source.nodes[0], target.nodes[0]
    fill(old)
    passwords = tmp_path / "passwords"
    passwords.write_text("alice:secret\n")
    with Conversation([*RAFTKV, *migrate(source, target, "--passwords", str(passwords))]) as running:
        printed = running.read_until(b"Following the old cluster")
        assert b"Users without a password yet: bob." in printed
        for number in range(200):
            put(old, b"later/%d" % (number % 50), b"%d" % number)
        old.caller.ask(rpc.DeleteRangeRequest(key=b"many/", range_end=b"many/2"))
        old.caller.ask(rpc.LeaseGrantRequest(TTL=600, ID=78))
        put(old, b"leased-later", lease=78)
        code, output, error_texts = running.end(signal.SIGINT)
    assert code == 0, error_texts
    assert b"nothing differs" in output
    expected, found = everything(old), everything(new)
    assert [(one.key, one.value, one.lease) for one in found] == [(one.key, one.value, one.lease) for one in expected]
    assert orders(found) == orders(expected)
    assert new.caller.ask(rpc.LeaseTimeToLiveRequest(ID=78)).grantedTTL == 600
    assert new.caller.ask(rpc.AuthRoleGetRequest(role="reader")).perm[0].range_end == b"c"
    assert list(new.caller.ask(rpc.AuthUserGetRequest(name="bob")).roles) == ["reader"]


def test_the_way_back_is_the_same_command(start_cluster: StartCluster) -> None:
    source, target = start_cluster(RaftkvCluster), start_cluster(EtcdCluster)
    fill(source.nodes[0])
    done = run_raftkv(*migrate(source, target, "--cut-over"))
    assert done.returncode == 0, done.stderr
    assert orders(everything(target.nodes[0])) == orders(everything(source.nodes[0]))


def test_data_that_needed_a_login_is_copied_only_to_a_cluster_that_needs_one(start_cluster: StartCluster) -> None:
    source, target = start_cluster(EtcdCluster), start_cluster(RaftkvCluster)
    old = source.nodes[0]
    put(old, b"key")
    old.caller.ask(rpc.AuthRoleAddRequest(name="root"))
    old.caller.ask(rpc.AuthUserAddRequest(name="root", password="secret"))
    old.caller.ask(rpc.AuthUserGrantRoleRequest(user="root", role="root"))
    old.caller.ask(rpc.AuthEnableRequest())
    done = run_raftkv(*migrate(source, target, "--cut-over"))
    assert done.returncode == 1
    assert b"the old cluster: etcdserver: user name is empty; give a user with the role root as --from-user" in done.stderr
    command = migrate(source, target, "--cut-over", "--from-user", "root:secret")
    refusal = raftkv([], *command, code=1)
    assert "--allow-anonymous" in refusal
    assert everything(target.nodes[0]) == []
    follow_advice(target.nodes, refusal, text=b"new\nnew\n")
    printed = raftkv([], *command, "--passwords", "-", text=b"root:other", env={"RAFTKV_USER": "root:new"})
    assert "root keeps its password" in printed
    assert raftkv(target.nodes, "--user", "root:new", "get", "key") == "key\nv\n"
    assert "user name is empty" in raftkv(target.nodes, "get", "key", code=1)


def test_data_that_needed_a_certificate_is_copied_only_to_a_cluster_that_needs_one(start_cluster, tmp_path):
    authority, plain = Authority(tmp_path / "pki"), start_cluster(RaftkvCluster)
    with SecureCluster(tmp_path / "old", authority) as source, SecureCluster(tmp_path / "new", authority) as target:
        put(source.nodes[0], b"key")
        files = [f"cacert={authority.cert}", f"cert={source.client.cert}", f"key={source.client.key}"]
        options = ["--cut-over", *(f"--from-{each}" for each in files)]
        assert "--allow-anonymous" in raftkv([], *migrate(source, plain, *options), code=1)
        assert everything(plain.nodes[0]) == []
        assert "Cut over: 1 keys" in raftkv([], *migrate(source, target, *options), *(f"--{each}" for each in files))


def test_roles_that_bound_certificates_are_copied_only_to_a_cluster_that_enforces_them(tmp_path):
    authority = Authority(tmp_path / "pki")

    def files(name: str, prefix: str = "") -> list[str]:
        pair = authority.issue(name, hosts=())
        return [f"--{prefix}cacert={authority.cert}", f"--{prefix}cert={pair.cert}", f"--{prefix}key={pair.key}"]

    with SecureCluster(tmp_path / "old", authority) as source, SecureCluster(tmp_path / "new", authority) as target:
        old, new = source.nodes[0], target.nodes[0]
        put(old, b"public")
        put(old, b"secret")
        for role in ("root", "app"):
            old.caller.ask(rpc.AuthRoleAddRequest(name=role))
            old.caller.ask(rpc.AuthUserAddRequest(name=role, options=auth.UserAddOptions(no_password=True)))
            old.caller.ask(rpc.AuthUserGrantRoleRequest(user=role, role=role))
        old.caller.ask(rpc.AuthRoleGrantPermissionRequest(name="app", perm=auth.Permission(key=b"public")))
        old.caller.ask(rpc.AuthEnableRequest())
        operator = {f"RAFTKV_{name[2:].upper()}": file for name, file in (each.split("=") for each in files("operator"))}
        command = migrate(source, target, "--cut-over", *files("root", "from-"))
        refusal = raftkv([], *command, env=operator, code=1)
        assert (everything(new), list(new.caller.ask(rpc.AuthUserListRequest()).users)) == ([], [])
        follow_advice(target.nodes, refusal, text=b"new\nnew\n", env=operator)
        assert "Cut over: 2 keys" in raftkv([], "--user", "root:new", *command, env=operator)
        assert raftkv(target.nodes, *files("app"), "get", "public") == "public\nv\n"
        assert "permission denied" in raftkv(target.nodes, *files("app"), "get", "secret", code=1)


def test_keys_whose_lease_expires_during_an_interruption_are_copied_again_in_their_order(start_cluster):
    source, target = start_cluster(RaftkvCluster), start_cluster(RaftkvCluster)
    old, new = source.nodes[0], target.nodes[0]
    put(old, b"before")
    for lease in (3, 2, 1):
        old.caller.ask(rpc.LeaseGrantRequest(TTL=600, ID=lease))
        put(old, b"lock/%d" % lease, lease=lease)
    with Conversation([*RAFTKV, *migrate(source, target)]) as running:
        running.read_until(b"Following the old cluster")
        put(old, b"lock/3", b"followed", lease=3)
        target.wait_until(lambda: b"followed" in [one.value for one in everything(new)])
        running.end(signal.SIGKILL)
    new.caller.ask(rpc.LeaseRevokeRequest(ID=2))
    put(old, b"meanwhile")
    assert "nothing differs" in raftkv([], *migrate(source, target, "--cut-over"))
    expected, found = everything(old), everything(new)
    assert [(one.key, one.lease) for one in found] == [(one.key, one.lease) for one in expected]
    assert orders(found) == orders(expected)
    assert found[0].version == 1, "earlier keys are not copied again"


@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGTERM])
def test_an_interrupted_migration_continues(number, start_cluster: StartCluster) -> None:
    source, target = start_cluster(EtcdCluster), start_cluster(RaftkvCluster)
    old, new = source.nodes[0], target.nodes[0]
    fill(old)
    with Conversation([*RAFTKV, *migrate(source, target)]) as running:
        running.read_until(b"Following the old cluster")
        put(old, b"meanwhile")
        code, output, _ = running.end(number)
    assert (code, b"Cut over" in output) == (-number, False)
    put(old, b"lock/b", b"while nobody followed")
    done = run_raftkv(*migrate(source, target, "--cut-over"))
    assert done.returncode == 0, done.stderr
    assert orders(everything(new)) == orders(everything(old))


@pytest.mark.parametrize(("key", "error_text"), [(b"stranger", b"the new cluster has keys"), (b"", b"differ")])
def test_a_target_with_foreign_keys_is_rejected(key: bytes, error_text: bytes, start_cluster: StartCluster) -> None:
    source, target = start_cluster(EtcdCluster), start_cluster(RaftkvCluster)
    put(source.nodes[0], b"key")
    if key:
        put(target.nodes[0], key)
        done = run_raftkv(*migrate(source, target, "--cut-over"))
        assert done.returncode == 1
        assert error_text in done.stderr
        return
    with Conversation([*RAFTKV, *migrate(source, target)]) as running:
        running.read_until(b"Following the old cluster")
        put(target.nodes[0], b"written at the new one too early")
        code, _, error_texts = running.end(signal.SIGINT)
    assert code == 1
    assert error_text in error_texts


def test_a_write_to_the_old_cluster_during_the_comparison_prevents_the_cut_over(start_cluster, monkeypatch, capsys):
    source, target = start_cluster(EtcdCluster), start_cluster(RaftkvCluster)
    old, compare = source.nodes[0], Migration._compare
    put(old, b"expires")
    meanwhile = [rpc.PutRequest(key=b"late"), rpc.DeleteRangeRequest(key=b"expires")]

    def compare_while_written(*arguments):
        old.caller.ask(meanwhile.pop(0))
        return compare(*arguments)

    monkeypatch.setattr(Migration, "_compare", compare_while_written)
    assert invoke(migrate(source, target, "--cut-over")) == 1
    assert "key b'late': a client still writes to the old cluster" in capsys.readouterr().err
    assert invoke(migrate(source, target, "--cut-over")) == 0
    assert b"late" in [one.key for one in everything(target.nodes[0])]


def test_a_migration_whose_revisions_were_compacted_can_start_again(start_cluster):
    source, target = start_cluster(EtcdCluster), start_cluster(RaftkvCluster)
    old = source.nodes[0]
    fill(old)
    with Conversation([*RAFTKV, *migrate(source, target)]) as running:
        running.read_until(b"Following the old cluster")
        running.end(signal.SIGKILL)
    put(old, b"first")
    old.caller.ask(rpc.CompactionRequest(revision=old.caller.ask(rpc.PutRequest(key=b"second")).header.revision))
    follow_advice([], raftkv([], *migrate(source, target, "--cut-over"), code=1))
    raftkv([], *migrate(source, target, "--cut-over"))
    assert orders(everything(target.nodes[0])) == orders(everything(old))


def test_errors_about_the_old_cluster_name_its_options(raftkv_node, tmp_path, monkeypatch, capsys):
    monkeypatch.setenv("HOME", str(tmp_path))
    endpoint = raftkv_node.endpoints[0]
    assert invoke(["--endpoints", endpoint, "migrate", "--from", endpoint, "--from-cacert=~/ca.pem"]) == 2
    assert f"the old cluster: the CA file {tmp_path}/ca.pem (--from-cacert): No such file" in capsys.readouterr().err


def test_values_that_exceed_the_limit_of_one_response_are_read_in_parts(start_cluster, monkeypatch):
    source, target = start_cluster(EtcdCluster), start_cluster(RaftkvCluster)
    for number in range(20):
        put(source.nodes[0], b"%d" % number, bytes(1000))
    monkeypatch.setattr("raftkv.client.client.MAX_MESSAGE_BYTES", 4000)
    assert invoke(migrate(source, target, "--cut-over")) == 0
    assert len(everything(target.nodes[0])) == 20


async def test_etcd_gets_no_read_only_transaction_because_its_cancellation_can_crash_it(start_cluster):
    source = start_cluster(EtcdCluster)
    async with Client(source.endpoints, timeout=20) as client:
        await client.put("a", "old")
        revision = (await client.put("b", "old")).header.revision
        await client.put("b", "new")
        found = await SourceCluster(client).values([b"a", b"b"], revision)
    assert [each.value for each in found.values()] == [b"old", b"old"]
    assert calls(source, "Txn") == 0


def test_a_deletion_in_the_new_cluster_is_reported_and_costs_no_other_write(start_cluster):
    source, target = start_cluster(RaftkvCluster), start_cluster(RaftkvCluster)
    old, new = source.nodes[0], target.nodes[0]
    put(old, b"done")
    put(old, b"result")
    with Conversation([*RAFTKV, *migrate(source, target)]) as running:
        running.read_until(b"Following the old cluster")
        running.end(signal.SIGKILL)
    new.caller.ask(rpc.DeleteRangeRequest(key=b"done"))
    put(new, b"result", b"of an early client")
    assert "differ at key b'done'" in raftkv([], *migrate(source, target, "--cut-over"), code=1)
    assert b"of an early client" in [one.value for one in everything(new)]
