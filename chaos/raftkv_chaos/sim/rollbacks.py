"""Volumes that are replaced by an older copy of themselves. Such a member must exit or catch up, and never just stay behind.

    copy -> the member runs on -> it stops -> the copy is put back -> it starts

No system survives a member that forgets its vote, or an entry that only a bare majority has. In those cases the copy is dropped.
"""

from collections import defaultdict

from raftkv.server.raft.messages import HeartbeatReply, Message
from raftkv_chaos.sim.checks.violation import ViolationError
from raftkv_chaos.sim.cluster import SimCluster
from raftkv_chaos.sim.machine.node import NodeInstance, SimMachine

DOWNTIME_S = 0.5
"""Lets the other members get the entries that this one has."""
MAX_BEHIND_S = 4
"""Heartbeats from before the rollback may still arrive, but not in so many different seconds."""


class Rollback:
    """One such fault. It copies the volume of a running machine at once."""

    def __init__(self, cluster: SimCluster, machine: SimMachine) -> None:
        self._cluster = cluster
        self._machine = machine
        self._member_id = machine.member_id
        self._copy = machine.engine.copy()
        self._voters = machine.raft.membership.voters
        self._seconds_behind: defaultdict[int, set[int]] = defaultdict(set)
        """For each start of the machine."""

    def stop_member(self) -> None:
        self._cluster.end(self._machine.number, power=False)
        self._cluster.later(DOWNTIME_S, self._start_member)

    def _start_member(self) -> None:
        if self._cluster.has_faults():  # afterwards, the checks of liveness start the machines
            self._cluster.corrupt_disk(self._machine.number, self._put_back)
            self._cluster.start(self._machine.number)

    def _put_back(self, machine: SimMachine) -> bool:
        if machine.up or machine.blank or machine.member_id != self._member_id or not self._is_survivable():
            return False
        machine.engine = self._copy
        self._cluster.injected["volume rolled back"] += 1
        self._cluster.message_checks.append(self._check)
        return True

    def _is_survivable(self) -> bool:
        old, new = self._copy.durable, self._machine.engine.durable
        voters = [each for each in self._cluster.machines.values() if each.member_id in self._voters]
        return (
            self._cluster.memberships() == [self._voters]
            and (old.hard_state.term, old.hard_state.vote) == (new.hard_state.term, new.hard_state.vote)
            and all(each.engine.durable.holds(new.last, new.terms.get(new.last, 0)) for each in voters)
        )

    def _check(self, message: Message, instance: NodeInstance) -> None:
        if not isinstance(message, HeartbeatReply) or instance.member_id != self._member_id:
            return
        leader = self._cluster.leader()
        if leader is None or leader.raft.term != message.term:
            return
        peer = leader.raft.status().peers.get(self._member_id)
        if peer is not None and min(peer.match_index, leader.raft.commit) > instance.replica.last_index:
            seconds = self._seconds_behind[self._machine.starts]
            seconds.add(int(self._cluster.now()))
            if len(seconds) > MAX_BEHIND_S:
                raise ViolationError("rollback", f"node {instance.number} runs on without entry {peer.match_index}")
