"""Bugs of the replica, which drives Raft: proposals, reads, snapshots, and the order of writes."""

from raftkv_chaos.mutants.mutant import Edit, Impossible, Mutant, OneEdit

RAFT = "raftkv.server.raft.raft"
APPLIER = "raftkv.server.replica.applier"
CHANGES = "raftkv.server.replica.leader.conf_change_queue"
PROPOSALS = "raftkv.server.replica.proposals"
READS = "raftkv.server.replica.read_index"
REPLICA = "raftkv.server.replica.replica"
SNAPSHOTS = "raftkv.server.replica.snapshots"
WRITER = "raftkv.server.replica.storage_writer"
LOG = "raftkv.server.storage.log"
SNAPSHOT = "raftkv.server.storage.snapshot"

REPLICAS = ("tests:tests/server/replica", "sim")

_one = OneEdit(REPLICAS)


def _snapshot_without(tables: str) -> tuple[Edit]:
    return (Edit(SNAPSHOT, "snapshot_messages", "if table.replicated", f"if table.name not in {tables} and table.replicated"),)


MUTANTS = (
    _one(
        "R4b",
        "data on which Raft waits is written but not synced",
        WRITER,
        "StorageWriter.persist",
        "self._write(batch, sync=True), saved)",
        "self._write(batch, sync=False), saved)",
    ),
    _one(
        "R5b",
        "data counts as synced as soon as it is submitted to the disk",
        REPLICA,
        "Replica._persist",
        "elif not self._writer.persist(persist):",
        "elif self._writer.persist(persist) is not None:",
    ),
    _one(
        "R18b",
        "the leader waits for a learner that lags far behind",
        CHANGES,
        "ConfChangeQueue._may_improve",
        "if learner is None or learner.match_index < IN_SYNC * status.stable_index:",
        "if learner is None:",
        ("tests:tests/server/replica/test_membership.py",),
    ),
    _one(
        "R21b",
        "a retried read reuses the context of the first attempt",
        READS,
        "ReadIndexWaiters.begin",
        """
        self._next += 1
        self._rounds[context]
        """,
        "self._rounds[context]",
    ),
    _one(
        "R23b",
        "bounded staleness is measured from the end of a round instead of its start",
        REPLICA,
        "Replica._handle",
        "self._reads.confirmed(context, index, applied)",
        """
        self._reads.confirmed(context, index, applied)
        self._reads.fresh_at = self._clock.now()
        """,
    ),
    _one(
        "R24",
        "a read is served before its index is applied",
        READS,
        "ReadIndexWaiters.confirmed",
        "if index <= applied:",
        "if index:",
    ),
    _one(
        "R31",
        "a snapshot is installed without its hard state",
        WRITER,
        "StorageWriter.install",
        "self._log.save(batch, hard_state, persist.entries)",
        "self._log.save(batch, None, persist.entries)",
        ("stores",),
    ),
    Mutant("R32", "a snapshot lacks the leases", _snapshot_without('{"LEASES", "LEASE_KEYS"}'), REPLICAS),
    Mutant(
        "R32b",
        "a snapshot lacks users and roles",
        _snapshot_without('{"AUTH"}'),
        ("sim", "tests:tests/server/state/auth/test_replicas.py"),
    ),
    Mutant("R32c", "a snapshot lacks the request ids", _snapshot_without('{"REQUESTS"}'), REPLICAS),
    Mutant("R32d", "a snapshot lacks the order of changes", _snapshot_without('{"REVISIONS"}'), REPLICAS),
    _one(
        "R33",
        "the old log stays on disk when a snapshot replaces it",
        LOG,
        "LogStore.reset",
        "batch.truncate(Table.LOG, _KEY.pack(0), _KEY.pack(self._promised + 1))",
        "",
    ),
    _one(
        "R34",
        "a snapshot with a missing or foreign chunk is accepted",
        SNAPSHOT,
        "SnapshotReceiver._take",
        "if rows.crc32 != self._checksum:",
        "if rows.crc32 < 0:",
        ("tests:tests/server/storage/test_snapshot.py",),
    ),
    _one(
        "R35b",
        "a stalled snapshot is never given up (found in raftkv)",
        SNAPSHOTS,
        "",
        "STALL_TIMEOUT_S = 20.0",
        "STALL_TIMEOUT_S = 1e9",
        ("tests:tests/server/replica/test_snapshot_streams.py",),
    ),
    _one(
        "R35c",
        "a snapshot that is no longer needed blocks the next one (found in raftkv)",
        SNAPSHOTS,
        "IncomingSnapshot._offer",
        "if self._components.raft.pending_snapshot != message.snapshot:",
        "if not message.term:",
        ("tests:tests/server/replica/test_snapshot_streams.py",),
    ),
    _one(
        "R35d",
        "the rows of a snapshot that Raft has accepted are dropped when its stream ends (found in raftkv)",
        SNAPSHOTS,
        "IncomingSnapshot._offer",
        "if self._staged is receiver and self._components.raft.pending_snapshot != message.snapshot:",
        "if self._staged is receiver:",
        ("tests:tests/server/replica/test_snapshot_streams.py",),
    ),
    _one(
        "R32e",
        "a node serves a partly loaded snapshot (found in raftkv)",
        "raftkv.server.replica.state_work",
        "load_snapshot",
        'raise StorageError(f"the snapshot was installed, but cannot be loaded: {error}") from error',
        "del error",
        ("tests:tests/server/replica/test_replica.py",),
    ),
    _one(
        "R32f",
        "a node continues although its disk cannot be read (found in raftkv)",
        "raftkv.server.replica.read_scheduler",
        "ReadScheduler._fail",
        "if isinstance(error, StorageError):",
        "if error is None:",
        ("tests:tests/server/replica/test_replica.py",),
    ),
    _one(
        "R32g",
        "a leader exits if it cannot raise an alarm without a quorum (found in raftkv)",
        "raftkv.server.replica.corruption",
        "CorruptionChecker._raise_alarm",
        "except RequestError as error:",
        "except NotImplementedError as error:",
        ("tests:tests/server/replica/test_corruption.py",),
    ),
    Mutant(
        "R38",
        "the applied index is stored one turn before the state",
        (
            Edit(
                APPLIER,
                "Applier.run",
                "before = self._machine.applied_index",
                """
                before = self._machine.applied_index
                self._machine.record_progress()
                """,
            ),
            Edit(
                APPLIER,
                "Applier.run",
                """
                self._machine.record_progress()
                return True
                """,
                "return True",
            ),
        ),
        REPLICAS,
    ),
    _one(
        "R39",
        "a proposal is repeated while the first attempt may still be applied",
        PROPOSALS,
        "Proposals.term_applied",
        "if UNBOUND < p.term < term]",
        "if UNBOUND < p.term <= term]",
    ),
    _one(
        "R39b",
        "the leader accepts proposals that were bound to an earlier term",
        RAFT,
        "Raft.step",
        "elif message.term < node.term:",
        'elif message.term < node.term and not (type(message).__name__ == "Propose" and node.leader_id == node.node_id):',
    ),
    _one(
        "R39c",
        "a proposal is repeated although a snapshot contains its effect (found in raftkv)",
        REPLICA,
        "Replica._persist",
        "self._proposals.replaced(persist.snapshot.term)",
        "",
    ),
    Mutant(
        "R42",
        "responses are matched by the number of the proposal only, not by its node",
        (
            Edit(REPLICA, "Replica.__init__", "first_number = components.rng.getrandbits(43) << 20", "first_number = 1"),
            Edit(APPLIER, "Applier._finish", "if outcome.proposer == self._node_id:", "if outcome.proposer:"),
        ),
        REPLICAS,
    ),
    _one(
        "R42b",
        "proposals after a restart reuse the numbers of earlier ones",
        REPLICA,
        "Replica.__init__",
        "first_number = components.rng.getrandbits(43) << 20",
        "first_number = 1",
    ),
    _one(
        "R42c",
        "the response that is kept for a retry is returned to any user (found in raftkv)",
        "raftkv.server.state.machine",
        "StateMachine._answer_retry",
        "if self.auth.enabled and known.user and known.user != command.user:",
        "if known.user is None:",
        ("tests:tests/server/state/test_request_ids.py",),
    ),
    _one(
        "R43",
        "a proposal that may still be applied is reported as rejected",
        PROPOSALS,
        "Proposals.expire",
        "_fail(proposal, LeaderFailureTimeoutError() if proposal.offers > 1 else RequestTimeoutError())",
        "_fail(proposal, TooManyRequestsError())",
    ),
)
IMPOSSIBLE: tuple[Impossible, ...] = ()
