"""Draws the server's thresholds (raftkv.server.threshold) from the seed, so that small states take the paths of large ones.

Thresholds are found in the source, which is installed beside the compiled modules: those keep no annotations.
"""

import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from functools import cache
from importlib import import_module
from pathlib import Path
from random import Random
from types import ModuleType

import raftkv.server

LOWERED_SHARES = (0.0, 0.3, 0.7, 0.7, 1.0)
"""The share of the thresholds that a seed lowers. Low ones also hide paths: a cache of one row is never stale."""
MAX_COUNT = 16
MAX_BYTES = 4096
"""The largest lowered values, which the states of the simulator still reach."""

LIMITS = {
    "replica.disk_maintenance": ("MAX_ARCHIVES",),
    "replica.heartbeats": ("MAX_WAITING",),
    "replica.leader.quorum_coordinator": ("MAX_JOBS", "MAX_GROUPS"),
    "replica.leader.straggler_monitor": ("MAX_WORKERS",),
    "replica.leader_client": ("MAX_OUTSTANDING",),
    "replica.pending_quorum_calls": ("MAX_CALLS", "MAX_CALLS_BYTES", "MAX_HEARTBEATS"),
    "state.jobs.barriers": ("MAX_OPEN", "MAX_DECIDED"),
    "state.jobs.checkpoints": ("MAX_BEING_WRITTEN",),
    "state.jobs.exclusions": ("MAX_FAILURES",),
    "state.jobs.retention": ("MAX_CLOSED_JOBS",),
    "state.jobs.rules": ("MAX_JOBS",),
    "state.jobs.failures": ("MAX_NAMED",),
    "state.lighthouse.quorums": ("MAX_JOBS",),
    "state.quotas.tenant_quotas": ("MAX_QUOTAS",),
}
"""Constants above which requests are rejected or old state is dropped, for clients that accept any rejection. In a compiled module
they need an annotation, or their values are inlined.
"""
BYTE_LIMITS = (
    "peer.rpc.MAX_PENDING_BYTES",
    "raft.leader.MAX_DEFERRED_BYTES",
    "replica.proposals.MAX_PENDING_BYTES",
    "rpc.response_room.MAX_BYTES",
)
"""The same for buffers, proposals and responses."""
RECORDED_RESPONSES = "replica.leader.recorded_responses"
"""Its limits only have an effect together."""
LARGE_ITEM_BYTES = 4200
ROOM_FOR_SCRIPTS = {f"{RECORDED_RESPONSES}.START_BYTES": 1, "rpc.response_room.MAX_BYTES": 30 * LARGE_ITEM_BYTES}
REPLICATED = frozenset({"state.jobs.checkpoints.SWEPT_SHARDS", "state.jobs.checkpoints.MAX_LISTED_SHARDS"})
"""Thresholds that decide what an entry changes, so a replay of the log needs the same values."""

CLIENT_THRESHOLDS = (
    "raftkv.tcpstore.key_watches.MANY_KEYS",
    "raftkv.tcpstore.key_watches.EVENTS_PER_WAIT",
    "raftkv.tcpstore.key_watches.RECENT_EVENTS",
    "raftkv.tcpstore.keyspace.READS",
    "raftkv.tcpstore.keyspace.MAX_READ_BATCHES",
    "raftkv.tcpstore.connection.MAX_INBOX",
)
SCRIPT_THRESHOLDS = {
    "raftkv.client.transport.connection.CREDIT_BYTES": 100,
    "raftkv.client.transport.connection.MAX_CALLS_PER_WRITE": 2,
    "raftkv.client.transport.exchange.SEND_BUFFER_BYTES": 1,
    "raftkv.client.transport.framing.LAST_STREAM": 63,
    "raftkv.client.transport.subscription.BUFFER_BATCHES": 2,
    "raftkv.client.jobs.outbox.MAX_REPORTS": 2,
    "raftkv.client.owners.BATCH_KEYS": 2,
    "raftkv.recipes.acquisition.FRONT": 1,
    "raftkv.tcpstore.connection.MAX_UNSETTLED": 4,
}

_DECLARATION = re.compile(r"^(\w+): Threshold = ", re.MULTILINE)
_IMPORT = re.compile(r"^from raftkv\.server\.([\w.]+) import (\([^)]*\)|.*)", re.MULTILINE)


@cache
def find_thresholds() -> dict[str, list[ModuleType]]:
    """Maps each threshold, such as `watch.hub.MAX_NOTIFIED`, to the module that declares it and those that import it."""
    root = Path(raftkv.server.__file__).parent
    sources = {
        ".".join(path.relative_to(root).with_suffix("").parts).removesuffix(".__init__"): path.read_text(encoding="utf-8")
        for path in sorted(root.rglob("*.py"))
    }
    found = {f"{module}.{name}": [module] for module, source in sources.items() for name in _DECLARATION.findall(source)}
    for module, source in sources.items():
        for origin, names in _IMPORT.findall(source):
            for name in re.findall(r"\w+", names):
                found.get(f"{origin}.{name}", []).append(module)
    return {name: [import_module(f"raftkv.server.{module}") for module in modules] for name, modules in found.items()}


def draw_thresholds(seed: int) -> dict[str, int]:
    """Returns the thresholds that a seed lowers. Each has its own random source, so a new threshold changes no other."""
    share = Random(f"raftkv-chaos thresholds {seed}").choice(LOWERED_SHARES)
    drawn = {}
    for name in find_thresholds():
        rng = Random(f"{name} {seed}")
        if rng.random() < share:
            drawn[name] = int((MAX_BYTES if "BYTES" in name else MAX_COUNT) ** rng.random())
    return drawn


def draw_large_state(rng: Random) -> dict[str, int]:
    """Returns the thresholds that make a few dozen keys a large state. Only together do they make reads and snapshots take long."""
    return {
        "state.mvcc.sliced_work.SLICE_ROWS": rng.choice((1, 1, 2, 4)),
        "storage.overlay.RECENT_BYTES": 1,  # rows in memory cost no time
        "storage.snapshot.CHUNK_BYTES": 256,
        "peer.snapshot_frames.MAX_BYTES_AHEAD": 256,
    }


def draw_limits(rng: Random) -> dict[str, int]:
    """Returns some of LIMITS with low values, and in half of the cases those of RECORDED_RESPONSES."""
    limits = {
        f"{module}.{name}": rng.choice((1, 1, 2)) for module, names in LIMITS.items() for name in names if rng.random() < 0.3
    }
    limits |= {name: rng.choice((2000, 20_000)) for name in BYTE_LIMITS if rng.random() < 0.3}
    recorded = {
        f"{RECORDED_RESPONSES}.START_BYTES": 1,
        f"{RECORDED_RESPONSES}.KEPT_POLLS": 1,
        f"{RECORDED_RESPONSES}.MAX_BYTES": 300,
    }
    return limits | recorded if len(limits) % 2 else limits


def draw_kept_worlds(rng: Random) -> dict[str, int]:
    """Lets some jobs forget their rounds early, because a run has few."""
    return {"state.jobs.history.MAX_WORLDS": rng.choice((1, 1, 2))} if rng.random() < 0.4 else {}


def draw_client_thresholds(rng: Random) -> dict[str, int]:
    """Returns some of CLIENT_THRESHOLDS with low values."""
    return {name: rng.choice((1, 2, 3)) for name in CLIENT_THRESHOLDS if rng.random() < 0.6}


def draw_script_thresholds(rng: Random) -> dict[str, int]:
    """Returns some of SCRIPT_THRESHOLDS, and a small room for responses."""
    return ROOM_FOR_SCRIPTS | {name: value for name, value in SCRIPT_THRESHOLDS.items() if rng.random() < 0.4}


@contextmanager
def lowered(thresholds: Mapping[str, int]) -> Iterator[None]:
    """Within the block, these thresholds or limits of the whole process are at most these values."""
    places = [
        (vars(module), name.rpartition(".")[2], value)
        for name, value in thresholds.items()
        for module in find_thresholds().get(name) or [_module_of(name)]
    ]
    before = [(variables, name, variables[name]) for variables, name, _ in places]
    for variables, name, value in places:
        variables[name] = min(value, variables[name])
    try:
        yield
    finally:
        for variables, name, value in before:
            variables[name] = value


def _module_of(name: str) -> ModuleType:
    module = name.rpartition(".")[0]
    return import_module(module if name.startswith("raftkv.") else f"raftkv.server.{module}")
