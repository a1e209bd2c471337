"""The dashboard's paths on a real node, over plain HTTP."""

import base64
import http.client
import json
import socket
from collections.abc import Iterator, Mapping
from contextlib import ExitStack
from typing import Any, NamedTuple

import pytest

from raftkv.pb.torchft import QuorumMember
from raftkv.server.ui.live import MAX_STREAMS
from raftkv_chaos.rigs.server_cluster import ServerCluster
from tests.harness.lighthouse import ask
from tests.harness.raftkv import RaftkvCluster


class Got(NamedTuple):
    status: int
    headers: Mapping[str, str]
    body: bytes

    @property
    def json(self) -> Any:
        return json.loads(self.body)


def get(cluster: ServerCluster, path: str, method: str = "GET", body: Any = None, **headers: str) -> Got:
    connection = http.client.HTTPConnection(cluster.endpoints[0], timeout=20)
    try:
        sent = {name.replace("_", "-"): value for name, value in headers.items()}
        connection.request(method, path, None if body is None else json.dumps(body), sent)
        response = connection.getresponse()
        return Got(response.status, dict(response.getheaders()), response.read())
    finally:
        connection.close()


def post(cluster: ServerCluster, path: str, body: Any, **headers: str) -> Any:
    return get(cluster, path, "POST", body, **headers).json


def b64(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


def events(cluster: ServerCluster, topic: str, wanted: int, **headers: str) -> list[tuple[str, Any]]:
    """Returns the first events of a stream."""
    connection = http.client.HTTPConnection(cluster.endpoints[0], timeout=20)
    try:
        connection.request("GET", f"/ui/api/live?topic={topic}", None, headers)
        response = connection.getresponse()
        assert response.getheader("Content-Type") == "text/event-stream"
        found: list[tuple[str, Any]] = []
        while len(found) < wanted:
            name = response.readline().decode().removeprefix("event: ").strip()
            data = json.loads(response.readline().decode().removeprefix("data: "))
            assert response.readline() == b"\n"
            found.append((name, data))
        return found
    finally:
        connection.close()


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ServerCluster]:
    with RaftkvCluster(tmp_path_factory.mktemp("ui")) as cluster:
        post(cluster, "/v3/kv/put", {"key": b64("app/<b>"), "value": b64("v")})
        lease = int(post(cluster, "/v3/lease/grant", {"TTL": 600})["ID"])
        post(cluster, "/v3/kv/put", {"key": b64(f"lock/{lease:x}"), "lease": lease})
        join = {"job": "j", "node": "n", "incarnation": "1", "lease": lease, "settings": {"min_nodes": 1, "max_nodes": 1}}
        post(cluster, "/v3/rendezvous/join", join)
        member = QuorumMember(replica_id="g", address="http://g:1", store_address="g:2", step=7, world_size=8)
        ask(cluster.endpoints[0], member, raftkv_job="j")
        yield cluster


# --- the page ----------------------------------------------------------------------------------------------------------


def test_the_page_and_its_files_have_strict_security_headers(cluster: ServerCluster) -> None:
    page = get(cluster, "/ui/")
    assert page.status == 200
    names = [name for name in page.body.decode().replace("'", '"').split('"') if name.endswith((".js", ".css", ".svg"))]
    assert {"main.js", "theme.js", "palette.css", "icon.svg"} <= set(names)
    for path in ("/ui/", *(f"/ui/{name}" for name in names), "/ui/views/cluster.js"):
        got = get(cluster, path)
        assert got.status == 200, path
        policy = got.headers["Content-Security-Policy"].split("; ")
        assert {"default-src 'none'", "script-src 'self'", "frame-ancestors 'none'", "form-action 'none'"} <= set(policy)
        assert "require-trusted-types-for 'script'" in policy
        assert "unsafe" not in got.headers["Content-Security-Policy"]
        assert got.headers["X-Content-Type-Options"] == "nosniff"
        assert got.headers["Referrer-Policy"] == "no-referrer"
        assert "Set-Cookie" not in got.headers
        assert b"://" not in got.body.replace(b"http://www.w3.org/2000/svg", b""), "something is loaded from elsewhere"
        assert b"innerHTML" not in got.body


def test_ui_redirects_to_the_page_and_browsers_cache_its_files(cluster: ServerCluster) -> None:
    moved = get(cluster, "/ui")
    assert (moved.status, moved.headers["Location"]) == (308, "./ui/")
    known = get(cluster, "/ui/main.js").headers["ETag"]
    assert get(cluster, "/ui/main.js", If_None_Match=known).status == 304
    assert get(cluster, "/ui/main.js", "POST").status == 405


def test_no_path_reads_other_files(cluster: ServerCluster) -> None:
    for path in (
        "/ui/../assets.py",
        "/ui/..%2fassets.py",
        "/ui/%2e%2e/dashboard.py",
        "/ui/views/../../assets.py",
        "/ui//etc/passwd",
        "/ui/views",
        "/ui/views/",
        "/ui/main.js/",
        "/ui/main.js%00.css",
        "/ui/api/",
        "/ui/api/nope",
    ):
        assert get(cluster, path).status == 404, path


# --- questions ---------------------------------------------------------------------------------------------------------


def test_a_nested_lock_is_not_an_owner_of_the_outer_one(raftkv_node: ServerCluster) -> None:
    below, own = (int(post(raftkv_node, "/v3/lease/grant", {"TTL": 600})["ID"]) for _ in range(2))
    post(raftkv_node, "/v3/kv/put", {"key": b64(f"outer/7/{below:x}"), "lease": below})
    post(raftkv_node, "/v3/kv/put", {"key": b64(f"outer/{own:x}"), "lease": own})
    lines = {line["name"]: line for line in get(raftkv_node, "/ui/api/locks?find=outer").json["locks"]}
    assert lines[b64("outer/")]["holder"]["lease"] == f"{own:x}"
    assert lines[b64("outer/7/")]["holder"]["lease"] == f"{below:x}"


def test_every_query_returns_its_data(cluster: ServerCluster) -> None:
    session = get(cluster, "/ui/api/session").json
    assert (session["auth"], session["user"], session["name"], session["leader_name"]) == (False, "", "node1", "node1")
    snapshot = get(cluster, "/ui/api/cluster").json
    assert [member["name"] for member in snapshot["members"]] == ["node1"]
    assert snapshot["members"][0]["responds"]
    assert [row["count"] for row in get(cluster, "/ui/api/keys").json["rows"]] == [4, 1, 1]
    history = get(cluster, f"/ui/api/history?key={b64('app/<b>')}").json
    assert [one["version"] for one in history["versions"]] == [1]
    (lease,) = get(cluster, "/ui/api/leases").json["leases"]
    assert lease["keys"] == 2
    assert 0 < lease["left"] <= 600
    assert get(cluster, f"/ui/api/lease?id={lease['id']}").json["lease"]["shown"][-1] == b64(f"lock/{lease['id']}")
    (line,) = get(cluster, "/ui/api/locks?find=lock").json["locks"]
    assert (line["kind"], line["waiting"], line["holder"]["lease"]) == ("lock", 0, lease["id"])
    (place,) = get(cluster, f"/ui/api/lock?name={line['name']}").json["lock"]["entries"]
    assert place["holds"]
    (job,) = get(cluster, "/ui/api/jobs").json["jobs"]
    assert (job["name"], job["phase"], job["world_size"]) == ("j", "formed", 1)
    assert [round_["formed_at"] is not None for round_ in get(cluster, "/ui/api/job?name=j").json["job"]["rounds"]] == [True]
    texts = [event["text"] for event in get(cluster, "/ui/api/events?kind=job").json["events"]]
    assert texts == ["round 1 formed: 1 node", "began: round 1 is open"]


def test_a_quorum_has_the_addresses_and_steps_of_its_groups(cluster: ServerCluster) -> None:
    (row,) = get(cluster, "/ui/api/quorums?find=j").json["quorums"]
    assert (row["name"], row["quorum_id"], row["groups"], row["first"]) == ("j", 1, 1, ["g"])
    quorum = get(cluster, "/ui/api/quorum?name=j").json["quorum"]
    assert quorum["members"] == [{"group": "g", "address": "http://g:1", "store_address": "g:2", "step": 7, "world_size": 8}]
    assert quorum["settings"] == {"min_replicas": 1, "join_timeout_ms": 60_000, "heartbeat_timeout_ms": 5000}
    assert quorum["created"] > 1.7e9
    assert get(cluster, "/ui/api/job?name=j").json["job"]["quorum"] == 1


def test_a_quorum_whose_key_was_changed_has_only_id_and_groups(raftkv_node: ServerCluster) -> None:
    ask(raftkv_node.endpoints[0], "g", raftkv_job="changed")
    written = [
        "no json",
        "[]",
        '{"quorum_id": 2}',
        '{"quorum_id": 1, "created": "once", "participants": 5}',
        '{"quorum_id": 1, "created": 5, "participants": [7, {"replica_id": "g", "step": "x"}]}',
    ]
    for value in written:
        for key in ("quorum", "options"):
            post(raftkv_node, "/v3/kv/put", {"key": b64(f"/raftkv/lighthouse/changed/{key}"), "value": b64(value)})
        quorum = get(raftkv_node, "/ui/api/quorum?name=changed").json["quorum"]
        assert (quorum["quorum_id"], quorum["created"], quorum["settings"]["min_replicas"]) == (1, None, 1)
        assert [(member["group"], member["step"]) for member in quorum["members"]] == [("g", None)]


def test_responses_are_not_cached_and_not_readable_by_other_sites(cluster: ServerCluster) -> None:
    response = get(cluster, "/ui/api/session")
    assert response.headers["Cache-Control"] == "no-store"
    assert "Access-Control-Allow-Origin" not in response.headers
    assert get(cluster, "/ui/api/session", Origin="http://evil.example").status == 403
    assert get(cluster, "/ui/api/live?topic=session", Origin="http://evil.example").status == 403


def test_invalid_queries_get_a_short_error(cluster: ServerCluster) -> None:
    for path in ("keys?prefix=%%%", "leases?offset=x", "live?topic=nope"):
        response = get(cluster, f"/ui/api/{path}")
        assert (response.status, response.json["code"]) == (400, 3)
    assert get(cluster, "/ui/api/lease?id=zzz").json == {"lease": None}
    assert get(cluster, "/ui/api/job?name=nope").json == {"job": None}
    assert get(cluster, "/ui/api/quorum?name=nope").json == {"quorum": None}


@pytest.mark.slow
def test_a_stream_sends_changed_responses_and_the_node_status_each_second(cluster: ServerCluster) -> None:
    received = events(cluster, "jobs", 3)
    assert [name for name, _ in received] == ["node_status", "jobs", "node_status"]
    assert received[0][1]["leader_name"] == "node1"
    assert received[1][1]["jobs"][0]["name"] == "j"


def test_the_number_of_open_streams_is_limited(cluster: ServerCluster) -> None:
    host, port = cluster.endpoints[0].split(":")

    def open_stream(closing: ExitStack) -> None:
        """Repeats the request while the node has not noticed the end of all earlier streams."""
        status = b""
        while status != b"HTTP/1.1 200":
            stream = closing.enter_context(socket.create_connection((host, int(port))))
            stream.sendall(b"GET /ui/api/live?topic=session HTTP/1.1\r\nHost: localhost\r\n\r\n")
            status = stream.recv(12)

    with ExitStack() as closing:
        for _ in range(MAX_STREAMS):
            open_stream(closing)
        assert get(cluster, "/ui/api/live?topic=session").status == 429
        assert get(cluster, "/ui/api/session").status == 200  # only streams are limited
    with ExitStack() as closing:
        open_stream(closing)


# --- authentication ----------------------------------------------------------------------------------------------------


@pytest.fixture(scope="module")
def guarded(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ServerCluster]:
    with RaftkvCluster(tmp_path_factory.mktemp("guarded"), options={"bcrypt-cost": "4"}) as cluster:
        post(cluster, "/v3/kv/put", {"key": b64("jobs/1"), "value": b64("hers")})
        post(cluster, "/v3/kv/put", {"key": b64("other"), "value": b64("not hers")})
        for job in ("jobs", "other"):
            lease = int(post(cluster, "/v3/lease/grant", {"TTL": 600})["ID"])
            post(cluster, "/v3/kv/put", {"key": b64(f"{job}/{lease:x}"), "lease": lease})
            join = {"job": job, "node": "n", "incarnation": "1", "lease": lease, "settings": {"min_nodes": 1, "max_nodes": 1}}
            post(cluster, "/v3/rendezvous/join", join)
            ask(cluster.endpoints[0], "g", raftkv_job=job)
        post(cluster, "/v3/auth/role/add", {"name": "r"})
        for prefix in ("jobs/", "/raftkv/rendezvous/jobs/", "/raftkv/lighthouse/jobs/"):
            permission = {"permType": "READ", "key": b64(prefix), "range_end": b64(prefix[:-1] + "0")}
            post(cluster, "/v3/auth/role/grant", {"name": "r", "perm": permission})
        for user, role in (("root", "root"), ("alice", "r")):
            post(cluster, "/v3/auth/user/add", {"name": user, "password": "p"})
            post(cluster, "/v3/auth/user/grant", {"user": user, "role": role})
        assert "error" not in post(cluster, "/v3/auth/enable", {})
        yield cluster


@pytest.fixture
def alice(guarded: ServerCluster) -> dict[str, str]:
    return {"Authorization": post(guarded, "/v3/auth/authenticate", {"name": "alice", "password": "p"})["token"]}


QUERIES = (
    "session",
    "cluster",
    "keys",
    "history",
    "leases",
    "lease",
    "locks",
    "lock",
    "jobs",
    "job",
    "quorums",
    "quorum",
    "find",
    "clients",
    "space",
    "events",
)


def test_the_page_needs_no_user_and_its_queries_do(guarded: ServerCluster) -> None:
    assert get(guarded, "/ui/").status == 200
    for query in QUERIES:
        refused = get(guarded, f"/ui/api/{query}")
        assert (refused.status, refused.json["message"]) == (400, "etcdserver: user name is empty"), query
        refused = get(guarded, f"/ui/api/{query}", Authorization="nobodysnobodysno.7")
        assert (refused.status, refused.json["code"]) == (401, 16), query
    assert get(guarded, "/ui/api/live?topic=cluster").status == 400


def test_a_token_in_the_url_is_ignored(guarded: ServerCluster, alice: dict[str, str]) -> None:
    assert get(guarded, f"/ui/api/session?token={alice['Authorization']}").status == 400
    assert get(guarded, "/ui/api/session", Cookie=f"token={alice['Authorization']}").status == 400


def test_a_user_sees_only_what_it_may_read(guarded: ServerCluster, alice: dict[str, str]) -> None:
    session = get(guarded, "/ui/api/session", **alice).json
    assert (session["user"], session["roles"], session["readable"][0]["key"]) == (
        "alice",
        ["r"],
        b64("/raftkv/lighthouse/jobs/"),
    )
    assert get(guarded, "/ui/api/keys", **alice).status == 403
    assert get(guarded, f"/ui/api/keys?prefix={b64('jobs/')}", **alice).json["count"] == 2
    assert get(guarded, f"/ui/api/history?key={b64('other')}", **alice).status == 403
    shown = [(len(lease["shown"]), lease["keys"]) for lease in get(guarded, "/ui/api/leases", **alice).json["leases"]]
    assert shown == [(0, 2), (2, 2)]
    locks = get(guarded, "/ui/api/locks", **alice).json
    assert ([line["name"] for line in locks["locks"]], locks["hidden"]) == ([b64("jobs/")], 1)
    assert get(guarded, f"/ui/api/lock?name={b64('other/')}", **alice).status == 403
    assert [job["name"] for job in get(guarded, "/ui/api/jobs", **alice).json["jobs"]] == ["jobs"]
    assert get(guarded, "/ui/api/job?name=other", **alice).status == 403
    assert [quorum["name"] for quorum in get(guarded, "/ui/api/quorums", **alice).json["quorums"]] == ["jobs"]
    assert get(guarded, "/ui/api/quorum?name=jobs", **alice).json["quorum"]["groups"] == 1
    assert get(guarded, "/ui/api/quorum?name=other", **alice).status == 403
    subjects = {event["subject"] for event in get(guarded, "/ui/api/events?kind=job", **alice).json["events"]}
    assert subjects == {"jobs"}
    assert get(guarded, f"/ui/api/find?part={b64('other')}", **alice).json["keys"] == []
    assert get(guarded, f"/ui/api/find?part={b64('jobs/1')}", **alice).json["keys"] == [b64("jobs/1")]
    assert get(guarded, f"/ui/api/keys?prefix={b64('jobs/')}&reveal={b64('other')}", **alice).json["revealed"] is None
    assert [get(guarded, f"/ui/api/{query}", **alice).status for query in ("clients", "space")] == [403, 403]
    assert get(guarded, f"/ui/api/space?prefix={b64('jobs/')}", **alice).json["total"]["keys"] == 2


def test_only_a_post_signs_out(guarded: ServerCluster, alice: dict[str, str]) -> None:
    assert get(guarded, "/ui/api/sign-out", **alice).status == 405
    assert get(guarded, "/ui/api/sign-out", "POST", **alice).json == {"ended": True}
    assert get(guarded, "/ui/api/session", **alice).status == 401


@pytest.mark.slow
def test_a_stream_ends_when_its_user_loses_the_permission(guarded: ServerCluster, alice: dict[str, str]) -> None:
    connection = http.client.HTTPConnection(guarded.endpoints[0], timeout=20)
    connection.request("GET", "/ui/api/live?topic=jobs", None, alice)
    response = connection.getresponse()
    assert response.readline() == b"event: node_status\n"
    root = post(guarded, "/v3/auth/authenticate", {"name": "root", "password": "p"})["token"]
    post(guarded, "/v3/auth/user/changepw", {"name": "alice", "password": "p"}, Authorization=root)
    rest = response.read().decode()
    assert 'event: error\ndata: {"code":16,"message":"etcdserver: invalid auth token"}' in rest
    connection.close()
