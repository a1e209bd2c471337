"""Messages between nodes that no correct member sends. A node must ignore or reject them in each of its states, and go on."""

import asyncio
from collections.abc import Iterator
from contextlib import suppress
from random import Random

from raftkv.errors import ProposalDroppedError, TransferDroppedError
from raftkv.server.peer.rpc import PeerMethod
from raftkv.server.raft import messages as raft
from raftkv.server.raft.membership import encode_change
from raftkv.server.raft.messages import ChangeKind, Entry, EntryKind, MembershipChange, Message
from raftkv.server.raft.status import Status
from raftkv.server.state.command import ALARM, body
from raftkv_chaos.sim.checks.violation import ViolationError
from raftkv_chaos.sim.cluster import SimCluster
from raftkv_chaos.sim.machine.node import NodeInstance

MEAN_INTERVAL_S = 0.3
STRANGER = 99
"""The id of no member."""
GARBAGE = (b"\xff", b"\xff" * 9, b"\x38\x01")
"""Neither a command, a membership change nor a request between nodes."""


async def send_impossible_messages(cluster: SimCluster, rng: Random) -> None:
    """Runs until it is cancelled."""
    while True:
        await asyncio.sleep(rng.expovariate(1 / MEAN_INTERVAL_S))
        instance = rng.choice(cluster.reachable()).instance
        if instance is not None:
            instance.time.call_soon(rng.choice((_receive, _receive, _call, _request)), cluster, instance, rng)


def _call(cluster: SimCluster, instance: NodeInstance, rng: Random) -> None:
    target = (cluster.leader() or instance).member_id
    if not instance.replica.failed.done():
        instance.replica.peer_rpc.call(target, rng.choice(list(PeerMethod)), rng.choice(GARBAGE[:2]), 1.0)


def _request(cluster: SimCluster, instance: NodeInstance, rng: Random) -> None:
    """Requests to Raft that do not fit its role or its members."""
    if instance.replica.is_leader:
        instance.raft.campaign()
        change = EntryKind.MEMBERSHIP, encode_change(MembershipChange(ChangeKind.ADD_VOTER, STRANGER))
        with suppress(ProposalDroppedError):
            instance.raft.propose([change, change])
            cluster.report(ViolationError("impossible message", "the leader accepts two membership changes at once"))
    with suppress(TransferDroppedError):
        instance.raft.transfer_leadership(rng.choice((instance.member_id, STRANGER)))
    instance.replica.wake()


def _receive(cluster: SimCluster, instance: NodeInstance, rng: Random) -> None:
    before = instance.raft.status()
    candidates: list[Message] = [raft.Heartbeat(STRANGER, STRANGER, before.term + 1, 0)]
    if before.leader_id == before.node_id:
        candidates += _to_leader(before, rng)
    elif before.leader_id:
        candidates += _to_follower(before, instance.raft._log.term(before.last_index), rng)
    message = rng.choice(candidates)
    instance.replica.receive(message)
    cluster.injected["impossible message"] += 1
    if _essence(instance.raft.status()) != _essence(before):
        cluster.report(ViolationError("impossible message", f"{message} changed {before} to {instance.raft.status()}"))


def _essence(status: Status) -> tuple[object, ...]:
    matches = {member: peer.match_index for member, peer in status.peers.items()}
    return status.role, status.term, status.vote, status.leader_id, status.last_index, status.commit_index, matches


def _to_leader(status: Status, rng: Random) -> Iterator[Message]:
    own, term = status.node_id, status.term
    yield raft.AppendReply(STRANGER, own, term, status.last_index)
    yield raft.HeartbeatReply(STRANGER, own, term)
    yield raft.ReadIndex(STRANGER, own, term, b"context")
    yield raft.Propose(STRANGER, own, term, ((EntryKind.NORMAL, body(ALARM, b"")),))
    for member in list(status.peers)[:1]:
        yield raft.AppendReply(member, own, term, status.last_index + 1)
        yield raft.Propose(member, own, term, ((rng.choice(list(EntryKind)), rng.choice(GARBAGE[:2])),))


def _to_follower(status: Status, last_term: int, rng: Random) -> Iterator[Message]:
    head, last, voters = (status.leader_id, status.node_id, status.term), status.last_index, status.membership.voters
    changes = [MembershipChange(ChangeKind.ADD_VOTER, raft.NO_NODE)]
    changes += [MembershipChange(ChangeKind.ADD_LEARNER, voter) for voter in voters[:1]]
    changes += [MembershipChange(ChangeKind.REMOVE, voter) for voter in voters if len(voters) == 1]
    invalid = rng.choice((*GARBAGE, *map(encode_change, changes)))
    yield raft.Append(*head, last, last_term, last + 1, (Entry(last + 1, status.term, EntryKind.MEMBERSHIP, invalid),))
    yield raft.Append(*head, last, last_term, last + 2, (Entry(last + 2, status.term, EntryKind.NORMAL, b""),))
    yield raft.Heartbeat(STRANGER, status.node_id, status.term, last)
    yield raft.InstallSnapshot(*head, raft.SnapshotMetadata(last + 1, status.term, raft.Membership()))
    if status.node_id not in voters and not status.pending_membership:  # see NodeState.may_campaign
        yield raft.TimeoutNow(*head)
