"""Invariants of cost. The states of a simulation are too small for wasted work to slow it down, so the work is counted.

read cost    a range touches about as many rows and bytes as its response has; one with a filter or a sort target, as its range has.
             At a recent revision it also reads the changes since then. A transaction stops reading at the limit of its response
apply cost   a node builds no more of the response to another node's proposal than it records for a retry
watch cost   only watchers with an event fall behind, and no scan of history goes on without watchers
"""

from collections.abc import Callable, Mapping
from contextlib import suppress
from random import Random
from typing import Any

from raftkv.errors import ResponseTooLargeError
from raftkv.pb.command import Command
from raftkv.pb.rpc import RangeRequest, RequestOp, TxnRequest
from raftkv.server.raft.messages import Entry, EntryKind
from raftkv.server.state.mvcc.sliced_work import finish
from raftkv.server.state.request_ids import max_recorded_bytes
from raftkv.server.storage.engine import Table
from raftkv.server.watch.synced_groups import SyncedIndex
from raftkv.server.watch.watcher_group import BEHIND, WatcherGroup
from raftkv_chaos.sim.checks.translation import to_text
from raftkv_chaos.sim.checks.violation import ViolationError
from raftkv_chaos.sim.machine.node import NodeInstance
from raftkv_jepsen.store import within

SPARE_ROWS = 2
"""A scan may look beyond its last key."""
REPEATED_READS = 20


class StepCosts:
    """Follows the work that takes a node several steps."""

    def __init__(self) -> None:
        self._synced: dict[NodeInstance, tuple[int, SyncedIndex, list[WatcherGroup]]] = {}
        """The revision that a node has last sent to its watchers, and those that were synced then."""

    def check(self, node: NodeInstance, committed: Mapping[int, Entry]) -> None:
        """Called after each step of a node."""
        hub = node.replica.watches
        if node.machine.response_data is not None:
            _check_apply(node, committed.get(node.machine.applied_index + 1), node.machine.response_data.limit)
        if (scan := hub._catch_up) is not None and not (scan._catch_up_groups or scan._reply.done()):
            raise ViolationError("watch cost", f"node {node.number} scans history although all watchers have left the scan")
        revision, index, groups = self._synced.get(node, (0, None, ()))
        if revision == hub.revision:
            return
        synced = [group for each in hub._synced.by_filter.values() for group in each.groups.values()]
        self._synced[node] = hub.revision, hub._synced, synced
        if index is hub._synced:  # else a snapshot has made all fall behind
            for group in groups:
                if group.state in BEHIND:
                    _check_is_concerned(node, group, revision + 1)


def _check_apply(node: NodeInstance, entry: Entry | None, limit: int) -> None:
    if entry is not None and entry.kind == EntryKind.NORMAL:
        command = Command.FromString(entry.data)
        if command.proposer != node.member_id and limit > max_recorded_bytes(command):
            raise ViolationError("apply cost", f"node {node.number} builds the response to entry {entry.index} for no client")


def _check_is_concerned(node: NodeInstance, group: WatcherGroup, first: int) -> None:
    store, begin, end = node.machine.store, to_text(group.watch_filter.key), to_text(group.watch_filter.range_end)
    if first <= store.compact_revision or node.engine.unreadable:
        return
    if not any(within(to_text(event.key), begin, end) for events in store.changes(first, store.revision) for event in events):
        raise ViolationError("watch cost", f"on node {node.number} a watch of {begin!r} falls behind without an event")


def check_read_cost(node: NodeInstance, request: RangeRequest, rng: Random) -> None:
    """Reads a range on a node that is between two entries, and counts what that takes from its disk."""
    store, state = node.machine.store, node.machine._state
    request.ClearField("revision")
    count = finish(store.range(RangeRequest(key=request.key, range_end=request.range_end, count_only=True))).count
    revision = max(1, store.compact_revision, store.revision - rng.choice((0, 0, 1, 2)))
    changes, _ = _metered(node, lambda: len(list(state.scan(Table.REVISIONS, (revision + 1).to_bytes(8)))))
    if 0 < changes <= count:  # with more changes than keys, a scan of all versions may be cheaper
        request.revision = revision
    response, sizes = _metered(node, lambda: finish(store.range(request)))
    rows, spare_bytes = len(response.kvs) + SPARE_ROWS, SPARE_ROWS * max(sizes, default=0)
    is_plain = not any(field.name.endswith(("_revision", "sort_target")) for field, _ in request.ListFields())
    if not is_plain:  # it reads the whole range, perhaps also to build an index
        rows += 2 * response.count
    if request.revision:
        rows, is_plain = rows + 3 * changes, False
    if len(sizes) > rows or (is_plain and not request.keys_only and sum(sizes) > response.ByteSize() + spare_bytes):
        text = f"node {node.number} reads {len(sizes)} rows of {sum(sizes)} bytes for {len(response.kvs)} keys"
        raise ViolationError("read cost", f"{text}: {' '.join(str(request).split())}")
    _check_limited_read(node, RangeRequest(key=request.key, range_end=request.range_end))


def _check_limited_read(node: NodeInstance, request: RangeRequest) -> None:
    """Repeats a range in a transaction whose response has room for it once."""
    store = node.machine.store
    response, once = _metered(node, lambda: finish(store.range(request)))
    transaction = TxnRequest(success=[RequestOp(request_range=request)] * REPEATED_READS)

    def read() -> None:
        with suppress(ResponseTooLargeError):
            finish(store.read_txn(transaction, [], response.ByteSize()))

    if once and len(sizes := _metered(node, read)[1]) > 3 * len(once):
        text = f"node {node.number} reads {len(sizes)} rows for a response with room for {len(response.kvs)} keys"
        raise ViolationError("read cost", text)


def _metered(node: NodeInstance, read: Callable[[], Any]) -> tuple[Any, list[int]]:
    """Returns the result of a read, and the sizes of the rows that it takes from the disk."""
    cache = node.machine._state._recent  # it would hide the rows that a large state has only on disk
    cached = cache._old, cache._new, cache._size
    cache._old, cache._new = {}, {}
    with node.engine.metered() as sizes:
        result = read()
    cache._old, cache._new, cache._size = cached
    return result, sizes
