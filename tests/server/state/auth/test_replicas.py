"""Authentication on clusters of real replicas under virtual time, with lagging nodes and nodes that start from a snapshot."""

import asyncio
from functools import partial
from typing import Any

import pytest

from raftkv.errors import (
    InvalidAuthTokenError,
    PermissionDeniedError,
    RequestError,
    UserEmptyError,
)
from raftkv.pb import rpc
from raftkv.server.rpc.auth import LogIssuer
from raftkv.server.rpc.authorizer import Authorizer
from raftkv.server.rpc.interceptors import with_interceptors
from raftkv.server.rpc.method import Call, Kind, RpcMethod
from raftkv.server.state.auth.store import AuthInfo
from raftkv.server.state.auth.tokens import SimpleTokenProvider, TokenNotAppliedError
from raftkv.server.state.command import PUT, body
from raftkv_chaos.rigs.replicas import ReplicaCluster, ReplicaNode, insist, simulate, until
from tests.server.state.auth.served import change, set_up

PATH = "/etcdserverpb.KV/Range"


class AuthenticatedNode:
    """An authorized method of a node. Returns the user."""

    def __init__(self, node: ReplicaNode) -> None:
        self.tokens = SimpleTokenProvider(asyncio.get_running_loop().time)
        node.replica.machine.auth.tokens = self.tokens
        self.authorizer = Authorizer(node.replica, self.tokens)
        self.issuer = LogIssuer(node.replica)
        self.node = node
        method = RpcMethod(PATH, Kind.UNARY, rpc.RangeRequest, rpc.RangeResponse, self._handle)
        self._method = with_interceptors(method, node.replica, self.authorizer)

    async def token(self, user: str) -> str:
        revision = self.node.replica.machine.auth.revision
        return (await self.issuer.issue(AuthInfo(user, revision))).token

    async def authenticate(self, metadata: dict[str, str | bytes], identity: str = "") -> str:
        request: Any = rpc.RangeRequest(key=b"k")
        handler: Any = self._method.handler
        return str(await handler(request, Call(PATH, metadata, identity=identity)))

    async def _handle(self, request: Any, call: Call) -> Any:
        self.authorizer.check(call, request)
        return call.auth_info.user if call.auth_info is not None else ""


def test_lagging_node_waits_for_the_entry_of_a_token() -> None:
    async def scenario(cluster: ReplicaCluster) -> None:
        leader, follower = await cluster.leader(), await cluster.follower()
        await set_up(leader)
        await cluster.agree()
        nodes = {node: AuthenticatedNode(node) for node in (leader, follower)}
        token = await nodes[leader].token("rw")
        with pytest.raises(TokenNotAppliedError):
            nodes[follower].authorizer.auth_info(Call(PATH, {"token": token}))
        assert await nodes[follower].authenticate({"token": token}) == "rw"
        index = follower.replica.machine.applied_index
        with pytest.raises(InvalidAuthTokenError):  # after one read of the cluster's state, not for ever
            await nodes[follower].authenticate({"token": f"abcdefghijklmnop.{index + 1000}"})

    simulate(scenario)


def test_token_takes_precedence_over_certificate_and_gateways_have_none() -> None:
    async def scenario(cluster: ReplicaCluster) -> None:
        leader = await cluster.leader()
        node_with_users = AuthenticatedNode(leader)
        assert await node_with_users.authenticate({}, "root") == ""  # authentication is still off
        await set_up(leader)
        token = await node_with_users.token("rw")
        assert await node_with_users.authenticate({}, "root") == "root"
        assert await node_with_users.authenticate({"token": token}, "root") == "rw"
        assert await node_with_users.authenticate({"authorization": f"Bearer {token}"}, "root") == "rw"
        with pytest.raises(InvalidAuthTokenError):
            await node_with_users.authenticate({"token": "nonsense"}, "root")
        with pytest.raises(UserEmptyError):
            await node_with_users.authenticate({"grpcgateway-accept": "*/*"}, "root")
        with pytest.raises(PermissionDeniedError):
            await node_with_users.authenticate({}, "stranger")

    simulate(scenario, count=1)


def test_tokens_are_revoked_with_their_user_and_with_authentication() -> None:
    async def scenario(cluster: ReplicaCluster) -> None:
        leader = await cluster.leader()
        node_with_users = AuthenticatedNode(leader)
        await set_up(leader)
        root = AuthInfo("root", 1)
        token = await node_with_users.token("rw")
        await change(leader, root, role_add=rpc.AuthRoleAddRequest(name="unrelated"))
        assert await node_with_users.authenticate({"token": token}) == "rw"
        await change(leader, root, user_change_password=rpc.AuthUserChangePasswordRequest(name="rw"))
        with pytest.raises(InvalidAuthTokenError):
            await node_with_users.authenticate({"token": token})
        token = await node_with_users.token("rw")
        await change(leader, root, auth_disable=rpc.AuthDisableRequest())
        assert len(node_with_users.tokens) == 0
        assert await node_with_users.authenticate({"token": token}) == ""

    simulate(scenario, count=1)


def signed_put(node: ReplicaNode, number: int) -> Any:
    request = rpc.PutRequest(key=b"k", value=b"%d" % number)
    auth_info = AuthInfo("rw", node.replica.machine.auth.revision)
    return node.replica.propose(body(PUT, request.SerializeToString()), auth_info=auth_info)


def test_node_that_started_from_a_snapshot_authenticates_calls() -> None:
    async def scenario(cluster: ReplicaCluster) -> None:
        leader, follower = await cluster.leader(), await cluster.follower()
        follower.crash()
        await set_up(leader)
        for number in range(60):
            await insist(partial(signed_put, leader, number))
        follower.start()
        await until(lambda: follower.replica.machine.applied_index == leader.replica.machine.applied_index)
        ours, theirs = follower.replica.machine.auth, leader.replica.machine.auth
        assert (ours.enabled, ours.revision, ours.users, ours.roles) == (
            theirs.enabled,
            theirs.revision,
            theirs.users,
            theirs.roles,
        )
        with pytest.raises(UserEmptyError):
            await AuthenticatedNode(follower).authenticate({})
        assert await AuthenticatedNode(follower).authenticate({}, "rw") == "rw"

    simulate(scenario, snapshot_count=10, catch_up_entries=5)


def test_write_without_a_user_is_rejected_at_every_node() -> None:
    async def scenario(cluster: ReplicaCluster) -> None:
        leader, follower = await cluster.leader(), await cluster.follower()
        await set_up(leader)
        refusals: list[RequestError] = []
        for node in (leader, follower):  # the follower may not know yet that authentication is on
            with pytest.raises(RequestError) as caught:
                await node.put("k", "v")
            refusals.append(caught.value)
        assert [type(refusal) for refusal in refusals] == [UserEmptyError, UserEmptyError]
        assert leader.look("k") is None

    simulate(scenario)


def test_a_snapshot_revokes_the_tokens_and_streams_that_its_entries_would_have_revoked() -> None:
    async def scenario(cluster: ReplicaCluster) -> None:
        leader, follower = await cluster.leader(), await cluster.follower()
        await set_up(leader)
        await cluster.agree()
        away, root, read = AuthenticatedNode(follower), AuthInfo("root", 0), rpc.RangeRequest(key=b"k")
        streams = {user: Call(PATH, {"token": await away.token(user)}) for user in ("rw", "root")}
        for stream in streams.values():
            away.authorizer.check_stream(stream, read)
        cluster.network.isolate(follower.node_id)
        await change(leader, root, user_delete=rpc.AuthUserDeleteRequest(name="rw"))
        await change(leader, root, user_add=rpc.AuthUserAddRequest(name="rw", hashedPassword="bmV3"))
        for _ in range(30):
            await change(leader, root, user_grant_role=rpc.AuthUserGrantRoleRequest(user="rw", role="rw"))
        cluster.network.heal()
        await until(lambda: follower.replica.incoming_snapshots.received)
        with pytest.raises(InvalidAuthTokenError):
            await away.authenticate(streams["rw"].metadata)
        with pytest.raises(InvalidAuthTokenError):
            away.authorizer.check_stream(streams["rw"], read)
        away.authorizer.check_stream(streams["root"], read)

    simulate(scenario, snapshot_count=10, catch_up_entries=2)
