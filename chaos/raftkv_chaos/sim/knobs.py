"""The settings that a seed determines beside the faults.

They are chosen so that rare events are frequent: a log that is compacted after three entries sends many snapshots, and a follower
that receives one entry at a time always lags. Such settings find more bugs than lost packets do.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import permutations
from random import Random
from typing import Any

from raftkv.server.raft.config import Config
from raftkv_chaos.faults import (
    AFTER_RESPONSE,
    CLIENTS,
    LEADER,
    Crash,
    Fault,
    FrozenMachine,
    LostVolume,
    MemberChange,
    PacketFaults,
    Pause,
)
from raftkv_chaos.schedule import KINDS, Schedule, draw_schedule
from raftkv_chaos.sim.swarm import SCRIPTS_KIND, SCRIPTS_SHARE, STORE_KINDS, TRAINING_KINDS, draw_clients
from raftkv_chaos.sim.thresholds import (
    draw_client_thresholds,
    draw_kept_worlds,
    draw_large_state,
    draw_limits,
    draw_script_thresholds,
    draw_thresholds,
)

DURATION_S = 20.0

STORE, TRAINING, USERS, LOAD, API, SWARM, CLIENT = "store", "training", "users", "load", "api", "swarm", "client"
WORKLOADS = (STORE, TRAINING, USERS, LOAD, API, SWARM, CLIENT)
"""Clients of the store (keys, watches, leases, locks); of training jobs (nodes of jobs, replica groups of torchft, tenants
with quotas); with users whose permissions change; of the store beside impolite ones; of all methods, with random requests; few of
the other workloads' clients, in a short run (raftkv_chaos.sim.swarm); scripts for the real client (raftkv_chaos.sim.scripts).
"""
SCRIPT_RUNNERS = 2
WIRE_CLIENTS = {LOAD: 5, API: 4}
"""The number of clients that use HTTP/2."""

MAX_GROWN_NODES = 5
"""The largest size of a cluster that starts with one node. Other faults name these nodes, too."""
GROWTH_BEGINS_S = 0.3
GROWTH_FRACTION = 0.6
"""The fraction of the run in which such a cluster grows. In the rest it shrinks."""
VARIANT_SHARE = 0.15
"""Of the seeds, for each of: leader priorities, a falling bandwidth, several plain renewals."""
VARIANT_SALT = 41584
"""Chosen so that the seeds that tests/chaos/sim/test_seeds.py names draw no variant."""
FALLING_BYTES_PER_S = (100_000.0, 10_000.0, 2000.0)


@dataclass(frozen=True, slots=True, kw_only=True)
class Knobs:
    """Settings of the nodes, named after FoundationDB's knobs."""

    tick_s: float = 0.1
    election_ticks: int = 10
    snapshot_count: int = 10_000
    catch_up_entries: int = 5_000
    max_append_bytes: int = 256 * 1024
    max_inflight_messages: int = 2
    max_committed_bytes: int = 4 * 1024 * 1024
    max_cached_entries: int = 16384
    max_cached_bytes: int = Config(1).max_cached_bytes
    max_uncommitted_bytes: int = 256 * 1024 * 1024
    progress_interval_s: float = 600.0
    fragment_bytes: int = 2 * 1024 * 1024
    checkpoint_interval_s: float = 300.0
    disk_latency_s: float = 0.002
    clock_read_s: float = 0.0
    """The mean duration of a read of the clock. Above 0, the process is preempted in the middle of its turns."""
    corrupt_check_s: float = 7.0
    retained_revisions: int = 0
    retained_s: float = 0.0
    """The two modes of automatic compaction; 0: off."""
    quota_bytes: int | None = None
    traced_share: float = 0.0
    probes: bool = False
    leader_priorities: tuple[int, ...] = (0,)
    """Of the machines in turn. They need `probes`."""
    max_pending: int = 20_000
    """Of writes, of reads, and of entries that are committed but not applied."""
    watch_backlog_bytes: int = 256 * 1024 * 1024

    @property
    def election_timeout_s(self) -> float:
        """The value of `--election-timeout`, in seconds."""
        return self.tick_s * self.election_ticks

    def raft(self, member_id: int) -> Config:
        """Returns the settings of the Raft core."""
        return Config(
            member_id,
            election_ticks=self.election_ticks,
            max_pending_reads=self.max_pending,
            max_append_bytes=self.max_append_bytes,
            max_inflight_messages=self.max_inflight_messages,
            max_inflight_bytes=self.max_inflight_messages * self.max_append_bytes,
            max_committed_bytes=self.max_committed_bytes,
            max_cached_entries=self.max_cached_entries,
            max_cached_bytes=self.max_cached_bytes,
            max_uncommitted_bytes=self.max_uncommitted_bytes,
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class Traffic:
    """The clients of the store and their pace."""

    keys: int
    think_s: float
    key_clients: int
    appenders: int
    watchers: int
    """Beside the one that uses the real client."""
    leaseholders: int
    lockers: int
    campaigners: int
    bound_leaseholders: int = 0
    """The number of clients whose leases end with their connections."""
    timeout_s: float
    """The timeout of a request."""
    queue_workers: int
    sharers: int = 0
    """The number of programs with the other recipes; in the workload API, with random calls."""
    plain_renewals: int = 1
    """How often a lease that is bound to a connection is also renewed without that binding."""

    @property
    def clients(self) -> int:
        """The number of clients, which are numbered from 1."""
        holders = self.leaseholders + self.bound_leaseholders + self.lockers + self.campaigners + self.queue_workers
        return self.key_clients + self.appenders + self.watchers + 1 + holders + self.sharers


@dataclass(frozen=True, slots=True, kw_only=True)
class TrainingTraffic:
    """The nodes of training jobs, and the other clients."""

    trainers: int
    min_nodes: int
    max_nodes: int
    workers: int
    """For each node."""
    rank_order: int
    groups: int
    min_replicas: int
    tenants: int
    max_keys: int
    max_bytes: int
    """The initial quota of each tenant."""
    store_users: int
    """The number of TCPStore endpoints."""
    outage_s: float
    """The duration of the drill's outage; 0: it has none."""
    hanging_jobs: int = 0
    """The number of programs that run such jobs."""

    @property
    def node_multiple(self) -> int:
        """2 if the sizes allow it."""
        return 2 if self.min_nodes % 2 == self.max_nodes % 2 == 0 else 0

    @property
    def clients(self) -> int:
        """The number of clients, which are numbered from 1."""
        return self.trainers + self.groups + self.tenants + self.store_users + self.hanging_jobs


@dataclass(frozen=True, slots=True, kw_only=True)
class Setup:
    """Everything that a seed determines."""

    workload: str
    nodes: int
    knobs: Knobs
    newer: Knobs
    """The settings of upgraded nodes."""
    traffic: Traffic
    training_traffic: TrainingTraffic | None
    """Instead of `traffic`, with the training workload."""
    schedule: Schedule
    connected: bool
    """Whether nodes use simulated TCP. Frozen machines and lost volumes need it. Otherwise the network handles each message by
    itself, and can repeat and reorder them.
    """
    window_bytes: int
    """The size of a socket's buffer."""
    thresholds: Mapping[str, int]
    """The server's thresholds that are lowered, on all nodes."""
    limits: Mapping[str, int]
    biased: bool = False
    """Whether the clients favour some of their options."""

    @property
    def clients(self) -> int:
        """The number of clients."""
        if self.workload == API:
            return WIRE_CLIENTS[API] + self.traffic.sharers
        if self.workload == CLIENT:
            return SCRIPT_RUNNERS
        if self.workload == USERS:
            return self.traffic.key_clients + 4
        return (self.training_traffic or self.traffic).clients + WIRE_CLIENTS.get(self.workload, 0)


def workload_in_turn(seed: int) -> str:
    """Returns the workload of a seed among all. Three of four seeds are SWARM's, which then takes about half of the time."""
    turn, place = divmod(seed, 4)
    others = [each for each in WORKLOADS if each != SWARM]
    return SWARM if place else others[turn % len(others)]


def draw_setup(
    seed: int,
    *,
    kinds: Sequence[str] = KINDS,
    nodes: int | None = None,
    duration_s: float = DURATION_S,
    workload: str = STORE,
) -> Setup:
    """Returns the setup that belongs to a seed."""
    if workload == SWARM:
        return _draw_swarm(seed, kinds, nodes, duration_s)
    rng = Random(f"raftkv-chaos {seed}")
    count = nodes or rng.choice((1, 2, 3, 3, 3, 3, 3, 4, 5, 5))
    tick_s, election_ticks = rng.choice(((0.1, 10), (0.03, 9), (0.1, 5), (0.05, 10)))
    knobs, newer = (_draw_knobs(rng, tick_s, election_ticks) for _ in range(2))
    knobs = replace(knobs, probes=Random(f"raftkv-chaos probes {seed}").random() < 0.5)  # they widen the windows of slow links
    traffic = replace(_draw_traffic(rng), sharers=Random(f"raftkv-chaos sharers {seed}").choice((0, 2)))
    grows = count == 1 and "member" in kinds
    schedule = draw_schedule(
        rng, nodes=MAX_GROWN_NODES if grows else count, duration_s=duration_s, kinds=kinds, every_s=rng.choice((0.7, 1.5, 3.0))
    )
    if grows:
        schedule = _grow_and_shrink(schedule, Random(f"raftkv-chaos growth {seed}"))
    if workload in {STORE, TRAINING, CLIENT}:
        schedule = _with_faults_for_clients(schedule, kinds, count, Random(f"raftkv-chaos clients {seed}"))
    thresholds = draw_thresholds(seed)
    if workload == LOAD:
        thresholds |= draw_large_state(rng)
        schedule, traffic = _with_calm_periods(schedule, rng), replace(traffic, think_s=0.5)
        knobs = replace(knobs, watch_backlog_bytes=rng.choice((knobs.watch_backlog_bytes, 2000)))
    if workload == API:
        knobs, newer, traffic = _with_features(knobs, rng), _with_features(newer, rng), replace(traffic, think_s=0.05)
    if workload == CLIENT:
        thresholds |= draw_script_thresholds(rng)
    connected = needs_connections(schedule) or (workload == LOAD and rng.random() < 0.7)
    if connected:  # else a report of a lost connection can overtake the keepalives before it, which TCP rules out
        traffic = replace(traffic, bound_leaseholders=Random(f"raftkv-chaos connections {seed}").randint(0, 2))
    if (
        workload == LOAD and not traffic.leaseholders
    ):  # a leader proposes one expiry at a time, so a right one can hide a wrong one
        traffic = replace(traffic, lockers=0, campaigners=0, queue_workers=0, sharers=0, bound_leaseholders=0)
    training_traffic = _draw_training_traffic(Random(f"raftkv-chaos training {seed}")) if workload == TRAINING else None
    kept_worlds = draw_kept_worlds(Random(f"raftkv-chaos worlds {seed}")) if workload in {API, TRAINING} else {}
    setup = Setup(
        workload=workload,
        nodes=count,
        knobs=knobs,
        newer=newer,
        traffic=traffic,
        training_traffic=training_traffic,
        schedule=schedule,
        connected=connected,
        window_bytes=rng.choice((1024, 8192, 256 * 1024)),
        thresholds=thresholds,
        limits=kept_worlds | (draw_limits(rng) if workload == API else draw_client_thresholds(rng)),
    )
    if workload not in {STORE, TRAINING}:
        return setup
    return _with_variants(setup, kinds, Random(f"raftkv-chaos variants {VARIANT_SALT} {seed}"))


def _with_variants(setup: Setup, kinds: Sequence[str], rng: Random) -> Setup:
    """Adds rare settings and faults. A seed that draws none runs as it would without this function."""
    priorities, bandwidth, renewals = (rng.random() < VARIANT_SHARE for _ in range(3))
    if priorities and "admin" in kinds:
        knobs, newer = (
            replace(each, probes=True, leader_priorities=tuple(rng.sample((0, 0, 1, 1, 2), 3)))
            for each in (setup.knobs, setup.newer)
        )
        limits = {**setup.limits, "replica.leader_priority.STABLE_S": rng.choice((1, 3))}
        setup = replace(setup, knobs=knobs, newer=newer, limits=limits)
    if bandwidth and "weather" in kinds and setup.nodes > 1:
        setup = replace(setup, schedule=_with_falling_bandwidth(setup.schedule, setup.nodes, rng))
    if renewals:
        setup = replace(setup, traffic=replace(setup.traffic, plain_renewals=rng.randint(2, 4)))
    return setup


def _with_falling_bandwidth(schedule: Schedule, nodes: int, rng: Random) -> Schedule:
    """Lets the links between one node and its peers lose bandwidth in steps, for half of the run."""
    node = rng.randint(1, nodes)
    links = tuple(link for link in permutations(range(1, nodes + 1), 2) if node in link)
    first_s = rng.uniform(0, schedule.duration_s / 2)
    step_s = round(schedule.duration_s / 2 / len(FALLING_BYTES_PER_S), 3)
    steps = [
        PacketFaults(at_s=round(first_s + step * step_s, 3), for_s=step_s, links=links, delay_s=0.02, bytes_per_s=rate)
        for step, rate in enumerate(FALLING_BYTES_PER_S)
    ]
    return replace(schedule, faults=tuple(sorted((*schedule.faults, *steps), key=lambda fault: fault.at_s)))


def _draw_swarm(seed: int, kinds: Sequence[str], nodes: int | None, duration_s: float) -> Setup:
    """Returns a setup of STORE, TRAINING or CLIENT with few kinds of clients, and with all its faults in a part of the time."""
    rng = Random(f"raftkv-chaos swarm {seed}")
    first = rng.choice(STORE_KINDS + TRAINING_KINDS)
    workload, client_kinds = (STORE, STORE_KINDS) if first in STORE_KINDS else (TRAINING, TRAINING_KINDS)
    clients = draw_clients(client_kinds, first, rng)
    if Random(f"raftkv-chaos scripts {seed}").random() < SCRIPTS_SHARE:
        workload, clients = CLIENT, SCRIPTS_KIND
    counts: dict[str, Any] = clients.counts
    nodes = nodes or rng.choice((1, 1, 2, 3, 3, 3, 3, 5))
    setup = draw_setup(seed, kinds=kinds, nodes=nodes, duration_s=duration_s, workload=workload)
    traffic = replace(setup.traffic, think_s=rng.choice((0.02, 0.05)))
    if workload == TRAINING:
        setup = replace(setup, training_traffic=_draw_training_traffic(rng, **counts))
    elif workload == STORE:
        traffic = replace(traffic, **counts, bound_leaseholders=traffic.bound_leaseholders if counts["leaseholders"] else 0)
    knobs, newer = (replace(each, tick_s=0.1, election_ticks=5) for each in (setup.knobs, setup.newer))
    schedule = _shortened(setup.schedule, clients.time_share, 2 * knobs.election_timeout_s, rng)
    return replace(setup, knobs=knobs, newer=newer, traffic=traffic, schedule=schedule, biased=True)


def _shortened(schedule: Schedule, share: float, first_s: float, rng: Random) -> Schedule:
    """Moves the faults into a share of their time, which begins at `first_s`, after the first election.

    Some faults keep their length, because they must outlast timeouts. If all did, the cluster would never work.
    """
    kept, faults = rng.choice((0.2, 0.5, 1.0)), []
    for fault in schedule.faults:
        of_client = getattr(fault, "node", None) == CLIENTS
        if of_client or rng.random() < kept:
            factor = 1.0 if of_client else rng.choice((share / 2, share, 1.0))
            faults.append(replace(fault, at_s=round(first_s + fault.at_s * share, 3), for_s=round(fault.for_s * factor, 3)))
    return Schedule(tuple(faults), first_s + schedule.duration_s * share)


def needs_connections(schedule: Schedule) -> bool:
    """Returns whether the schedule has a frozen machine, a lost volume or a hanging disk."""
    return any(
        isinstance(fault, FrozenMachine | LostVolume) or getattr(fault, "damage", "") == "hung" for fault in schedule.faults
    )


def _with_faults_for_clients(schedule: Schedule, kinds: Sequence[str], nodes: int, rng: Random) -> Schedule:
    """Adds pauses and kills of clients, crashes right after a response, and outages of the whole cluster."""
    faults: list[Fault] = list(schedule.faults)

    def times(kind: str, *counts: int) -> list[tuple[float, float]]:
        count = round(rng.choice(counts) * schedule.duration_s / DURATION_S) if kind in kinds else 0
        return [(round(rng.uniform(0, schedule.duration_s), 3), round(rng.uniform(0.2, 6.0), 3)) for _ in range(count)]

    faults += [Pause(at_s=at_s, for_s=for_s, node=CLIENTS) for at_s, for_s in times("pause", 0, 3, 12)]
    faults += [Crash(at_s=at_s, node=CLIENTS, power=rng.random() < 0.5) for at_s, _ in times("crash", 0, 0, 4)]
    for at_s, for_s in times("point", 0, 0, 2):
        faults.append(Crash(at_s=at_s, for_s=for_s / 2, node=LEADER, power=True, point=AFTER_RESPONSE))
    for at_s, for_s in times("crash", 0, 0, 1):
        power, point = rng.random() < 0.5, rng.choice(("", AFTER_RESPONSE))
        faults += [Crash(at_s=at_s, for_s=for_s, node=node, power=power, point=point) for node in range(1, nodes + 1)]
    return replace(schedule, faults=tuple(sorted(faults, key=lambda fault: fault.at_s)))


def _with_calm_periods(schedule: Schedule, rng: Random) -> Schedule:
    """Returns a part of the faults, because the checks of load need a healthy quorum."""
    kept = rng.choice((0.0, 0.1, 0.3, 1.0))
    return replace(schedule, faults=tuple(fault for fault in schedule.faults if rng.random() < kept))


def _with_features(knobs: Knobs, rng: Random) -> Knobs:
    """Turns on optional features, which the models of the other workloads do not know."""
    return replace(
        knobs,
        corrupt_check_s=rng.choice((1.0, 7.0)),
        retained_revisions=rng.choice((0, 5)),
        retained_s=rng.choice((0.0, 0.0, 3.0)),
        quota_bytes=rng.choice((None, None, 8000)),
        traced_share=rng.choice((0.0, 0.3)),
        probes=True,
        max_pending=rng.choice((20_000, 20_000, 2)),
        watch_backlog_bytes=rng.choice((knobs.watch_backlog_bytes, 100)),
        max_cached_bytes=rng.choice((knobs.max_cached_bytes, 1, 500)),
    )


def _grow_and_shrink(schedule: Schedule, rng: Random) -> Schedule:
    """Returns the schedule with members that are added one by one, and removed again."""
    newcomers = rng.randint(1, MAX_GROWN_NODES - 1)
    turn_s, end_s = GROWTH_FRACTION * schedule.duration_s, schedule.duration_s
    adding = sorted(rng.uniform(GROWTH_BEGINS_S, turn_s) for _ in range(newcomers))
    leaving = sorted(rng.uniform(turn_s, end_s) for _ in range(newcomers))
    changes = [MemberChange(at_s=round(at_s, 3), action="add") for at_s in adding]
    nodes = [LEADER if rng.random() < 0.3 else number for number in rng.sample(range(1, newcomers + 2), newcomers)]
    changes += [
        MemberChange(at_s=round(at_s, 3), action="remove", node=node) for at_s, node in zip(leaving, nodes, strict=True)
    ]
    return replace(schedule, faults=tuple(sorted((*schedule.faults, *changes), key=lambda fault: fault.at_s)))


def _draw_knobs(rng: Random, tick_s: float, election_ticks: int) -> Knobs:
    """Draws the settings. Each has its default in half of the cases."""

    def rarely(usual: int, *others: int) -> int:
        return usual if rng.random() < 0.5 else rng.choice(others)

    return Knobs(
        tick_s=tick_s,
        election_ticks=election_ticks,
        snapshot_count=rng.choice((10_000, 1, 3, 10, 50)),
        catch_up_entries=rng.choice((1, 2, 5, 20, 100)),
        max_append_bytes=rarely(256 * 1024, 1, 64, 300),
        max_inflight_messages=rarely(2, 1, 4, 64),
        max_committed_bytes=rarely(4 * 1024 * 1024, 1, 200),
        max_cached_entries=rarely(16384, 1, 4),
        max_uncommitted_bytes=rarely(256 * 1024 * 1024, 500, 5000),
        progress_interval_s=float(rarely(600, 1, 2)),
        fragment_bytes=rarely(2 * 1024 * 1024, 64, 200),
        checkpoint_interval_s=float(rarely(300, 1)),
        disk_latency_s=rng.choice((0.0005, 0.002, 0.02)),
        clock_read_s=rng.choice((0.0, 0.0001, 0.0003)),
    )


def _draw_traffic(rng: Random) -> Traffic:
    return Traffic(
        keys=rng.choice((1, 3, 6, 12)),
        think_s=rng.choice((0.05, 0.1, 0.25)),
        key_clients=rng.randint(2, 4),
        appenders=rng.randint(0, 2),
        watchers=rng.randint(0, 2),
        leaseholders=rng.randint(0, 2),
        lockers=rng.choice((0, 2, 3)),
        campaigners=rng.choice((0, 0, 2)),
        timeout_s=rng.choice((0.3, 1.0, 5.0)),
        queue_workers=rng.choice((0, 0, 2)),
    )


def _draw_training_traffic(rng: Random, **counts: int) -> TrainingTraffic:
    """`counts` replace the numbers of clients that it would draw."""
    trainers, groups = counts.get("trainers", rng.choice((0, 3, 4, 5))), counts.get("groups", rng.choice((0, 2, 3, 4)))
    min_nodes = rng.randint(1, max(1, trainers - 1))
    return TrainingTraffic(
        trainers=trainers,
        min_nodes=min_nodes,
        max_nodes=rng.choice((trainers, trainers + 2, max(min_nodes, trainers - 1))) or 1,
        workers=rng.choice((1, 1, 2)),
        rank_order=rng.randrange(3),
        groups=groups,
        min_replicas=rng.randint(1, max(1, groups - 1)),
        tenants=counts.get("tenants", rng.randint(1, 3)),
        max_keys=rng.choice((2, 4, 8)),
        max_bytes=rng.choice((20, 60, 200)),
        store_users=counts.get("store_users", rng.choice((0, 2, 2, 3))),
        outage_s=rng.choice((0.0, 0.0, 6.0, 12.0)),
        hanging_jobs=0 if trainers or counts else 2,
    )
