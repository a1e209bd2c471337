"""Audit lines of real members, for requests over gRPC, the JSON gateway and the dashboard."""

import base64
import json
import os
import urllib.error
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from raftkv.client import BlockingClient
from raftkv.client.transport.method import DELETE_RANGE, TXN
from raftkv.errors import AuthFailedError, PermissionDeniedError, RequestError
from raftkv.pb import rpc
from raftkv.recipes.requests import created_at, delete, nested, put, txn
from raftkv_chaos.rigs.server_cluster import ServerCluster
from tests.cli.commands import raftkv
from tests.conftest import StartCluster
from tests.harness.raftkv import RaftkvCluster
from tests.project.docs.pages import blocks, examples, page_named
from tests.project.docs.shell import Shell

OPTIONS = {"log-format": "json", "bcrypt-cost": "4"}
Line = dict[str, Any]


@pytest.fixture
def file(tmp_path: Path) -> Path:
    return tmp_path / "audit.jsonl"


@pytest.fixture
def cluster(start_cluster: StartCluster, file: Path) -> ServerCluster:
    return start_cluster(RaftkvCluster, options={**OPTIONS, "audit-log": str(file)})


@pytest.fixture
def client(cluster: ServerCluster) -> Iterator[BlockingClient]:
    with BlockingClient(cluster.endpoints, timeout=30) as connected:
        yield connected


def logged(cluster: ServerCluster, event: str = "audit") -> list[Line]:
    lines = [json.loads(line) for line in cluster.nodes[0].log.read_text().splitlines() if line.startswith("{")]
    return [line for line in lines if line["event"] == event]


def written(cluster: ServerCluster, file: Path) -> list[Line]:
    """Stops the member, which writes what it has queued."""
    cluster.nodes[0].process.terminate()
    return [json.loads(line) for line in file.read_text().splitlines()]


def columns(lines: list[Line], *names: str) -> list[tuple[Any, ...]]:
    return [tuple(line.get(name) for name in names) for line in lines]


def add_users(client: BlockingClient) -> None:
    for name in ("root", "app"):
        client.user_add(name, "s3cret-password")
        client.role_add(name)
        client.user_grant_role(name, name)
    client.role_grant_permission("app", "readwrite", "/app/", prefix=True)
    client.auth_enable()


def http(cluster: ServerCluster, path: str, body: Line | None = None, token: str = "") -> Line:
    data = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(cluster.nodes[0].client_url + path, data, {"Authorization": token} if token else {})
    try:
        response = urllib.request.urlopen(request, timeout=30)
    except urllib.error.HTTPError as error:
        response = error
    with response:
        return dict(json.load(response))


def encoded(data: bytes) -> str:
    return base64.b64encode(data).decode()


def delete_range(key: bytes, range_end: bytes) -> rpc.RequestOp:
    return rpc.RequestOp(request_delete_range=rpc.DeleteRangeRequest(key=key, range_end=range_end))


def test_the_log_has_administrative_changes_and_deleted_ranges_but_no_plain_writes(start_cluster: StartCluster) -> None:
    cluster = start_cluster(RaftkvCluster, options=OPTIONS)
    with BlockingClient(cluster.endpoints, timeout=30) as client:
        add_users(client)
    with BlockingClient(cluster.endpoints, user="root", password="s3cret-password", timeout=30) as root:
        for key in ("a1", "a2", "b1", "c"):
            root.put(key, "s3cret-value")
        root.delete("c")
        root.alarms()
        revision = root.call(DELETE_RANGE, rpc.DeleteRangeRequest(key=b"a", range_end=b"b")).header.revision
        root.call(TXN, txn([], [put(b"d", b""), nested(txn([], [delete_range(b"b", b"c")]))], [delete_range(b"x", b"y")]))
        root.compact(revision)
        root.quota_set("/app/", max_keys=5)
        root.user_change_password("app", "s3cret-other")
        with pytest.raises(RequestError, match="already exists"):
            root.role_add("app")
        member = root.member_add(["http://127.0.0.1:1"], learner=True).member.ID
        root.member_remove(member)
    lines = logged(cluster)
    assert columns(lines[3:8], "action", "name", "role", "key") == [
        ("UserAdd", "app", None, None),
        ("RoleAdd", "app", None, None),
        ("UserGrantRole", "app", "app", None),
        ("RoleGrantPermission", "app", None, "/app/"),
        ("AuthEnable", None, None, None),
    ]
    first, second, compact, quota, password, added, removed = lines[8:]
    assert columns([first, second], "action", "key", "range_end", "deleted", "revision") == [
        ("DeleteRange", "a", "b", 2, revision),
        ("DeleteRange", "b", "c", 1, revision + 1),
    ]
    assert (compact["action"], compact["at_revision"]) == ("Compact", revision)
    assert (quota["action"], quota["prefix"], quota["max_keys"]) == ("Quotas.Set", "/app/", 5)
    assert (password["action"], password["name"]) == ("UserChangePassword", "app")
    assert columns([added, removed], "action", "id") == [("MemberAdd", f"{member:x}"), ("MemberRemove", f"{member:x}")]
    assert all(
        line["user"] == "root" and line["address"].startswith("127.0.0.1:") and line.keys() & {"revision", "current_revision"}
        for line in lines[8:]
    )
    assert "s3cret" not in cluster.nodes[0].log.read_text()


def test_denials_are_recorded_on_every_way_in(cluster: ServerCluster, client: BlockingClient, file: Path) -> None:
    add_users(client)
    with BlockingClient(cluster.endpoints, user="app", password="s3cret-password", timeout=30) as app:
        for denied in (lambda: app.put("put", "s3cret-value"), lambda: app.get("get"), lambda: app.user_add("new", "s3cret")):
            with pytest.raises(PermissionDeniedError):
                denied()
    for user in ("app", "s3cret-as-name"):
        with BlockingClient(cluster.endpoints, user=user, password="s3cret-wrong") as wrong, pytest.raises(AuthFailedError):
            wrong.get("key")
    raftkv(cluster.nodes, "--user", "app:s3cret-password", "watch", "watched", code=None)
    token = http(cluster, "/v3/auth/authenticate", {"name": "app", "password": "s3cret-password"})["token"]
    http(cluster, "/v3/kv/put", {"key": encoded(b"json"), "value": encoded(b"s3cret-value")}, token)
    http(cluster, "/v3/lock/lock", {"name": encoded(b"lock")}, token)
    http(cluster, f"/ui/api/history?key={encoded(b'ui!')}", token=token)
    http(cluster, "/v3/kv/put", {"key": encoded(b"/app/json")}, token)
    lines = written(cluster, file)
    for source in (lines, logged(cluster)):
        denials = [line for line in source if line["outcome"] == "denied" and line["action"] != "Status"]
        assert columns(denials, "action", "user", "key", "name") == [
            ("Put", "app", "put", None),
            ("Range", "app", "get", None),
            ("UserAdd", "app", None, "new"),
            ("Authenticate", "", None, "app"),
            ("Authenticate", "", None, None),
            ("Watch", "app", "watched", None),
            ("Put", "app", "json", None),
            ("Lock.Lock", "app", None, "lock"),
            ("/ui/api/history", "app", "ui!", None),
        ]
        assert all(line["address"].startswith("127.0.0.1:") and line["reason"] for line in denials)
    assert columns(lines[-1:], "action", "outcome", "user", "key") == [("Put", "ok", "app", "/app/json")]
    assert "s3cret" not in file.read_text() + cluster.nodes[0].log.read_text()


def test_the_file_has_the_key_and_revision_of_every_write(cluster: ServerCluster, client: BlockingClient, file: Path) -> None:
    first = client.put("plain", "s3cret-value").header.revision
    client.put(b'\x1b[2J"\n', "")
    client.put(b"\xff", "")
    client.put("k" * 5000, "")
    client.delete("absent")
    client.call(TXN, txn([created_at(b"plain", 0)], [put(b"not", b"")], [put(b"else", b""), delete(b"plain"), delete(b"none")]))
    lease = client.lease_grant(60).ID
    client.put("leased", "", lease=lease)
    client.lease_revoke(lease)
    lines = written(cluster, file)
    assert columns(lines, "action", "key", "lease", "revision") == [
        ("Put", "plain", None, first),
        ("Put", '\x1b[2J"\n', None, first + 1),
        ("Put", None, None, first + 2),
        ("Put", "k" * 1024, None, first + 3),
        ("Put", "else", None, first + 4),
        ("DeleteRange", "plain", None, first + 4),
        ("LeaseGrant", None, f"{lease:x}", None),
        ("Put", "leased", f"{lease:x}", first + 5),
        ("LeaseRevoke", None, f"{lease:x}", None),
    ]
    assert (lines[2]["key_base64"], lines[3]["key_size"]) == ("/w==", 5000)
    assert "s3cret" not in file.read_text()
    assert not logged(cluster)


def test_responses_in_pieces_are_recorded(cluster: ServerCluster, client: BlockingClient, file: Path) -> None:
    for key in [f"{prefix}{number}" for prefix in "ab" for number in range(5)]:
        client.put(key, bytes(1 << 20))
    client.call(DELETE_RANGE, rpc.DeleteRangeRequest(key=b"a", range_end=b"b", prev_kv=True))
    operation = rpc.RequestOp(request_delete_range=rpc.DeleteRangeRequest(key=b"b", range_end=b"c", prev_kv=True))
    revision = client.call(TXN, txn([], [operation], [put(b"not", b"")])).header.revision
    lines = written(cluster, file)[10:]
    assert columns(lines, "key", "revision", "current_revision") == [("a", revision - 1, None), ("b", None, revision)]
    assert lines[0]["deleted"] == 5


def test_a_forced_hand_over_is_logged_and_a_release_is_not(cluster: ServerCluster, client: BlockingClient) -> None:
    with client.lock("released"):
        pass
    key = http(cluster, "/v3/lock/lock", {"name": encoded(b"stuck")})["key"]
    raftkv(cluster.nodes, "hand-over", "stuck", "--force", "--without-successor")
    assert columns(logged(cluster), "action", "key") == [("ForcedHandOver", base64.b64decode(key).decode())]


def test_a_flood_is_summarized_in_the_log_and_hides_no_other_line(
    cluster: ServerCluster, client: BlockingClient, file: Path
) -> None:
    add_users(client)
    with BlockingClient(cluster.endpoints, user="app", password="s3cret-password", timeout=30) as app:
        for _ in range(250):
            app.call(DELETE_RANGE, rpc.DeleteRangeRequest(key=b"/app/a", range_end=b"/app/b"))
            with pytest.raises(PermissionDeniedError):
                app.get("flood")
        with pytest.raises(PermissionDeniedError):
            app.put("single", "")
    in_file, in_log = written(cluster, file), logged(cluster)
    for lines, action in ((in_log, "Range"), (in_log, "DeleteRange"), (in_file, "Range")):
        counts = [line.get("omitted", 1) for line in lines if line["action"] == action]
        assert len(counts) < sum(counts) == 250
    assert [line.get("omitted") for line in in_file if line["action"] == "DeleteRange"] == [None] * 250
    assert ("single",) in columns(in_log, "key")


def test_a_slow_request_is_logged_with_user_address_and_key_as_text(start_cluster: StartCluster) -> None:
    cluster = start_cluster(RaftkvCluster, options={"bcrypt-cost": "4", "warning-unary-request-duration": "1ns"})
    with BlockingClient(cluster.endpoints, timeout=30) as client:
        add_users(client)
    with BlockingClient(cluster.endpoints, user="app", password="s3cret-password", timeout=30) as app:

        def are_logged() -> bool:
            app.put("/app/\x1b[2J\n", "s3cret-value")
            app.get("/app/read")
            lines = [line for line in cluster.nodes[0].log.read_text().splitlines() if "slow request" in line]
            own = [line for line in lines if "user=app" in line and "address=127.0.0.1:" in line]
            return all(any(key in line for line in own) for key in (r"key=/app/\x1b[2J\n", "key=/app/read"))

        cluster.wait_until(are_logged)
    text = cluster.nodes[0].log.read_text()
    assert "s3cret" not in text
    assert "\x1b" not in text


def test_a_disk_that_hangs_blocks_neither_writes_nor_the_stop(start_cluster: StartCluster, file: Path) -> None:
    os.mkfifo(file)
    with os.fdopen(os.open(file, os.O_RDONLY | os.O_NONBLOCK)):
        cluster = start_cluster(RaftkvCluster, options={**OPTIONS, "audit-log": str(file)})
        request = txn([], [put(b"%d" % number + bytes(1000), b"") for number in range(100)])
        with BlockingClient(cluster.endpoints, timeout=30) as client:
            for _ in range(20):
                client.call(TXN, request)
        with urllib.request.urlopen(f"{cluster.nodes[0].client_url}/metrics", timeout=30) as response:
            (sample,) = [line for line in response if line.startswith(b"raftkv_audit_dropped_lines_total")]
        assert 0 < float(sample.split()[1]) < 2000
        assert len(logged(cluster, "audit lines dropped: the disk is too slow")) == 1
        cluster.nodes[0].process.terminate()
        assert logged(cluster, "stopped")


def test_a_write_is_recorded_even_if_its_client_has_left(start_cluster: StartCluster, file: Path) -> None:
    cluster = start_cluster(RaftkvCluster, size=3, options={**OPTIONS, "audit-log": str(file), "election-timeout": "1000"})
    leader = cluster.leader()
    others = [node for node in cluster.nodes if node is not leader]
    with BlockingClient(leader.endpoint, timeout=30) as client:
        client.put("first", "")
        for node in others:
            node.pause()
        with pytest.raises(RequestError):
            client.put("left", "", timeout=0.2)
        for node in others:
            node.resume()
        cluster.wait_until(lambda: '"left"' in file.read_text(), "the write has a line")
        line = json.loads(file.read_text().splitlines()[1])
        stored = client.get("left")
    assert line["outcome"] == "unknown" or (stored is not None and line["revision"] == stored.mod_revision)


def test_a_member_does_not_start_with_a_file_that_it_cannot_write(tmp_path: Path) -> None:
    urls = ("--listen-client-urls", "http://127.0.0.1:0", "--listen-peer-urls", "http://127.0.0.1:0")
    printed = raftkv(
        [], "serve", *urls, "--data-dir", str(tmp_path / "data"), "--audit-log", str(tmp_path / "no" / "file"), code=None
    )
    assert f"--audit-log: cannot write to {tmp_path}/no/file: No such file" in printed


def test_a_request_that_changes_no_key_does_not_claim_the_last_revision(cluster, client, file):
    revision = client.put("key", "value").header.revision
    client.lease_revoke(client.lease_grant(60))
    client.call(DELETE_RANGE, rpc.DeleteRangeRequest(key=b"x", range_end=b"y"))
    cluster.wait_until(lambda: "DeleteRange" in file.read_text())
    assert file.read_text().count(f'"revision":{revision}}}') == 1
    assert file.read_text().count(f'"current_revision":{revision}}}') == 3


def test_the_guide(cluster: ServerCluster, client: BlockingClient, file: Path, shell_path: str) -> None:
    client.user_add("root", "pw")
    client.user_add("deploy", "pw")
    client.role_add("root")
    for user in ("root", "deploy"):
        client.user_grant_role(user, "root")
    client.auth_enable()
    with BlockingClient(cluster.endpoints, user="deploy", password="pw", timeout=30) as deploy:
        deploy.put("/config/limit", "500")
        deploy.put("/config/limit", "5")
    cluster.wait_until(lambda: '"revision":3}' in file.read_text())
    variables = {"PATH": shell_path, "RAFTKV_ENDPOINTS": cluster.endpoints[0], "RAFTKV_USER": "root:pw"}
    with Shell(file.parent, os.environ | variables) as shell:
        for block in blocks(page_named("who-changed-a-key")):
            for example in examples(block.text) if block.language == "console" else ():
                shell.type(example.command, example.output)
