"""Replaces a member as an operator replaces a machine: the new one has an empty disk, and is a learner first."""

import asyncio
import shutil
from collections.abc import Awaitable, Callable

from raftkv.client import Client
from raftkv.client.transport.method import MEMBER_ADD, MEMBER_PROMOTE, MEMBER_REMOVE
from raftkv.errors import RaftKVError
from raftkv.pb import rpc
from raftkv_chaos.live.cluster import LiveCluster, LiveNode

RETRY_INTERVAL_S = 0.3


async def replace_member(cluster: LiveCluster, node: LiveNode, client: Client, log: Callable[[str], None]) -> None:
    """Removes a node's member and adds a new one. The caller sets a timeout. `client` must use the other nodes."""
    members = (await _retry(client.members)).members
    learners = [member.ID for member in members if member.isLearner and node.peer_url in member.peerURLs]
    # After an attempt that timed out, the learner keeps what it has received.
    new = learners[0] if learners and not node.removed else await _start_as_learner(cluster, node, client)
    await _retry(lambda: _promote(client, new))
    log(f"member {node.name} replaced")


async def _start_as_learner(cluster: LiveCluster, node: LiveNode, client: Client) -> int:
    old = await _find_member(client, node)
    node.removed = True
    if old is not None:
        await _retry(lambda: _remove(client, node, old))
    node.kill()
    shutil.rmtree(node.data, ignore_errors=True)
    new = await _retry(lambda: _add(client, node))
    members = (await _retry(lambda: client.members(linearizable=False))).members
    initial_cluster = [f"{member.name or node.name}={url}" for member in members for url in member.peerURLs]
    cluster.set_command(node, ",".join(initial_cluster), "auto" if cluster.target.replaces_itself else "existing")
    node.launch()
    node.removed = False
    return new


async def _retry[T](operation: Callable[[], Awaitable[T]]) -> T:
    """Retries until success: membership changes are rejected while another one is in progress or the cluster is unhealthy."""
    while True:
        try:
            return await operation()
        except RaftKVError:
            await asyncio.sleep(RETRY_INTERVAL_S)


async def _find_member(client: Client, node: LiveNode) -> int | None:
    """Returns the id of the member with the node's peer URL."""
    members = (await _retry(client.members)).members
    return next((member.ID for member in members if node.peer_url in member.peerURLs), None)


async def _remove(client: Client, node: LiveNode, old: int) -> None:
    try:
        await client.call(MEMBER_REMOVE, rpc.MemberRemoveRequest(ID=old))
    except RaftKVError:
        if await _find_member(client, node) is not None:  # otherwise an earlier attempt succeeded without a response
            raise


async def _add(client: Client, node: LiveNode) -> int:
    try:
        added = await client.call(MEMBER_ADD, rpc.MemberAddRequest(peerURLs=[node.peer_url], isLearner=True))
    except RaftKVError:
        existing = await _find_member(client, node)
        if existing is None:
            raise
        return existing
    return added.member.ID


async def _promote(client: Client, new: int) -> None:
    try:
        await client.call(MEMBER_PROMOTE, rpc.MemberPromoteRequest(ID=new))
    except RaftKVError:
        members = (await client.members()).members
        if any(new == member.ID and member.isLearner for member in members):
            raise
