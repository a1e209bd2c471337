"""Replicas with users, and their services."""

import asyncio
from random import Random
from typing import Any

from raftkv.pb import rpc
from raftkv.pb.auth import Permission, UserAddOptions
from raftkv.pb.command import Command
from raftkv.server.replica.backend_quota import BackendQuota
from raftkv.server.rpc.authentication import AuthOptions, authentication
from raftkv.server.rpc.health import HealthService
from raftkv.server.rpc.kv import Limits
from raftkv.server.rpc.method import Call
from raftkv.server.rpc.quota_limiter import QuotaLimiter
from raftkv.server.rpc.services import services
from raftkv.server.rpc.watch import WatchSettings
from raftkv.server.state.auth.store import AuthInfo
from raftkv_chaos.rigs.replicas import ReplicaNode, insist

USER = rpc.AuthUserAddRequest(options=UserAddOptions(no_password=True))


async def change(node: ReplicaNode, auth_info: AuthInfo | None = None, **command: Any) -> Any:
    """Proposes a change of users or roles."""
    data = Command(**command).SerializeToString()
    return await insist(lambda: node.replica.propose(data, auth_info=auth_info))


async def set_up(node: ReplicaNode) -> None:
    for name in ("root", "rw"):
        await change(node, user_add=rpc.AuthUserAddRequest(name=name, options=USER.options))
        await change(node, role_add=rpc.AuthRoleAddRequest(name=name))
        await change(node, user_grant_role=rpc.AuthUserGrantRoleRequest(user=name, role=name))
    permission = Permission(permType=Permission.READWRITE, key=b"k")
    await change(node, role_grant_permission=rpc.AuthRoleGrantPermissionRequest(name="rw", perm=permission))
    await change(node, auth_enable=rpc.AuthEnableRequest())


class Served:
    """All methods of a node. `user` is the name in a client's certificate."""

    def __init__(self, node):
        replica = node.replica
        methods = services(
            replica,
            HealthService(),
            BackendQuota(None, lambda: 0, lambda: None),
            Limits(),
            authentication=authentication(replica, replica.clock, AuthOptions()),
            watch=WatchSettings(),
            quota_limiter=QuotaLimiter(replica.machine.quotas, replica.clock.now),
            lighthouse=None,
            rng=Random(1),
        )
        self.methods = {method.path: method for method in methods}

    async def call(self, name, request, user=""):
        path = name if name.startswith("/") else f"/etcdserverpb.{name}"
        return await self.methods[path].handler(request, Call(path, identity=user, body=request.SerializeToString()))


async def lagging_member(cluster):
    """A follower that knows the leader, and applies nothing for half a second."""
    node = await cluster.follower()
    await cluster.agree()
    applier, held = node.replica._work.applier, []
    applier.extend = held.extend

    def resume():
        del applier.extend
        applier.extend(held)
        node.replica.wake()

    asyncio.get_running_loop().call_later(0.5, resume)
    return node
