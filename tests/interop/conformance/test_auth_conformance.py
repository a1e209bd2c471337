"""Requests about users, roles and permissions get the same responses, codes and texts as from a real etcd.

Some requests that etcd 3.5.1 accepts are rejected by later versions and by raftkv (compactions, leases, members and alarms without a user;
nested transactions, CVE-2026-33343). They are not compared; tests/server/state/auth covers them.
"""

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from google.protobuf.message import Message

from raftkv.pb import rpc
from raftkv.pb.auth import Permission, UserAddOptions
from raftkv_chaos.rigs.calls import Caller, Failure
from raftkv_chaos.rigs.etcd import EtcdCluster
from raftkv_chaos.rigs.server_cluster import ServerCluster
from tests.harness.raftkv import RaftkvCluster
from tests.interop.conformance.comparison import comparable, shown

READ, WRITE, READWRITE = Permission.READ, Permission.WRITE, Permission.READWRITE
NO_PASSWORD = UserAddOptions(no_password=True)
OPTIONS = {"bcrypt-cost": "4"}
TOKEN = re.compile(r"[A-Za-z]{16}\.\d+")


class AuthenticatedServer:
    """A server and the tokens that it has issued."""

    def __init__(self, cluster: ServerCluster) -> None:
        self.caller: Caller = cluster.nodes[0].caller
        self.tokens: dict[str, str] = {}

    def ask(self, request: Message, user: str | None) -> Message | Failure:
        metadata = {} if user is None else {"token": self.tokens.get(user, user)}
        response: Message | Failure = self.caller.call(request, metadata=metadata)
        if isinstance(response, rpc.AuthenticateResponse):
            assert TOKEN.fullmatch(response.token)
            response.token = "token"
        return comparable(request, response)

    def log_in(self, user: str, password: str) -> None:
        self.tokens[user] = self.caller.ask(rpc.AuthenticateRequest(name=user, password=password)).token


class BothServers:
    """Sends the same requests to etcd and raftkv, starting with empty stores."""

    def __init__(self, etcd: ServerCluster, raftkv: ServerCluster) -> None:
        self.both = [AuthenticatedServer(etcd), AuthenticatedServer(raftkv)]

    def compare(self, request: Message, user: str | None = None) -> Message | Failure:
        expected, actual = (server.ask(request, user) for server in self.both)
        assert actual == expected, f"{user}: {shown(request)}\n{shown(expected)}\n{shown(actual)}"
        return expected

    def log_in(self, user: str, password: str) -> None:
        for server in self.both:
            server.log_in(user, password)


@pytest.fixture
def servers(tmp_path: Path) -> Iterator[BothServers]:
    with (
        EtcdCluster(tmp_path / "etcd", options=OPTIONS | {"unsafe-no-fsync": "true"}) as etcd,
        RaftkvCluster(tmp_path / "raftkv", options=OPTIONS) as raftkv,
    ):
        yield BothServers(etcd, raftkv)


def grant(kind: Permission.Type, key: bytes, range_end: bytes = b"") -> rpc.AuthRoleGrantPermissionRequest:
    return rpc.AuthRoleGrantPermissionRequest(name="r", perm=Permission(permType=kind, key=key, range_end=range_end))


def put(**fields: Any) -> rpc.RequestOp:
    return rpc.RequestOp(request_put=rpc.PutRequest(**fields))


MANAGEMENT: list[Message] = [
    rpc.AuthStatusRequest(),
    rpc.AuthenticateRequest(name="root", password="x"),
    rpc.AuthEnableRequest(),
    rpc.AuthDisableRequest(),
    rpc.AuthUserAddRequest(name="", password="x"),
    rpc.AuthUserAddRequest(name="root", password="x"),
    rpc.AuthUserAddRequest(name="root", password="y"),
    rpc.AuthUserAddRequest(name="empty", password=""),
    rpc.AuthUserAddRequest(name="certified", options=NO_PASSWORD),
    rpc.AuthEnableRequest(),
    rpc.AuthUserGrantRoleRequest(user="root", role="nothing"),
    rpc.AuthUserGrantRoleRequest(user="nobody", role="root"),
    rpc.AuthUserGrantRoleRequest(user="root", role="root"),
    rpc.AuthUserGrantRoleRequest(user="root", role="root"),
    rpc.AuthRoleGetRequest(role="root"),
    rpc.AuthRoleAddRequest(name=""),
    rpc.AuthRoleAddRequest(name="root"),
    rpc.AuthRoleAddRequest(name="root"),
    rpc.AuthRoleGetRequest(role="root"),
    rpc.AuthRoleAddRequest(name="r"),
    rpc.AuthRoleGrantPermissionRequest(name="r"),
    rpc.AuthRoleGrantPermissionRequest(name="nothing", perm=Permission(key=b"a")),
    grant(READWRITE, b"k", b"m"),
    grant(READ, b"m", b"p"),
    grant(READ, b"x", b"\0"),
    grant(WRITE, b"w"),
    grant(READ, b"w"),
    grant(WRITE, b"w"),
    rpc.AuthRoleGetRequest(role="r"),
    rpc.AuthRoleGetRequest(role="nothing"),
    rpc.AuthRoleRevokePermissionRequest(role="r", key=b"k", range_end=b"zz"),
    rpc.AuthRoleRevokePermissionRequest(role="nothing", key=b"k"),
    rpc.AuthRoleRevokePermissionRequest(role="r", key=b"m", range_end=b"p"),
    grant(READ, b"m", b"p"),
    rpc.AuthUserAddRequest(name="u", password="p"),
    rpc.AuthUserAddRequest(name="v", password="p"),
    rpc.AuthUserRevokeRoleRequest(name="u", role="r"),
    rpc.AuthUserRevokeRoleRequest(name="nobody", role="r"),
    rpc.AuthUserGrantRoleRequest(user="u", role="r"),
    rpc.AuthUserGetRequest(name="u"),
    rpc.AuthUserGetRequest(name="nobody"),
    rpc.AuthUserListRequest(),
    rpc.AuthRoleListRequest(),
    rpc.AuthUserChangePasswordRequest(name="nobody", password="q"),
    rpc.AuthUserChangePasswordRequest(name="u", password="q"),
    rpc.AuthStatusRequest(),
    rpc.AuthEnableRequest(),
    rpc.AuthEnableRequest(),
    rpc.AuthStatusRequest(),
    *(
        rpc.AuthenticateRequest(name=name, password=password)
        for name, password in (("root", "x"), ("root", "y"), ("z", "y"), ("certified", "y"), ("certified", ""), ("", ""))
    ),
]
"""In this order, starting with an empty store. Authentication is enabled before the last ones."""

ACCESS: list[Message] = [
    rpc.PutRequest(),
    rpc.PutRequest(key=b"k", prev_kv=True),
    rpc.PutRequest(key=b"w"),
    rpc.PutRequest(key=b"w", prev_kv=True),
    rpc.PutRequest(key=b"z"),
    rpc.PutRequest(key=b"k", value=b"x", ignore_value=True),
    rpc.RangeRequest(),
    rpc.RangeRequest(key=b"k", serializable=True),
    *(
        rpc.RangeRequest(key=key, range_end=end)
        for key in (b"a", b"k", b"l", b"m", b"o", b"w", b"x", b"y")
        for end in (b"", b"\0", b"m", b"o", b"p", b"q", b"z")
        if end in {b"", b"\0"} or key < end  # etcd permits some of the ranges that contain no key
    ),
    rpc.DeleteRangeRequest(),
    rpc.DeleteRangeRequest(key=b"k"),
    rpc.DeleteRangeRequest(key=b"w"),
    rpc.DeleteRangeRequest(key=b"w", prev_kv=True),
    rpc.DeleteRangeRequest(key=b"k", range_end=b"p"),
    rpc.DeleteRangeRequest(key=b"k", range_end=b"\0"),
    rpc.TxnRequest(compare=[rpc.Compare()]),
    rpc.TxnRequest(compare=[rpc.Compare(key=b"z", range_end=b"\0")]),
    rpc.TxnRequest(compare=[rpc.Compare(key=b"a")]),
    rpc.TxnRequest(success=[put(key=b"a")]),
    rpc.TxnRequest(failure=[put(key=b"a")]),
    rpc.TxnRequest(success=[put(key=b"k")]),
    rpc.TxnRequest(success=[rpc.RequestOp(request_range=rpc.RangeRequest(key=b"a"))]),
    rpc.TxnRequest(success=[rpc.RequestOp(request_delete_range=rpc.DeleteRangeRequest(key=b"m"))]),
    rpc.LeaseRevokeRequest(ID=5),
]
ADMINISTRATION: list[Message] = [
    rpc.AuthStatusRequest(),
    rpc.AuthUserListRequest(),
    rpc.AuthRoleListRequest(),
    rpc.AuthUserGetRequest(name="u"),
    rpc.AuthUserGetRequest(name="v"),
    rpc.AuthUserGetRequest(name="nobody"),
    rpc.AuthRoleGetRequest(role="r"),
    rpc.AuthRoleGetRequest(role="nothing"),
    rpc.AuthRoleAddRequest(),
    rpc.AuthRoleAddRequest(name="r"),
    rpc.AuthUserAddRequest(),
    rpc.AuthUserAddRequest(name="u", password="p"),
    rpc.AuthUserDeleteRequest(name="root"),
    rpc.AuthUserDeleteRequest(name="nobody"),
    rpc.AuthUserChangePasswordRequest(name="nobody"),
    rpc.AuthUserGrantRoleRequest(user="u", role="nothing"),
    rpc.AuthUserRevokeRoleRequest(name="root", role="root"),
    rpc.AuthRoleDeleteRequest(role="root"),
    rpc.AuthRoleDeleteRequest(role="nothing"),
    rpc.AuthRoleGrantPermissionRequest(),
    rpc.AuthRoleRevokePermissionRequest(role="r", key=b"?"),
    rpc.AuthEnableRequest(),
]
"""These requests change nothing, whichever user sends them."""


def test_requests_get_the_same_responses_as_from_etcd(servers: BothServers) -> None:
    for request in MANAGEMENT:
        servers.compare(request)
    for name, password in (("root", "x"), ("u", "q"), ("v", "p")):
        servers.log_in(name, password)
    for user in (None, "invalid", "abcdefghijklmnop.3", "v", "u", "root"):
        for request in (*ACCESS, *ADMINISTRATION):
            if user is not None or not isinstance(request, rpc.LeaseRevokeRequest):
                servers.compare(request, user)
    _check_that_changes_apply_at_once(servers)
    servers.compare(rpc.AuthDisableRequest(), "root")
    servers.compare(rpc.PutRequest(key=b"a"))
    servers.compare(rpc.AuthStatusRequest())


def _check_that_changes_apply_at_once(servers: BothServers) -> None:
    """Uses the tokens from before the changes."""
    read = rpc.RangeRequest(key=b"k")
    servers.compare(rpc.AuthUserGrantRoleRequest(user="v", role="r"), "root")
    servers.compare(read, "v")
    servers.compare(rpc.AuthUserGetRequest(name="v"), "v")
    servers.compare(rpc.AuthUserRevokeRoleRequest(name="v", role="r"), "root")
    servers.compare(read, "v")
    servers.compare(rpc.AuthRoleDeleteRequest(role="r"), "root")
    servers.compare(read, "u")
    servers.compare(rpc.AuthUserChangePasswordRequest(name="u", password="new"), "root")
    servers.compare(read, "u")
    servers.log_in("u", "new")
    servers.compare(read, "u")
    servers.compare(rpc.AuthUserDeleteRequest(name="v"), "root")
    servers.compare(read, "v")
