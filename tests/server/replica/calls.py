"""Requests to replicas under virtual time."""

import asyncio
from typing import Any

from raftkv.pb.command import ChangeMember
from raftkv.pb.rpc import Member
from raftkv.pb.update import UpdateRequest
from raftkv.server.replica.backend_quota import BackendQuota
from raftkv.server.reply import Reply
from raftkv.server.rpc import updates
from raftkv.server.rpc.kv import KVService, Limits
from raftkv.server.rpc.method import Call
from raftkv.server.state.command import CHANGE_MEMBER, body
from raftkv_chaos.rigs.replicas import ReplicaNode


def now() -> float:
    return asyncio.get_running_loop().time()


def change(node: ReplicaNode, action: ChangeMember.Action, member_id: int, **facts: Any) -> Reply[Any]:
    message = ChangeMember(action=action, member=Member(ID=member_id, **facts))
    return node.replica.propose_conf_change(body(CHANGE_MEMBER, message.SerializeToString()))


def add(node: ReplicaNode, member_id: int, *, learner: bool = False) -> Reply[Any]:
    urls = [f"http://n{member_id}:1"]
    return change(node, ChangeMember.ADD, member_id, name=f"n{member_id}", peerURLs=urls, isLearner=learner)


async def call(node, request, metadata=None):
    quota = BackendQuota(None, lambda: 0, lambda: None)
    if isinstance(request, UpdateRequest):
        handler = updates.UpdatesService(node.replica, quota, Limits()).update
    else:
        handler = KVService(node.replica, quota, Limits(), None).txn
    return await handler(request, Call("", metadata=metadata or {}, body=request.SerializeToString()))
