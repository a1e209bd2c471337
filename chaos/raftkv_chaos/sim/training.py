"""The training workload: its clients, a final drill without faults, and its checks.

In the drill only one replica group stays dead. All nodes must form one world, in some runs again after a failed collective, keep it through
an outage of the whole cluster, get a preemption notice and stop together, and all other groups must form one quorum.
"""

import asyncio
import random
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace

from raftkv.pb import rpc
from raftkv.pb.command import Command
from raftkv.pb.quota import Quota
from raftkv.server.raft.messages import Entry, EntryKind
from raftkv.server.state.mvcc.sliced_work import finish
from raftkv_chaos.sim.checks.invariants import SimInvariants
from raftkv_chaos.sim.checks.judge import MAX_STEPS, Verdicts
from raftkv_chaos.sim.checks.translation import CommittedLogReader, to_row, to_text
from raftkv_chaos.sim.checks.violation import ViolationError
from raftkv_chaos.sim.clients.client import SimClient
from raftkv_chaos.sim.clients.groups import ReplicaGroup
from raftkv_chaos.sim.clients.hanging_jobs import HangingJobs
from raftkv_chaos.sim.clients.tcpstore import Handovers, StoreUser, TcpStoreModel
from raftkv_chaos.sim.clients.tenants import ROOT_PREFIX, Tenant
from raftkv_chaos.sim.clients.trainers import TTL_S, Collectives, Trainer
from raftkv_chaos.sim.cluster import SimCluster
from raftkv_chaos.sim.knobs import Traffic, TrainingTraffic
from raftkv_chaos.sim.recorder import SimRecorder
from raftkv_jepsen.checkers.lighthouse import check_lighthouse
from raftkv_jepsen.checkers.quotas import CommittedEntry, QuotaChange, QuotaLimits, QuotaReplay, check_quotas
from raftkv_jepsen.checkers.rendezvous import check_rendezvous
from raftkv_jepsen.checkers.training import check_training
from raftkv_jepsen.history import Event, Operation, freeze, pair
from raftkv_jepsen.linearizability import check_linearizable
from raftkv_jepsen.linearizability.budget import Budget
from raftkv_jepsen.store import Row
from raftkv_jepsen.verdict import Finding, judged

DRILL_S = 60.0
POLL_INTERVAL_S = 0.1
TenantRows = Mapping[str, Sequence[Row]]
"""By node: the rows below the tenants' prefixes at the end of the run."""


def make_clients(
    training_traffic: TrainingTraffic,
    cluster: SimCluster,
    recorder: SimRecorder,
    traffic: Traffic,
    fork: Callable[[], random.Random],
) -> Iterator[SimClient]:
    """Creates the clients, numbered from 1."""
    collectives, handovers = Collectives(), Handovers()
    kinds: list[type[Trainer | ReplicaGroup | Tenant | StoreUser]] = [Trainer] * training_traffic.trainers
    kinds += [ReplicaGroup] * training_traffic.groups
    kinds += [Tenant] * training_traffic.tenants + [StoreUser] * training_traffic.store_users
    for number, kind in enumerate(kinds, 1):
        client = kind(number, cluster, recorder, traffic, fork())
        if isinstance(client, StoreUser):
            client.handovers = handovers
        else:
            client.training_traffic = training_traffic
        if isinstance(client, Trainer):
            client.collectives = collectives
        yield client
    for number in range(len(kinds), training_traffic.clients):
        yield HangingJobs(number + 1, cluster, recorder, traffic, fork())


def end_load(clients: Sequence[SimClient]) -> None:
    """Stops the clients that the drill does not need. Under their load, a node with the lowest thresholds may never catch up."""
    for client in clients:
        if isinstance(client, Tenant | StoreUser | HangingJobs):
            client.stop()


async def drill(clients: Sequence[SimClient], training_traffic: TrainingTraffic, cluster: SimCluster) -> None:
    """Waits until all workers have stopped together and all groups are in one quorum. Raises ViolationError after DRILL_S."""
    trainers = [client for client in clients if isinstance(client, Trainer)]
    groups = [client for client in clients if isinstance(client, ReplicaGroup)]
    for trainer in trainers:
        trainer.calm = True
    for group in groups:
        group.calm = True
    if len(groups) > max(2, training_traffic.min_replicas):
        groups.pop().stays_dead = True
    if len(groups) >= training_traffic.min_replicas:
        await _drill_groups(groups, cluster)
    for group in groups:
        group.stop()
    if len(trainers) >= training_traffic.min_nodes:
        await _drill_trainers(trainers, training_traffic, cluster)


async def _drill_groups(groups: Sequence[ReplicaGroup], cluster: SimCluster) -> None:
    """A removed node whose peers are all gone never learns of its removal, and each call to it takes a whole timeout.

    It needs an operator (raftkv.server.peer.admission), who stops it after DRILL_S.
    """
    wanted = frozenset(group.name for group in groups)
    try:
        await _until_in_quorum(groups, wanted)
    except ViolationError:
        members = {member.ID for member in cluster.known_members()}
        strays = [machine for machine in cluster.running() if machine.member_id not in members]
        if not strays:
            raise
        for machine in strays:
            machine.retired = True
            cluster.end(machine.number, power=False)
        await _until_in_quorum(groups, wanted)


async def _until_in_quorum(groups: Sequence[ReplicaGroup], wanted: frozenset[str]) -> None:
    await _until(
        lambda: all(group.last_quorum == wanted for group in groups),
        lambda: f"the quorums { ({group.name: sorted(group.last_quorum) for group in groups}) } are not {sorted(wanted)}",
    )


async def _drill_trainers(trainers: Sequence[Trainer], traffic: TrainingTraffic, cluster: SimCluster) -> None:
    size = min(traffic.max_nodes, len(trainers) - len(trainers) % (traffic.node_multiple or 1))

    def tokens() -> list[int]:
        return [each.endless_world.token for each in trainers if each.endless_world and each.endless_world.world_size == size]

    def statuses() -> str:
        return " ".join(f"{each.node.node}: {each.node.status}" for each in trainers if hasattr(each, "node")).replace(
            "\n", " "
        )

    may_break = size > 1 and bool(trainers[0].traffic.bound_leaseholders)
    while True:  # the last faults may still end a world
        await _until(lambda: len(tokens()) == size and len(set(tokens())) == 1, lambda: f"no world of {size}: {statuses()}")
        world = tokens()
        await asyncio.sleep(TTL_S)
        if tokens() != world:
            continue
        member = next(each for each in trainers if each.endless_world)
        if not (may_break and member.survivors.record.hands_over):
            break
        may_break = False
        await asyncio.sleep(TTL_S)  # a closed connection does not shorten what an earlier leader has promised
        await member.break_world()
    if traffic.outage_s and not any(map(cluster.is_corrupted, cluster.machines)):
        cluster.injected["outage in the drill"] += 1
        for machine in cluster.running():
            cluster.end(machine.number, power=traffic.workers == 1)
            cluster.later(traffic.outage_s, cluster.start, machine.number)
        await asyncio.sleep(traffic.outage_s + 2 * TTL_S)
        if tokens() != world:
            raise ViolationError("outage", f"healthy nodes have lost their world in {traffic.outage_s} s: {statuses()}")
    members = [each for each in trainers if each.endless_world]
    await asyncio.sleep(members[0].rng.uniform(0.0, 1.0))  # any moment of a step
    members[0].give_notice()
    await _until(lambda: all(each.stopped_in == world[0] for each in members), lambda: f"not all have stopped: {statuses()}")


async def _until(condition: Callable[[], bool], failure: Callable[[], str]) -> None:
    for _ in range(round(DRILL_S / POLL_INTERVAL_S)):
        if condition():
            return
        await asyncio.sleep(POLL_INTERVAL_S)
    raise ViolationError("drill", f"{DRILL_S:.0f} s without faults: {failure()}")


def tenant_rows(cluster: SimCluster) -> TenantRows:
    """Returns the tenants' rows on each node that has applied all entries."""
    request = rpc.RangeRequest(key=ROOT_PREFIX.encode(), range_end=b"q0")
    return {
        f"node {machine.number}": [Row(*to_row(each)) for each in finish(machine.state.store.range(request)).kvs]
        for machine in cluster.running()
        if machine.state.applied_index == cluster.invariants.last_committed
    }


def judge_training(
    events: Sequence[Event], invariants: SimInvariants, rows: TenantRows, training_traffic: TrainingTraffic
) -> Verdicts:
    """Runs all checkers."""
    kept = [replace(event, value=freeze(event.value)) for event in events]
    operations = pair(kept).operations
    replay = QuotaReplay(list(_committed(invariants)))
    queries = [each for each in operations if each.f == "tcpstore"]
    rendezvous = check_rendezvous(operations)
    verdicts = {
        "rendezvous": judged([*_repeated_rounds(operations), *rendezvous.findings], rendezvous.counts),
        "training": check_training(operations, kept),
        "lighthouse": check_lighthouse(operations, min_replicas=training_traffic.min_replicas),
        "tcpstore": check_linearizable(queries, TcpStoreModel(queries), Budget(max_steps=MAX_STEPS)),
        "quotas": check_quotas(operations, replay, rows, below=ROOT_PREFIX),
    }
    return Verdicts(verdicts)


def _repeated_rounds(operations: Sequence[Operation]) -> Iterator[Finding]:
    """A join of the real participant returns a new round. The checker of histories also accepts clients that repeat a join."""
    joins: dict[object, Operation] = {}
    for join in operations:
        if join.f == "join" and isinstance(join.outcome, tuple):
            number = dict(join.outcome)["round"]
            if (first := joins.setdefault((join.key, join.process, number), join)) is not join:
                yield Finding("same round", f"{join.process} gets round {number} twice", operations=(first, join))


def _committed(invariants: SimInvariants) -> Iterator[CommittedEntry]:
    """Returns the changes of keys and quotas in the order of the log."""
    log = CommittedLogReader()
    for index in sorted(invariants.committed):
        entry, time = invariants.committed[index], invariants.committed_at[index]
        change = _quota_change(entry)
        if change is not None:
            yield CommittedEntry(change, time)
        for each in log.read([entry]):
            yield CommittedEntry(each.request, time)


def _quota_change(entry: Entry) -> QuotaChange | None:
    if entry.kind != EntryKind.NORMAL or not entry.data:
        return None
    command = Command.FromString(entry.data)
    match command.WhichOneof("body"):
        case "set_quota":
            return QuotaChange(to_text(command.set_quota.quota.prefix), _limits(command.set_quota.quota))
        case "remove_quota":
            return QuotaChange(to_text(command.remove_quota.prefix), None)
    return None


def _limits(quota: Quota) -> QuotaLimits:
    return QuotaLimits(
        quota.max_keys if quota.HasField("max_keys") else None, quota.max_bytes if quota.HasField("max_bytes") else None
    )
