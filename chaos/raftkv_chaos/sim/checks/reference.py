"""Checks the workload `api` against a state machine that applies the committed log undisturbed.

The reference is the server's own code, with the real thresholds, and without restarts, snapshots, deleted versions or anything between two
slices. So this finds every result that depends on those, for all commands and options; the reference's own results for keys are compared
with an independent model (raftkv_chaos.sim.checks.key_model).
"""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from raftkv.pb import rpc
from raftkv.pb.command import Command
from raftkv.pb.update import UpdateRequest
from raftkv.server.raft.messages import EntryKind
from raftkv.server.replica.backup.restore import RestoredMember, restore_file, snapshot_file_status
from raftkv.server.replica.bootstrap import bootstrap_cluster, force_new_cluster
from raftkv.server.state.machine import StateMachine
from raftkv.server.state.mvcc.checks import is_read_only
from raftkv.server.state.mvcc.sliced_work import finish
from raftkv.server.storage.engine import Engine, Table
from raftkv.server.storage.identity import Identity
from raftkv.server.storage.memory import MemoryEngine
from raftkv.server.storage.overlay import Overlay
from raftkv.server.storage.rocks import RocksEngine
from raftkv_chaos.sim.checks.key_model import KeyModel
from raftkv_chaos.sim.checks.memory import differences
from raftkv_chaos.sim.checks.violation import Violation
from raftkv_chaos.sim.clients.api import Exchange
from raftkv_chaos.sim.cluster import SimCluster
from raftkv_chaos.sim.machine.node import SimMachine

_EVERYTHING = rpc.RangeRequest(key=b"\0", range_end=b"\0")
_COMPARED = [table for table in Table if table.replicated and table not in {Table.HISTORY, Table.REVISIONS, Table.STATE}]
"""The tables that do not depend on how far a node has deleted versions."""


def judge_api(cluster: SimCluster, exchanges: Sequence[Exchange]) -> Iterator[Violation]:
    """Compares reads, writes, the last backup and the disks of the stopped nodes with the reference."""
    reads, writes = _sort(exchanges)
    disks = defaultdict(list)
    for machine in cluster.machines.values():
        if machine.joined and not (machine.blank or machine.damaged or cluster.is_corrupted(machine.number)):
            disks[_load(machine.engine).applied_index].append(machine)
    engine = MemoryEngine()
    bootstrap_cluster(engine, Identity(1, 1, "reference"), cluster.first_members)
    reference = _load(engine)
    keys = KeyModel(reference)
    for index, entry in sorted(cluster.invariants.committed.items()):
        command = Command.FromString(entry.data if entry.kind == EntryKind.NORMAL else b"")
        request_id, body, before = command.request_id, command.WhichOneof("body") or "", keys.current()
        is_new = reference.requests.find(request_id.client, request_id.sequence) is None
        outcome = finish(reference.apply(entry))
        if is_new and body in {"put", "delete_range", "txn", "claim"}:
            yield from keys.check(before, getattr(command, body), outcome.error or outcome.build_response())
        if outcome.error is None:
            for request, response in writes.pop((request_id.client, request_id.sequence), ()):
                yield from _compare(request, response, outcome.build_response())
        for request, response in reads.pop(reference.store.revision, ()):
            read: Any = reference.store.range if isinstance(request, rpc.RangeRequest) else reference.store.read_txn
            yield from _compare(request, response, finish(read(request)))
            yield from keys.check(keys.current(), request, response)
        for machine in disks.pop(index, ()):
            yield from _compare_rows(machine, reference)
    for calls in (*writes.values(), *reads.values()):
        yield Violation("reference", f"no entry of the log explains the response to {calls[0][0]}")


def _sort(exchanges: Sequence[Exchange]) -> tuple[dict[int, list[Any]], dict[tuple[bytes, int], list[Any]]]:
    """Returns (request, response) of the reads by revision, and of the writes by request id."""
    reads, writes = defaultdict(list), defaultdict(list)
    for exchange in exchanges:
        request, response = exchange.request, next(iter(exchange.responses), None)
        if isinstance(response, rpc.RangeResponse) or (isinstance(request, rpc.TxnRequest) and is_read_only(request)):
            reads[exchange.responses[0].header.revision].append((request, response))
        elif isinstance(request, rpc.PutRequest | rpc.DeleteRangeRequest | rpc.TxnRequest | UpdateRequest):
            writes[exchange.request_id].append((request, response))
    for backup in [exchange for exchange in exchanges if isinstance(exchange.request, rpc.SnapshotRequest)][-1:]:
        restored = _restore(b"".join(response.blob for response in backup.responses))
        reads[restored.header.revision].append((_EVERYTHING, restored))
    return reads, writes


def _restore(backup: bytes) -> rpc.RangeResponse:
    """Returns all keys of a data directory that is restored from a backup, and then made a cluster of one."""
    urls = {"n1": ["http://n1:2380"], "n2": ["http://n2:2380"]}
    member = RestoredMember(name="n1", members=urls, peer_urls=urls["n1"], token="")
    with TemporaryDirectory() as folder:
        file, directory = Path(folder, "backup"), Path(folder, "data")
        file.write_bytes(backup)
        identity = restore_file(file, directory, member, lambda *_: None)
        engine = RocksEngine(directory)
        try:
            force_new_cluster(engine, identity)
            keys: rpc.RangeResponse = finish(_load(engine).store.range(_EVERYTHING))
        finally:
            engine.close()
        keys.count = snapshot_file_status(file, lambda *_: None).keys
        return keys


def _load(engine: Engine) -> StateMachine:
    machine = StateMachine(Overlay(engine))
    finish(machine.load())
    return machine


def _compare(request: Any, response: Any, expected: Any) -> Iterator[Violation]:
    for name in ("cluster_id", "member_id", "raft_term"):
        response.header.ClearField(name)
    if response != expected:
        yield Violation(
            "reference", " ".join(f"{type(request).__name__} {request} got {response} instead of {expected}".split())
        )


def _compare_rows(machine: SimMachine, reference: StateMachine) -> Iterator[Violation]:
    for table in _COMPARED:
        for text in differences(table.name, dict(machine.engine.scan(table)), dict(reference._state.scan(table)), set()):
            yield Violation("reference", f"after entry {reference.applied_index}, node {machine.number} differs in {text}")
