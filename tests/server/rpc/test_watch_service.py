"""Permissions and limits of watches on a running node."""

from typing import Any

import pytest

from raftkv.pb import auth, rpc
from raftkv_chaos.rigs.calls import Caller
from raftkv_chaos.rigs.server_cluster import ServerCluster
from tests.campaigns import campaign
from tests.interop.conformance.watching import RawWatch

WATCHERS = campaign(2_000, 10_000)
DENIED = "rpc error: code = PermissionDenied desc = etcdserver: permission denied"


@pytest.fixture
def caller(raftkv_node: ServerCluster) -> Caller:
    return raftkv_node.nodes[0].caller


def allow(caller: Caller, key: bytes, range_end: bytes) -> dict[str, str]:
    """Enables authentication with a user that may read a range. Returns the metadata of its calls."""
    caller.ask(rpc.AuthUserAddRequest(name="root", password="r"))
    caller.ask(rpc.AuthUserGrantRoleRequest(user="root", role="root"))
    caller.ask(rpc.AuthUserAddRequest(name="u", password="u"))
    caller.ask(rpc.AuthRoleAddRequest(name="reader"))
    permission = auth.Permission(permType=auth.Permission.READ, key=key, range_end=range_end)
    caller.ask(rpc.AuthRoleGrantPermissionRequest(name="reader", perm=permission))
    caller.ask(rpc.AuthUserGrantRoleRequest(user="u", role="reader"))
    caller.ask(rpc.AuthEnableRequest())
    return {"token": caller.ask(rpc.AuthenticateRequest(name="u", password="u")).token}


def test_the_permission_to_watch_is_checked_for_the_request_as_sent(caller: Caller) -> None:
    stream = RawWatch(caller.endpoint, allow(caller, b"a", b"b"))
    requests: tuple[tuple[bytes, bytes], ...] = (
        (b"a", b""),
        (b"a", b"b"),
        (b"a", b"\0"),
        (b"a", b"c"),
        (b"b", b""),
        (b"", b""),
    )
    for key, end in requests:
        stream.create(key, end)
    responses = stream.take(len(requests))
    assert [response.canceled for response in responses] == [False, False, True, True, True, True]
    assert {(response.watch_id, response.cancel_reason) for response in responses if response.canceled} == {(-1, DENIED)}
    stream.close()


def test_a_watch_is_cancelled_when_its_user_loses_the_permission(caller: Caller) -> None:
    metadata = allow(caller, b"a", b"b")
    stream = RawWatch(caller.endpoint, metadata)
    stream.create(b"a")
    stream.take()
    root = {"token": caller.ask(rpc.AuthenticateRequest(name="root", password="r")).token}
    caller.ask(rpc.AuthUserAddRequest(name="other", password="o"), metadata=root)
    caller.ask(rpc.PutRequest(key=b"a"), metadata=root)
    assert stream.take()[0].events
    caller.ask(rpc.AuthRoleRevokePermissionRequest(role="reader", key=b"a", range_end=b"b"), metadata=root)
    (ended,) = stream.take()
    assert (ended.watch_id, ended.canceled, ended.cancel_reason) == (0, True, DENIED)
    caller.ask(rpc.PutRequest(key=b"a"), metadata=root)
    stream.create(b"a")
    assert stream.take()[0].cancel_reason == DENIED
    stream.close()


@pytest.mark.slow
def test_one_node_serves_thousands_of_watches(caller: Caller) -> None:
    streams = [RawWatch(caller.endpoint) for _ in range(4)]
    for stream in streams:
        for number in range(WATCHERS // len(streams)):
            stream.create(b"all" if number % 2 else b"one/%d" % number)
    for stream in streams:
        assert all(response.created for response in stream.take(WATCHERS // len(streams)))
    caller.ask(rpc.PutRequest(key=b"all", value=bytes(100)))
    caller.ask(rpc.PutRequest(key=b"one/4"))
    for stream in streams:
        responses: list[Any] = stream.take(WATCHERS // len(streams) // 2 + 1)
        assert [response.events[0].kv.key for response in responses] == [b"all"] * (len(responses) - 1) + [b"one/4"]
    for stream in streams:
        stream.close()
