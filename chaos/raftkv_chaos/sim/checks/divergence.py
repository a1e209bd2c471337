"""The last phase of a run: one member's data changes without a failing checksum, as through a bug. The cluster must notice.

The member exits, or the alarm CORRUPT names it; of two members it may name none. No other member may be named.
"""

import asyncio
from random import Random

from raftkv.errors import RequestError
from raftkv.pb import rpc
from raftkv.pb.auth import Role
from raftkv.pb.kv import KeyValue
from raftkv.server.replica.corruption import UNKNOWN_MEMBER
from raftkv.server.state.command import ALARM, PUT, body
from raftkv.server.state.mvcc.layout import decode_key
from raftkv.server.storage.engine import Table
from raftkv_chaos.sim.checks.violation import ViolationError
from raftkv_chaos.sim.cluster import SimCluster
from raftkv_chaos.sim.machine.node import SimMachine

KEY = b"diverges"
NOTICED_WITHIN_S = 60.0
"""Several intervals of the slowest corruption check."""
SETTLING_S = 1.0


async def check_divergence_is_noticed(cluster: SimCluster, rng: Random) -> None:
    """Does nothing unless at least two members exist, and all of them are sound and accept a write."""
    members = {member.ID for member in cluster.known_members()}
    machines = [each for each in cluster.running() if each.member_id in members and not cluster.is_corrupted(each.number)]
    put = body(PUT, rpc.PutRequest(key=KEY, value=b"right").SerializeToString())
    if len(machines) < max(2, len(members)) or not await _commit(machines[0], put):
        return
    victim = rng.choice(machines)
    if victim.state.applied_index < cluster.invariants.last_committed:
        return
    how = _diverge(cluster, victim, rng)
    others = [machine for machine in machines if machine is not victim]
    if rng.random() < 0.5 and await _commit(others[0], body(ALARM, b"")):  # with any entry, the change reaches the disk
        cluster.end(victim.number, power=False, graceful=True)
        cluster.start(victim.number)
    expected, deadline = victim.member_id if len(machines) > 2 else UNKNOWN_MEMBER, cluster.now() + NOTICED_WITHIN_S
    while not victim.damaged:
        named = {member for other in others if other.up for member, alarm in other.state.alarms if alarm == rpc.CORRUPT}
        if named and named <= {expected, victim.member_id}:
            return
        if named or cluster.now() > deadline:
            raise ViolationError("divergence", f"member {victim.member_id:x} has another {how}, but the alarm names {named}")
        await asyncio.sleep(SETTLING_S)


async def _commit(machine: SimMachine, command: bytes) -> bool:
    """Returns False if the command fails, as under an alarm or a quota."""
    assert machine.instance is not None, "the node must be running"
    try:
        await machine.instance.replica.propose_internal(command)
    except RequestError:
        return False
    await asyncio.sleep(SETTLING_S)
    return True


def _diverge(cluster: SimCluster, victim: SimMachine, rng: Random) -> str:
    """Returns what has changed."""
    cluster.diverge(victim.number)
    store, rows = victim.state.store, victim.state._state
    if rng.random() < 0.5:
        store.revision += rng.choice((1, -1)) if store.revision > store.compact_revision else 1
        return "revision"
    if rng.random() < 0.5:
        rows.put(Table.AUTH, b"role/" + KEY, Role(name=KEY).SerializeToString())
        return "role"
    for row, encoded in [(row, encoded) for row, encoded in rows.scan(Table.HISTORY) if decode_key(row) == KEY]:
        version = KeyValue.FromString(encoded)
        version.value = b"wrong"
        rows.put(Table.HISTORY, row, version.SerializeToString())
    return "value"
