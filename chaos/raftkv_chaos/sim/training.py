"""The training workload: its clients, a final drill without faults, and its checks.

In the drill only one replica group stays dead. All nodes must form one world, get a preemption notice and stop together, and all
other groups must form one quorum.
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
from raftkv_chaos.sim.clients import Collectives, ReplicaGroup, SimClient, Tenant, Trainer
from raftkv_chaos.sim.clients.tenants import ROOT_PREFIX
from raftkv_chaos.sim.cluster import SimCluster
from raftkv_chaos.sim.invariants import SimInvariants
from raftkv_chaos.sim.knobs import Traffic, TrainingTraffic
from raftkv_chaos.sim.recorder import SimRecorder
from raftkv_chaos.sim.translation import CommittedLogReader, to_row, to_text
from raftkv_chaos.sim.violation import Violation, ViolationError
from raftkv_jepsen.checkers.lighthouse import check_lighthouse
from raftkv_jepsen.checkers.quotas import CommittedEntry, QuotaChange, QuotaLimits, QuotaReplay, check_quotas
from raftkv_jepsen.checkers.rendezvous import check_rendezvous
from raftkv_jepsen.checkers.training import check_training
from raftkv_jepsen.history import Event, freeze, pair
from raftkv_jepsen.store import Row
from raftkv_jepsen.verdict import Validity

DRILL_S = 120.0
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
    collectives = Collectives()
    kinds: list[type[Trainer | ReplicaGroup | Tenant]] = [Trainer] * training_traffic.trainers
    kinds += [ReplicaGroup] * training_traffic.groups
    kinds += [Tenant] * training_traffic.tenants
    for number, kind in enumerate(kinds, 1):
        client = kind(number, cluster, recorder, traffic, fork())
        client.training_traffic = training_traffic
        if isinstance(client, Trainer):
            client.collectives = collectives
        yield client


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
    if _keeps_legacy_rules(cluster):
        trainers = []
    wanted = frozenset(group.name for group in groups)
    try:
        async with asyncio.timeout(DRILL_S):
            if len(trainers) >= training_traffic.min_nodes and any(not trainer.stopped_in_drill for trainer in trainers):
                size = min(training_traffic.max_nodes, len(trainers) - len(trainers) % (training_traffic.node_multiple or 1))
                await _until(lambda: sum(trainer.stopped_in_drill for trainer in trainers) >= size)
            if len(groups) >= training_traffic.min_replicas:
                await _until(lambda: all(group.last_quorum == wanted for group in groups))
    except TimeoutError:
        running = [f"{trainer.name} of {trainer.job}" for trainer in trainers if not trainer.stopped_in_drill]
        incomplete = {group.name: sorted(group.last_quorum) for group in groups if group.last_quorum != wanted}
        text = f"{DRILL_S:.0f} s without faults: {running} have not stopped together, or the quorums {incomplete} are not {sorted(wanted)}"
        raise ViolationError("drill", text) from None


def _keeps_legacy_rules(cluster: SimCluster) -> bool:
    """Whether a member was lost before it could report that it knows the rules of jobs, for which simulated workers wait."""
    running = cluster.running()
    absent = {member.ID for member in cluster.known_members()} - {machine.member_id for machine in running}
    return bool(absent) and not any(machine.state.rendezvous.rules.version for machine in running)


async def _until(condition: Callable[[], bool]) -> None:
    while not condition():  # noqa: ASYNC110 (virtual time passes)
        await asyncio.sleep(POLL_INTERVAL_S)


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
) -> list[Violation]:
    """Returns the violations that the checkers find."""
    kept = [replace(event, value=freeze(event.value)) for event in events]
    operations = pair(kept).operations
    replay = QuotaReplay(list(_committed(invariants)))
    verdicts = {
        "rendezvous": check_rendezvous(operations),
        "training": check_training(operations, kept),
        "lighthouse": check_lighthouse(operations, min_replicas=training_traffic.min_replicas),
        "quotas": check_quotas(operations, replay, rows, below=ROOT_PREFIX),
    }
    return [
        Violation(f"{name}: {finding.name}", finding.text)
        for name, verdict in verdicts.items()
        if verdict.validity is Validity.VIOLATION
        for finding in verdict.findings
    ]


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
