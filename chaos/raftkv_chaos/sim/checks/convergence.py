"""The checks of liveness after the faults have ended, each within a bounded virtual time.

    core   only a randomly chosen quorum is repaired; it must elect a leader, accept a write and converge, and a client must find it
    all    all nodes have restarted; they must reach the same state, leases that no client renews must expire, and leadership can be transferred

Without these checks, a cluster that never responds would pass. The two steps are those of TigerBeetle's simulator.
"""

import asyncio
import random
import zlib
from collections.abc import Callable, Sequence
from contextlib import suppress

from raftkv.client import Client
from raftkv.errors import DeadlineExceededError, RaftKVError, RequestError
from raftkv.pb import rpc
from raftkv.server.state.auth.store import ROOT, AuthInfo
from raftkv.server.state.command import ALARM, PUT, body
from raftkv.server.state.mvcc.hashing import KeyValueHash
from raftkv.server.state.mvcc.sliced_work import finish
from raftkv.server.storage.engine import Table
from raftkv_chaos.sim.checks.violation import ViolationError
from raftkv_chaos.sim.clients.api import disarming
from raftkv_chaos.sim.cluster import SimCluster
from raftkv_chaos.sim.knobs import API
from raftkv_chaos.sim.machine.node import SimMachine
from raftkv_chaos.sim.machine.process import CLUSTER_NAME, ClientProcess

MAX_RECOVERY_ELECTION_TIMEOUTS = 40
"""The bound for recovery, in election timeouts."""
MIN_RECOVERY_S = 15.0
"""The minimum of that bound: requests from before the repair may wait for seven seconds."""
LEASE_EXPIRY_TIMEOUT_S = 20.0
MEMBERSHIP_TIMEOUT_S = 15.0
"""The bound for a membership change to end."""
REPLACEMENT_TIMEOUT_S = 40.0
"""The bound for a member that has lost its volume to be removed, added again and started."""
TRANSFER_ATTEMPTS, TRANSFER_TIMEOUT_S = 3, 3.0
"""The first transfer may fail because a link to a restarted node is not up yet."""
FAILOVER_S, READ_TIMEOUT_S = 40.0, 2.0
"""The bound for a new client to get a response from the quorum, and the timeout of each of its reads."""
POLL_INTERVAL_S = 0.05
POWERED_OFF = ("off",)
OFF_OR_HANGING = ("off", "frozen", "hung")
"""Off; frozen, but accepting connections; or with a disk that hangs, on a node that may still be the leader."""
HASHED = (Table.LIVE, Table.MEMBERS, Table.LEASES, Table.LEASE_KEYS, Table.REQUESTS, Table.AUTH)
"""Tables that are equal on all nodes, independent of what each has compacted."""


class Convergence:
    """Repairs the cluster and waits for it to recover."""

    def __init__(
        self, cluster: SimCluster, bound_s: float, rng: random.Random, *, outside: Sequence[str] = POWERED_OFF
    ) -> None:
        """`outside`: the possible states of the nodes outside the quorum."""
        self._cluster = cluster
        self._outside = outside
        self._hanging: list[int] = []
        self._bound_s = bound_s
        self._rng = rng

    async def check_core(self) -> None:
        """Repairs only a quorum, and checks that it works without the others."""
        cluster = self._cluster
        cluster.volumes.pause()
        self._heal()
        await self._wait_for_membership()
        if len(self._outside) > 1:  # a leader that stops working is the interesting case
            await self._wait_until(lambda: cluster.leader() is not None, self._bound_s, "core: no leader")
        core = self._draw_core()
        for machine in cluster.running():
            if machine.number not in core:
                self._stop(machine)
        machines = [cluster.machines[number] for number in sorted(core)]
        believed = cluster.memberships()
        try:
            await self._check_recovery(machines, "core")
            if self._hanging:
                await self._wait_until(
                    lambda: self._is_led_by(core), self._bound_s, "core: a node outside the quorum is still the leader"
                )
                await self._check_failover()
        except ViolationError:
            if set(cluster.memberships()) <= set(believed):
                raise  # otherwise a membership change was in progress, and `core` is no longer a quorum

    async def _check_failover(self) -> None:
        """Other programs would only wait until the hanging members have returned, and so could stay with one of them unnoticed."""
        listed = [f"n{machine.number}:2379" for machine in self._cluster.reachable()]
        process = ClientProcess(self._cluster, "reader", random.Random(self._cluster.now()))  # type: ignore[abstract] # a part of a loop
        reads = {
            ",".join(each): process.create_task(_read_until_served(each, process.rng))
            for each in (listed, [f"{CLUSTER_NAME}:2379"])
        }
        try:
            for endpoints, read in reads.items():
                await self._wait_until(read.done, FAILOVER_S, f"core: a client of {endpoints} gets no response")
                read.result()
        finally:
            process.kill()

    def _is_led_by(self, numbers: frozenset[int]) -> bool:
        leader = self._cluster.leader()
        if leader is None or leader.instance is None:
            return False
        restarted = not (leader.instance.time.paused or leader.instance.storage.hung)  # by a restart that was already due
        return leader.number in numbers or restarted

    def _stop(self, machine: SimMachine) -> None:
        state = self._outside[0] if len(self._outside) == 1 else self._rng.choice(self._outside)
        if state == "off" or machine.instance is None:
            self._cluster.end(machine.number, power=True)
            return
        self._hanging.append(machine.number)
        if state == "frozen":
            machine.instance.time.pause()
        else:
            machine.instance.storage.hung = True

    async def _wait_for_membership(self) -> None:
        """Waits until no membership change is in progress, because a quorum can be chosen only for a known membership."""
        with suppress(TimeoutError):
            async with asyncio.timeout(MEMBERSHIP_TIMEOUT_S):
                while self._cluster.has_pending_change():  # noqa: ASYNC110 (virtual time passes)
                    await asyncio.sleep(POLL_INTERVAL_S)

    async def restart_all(self) -> None:
        """Restarts all remaining nodes, and checks that they converge."""
        self._cluster.volumes.resume()
        while self._hanging:
            self._cluster.end(self._hanging.pop(), power=True)
        for number in self._cluster.machines:
            self._cluster.start(number)
        await self._check_recovery(self._sound_members(), "all")

    async def check_all(self) -> None:
        """Restarts all remaining nodes, and checks that replacements have joined and leases have expired."""
        await self.restart_all()
        if self._cluster.volumes.returning and not any(map(self._is_damaged, self._cluster.machines.values())):
            await self._wait_until(
                lambda: not self._cluster.volumes.returning, REPLACEMENT_TIMEOUT_S, "a lost volume was not replaced"
            )
            await self._check_recovery(self._sound_members(), "all")
        await self._wait_until(self._no_leases, LEASE_EXPIRY_TIMEOUT_S, "leases that no client renews did not expire")

    async def check_transfer(self) -> None:
        """Checks that a healthy cluster hands leadership to the requested voter, in a single election."""
        cluster = self._cluster
        for _ in range(TRANSFER_ATTEMPTS):
            await self._wait_until(lambda: cluster.leader() is not None, self._bound_s, "transfer: no leader")
            leader = cluster.leader()
            assert leader is not None, "the wait has ended"
            voters, term = leader.raft.membership.voters, leader.raft.term
            if len(voters) < 2 or not {each.member_id for each in self._current_members(self._sound_members())} >= set(voters):
                return
            target = cluster.transfer(self._rng.randrange(len(voters)))
            for _ in range(round(TRANSFER_TIMEOUT_S / POLL_INTERVAL_S)):
                await asyncio.sleep(POLL_INTERVAL_S)
                if (elected := cluster.invariants.elected.get(term + 1)) and elected[1] == target:
                    return
        raise ViolationError("transfer", f"{TRANSFER_ATTEMPTS} transfers of leadership have failed in a healthy cluster")

    def _heal(self) -> None:
        cluster = self._cluster
        cluster.stop_operating()
        cluster.network.heal()
        for machine in cluster.machines.values():
            machine.engine.full = machine.engine.torn = False
            machine.engine.faults.writes_before_failure = machine.engine.faults.syncs_before_failure = None
            machine.drift = machine.disk_delay_s = 0.0
            if machine.instance is not None:
                machine.instance.time.drift(0.0)
                machine.instance.storage.delay_s = 0.0
                machine.instance.time.resume()
            cluster.start(machine.number)

    def _draw_core(self) -> frozenset[int]:
        """Returns a random minimal set of nodes that is a majority of every membership that any node knows."""
        cluster = self._cluster
        sound = [machine for machine in cluster.running() if not self._is_damaged(machine)]
        self._rng.shuffle(sound)
        if len(self._outside) > 1:
            sound.sort(key=lambda machine: machine is cluster.leader())  # the leader last, so that it is usually left out
        core: set[int] = set()
        for machine in sound:
            members = {cluster.machines[number].member_id for number in core}
            if all(len(members.intersection(voters)) * 2 > len(voters) for voters in cluster.memberships()):
                break
            core.add(machine.number)
        return frozenset(core)

    def _is_damaged(self, machine: SimMachine) -> bool:
        return machine.damaged or self._cluster.is_corrupted(machine.number)

    def _sound_members(self) -> list[SimMachine]:
        """Returns the members with a sound disk; the others were removed or have lost their data."""
        cluster = self._cluster
        members = {member.ID for member in cluster.known_members()}
        return [m for m in cluster.running() if m.member_id in members and not self._is_damaged(m)]

    async def _check_recovery(self, machines: list[SimMachine], phase: str) -> None:
        began = self._cluster.now()
        await self._wait_for_write(machines, phase)
        written = self._cluster.invariants.last_committed
        await self._wait_until(
            lambda: all(self._has_caught_up(each, written) for each in self._current_members(machines)),
            self._bound_s,
            f"{phase}: nodes do not catch up",
        )
        self._cluster.recovery_s = max(self._cluster.recovery_s, self._cluster.now() - began)
        last = self._cluster.invariants.last_committed
        self._compare_states([each for each in self._current_members(machines) if each.state.applied_index == last])

    def _current_members(self, machines: list[SimMachine]) -> list[SimMachine]:
        """Returns the nodes that are still members: a node may learn only now that it was removed.

        A node that knows no other present member is left out, because it needs an operator (raftkv.server.peer.admission).
        """
        members = {member.ID for member in self._cluster.known_members()}
        current = [machine for machine in machines if machine.up and machine.member_id in members]
        return [each for each in current if len(members) == 1 or members.intersection(each.state.members) != {each.member_id}]

    async def _wait_for_write(self, machines: list[SimMachine], phase: str) -> None:
        """Repeats a write until it succeeds."""
        put = body(PUT, rpc.PutRequest(key=b"healed", value=phase.encode()).SerializeToString())
        if self._cluster.setup.workload == API:  # its alarms, quotas and users may reject a put
            put = body(ALARM, b"")
        try:
            async with asyncio.timeout(self._bound_s):
                while True:
                    instance = self._rng.choice(machines).instance
                    try:
                        if instance is not None and not instance.replica.is_learner:
                            async with asyncio.timeout(2.0):
                                auth = instance.machine.auth
                                await instance.replica.propose(
                                    put, auth_info=AuthInfo(ROOT, auth.revision) if auth.enabled else None
                                )
                            return
                    except RequestError, TimeoutError:
                        pass
                    await asyncio.sleep(POLL_INTERVAL_S)
        except TimeoutError:
            numbers = [machine.number for machine in machines]
            text = (
                f"{phase}: nodes {numbers} accept no write within {self._bound_s:.0f} s; members {self._cluster.memberships()}"
            )
            raise ViolationError("liveness", text) from None

    async def _wait_until(self, condition: Callable[[], bool], timeout_s: float, failure: str) -> None:
        try:
            async with asyncio.timeout(timeout_s):
                while not condition():  # noqa: ASYNC110 (virtual time passes)
                    await asyncio.sleep(POLL_INTERVAL_S)
        except TimeoutError:
            instances = [
                (m.number, m.instance.replica.term, m.state.applied_index)
                for m in self._cluster.running()
                if m.instance is not None
            ]
            raise ViolationError(
                "liveness", f"{failure} within {timeout_s:.0f} s; (node, term, applied): {instances}"
            ) from None

    def _has_caught_up(self, machine: SimMachine, written: int) -> bool:
        """With the lowest thresholds each entry waits for a write, so a slow disk may apply fewer than the clients add. Such a node
        only needs all entries in its log, and to have applied those up to `written`.
        """
        assert machine.instance is not None, "the node must be running"
        last, applied, applier = (
            self._cluster.invariants.last_committed,
            machine.state.applied_index,
            machine.instance.replica._work.applier,
        )
        return applied == last or (applier.waits_for_disk and machine.raft.commit == last and applied >= written)

    def _no_leases(self) -> bool:
        """Also disarms the clients' alarms, under which no lease expires."""
        if (leader := self._cluster.leader()) is not None and leader.instance is not None:
            for request in disarming(leader.state.alarms):
                leader.instance.replica.propose_internal(body(ALARM, request.SerializeToString()))
        leases = [lease for machine in self._sound_members() for lease in machine.state.lessor.leases.values()]
        return all(lease.ttl_s > LEASE_EXPIRY_TIMEOUT_S for lease in leases)

    def _compare_states(self, machines: list[SimMachine]) -> None:
        """Compares the state of all nodes."""
        hashes = {machine.number: state_hash(machine) for machine in machines}
        if len(set(hashes.values())) > 1:
            raise ViolationError("state hash", f"equal logs, but different states: {hashes}")


async def _read_until_served(endpoints: list[str], rng: random.Random) -> None:
    """A final rejection, such as that of a client without a user, is a response, too."""
    async with Client(endpoints, timeout=READ_TIMEOUT_S, rng=rng, transport="builtin") as client:
        while True:
            try:
                await client.range("healed")
            except RaftKVError as error:
                if error.retryable or isinstance(error, DeadlineExceededError):
                    await asyncio.sleep(POLL_INTERVAL_S)
                    continue
            return


def state_hash(machine: SimMachine) -> int:
    """Returns a checksum of the replicated state."""
    assert machine.instance is not None, "the node must be running"
    store = machine.state.store
    history = store.hash(0)
    checksum = zlib.crc32(repr(history if isinstance(history, KeyValueHash) else finish(history)).encode())
    for table in HASHED:
        for key, value in machine.state._state.scan(table):
            checksum = zlib.crc32(value, zlib.crc32(key, zlib.crc32(bytes((table,)), checksum)))
    return checksum
