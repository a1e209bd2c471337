"""Memory against disk: what a node holds in memory equals what a fresh load of its rows gives.

The comparison follows every attribute of the state machine, so new state is checked without a change here. Caches are empty after a
load; each of their entries is computed again instead. The loaded jobs must also satisfy their invariants, and each row needs an owner.
"""

import asyncio
from collections import OrderedDict, deque
from collections.abc import Iterator, Mapping
from enum import Enum
from random import Random
from typing import Any

from google.protobuf.message import Message

from raftkv.pb.kv import KeyValue
from raftkv.pb.rpc import RangeRequest
from raftkv.server.state.auth.store import AuthInfo
from raftkv.server.state.jobs.barriers import WorldBarrier
from raftkv.server.state.machine import StateMachine
from raftkv.server.state.mvcc.index import LiveKeyIndex
from raftkv.server.state.mvcc.layout import VERSION_OVERHEAD, decode_key
from raftkv.server.state.mvcc.sliced_work import finish
from raftkv.server.storage.engine import Table
from raftkv.server.storage.overlay import Overlay
from raftkv_chaos.sim.checks.costs import check_read_cost
from raftkv_chaos.sim.checks.job_invariants import check_jobs
from raftkv_chaos.sim.checks.owners import check_owners
from raftkv_chaos.sim.checks.violation import ViolationError
from raftkv_chaos.sim.clients.requests import RequestMaker
from raftkv_chaos.sim.cluster import SimCluster
from raftkv_chaos.sim.machine.node import NodeInstance

MEAN_INTERVAL_S = 1.0
RANGES_PER_CHECK = 3
NOT_LOADED = frozenset(
    {
        *("Lessor.observer", "JobStore.observer", "Timers.observer", "LighthouseQuorums.observers"),
        *("MvccStore.operations", "TenantQuotas.refused"),  # metrics
        *("LeaseApplier.granted", "LeaseApplier.revoked", "LeaseApplier.expired"),  # metrics
        *("StateMachine.entry_term", "TenantQuotas._requester", "TenantQuotas._claimed_item"),  # set anew by each entry
        "MvccStore._building_bytes",  # set by reads
        "MvccStore.needs_previous",  # set by watchers
        *("AuthStore._identities", "AuthStore._loaded"),  # what this process has seen since the last load
        *("AuthStore._permissions", "AuthStore.tokens"),  # checked by `_cached`
    }
)
"""Attributes that belong to the process."""
_VALUES = (int, str, bytes, float, type(None), Enum, set, frozenset, Message)


async def check_memory_at_random(cluster: SimCluster, rng: Random) -> None:
    """Checks one node after the other. Runs until it is cancelled or raises ViolationError."""
    maker = RequestMaker(rng)
    while True:
        await asyncio.sleep(rng.expovariate(1 / MEAN_INTERVAL_S))
        instance = rng.choice(cluster.reachable()).instance
        if instance is not None:
            check_memory(instance)
            for _ in range(RANGES_PER_CHECK if _is_between_entries(instance) else 0):
                request = maker.make(RangeRequest)
                request.key = rng.choice((request.key or b"\0", b"\0", b"k", b"k1"))
                request.range_end = rng.choice((request.range_end, b"\0", b"l"))
                check_read_cost(instance, request, rng)


def _is_between_entries(instance: NodeInstance) -> bool:
    replica = instance.replica
    busy = replica.incoming_snapshots.installing or replica._work.applier.busy
    return not (busy or instance.engine.unreadable or replica.failed.done())


def check_memory(instance: NodeInstance) -> None:
    """Raises ViolationError at a difference. Has no effect on the node, and skips it in the middle of an entry or a load."""
    if not _is_between_entries(instance):
        return
    engine = instance.engine
    on_row, engine.on_row = engine.on_row, None
    rows = instance.machine._state.view()
    engine.on_row = on_row
    try:
        fresh = StateMachine(Overlay(rows))
        finish(fresh.load())
        for name, held, loaded in (("machine", instance.machine, fresh), *_cached(instance, fresh)):
            for difference in differences(name, held, loaded, set()):
                raise ViolationError("memory", f"node {instance.number} differs from its rows in {difference}")
        check_jobs(fresh.rendezvous)  # of the copy, because it reads rows
        check_owners(fresh)
    finally:
        rows.release()


def _cached(instance: NodeInstance, fresh: StateMachine) -> Iterator[tuple[str, object, object]]:
    """Returns (name, value in memory, value from the rows) of caches and counters."""
    machine: Any = instance.machine
    rows, recent = fresh._state, machine._state._recent
    unwritten = {key for layer in machine._state._stacks[Table.LIVE] for key in layer}
    kept = {key: value for key, value in (recent._old | recent._new).items() if key not in unwritten}
    yield "recent rows", kept, {key: rows.get(Table.LIVE, key) for key in kept}
    yield "live keys", machine._state.live_keys, fresh.store._index
    for (first, end), index in machine.store._index.by_create_revision._ranges.items():
        created = [(KeyValue.FromString(row).create_revision, key) for key, row in rows.scan(Table.LIVE, first, end)]
        yield "index by create revision", index._order, sorted(created)
    size = sum(len(decode_key(key)) + len(row) + VERSION_OVERHEAD for key, row in rows.scan(Table.HISTORY))
    yield "size in use", machine.store.size_in_use, size
    users = {*machine.auth._permissions, *(token.user for token in machine.auth.tokens._known.values())}
    yield "users with tokens or permissions", users, users & fresh.auth.users.keys()
    for user in sorted(machine.auth._permissions.keys() & fresh.auth.users.keys()):
        yield "permissions", machine.auth._permissions[user], fresh.auth.permissions(AuthInfo(user, fresh.auth.revision))
    hub = instance.replica.watches
    first = max(hub._recent.begin, fresh.store.compact_revision) + 1
    previous, remembered = machine.store.needs_previous, hub._recent.between(first, hub.revision, fresh.store.compact_revision)
    yield (
        "recent events",
        [event if previous else event._replace(previous=None) for some in remembered for event in some],
        [event for some in fresh.store.changes(first, hub.revision, previous=previous) for event in some],
    )


def differences(path: str, one: Any, other: Any, seen: set[int]) -> Iterator[str]:
    """Describes where two objects differ, at any depth. `seen`: the ids of objects that are compared already."""
    if isinstance(one, Overlay) or callable(one) or id(one) in seen:
        return
    if isinstance(one, LiveKeyIndex) and isinstance(other, LiveKeyIndex):  # its chunks depend on its past
        one, other = (list(zip(index.keys(b"", None), index.stamps(), strict=True)) for index in (one, other))
    if one == other:
        return
    if isinstance(one, _VALUES) or type(one) is not type(other):
        yield f"{path}: {one!r} and {other!r}"
        return
    ours, theirs = _parts(one), _parts(other)
    if not isinstance(one, Mapping | list | tuple | deque):
        seen.add(id(one))
    if isinstance(one, OrderedDict) and list(one) != list(other):
        yield f"the order of {path}: {list(one)} and {list(other)}"
    for name in {**ours, **theirs}:
        yield from differences(f"{path}.{name}", ours.get(name, "nothing"), theirs.get(name, "nothing"), seen)


def _parts(value: Any) -> Mapping[Any, Any]:
    if isinstance(value, Mapping):
        return value
    if isinstance(value, list | tuple | deque):
        return dict(enumerate(value))
    if isinstance(value, WorldBarrier) and value.outcome is not None:  # its arrivals are neither stored nor used any more
        return value.row()
    kind = type(value)
    names: Any = getattr(kind, "__mypyc_attrs__", None) or getattr(kind, "__slots__", None) or getattr(value, "__dict__", ())
    return {name: getattr(value, name, None) for name in sorted(names) if f"{kind.__name__}.{name}" not in NOT_LOADED}
